//! A page of the checksum table: a header, followed by one 32-bit word per block for a run of
//! physical extents.
//!
//! A word is the block's CRC32C, or one of the three reserved values below. Each page is stored
//! twice, in adjacent blocks.

use bytemuck::{Pod, Zeroable};
use types::{BLOCK, Buf, BufMut};

use super::block::{block_is_intact, checksum_block};
use super::layout::{Layout, PAGE_HEADER};

#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C)]
struct Header {
    magic: [u8; 4],
    /// CRC32C of the block with this field zero.
    crc: u32,
    /// Higher is newer. Its parity selects which copy (A or B) is written first.
    sequence: u64,
    page: u32,
    zero: [u32; 3],
}

const _: () = assert!(size_of::<Header>() as u64 == PAGE_HEADER);
const MAGIC: [u8; 4] = *b"HFC2";
pub(crate) const CRC_AT: usize = 4;

/// The extent was unallocated when the page was written.
pub(crate) const UNALLOCATED: u32 = 0;
/// The checksum is not known. The block is served without verification.
pub(crate) const UNKNOWN: u32 = 1;
/// The checksum was lost. Reads of the block fail until it is rewritten.
pub(crate) const LOST: u32 = 2;

/// The word stored for a block with this CRC32C. The 3 in 2^32 blocks whose CRC is a reserved value
/// are not verified.
pub(crate) const fn known(crc: u32) -> u32 {
    if crc <= LOST { UNKNOWN } else { crc }
}

/// Encodes one copy of `page`. `extents` yields the words of each extent, starting at the page's
/// first, or `None` for an unallocated extent.
pub(crate) fn encode<'a>(
    layout: &Layout,
    page: u32,
    sequence: u64,
    extents: impl Iterator<Item = Option<&'a [u32]>>,
) -> Buf {
    let mut header = Header::zeroed();
    header.magic = MAGIC;
    header.sequence = sequence;
    header.page = page;
    let mut buf = BufMut::zeroed(BLOCK as usize);
    let bytes = buf.as_mut_slice();
    bytes[..PAGE_HEADER as usize].copy_from_slice(bytemuck::bytes_of(&header));
    let extent_bytes = layout.extent_blocks() * 4;
    for (out, checksums) in
        bytes[PAGE_HEADER as usize..].chunks_exact_mut(extent_bytes).zip(extents)
    {
        for (out, checksum) in
            out.as_chunks_mut::<4>().0.iter_mut().zip(checksums.unwrap_or_default())
        {
            *out = checksum.to_le_bytes();
        }
    }
    checksum_block(bytes, CRC_AT);
    buf.freeze()
}

/// Loads the newest intact copy in `pair` into `extents`, which are ordered as for [`encode`] and
/// must be initialized to [`UNALLOCATED`]. Returns that copy's sequence number, if there is one.
pub(crate) fn decode<'a>(
    layout: &Layout,
    page: u32,
    pair: &[u8],
    extents: impl Iterator<Item = Option<&'a mut [u32]>>,
) -> Option<u64> {
    let mut newest: Option<(Header, &[u8])> = None;
    let mut damaged = false;
    for block in pair.chunks_exact(BLOCK as usize) {
        let header: Header = bytemuck::pod_read_unaligned(&block[..PAGE_HEADER as usize]);
        let ours = header.magic == MAGIC && header.page == page;
        if ours && block_is_intact(block, CRC_AT) {
            let newer = newest.is_none_or(|(other, _)| header.sequence > other.sequence);
            newest = if newer { Some((header, block)) } else { newest };
        } else {
            // A copy that is all zeros may never have been written, so it does not count as
            // damaged.
            damaged |= !types::is_zeros(block);
        }
    }
    let extent_bytes = layout.extent_blocks() * 4;
    let words = newest.map(|(_, block)| &block[PAGE_HEADER as usize..]);
    for (at, checksums) in (0..layout.extents_per_page()).zip(extents) {
        let Some(checksums) = checksums else { continue };
        let from = at as usize * extent_bytes;
        if let Some(bytes) = words.and_then(|words| words.get(from..from + extent_bytes)) {
            for (checksum, bytes) in checksums.iter_mut().zip(bytes.as_chunks::<4>().0) {
                *checksum = u32::from_le_bytes(*bytes);
            }
        }
        // The missing words may have been in the damaged copy.
        if damaged {
            checksums
                .iter_mut()
                .filter(|checksum| **checksum == UNALLOCATED)
                .for_each(|checksum| *checksum = UNKNOWN);
        }
    }
    newest.map(|(header, _)| header.sequence)
}

//! A page of the checksum table: a header, followed by one 32-bit word per block for a run of
//! physical extents. The spare words after those list [known damage](super::known_damage).
//!
//! A word is the block's CRC32C, or one of the three reserved values below. The words of free
//! extents and of holes mean nothing. Each page is stored twice, in adjacent blocks. The table is
//! never cleared, so a page names its pool.

use bytemuck::{Pod, Zeroable};
use types::{BLOCK, Buf, BufMut, PoolId};

use super::block::{block_is_intact, checksum_block};
use super::geometry::PAGE_HEADER;

#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C)]
struct Header {
    magic: [u8; 4],
    /// CRC32C of the block with this field zero.
    crc: u32,
    /// Higher is newer.
    sequence: u64,
    page: u32,
    /// The copy (0 or 1) of this version that was written first.
    first: u32,
    pool: [u8; 16],
}

const HEADER: usize = size_of::<Header>();
const _: () = assert!(HEADER as u64 == PAGE_HEADER);
const WORDS: usize = (BLOCK as usize - HEADER) / size_of::<u32>();
const MAGIC: [u8; 4] = *b"HFC2";
pub(crate) const CRC_AT: usize = 4;

/// No checksum was ever stored. If the block is in use, the writes of A and of B were lost, and
/// reads of the block fail until it is rewritten.
const MISSING: u32 = 0;
/// The checksum is not known. The block is served without verification.
pub(crate) const UNKNOWN: u32 = 1;
/// The block is being written. This value exists only in memory.
pub(crate) const WRITING: u32 = 2;

/// The word stored for a block with this CRC32C. The 3 in 2^32 blocks whose CRC is a reserved value
/// are not verified.
pub(crate) const fn known(crc: u32) -> u32 {
    if crc <= WRITING { UNKNOWN } else { crc }
}

fn valid_header(pool: PoolId, page: u32, block: &[u8]) -> Option<Header> {
    let header: Header = bytemuck::pod_read_unaligned(&block[..HEADER]);
    let ours = header.magic == MAGIC && header.page == page && header.pool == *pool.as_bytes();
    (ours && block_is_intact(block, CRC_AT)).then_some(header)
}

/// How the copies of a page compare.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Copies {
    Equal,
    /// One is older than the other, or has never been written.
    OneOutdated,
    /// This copy (0 or 1) is damaged.
    OneDamaged(u32),
    /// Neither is valid, as in a page that has never been written.
    Invalid,
}

/// Compares the copies of `page`, which are the two blocks of `both`.
pub(crate) fn compare_copies(pool: PoolId, page: u32, both: &[u8]) -> Copies {
    let (a, b) = both.split_at(BLOCK as usize);
    match (valid_header(pool, page, a), valid_header(pool, page, b)) {
        (None, None) => Copies::Invalid,
        _ if a == b => Copies::Equal,
        (Some(_), Some(_)) => Copies::OneOutdated,
        _ if types::is_zeros(a) || types::is_zeros(b) => Copies::OneOutdated,
        (valid, _) => Copies::OneDamaged(u32::from(valid.is_some())),
    }
}

/// The newest version of a page.
#[derive(Debug)]
pub(crate) struct ChecksumPage {
    pub(crate) words: [u32; WORDS],
    sequence: u64,
    /// The copy that is sure to hold this version durably. The other may not have been synced.
    durable: u32,
}

impl ChecksumPage {
    /// Decodes the newer of the intact `copies` of `page`. `None` is a copy that is unreadable.
    pub(crate) fn decode(pool: PoolId, page: u32, copies: [Option<&[u8]>; 2]) -> Box<Self> {
        let mut newest = Box::new(Self { words: [MISSING; WORDS], sequence: 0, durable: 0 });
        let mut damaged = copies.contains(&None);
        for (copy, block) in (0..).zip(copies) {
            let Some(block) = block else { continue };
            let Some(header) = valid_header(pool, page, block) else {
                // A copy that is all zeros may never have been written.
                damaged |= !types::is_zeros(block);
                continue;
            };
            if header.sequence > newest.sequence {
                bytemuck::cast_slice_mut(&mut newest.words).copy_from_slice(&block[HEADER..]);
                newest.sequence = header.sequence;
                newest.durable = copy;
            } else if header.sequence == newest.sequence {
                newest.durable = header.first & 1;
            }
        }
        if damaged {
            // The missing words may have been in the damaged copy.
            for word in newest.words.iter_mut().filter(|word| **word == MISSING) {
                *word = UNKNOWN;
            }
        }
        newest
    }

    /// Has the next version written to this copy (0 or 1) first, because only the other is intact.
    pub(crate) fn set_damaged(&mut self, copy: u32) {
        self.durable = 1 - copy;
    }

    /// Encodes the words as the next version, with a sequence number of at least `sequence`. Returns
    /// the block, and the copy that must be durable before the other one is written.
    pub(crate) fn next_version(&mut self, pool: PoolId, page: u32, sequence: u64) -> (Buf, u64) {
        let sequence = sequence.max(self.sequence.saturating_add(1));
        let first = 1 - self.durable;
        self.sequence = sequence;
        self.durable = first;
        let header = Header { magic: MAGIC, crc: 0, sequence, page, first, pool: *pool.as_bytes() };
        let mut buf = BufMut::with_len(BLOCK as usize);
        let bytes = buf.as_mut_slice();
        bytes[..HEADER].copy_from_slice(bytemuck::bytes_of(&header));
        bytes[HEADER..].copy_from_slice(bytemuck::cast_slice(&self.words));
        checksum_block(bytes, CRC_AT);
        (buf.freeze(), first.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POOL: PoolId = kit::ids::POOL;

    #[test]
    fn the_newest_intact_copy_counts_and_is_overwritten_last() {
        let blank = [0; BLOCK as usize].as_slice();
        let mut page = ChecksumPage::decode(POOL, 3, [Some(blank); 2]);
        let (old, first) = page.next_version(POOL, 3, 0);
        page.words[0] = 77;
        let (new, second) = page.next_version(POOL, 3, 0);
        assert_eq!((first, second), (1, 0));
        let misplaced = page.next_version(POOL, 4, 0).0;
        let foreign = page.next_version(PoolId::default(), 3, 0).0;
        let old = old.as_slice();
        let new = new.as_slice();
        let mut damaged = new.to_vec();
        damaged[2000] ^= 1;
        // The copies, the first word, and the copy to write next.
        for (copies, word, next) in [
            ([new, old], 77, 1),
            ([old, new], 77, 0),
            ([new, new], 77, 1),
            ([old, old], MISSING, 0),
            ([blank, new], 77, 0),
            ([blank, old], MISSING, 0),
            ([blank, blank], MISSING, 1),
            ([&damaged, new], 77, 0),
            ([&damaged, old], UNKNOWN, 0),
            ([misplaced.as_slice(), foreign.as_slice()], UNKNOWN, 1),
        ] {
            let mut page = ChecksumPage::decode(POOL, 3, copies.map(Some));
            assert_eq!((page.words[0], page.next_version(POOL, 3, 0).1), (word, next));
        }
    }
}

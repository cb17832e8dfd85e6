//! One block of the metadata log.
//!
//! Each block is written once per generation of its area, at a position determined by its LSN. The
//! header contains both the generation and the LSN, so a stale block can never be mistaken for a
//! current one.
//!
//! The header also records the highest LSN that was known to be durable when the block was built.
//! Recovery uses it to classify a gap in the log. After a crash, valid blocks may follow the gap,
//! but none of them claims that the missing block was durable. If one does, the missing block was
//! corrupted later, and recovery refuses the pool instead of silently truncating the log.
//!
//! In a [redundant area](super::redundancy), a block is missing only if its copy is missing too.

use bytemuck::{Pod, Zeroable};
use types::BLOCK;

use super::block::{block_is_intact, checksum_block};
use super::layout::{Generation, Lsn};
use super::record;

#[derive(Clone, Copy, Pod, Zeroable)]
#[repr(C)]
struct Header {
    magic: [u8; 4],
    /// CRC32C of the block with this field zero.
    crc: u32,
    generation: u64,
    lsn: u64,
    /// All blocks up to this LSN were durable when this block was built.
    durable: u64,
    /// Bytes of records that follow the header.
    len: u32,
    zero: u32,
}

const HEADER: usize = size_of::<Header>();
const _: () = assert!(HEADER == 40);
const MAGIC: [u8; 4] = *b"HFLG";
pub(crate) const CRC_AT: usize = 4;
/// Bytes available for records in a block.
pub(crate) const PAYLOAD: usize = BLOCK as usize - HEADER;
const _: () = assert!(record::MAX_RECORD <= PAYLOAD);

/// Fills `block` (4096 bytes) with `records`.
pub(crate) fn encode(
    block: &mut [u8],
    generation: Generation,
    lsn: Lsn,
    durable: Lsn,
    records: &[u8],
) {
    let mut header = Header::zeroed();
    header.magic = MAGIC;
    header.generation = generation.0;
    header.lsn = lsn.0;
    header.durable = durable.0;
    header.len = records.len() as u32;
    block.fill(0);
    block[..HEADER].copy_from_slice(bytemuck::bytes_of(&header));
    block[HEADER..HEADER + records.len()].copy_from_slice(records);
    checksum_block(block, CRC_AT);
}

/// The content of a valid log block.
pub(crate) struct LogBlock<'a> {
    pub(crate) lsn: Lsn,
    /// All blocks up to this LSN were durable when this block was built.
    pub(crate) durable: Lsn,
    /// The encoded records.
    pub(crate) records: &'a [u8],
}

/// Returns `None` unless the block is intact and belongs to `generation`.
pub(crate) fn decode(block: &[u8], generation: Generation) -> Option<LogBlock<'_>> {
    let header: Header = bytemuck::pod_read_unaligned(&block[..HEADER]);
    let end = HEADER.checked_add(header.len as usize)?;
    let is_valid = header.magic == MAGIC
        && header.generation == generation.0
        && end <= block.len()
        && block_is_intact(block, CRC_AT);
    is_valid.then(|| LogBlock {
        lsn: Lsn(header.lsn),
        durable: Lsn(header.durable),
        records: &block[HEADER..end],
    })
}

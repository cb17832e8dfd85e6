//! The marker that replaces a block which could not be read during a merge or during recovery.
//!
//! Every sector of a lost block holds the marker, and a read that finds one fails. The marker has
//! to be in the data itself for two reasons. After a crash, no checksums are known for a region
//! that was written in an open era. And a later write must clear it, sector by sector if that write
//! is torn.

const SECTOR: usize = 512;
/// Starts a marker. It is followed by the pool offset of the lost block.
const MAGIC: [u8; 16] = *b"\xf3HFlost\x9a\x1c\xe7\x05\xb8\x62\xd4\x3f\x81";
/// Pads the rest of the sector.
const FILL: u8 = 0x5a;

/// Overwrites `block` with markers that record `offset`, the pool offset of the lost block.
pub(crate) fn mark_lost(block: &mut [u8], offset: u64) {
    for sector in block.chunks_exact_mut(SECTOR) {
        sector.fill(FILL);
        sector[..16].copy_from_slice(&MAGIC);
        sector[16..24].copy_from_slice(&offset.to_le_bytes());
    }
}

/// If `sector` is a marker, returns the pool offset of the block that was lost. Used by test
/// checkers that inspect the disk.
#[must_use]
pub fn lost_block_offset(sector: &[u8]) -> Option<u64> {
    let (offset, fill) = sector.strip_prefix(&MAGIC)?.split_first_chunk()?;
    fill.iter().all(|byte| *byte == FILL).then_some(u64::from_le_bytes(*offset))
}

/// Whether a sector of `block` is marked as lost.
pub(crate) fn is_lost(block: &[u8]) -> bool {
    block.chunks_exact(SECTOR).any(|sector| lost_block_offset(sector).is_some())
}

/// Whether a sector of `block` carries the marker for pool offset `offset`.
pub(crate) fn was_lost_at(block: &[u8], offset: u64) -> bool {
    block.chunks_exact(SECTOR).any(|sector| lost_block_offset(sector) == Some(offset))
}

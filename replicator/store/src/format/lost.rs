//! What stands in a slot for a block that could not be read when the slot was copied, or when the pool was opened.
//!
//! Each sector of a lost block holds a mark that no read is answered with. It has to be in the block itself:
//! after a crash nothing else is known of a region with an unsealed tag, and whatever
//! is written there later takes the mark's place, a torn write sector by sector.

const SECTOR: usize = 512;
/// Begins a mark; where the lost block was, in bytes from the start of the pool, follows…
const MAGIC: [u8; 16] = *b"\xf3HFlost\x9a\x1c\xe7\x05\xb8\x62\xd4\x3f\x81";
/// …and this fills its sector.
const FILL: u8 = 0x5a;

/// Marks `block` as the lost one that was at pool offset `place`.
pub(crate) fn lose(block: &mut [u8], place: u64) {
    for sector in block.chunks_exact_mut(SECTOR) {
        sector.fill(FILL);
        sector[..16].copy_from_slice(&MAGIC);
        sector[16..24].copy_from_slice(&place.to_le_bytes());
    }
}

/// Where the block was, in bytes from the start of the pool, that this sector is marked as lost of. For checkers that look
/// at disks.
#[must_use]
pub fn lost_place(sector: &[u8]) -> Option<u64> {
    let (place, fill) = sector.strip_prefix(&MAGIC)?.split_first_chunk()?;
    fill.iter().all(|byte| *byte == FILL).then_some(u64::from_le_bytes(*place))
}

/// Whether a sector of `block` is marked as lost.
pub(crate) fn is_lost(block: &[u8]) -> bool {
    block.chunks_exact(SECTOR).any(|sector| lost_place(sector).is_some())
}

/// The same, as the one that was at pool offset `place`.
pub(crate) fn was_lost_at(block: &[u8], place: u64) -> bool {
    block.chunks_exact(SECTOR).any(|sector| lost_place(sector) == Some(place))
}

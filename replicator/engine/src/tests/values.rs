//! The contents of blocks. A block holds one 64-bit value, of which each sector has one byte.

use types::{BLOCK, Buf, BufMut, SECTOR};

/// The value of a block with a flipped bit.
pub(super) const ROT: u64 = u64::MAX;
/// The value of a block that is marked as lost.
pub(super) const LOST: u64 = u64::MAX - 1;

/// This byte of a block equals its predecessor in all data that tests write.
const CANARY: usize = SECTOR as usize - 1;

/// A payload of `blocks` blocks that all hold `value`.
pub(super) fn payload(value: u64, blocks: u64) -> Buf {
    let mut data = BufMut::zeroed((blocks * BLOCK) as usize);
    for block in data.as_mut_slice().chunks_mut(BLOCK as usize) {
        for (sector, byte) in block.chunks_mut(SECTOR as usize).zip(value.to_le_bytes()) {
            sector[0] = byte;
        }
    }
    data.freeze()
}

/// The value in block `block` of `data`. Missing sectors count as zeros.
pub(super) fn value_at(data: &Buf, block: usize) -> u64 {
    let bytes = data.as_slice().get(block * BLOCK as usize..).unwrap_or_default();
    if has_flipped_bit(bytes) { ROT } else { written_value(bytes) }
}

/// The value that was written to `block`, whether or not a bit has flipped since.
pub(super) fn written_value(block: &[u8]) -> u64 {
    let mut bytes = [0; 8];
    for (byte, sector) in bytes.iter_mut().zip(block.chunks(SECTOR as usize)) {
        *byte = sector[0];
    }
    u64::from_le_bytes(bytes)
}

/// A copy of `block` with a flipped bit. A second flip does not undo the first.
pub(super) fn with_flipped_bit(block: &[u8]) -> Buf {
    let mut copy = BufMut::copy_of(block);
    copy.as_mut_slice()[CANARY] = block[CANARY - 1] ^ 1;
    copy.freeze()
}

pub(super) fn without_flipped_bit(block: &[u8]) -> Buf {
    let mut copy = BufMut::copy_of(block);
    copy.as_mut_slice()[CANARY] = block[CANARY - 1];
    copy.freeze()
}

pub(super) fn has_flipped_bit(block: &[u8]) -> bool {
    block.len() > CANARY && block[CANARY] != block[CANARY - 1]
}

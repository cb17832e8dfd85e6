//! The CRC32C of each block of a buffer. The CRC of the whole buffer can be derived from them, so
//! one pass over the data serves both the wire protocol and the checksum table.

use std::ops::Range;
use std::sync::LazyLock;

use smallvec::SmallVec;
use types::{BLOCK, crc32c, crc32c_append};

/// The CRC32C of a block of zeros.
pub(crate) const ZEROS_CRC: u32 = wire::Digest::ZEROS.crc;

/// The contribution of each bit of a CRC after one more block is appended. Because CRCs are linear,
/// the remaining contribution is the CRC of that block alone.
static CARRIED: LazyLock<[u32; 32]> = LazyLock::new(|| {
    let zeros = [0; BLOCK as usize];
    std::array::from_fn(|bit| crc32c_append(1 << bit, &zeros) ^ crc32c(&zeros))
});

#[derive(Clone, Debug)]
pub(crate) struct BlockCrcs(SmallVec<[u32; 4]>);

impl BlockCrcs {
    /// `blocks` must be a whole number of blocks.
    pub(crate) fn of(blocks: &[u8]) -> Self {
        assert!(blocks.len().is_multiple_of(BLOCK as usize), "{} bytes", blocks.len());
        Self(blocks.chunks_exact(BLOCK as usize).map(crc32c).collect())
    }

    /// Stands for one block whose checksum is to be stored as unknown.
    pub(crate) fn unknown() -> Self {
        Self(SmallVec::from_slice(&[super::checksum_page::UNKNOWN]))
    }

    /// The CRC32C of the entire buffer.
    pub(crate) fn whole(&self) -> u32 {
        let append = |before: u32, block| {
            let carried = (0..32).map(|bit| CARRIED[bit] * (before >> bit & 1));
            carried.fold(block, |crc, carried| crc ^ carried)
        };
        self.0.iter().copied().reduce(append).unwrap_or_default()
    }

    /// The CRCs of a block-aligned byte range of the buffer.
    pub(crate) fn part(&self, bytes: Range<u64>) -> Self {
        Self(SmallVec::from_slice(
            &self.0[(bytes.start / BLOCK) as usize..(bytes.end / BLOCK) as usize],
        ))
    }

    /// The length of the buffer.
    pub(crate) fn bytes(&self) -> u64 {
        self.0.len() as u64 * BLOCK
    }

    /// Each block's offset and CRC, if the buffer starts at `offset`.
    pub(crate) fn at(&self, offset: u64) -> impl Iterator<Item = (u64, u32)> {
        (offset..).step_by(BLOCK as usize).zip(self.0.iter().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_crc_of_zeros_is_right() {
        assert_eq!(ZEROS_CRC, crc32c(&[0; BLOCK as usize]));
    }

    #[test]
    fn block_crcs_combine_to_the_crc_of_any_range() {
        let data: Vec<u8> = (0..256 * BLOCK).map(|at| (at * at % 65521) as u8).collect();
        let crcs = BlockCrcs::of(&data);
        for blocks in [0..0, 0..1, 7..9, 3..8, 0..256] {
            let bytes = blocks.start * BLOCK..blocks.end * BLOCK;
            let expected = crc32c(&data[bytes.start as usize..bytes.end as usize]);
            assert_eq!(crcs.part(bytes).whole(), expected, "{blocks:?}");
        }
    }
}

//! The CRC32C of each block of some data. That of all of them follows from these, so one pass serves the wire and the table.

use std::ops::Range;
use std::sync::LazyLock;

use smallvec::SmallVec;
use types::{BLOCK, crc32c, crc32c_append};

/// What each bit of a CRC becomes when a block follows. A CRC is linear: the rest is that of the block alone.
static CARRIED: LazyLock<[u32; 32]> = LazyLock::new(|| {
    let zeros = [0; BLOCK as usize];
    std::array::from_fn(|bit| crc32c_append(1 << bit, &zeros) ^ crc32c(&zeros))
});

#[derive(Clone, Debug)]
pub(crate) struct BlockCrcs(SmallVec<[u32; 4]>);

impl BlockCrcs {
    /// `blocks` are whole ones.
    pub(crate) fn of(blocks: &[u8]) -> Self {
        assert!(blocks.len().is_multiple_of(BLOCK as usize), "{} bytes", blocks.len());
        Self(blocks.chunks_exact(BLOCK as usize).map(crc32c).collect())
    }

    /// Of all blocks together.
    pub(crate) fn whole(&self) -> u32 {
        let append = |before: u32, block| {
            let carried = (0..32).map(|bit| CARRIED[bit] * (before >> bit & 1));
            carried.fold(block, |crc, carried| crc ^ carried)
        };
        self.0.iter().copied().reduce(append).unwrap_or_default()
    }

    /// Of these `bytes` of the data, which are whole blocks.
    pub(crate) fn part(&self, bytes: Range<u64>) -> Self {
        Self(SmallVec::from_slice(
            &self.0[(bytes.start / BLOCK) as usize..(bytes.end / BLOCK) as usize],
        ))
    }

    /// Of the data.
    pub(crate) fn bytes(&self) -> u64 {
        self.0.len() as u64 * BLOCK
    }

    /// Each with the place of its block, if the first one is at `offset`.
    pub(crate) fn at(&self, offset: u64) -> impl Iterator<Item = (u64, u32)> {
        (offset..).step_by(BLOCK as usize).zip(self.0.iter().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn those_of_blocks_give_that_of_any_run_of_them() {
        let data: Vec<u8> = (0..256 * BLOCK).map(|at| (at * at % 65521) as u8).collect();
        let crcs = BlockCrcs::of(&data);
        for blocks in [0..0, 0..1, 7..9, 3..8, 0..256] {
            let bytes = blocks.start * BLOCK..blocks.end * BLOCK;
            let wanted = crc32c(&data[bytes.start as usize..bytes.end as usize]);
            assert_eq!(crcs.part(bytes).whole(), wanted, "{blocks:?}");
        }
    }
}

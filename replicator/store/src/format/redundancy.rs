//! The two formats of a metadata area (docs/internals/decisions/pool-format.md).
//!
//! ```text
//! plain       header | body | log block 0 | log block 1 | …
//! redundant   header | body | log block 0, twice | log block 1, twice | … | parity | header
//! ```
//!
//! Both take the same space, so a pool changes its format with one checkpoint. The copies of a log
//! block are adjacent, so that a commit is still one write. The body may need all of its space, and
//! therefore has a parity block instead of a copy.

use types::{BLOCK, crc32c, crc32c_append};

use super::layout::{Area, Generation, Layout, Lsn};

const SIZE: usize = BLOCK as usize;
/// The blocks that the parity and the second header take from the end of a log.
const TRAILER_BLOCKS: u64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AreaFormat {
    /// Everything is stored once.
    Plain,
    /// Any one block can be reconstructed; see [`crate::PoolFeature::RedundantJournal`].
    Redundant,
}

impl AreaFormat {
    /// The bytes that the copies of one log block take together.
    pub(crate) const fn log_stride(self) -> u64 {
        match self {
            Self::Plain => BLOCK,
            Self::Redundant => 2 * BLOCK,
        }
    }

    /// The number of different blocks that a log can hold.
    pub(crate) fn log_capacity(self, layout: &Layout) -> u64 {
        match self {
            Self::Plain => layout.log_blocks(),
            Self::Redundant => (layout.log_blocks() - TRAILER_BLOCKS) / 2,
        }
    }

    /// Pool offset of the first copy of block `index` of an area's log.
    pub(crate) fn log(self, layout: &Layout, area: Area, index: u64) -> u64 {
        layout.log(area, 0) + index * self.log_stride()
    }

    /// Pool offset of the parity of an area's checkpoint body.
    pub(crate) fn parity(self, layout: &Layout, area: Area) -> Option<u64> {
        (self == Self::Redundant).then(|| layout.log(area, layout.log_blocks() - TRAILER_BLOCKS))
    }

    /// Pool offsets of the copies of an area's checkpoint header.
    pub(crate) fn headers(self, layout: &Layout, area: Area) -> Vec<u64> {
        let mut headers = vec![layout.area(area)];
        headers.extend(self.parity(layout, area).map(|parity| parity + BLOCK));
        headers
    }
}

/// One use of an area: a checkpoint, and the log that follows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LogArea {
    pub(crate) area: Area,
    pub(crate) generation: Generation,
    pub(crate) format: AreaFormat,
    /// The first LSN of the log.
    pub(crate) first: Lsn,
}

/// The XOR of some blocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Parity(Box<[u8; SIZE]>);

impl Default for Parity {
    fn default() -> Self {
        Self(Box::new([0; SIZE]))
    }
}

impl Parity {
    /// Includes `blocks`, whose length is a multiple of 4096.
    pub(crate) fn add(&mut self, blocks: &[u8]) {
        for block in blocks.chunks_exact(SIZE) {
            for (sum, byte) in self.0.iter_mut().zip(block) {
                *sum ^= byte;
            }
        }
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        self.0.as_slice()
    }

    /// Finds the damaged block in a body of `len` bytes, and returns its position in bytes. `self`
    /// is the XOR of the body and its stored parity, which is the difference in that block.
    /// `crc_difference` is the XOR of the body's CRC and the expected one.
    ///
    /// A CRC is linear, so the effect of the difference depends only on how many blocks follow it.
    /// Returns `None` unless exactly one position has that effect.
    pub(crate) fn locate(&self, len: u64, crc_difference: u32) -> Option<u64> {
        let zeros = [0; SIZE];
        let crc_of_zeros = crc32c(&zeros);
        let mut effect = crc32c(self.bytes()) ^ crc_of_zeros;
        let mut positions = Vec::new();
        for block in (0..len / BLOCK).rev() {
            if effect == crc_difference {
                positions.push(block * BLOCK);
            }
            effect = crc32c_append(effect, &zeros) ^ crc_of_zeros;
        }
        match positions[..] {
            [only] => Some(only),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_damaged_block_is_located_and_two_are_not() {
        let mut rng = kit::Rng::from_seed(1);
        let body: Vec<u8> = (0..5 * SIZE).map(|_| rng.bits() as u8).collect();
        for (flipped, position) in [
            (&[0][..], Some(0)),
            (&[2 * SIZE + 9, 2 * SIZE + 700], Some(2 * BLOCK)),
            (&[5 * SIZE - 1], Some(4 * BLOCK)),
            (&[9, SIZE + 10], None),
            (&[9, SIZE + 9], None),
        ] {
            let mut damaged = body.clone();
            for at in flipped {
                damaged[*at] ^= 4;
            }
            let mut difference = Parity::default();
            difference.add(&body);
            difference.add(&damaged);
            let found = difference.locate(5 * BLOCK, crc32c(&body) ^ crc32c(&damaged));
            assert_eq!(found, position, "{flipped:?}");
        }
    }
}

//! The on-disk description of a redirect extent, which holds only the blocks written since a
//! snapshot (docs/internals/decisions/redirect-on-write.md).

use types::{BLOCK, EngineInstance, REGION, content_hash, crc32c};

/// A set of the blocks of one extent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Bitmap(pub(super) [u64; 4]);

const _: () = assert!(size_of::<Bitmap>() as u64 * 8 == REGION / BLOCK);

impl Bitmap {
    pub(crate) fn has(&self, block: u8) -> bool {
        self.0[usize::from(block / 64)] & (1 << (block % 64)) != 0
    }

    pub(crate) fn set(&mut self, block: u8, present: bool) {
        let word = &mut self.0[usize::from(block / 64)];
        let bit = 1 << (block % 64);
        *word = if present { *word | bit } else { *word & !bit };
    }

    /// Adds the blocks of `other`.
    pub(crate) fn add(&mut self, other: Self) {
        for (word, more) in self.0.iter_mut().zip(other.0) {
            *word |= more;
        }
    }

    /// The blocks that are in one of the two sets, but not in both.
    pub(crate) fn differing(self, other: Self) -> Self {
        Self(std::array::from_fn(|word| self.0[word] ^ other.0[word]))
    }

    pub(crate) fn is_subset_of(self, other: Self) -> bool {
        self.0.iter().zip(other.0).all(|(own, other)| own & !other == 0)
    }

    pub(crate) fn is_empty(self) -> bool {
        self == Self::default()
    }

    /// The number of present blocks.
    pub(crate) fn count(self) -> usize {
        self.0.iter().map(|word| word.count_ones() as usize).sum()
    }

    /// The present blocks, ascending.
    pub(crate) fn blocks(self) -> impl Iterator<Item = usize> {
        (0..=u8::MAX).filter(move |block| self.has(*block)).map(usize::from)
    }

    /// The absent blocks among the first `blocks`, ascending.
    pub(crate) fn holes(self, blocks: usize) -> impl Iterator<Item = usize> {
        (0..blocks).filter(move |block| !self.has(*block as u8))
    }
}

/// Lets recovery decide whether a redirected block's data reached the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    /// The same CRC32C as in the checksum table.
    pub(super) crc: u32,
    /// The CRC alone is not enough, because it is identical for all blocks that end with their own
    /// CRC.
    pub(super) hash: u32,
}

impl Fingerprint {
    /// `crc` must be the CRC32C of `block`.
    pub(crate) fn of(block: &[u8], crc: u32) -> Self {
        Self { crc, hash: content_hash(EngineInstance::default(), block) as u32 }
    }

    pub(crate) fn matches(self, block: &[u8]) -> bool {
        self == Self::of(block, crc32c(block))
    }
}

//! What records and checkpoints say of an overlay: a slot that has only some blocks of its piece (decision 40).

use types::{BLOCK, ContentHash, EngineInstance, REGION, crc32c};

/// Some of the blocks of a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Bitmap(pub(super) [u64; 4]);

const _: () = assert!(size_of::<Bitmap>() as u64 * 8 == REGION / BLOCK);

impl Bitmap {
    pub(crate) fn has(&self, block: u8) -> bool {
        self.0[usize::from(block / 64)] & (1 << (block % 64)) != 0
    }

    pub(crate) fn set(&mut self, block: u8, present: bool) {
        let (word, bit) = (&mut self.0[usize::from(block / 64)], 1 << (block % 64));
        *word = if present { *word | bit } else { *word & !bit };
    }

    /// Those of the first `blocks` that it lacks, ascending.
    pub(crate) fn holes(self, blocks: usize) -> impl Iterator<Item = usize> {
        (0..blocks).filter(move |block| !self.has(*block as u8))
    }
}

/// Tells whether the data of a block have reached the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fingerprint {
    /// As in the checksum table.
    pub(super) crc: u32,
    /// The CRC alone would not do: it is the same for all blocks that end in their own.
    pub(super) hash: u32,
}

impl Fingerprint {
    /// `crc` is that of `block`.
    pub(crate) fn of(block: &[u8], crc: u32) -> Self {
        Self { crc, hash: ContentHash::Sip.of(EngineInstance::default(), block) as u32 }
    }

    pub(crate) fn matches(self, block: &[u8]) -> bool {
        self == Self::of(block, crc32c(block))
    }
}

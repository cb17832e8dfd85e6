//! Blocks that no replica can read.

use crate::{BLOCK, SnapshotId};
use serde::{Deserialize, Serialize};

/// Adjacent 4 KiB blocks that no in-sync replica can read. They lie within one region.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LostBlocks {
    /// `None` for the volume's current contents.
    pub snapshot: Option<SnapshotId>,
    /// The first block, in bytes from the start of the volume.
    pub offset: u64,
    pub blocks: u32,
}

impl LostBlocks {
    /// Groups the ascending `offsets` of lost blocks.
    #[must_use]
    pub fn at(snapshot: Option<SnapshotId>, offsets: &[u64]) -> Vec<Self> {
        let adjacent = |a: &u64, b: &u64| a + BLOCK == *b && !b.is_multiple_of(crate::REGION);
        let runs = offsets.chunk_by(adjacent);
        runs.map(|run| Self { snapshot, offset: run[0], blocks: run.len() as u32 }).collect()
    }

    /// The offset of each block, in bytes.
    pub fn offsets(self) -> impl Iterator<Item = u64> {
        (0..u64::from(self.blocks)).map(move |block| self.offset + block * BLOCK)
    }
}

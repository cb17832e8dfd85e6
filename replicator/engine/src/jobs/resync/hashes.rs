//! Collects the hashes of one region from the source and the target, and finds the blocks that differ.

use types::HASH_BLOCK;

pub(super) struct Hashes {
    blocks: usize,
    /// Those of the member that has answered first.
    first: Option<Vec<u128>>,
}

impl Hashes {
    /// Expects the hashes of `len` bytes from each of the two members.
    pub fn new(len: u64) -> Self {
        Self { blocks: len.div_ceil(HASH_BLOCK) as usize, first: None }
    }

    /// Whether `hashes` has one entry for each block.
    pub fn fit(&self, hashes: &[u128]) -> bool {
        hashes.len() == self.blocks
    }

    /// Adds a member's hashes, which must [fit](Self::fit). After the second member, returns the indices of
    /// the 64 KiB blocks that differ, in ascending order.
    pub fn add(&mut self, hashes: Vec<u128>) -> Option<Vec<u64>> {
        let Some(first) = self.first.take() else {
            self.first = Some(hashes);
            return None;
        };
        let differing = (0..self.blocks).filter(|block| first[*block] != hashes[*block]);
        Some(differing.map(|block| block as u64).collect())
    }
}

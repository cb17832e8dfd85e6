//! Collects the hashes of one region from several members and finds the blocks that differ.

use crate::core::Mask;
use types::HASH_BLOCK;

pub(super) struct Hashes {
    asked: Mask,
    blocks: usize,
    readable: Vec<Vec<u128>>,
    unreadable: Vec<usize>,
}

/// The result of comparing all members' hashes.
pub(super) struct Difference {
    /// The indices of the 64 KiB blocks that differ between any two readable members, in ascending
    /// order.
    pub blocks: Vec<u64>,
    /// The members that could not read the region.
    pub unreadable: Vec<usize>,
}

impl Hashes {
    /// Expects the hashes of `len` bytes from each member in `asked`.
    pub fn new(asked: Mask, len: u64) -> Self {
        let blocks = len.div_ceil(HASH_BLOCK) as usize;
        Self { asked, blocks, readable: Vec::new(), unreadable: Vec::new() }
    }

    /// Whether `hashes` has one entry for each block.
    pub fn fit(&self, hashes: &[u128]) -> bool {
        hashes.len() == self.blocks
    }

    /// Adds a member's hashes, which must [fit](Self::fit), or `None` if it could not read the
    /// region. Returns the result after the last member.
    pub fn add(&mut self, member: usize, hashes: Option<Vec<u128>>) -> Option<Difference> {
        match hashes {
            Some(hashes) => self.readable.push(hashes),
            None => self.unreadable.push(member),
        }
        if self.readable.len() + self.unreadable.len() < self.asked.len() as usize {
            return None;
        }
        let all = core::mem::take(&mut self.readable);
        let differs = |block: &usize| all.iter().any(|one| one[*block] != all[0][*block]);
        let blocks = (0..self.blocks).filter(differs).map(|block| block as u64).collect();
        Some(Difference { blocks, unreadable: core::mem::take(&mut self.unreadable) })
    }
}

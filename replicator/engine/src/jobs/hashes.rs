//! The hashes of one region on several members, and where they differ.

use crate::core::{Core, Mask};
use types::{ContentHash, HASH_BLOCK};

pub(super) struct Hashes {
    asked: Mask,
    blocks: usize,
    readable: Vec<Vec<u128>>,
    unreadable: Vec<usize>,
}

/// What the answers of all come to.
pub(super) struct Difference {
    /// Numbers of the 64 KiB blocks in which any two differ that could be read, ascending.
    pub blocks: Vec<u64>,
    /// Members that could not read what they have.
    pub unreadable: Vec<usize>,
}

impl Hashes {
    /// Of `len` bytes on each of `asked`.
    pub fn new(asked: Mask, len: u64) -> Self {
        let blocks = len.div_ceil(HASH_BLOCK) as usize;
        Self { asked, blocks, readable: Vec::new(), unreadable: Vec::new() }
    }

    pub fn asked(&self) -> Mask {
        self.asked
    }

    /// The latest hash that all of them know. One without a link may come back as an earlier build.
    pub fn kind(&self, core: &Core) -> ContentHash {
        let known = |index| {
            let member = core.member(index);
            member.info.filter(|_| member.is_up()).map(|info| info.hash)
        };
        self.asked.iter().map(known).min().flatten().unwrap_or(ContentHash::Sip)
    }

    /// Whether there is one for each block.
    pub fn fit(&self, hashes: &[u128]) -> bool {
        hashes.len() == self.blocks
    }

    /// Takes hashes that [`Self::fit`], or none of a member that cannot read. The last answer has the result.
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

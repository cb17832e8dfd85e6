//! Reads an extent block by block, after reading it as a whole has failed.
//!
//! A block counts as lost only if it fails again while the disk is readable both before and
//! after. This keeps a brief outage of the whole disk from being recorded as data loss.

use types::{BLOCK, Buf, BufMut};

use crate::format::layout::DISK_PROBES;
use crate::format::lost::{MarkerSecret, mark_lost};

#[derive(Debug)]
pub(super) struct Salvage {
    /// Pool offset of the extent.
    offset: u64,
    data: BufMut,
    /// Blocks that have not been read.
    missing: Vec<u32>,
    /// The index in `missing` of the next block to read. Past the end, it means one of [`DISK_PROBES`].
    at: usize,
    /// The pass over the individual blocks has started.
    tried: bool,
}

impl Salvage {
    /// Starts on the unreadable extent of `len` bytes at pool offset `offset`.
    pub(super) fn new(offset: u64, len: u64) -> Self {
        let missing: Vec<u32> = (0..(len / BLOCK) as u32).collect();
        Self {
            offset,
            data: BufMut::zeroed(len as usize),
            at: missing.len(),
            missing,
            tried: false,
        }
    }

    /// Pool offset of the block to read next.
    pub(super) fn next(&self) -> u64 {
        match self.missing.get(self.at) {
            Some(block) => self.offset + u64::from(*block) * BLOCK,
            None => DISK_PROBES[self.at - self.missing.len()],
        }
    }

    /// Takes the result of that read. Returns whether the salvage is complete, or an error if the
    /// whole disk is unreadable.
    pub(super) fn read(&mut self, done: Result<Buf, i32>) -> Result<bool, i32> {
        match (self.missing.get(self.at), done) {
            (Some(block), Ok(buf)) => {
                let at = *block as usize * BLOCK as usize;
                self.data.as_mut_slice()[at..at + BLOCK as usize].copy_from_slice(buf.as_slice());
                self.missing.remove(self.at);
            }
            (Some(_), Err(_)) => self.at += 1,
            (None, Ok(_)) if self.tried => return Ok(true),
            (None, Ok(_)) => {
                self.at = 0;
                self.tried = true;
            }
            (None, Err(_)) if self.at + 1 < self.missing.len() + DISK_PROBES.len() => self.at += 1,
            (None, Err(errno)) => return Err(errno),
        }
        Ok(self.missing.is_empty())
    }

    /// Returns the extent's content, and the byte offset of its first lost block.
    pub(super) fn finish(mut self, secret: MarkerSecret) -> (Buf, Option<u64>) {
        for block in &self.missing {
            let at = *block as usize * BLOCK as usize;
            let place = self.offset + at as u64;
            mark_lost(&mut self.data.as_mut_slice()[at..at + BLOCK as usize], secret, place);
        }
        let first = self.missing.first().map(|block| u64::from(*block) * BLOCK);
        (self.data.freeze(), first)
    }
}

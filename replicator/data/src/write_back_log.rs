//! Lists a device's unreplicated writes (R28) in memory that the fd store keeps through a crash of the
//! daemon (docs/internals/decisions/replication.md).
//!
//! ```text
//! the engine's instance (2 words) | for each slot: first block (upper half), blocks (lower half)
//! ```
//!
//! Each change of a slot is a single store, so the log is valid wherever the process is killed.

use engine::UNREPLICATED_SLOTS;
use hostio::shared_page::{SharedPage, WORDS};
use std::io;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Release};
use types::{BLOCK, EngineInstance};

const HEADER_WORDS: usize = 2;
const _: () = assert!(HEADER_WORDS + UNREPLICATED_SLOTS <= WORDS);

/// The log of one kernel device. Clones are the same log.
#[derive(Clone, Debug)]
pub struct WriteBackLog(Arc<SharedPage>);

impl WriteBackLog {
    /// Creates a log that belongs to no engine yet.
    ///
    /// # Errors
    /// If the process is out of memory or descriptors.
    pub fn create() -> io::Result<Self> {
        Ok(Self(Arc::new(SharedPage::create("holdfast-write-back")?)))
    }

    /// Opens the log of an earlier daemon.
    ///
    /// # Errors
    /// If `fd` is not the descriptor of a log.
    pub fn open(fd: OwnedFd) -> io::Result<Self> {
        Ok(Self(Arc::new(SharedPage::open(fd)?)))
    }

    /// The engine whose writes are listed.
    #[must_use]
    pub fn engine(&self) -> EngineInstance {
        let [high, low, ..] = self.0.words();
        let id = u128::from(high.load(Acquire)) << 64 | u128::from(low.load(Acquire));
        EngineInstance::from_bytes(id.to_be_bytes())
    }

    /// The byte ranges of the unreplicated writes.
    #[must_use]
    pub fn ranges(&self) -> Vec<Range<u64>> {
        let mut ranges = Vec::new();
        for slot in self.slots() {
            let word = slot.load(Acquire);
            let start = (word >> 32) * BLOCK;
            let len = u64::from(word as u32) * BLOCK;
            if len > 0 {
                ranges.push(start..start + len);
            }
        }
        ranges
    }

    /// Empties the log for an engine that has become active, and has not served a write yet.
    pub fn reset(&self, engine: EngineInstance) {
        for slot in self.slots() {
            slot.store(0, Release);
        }
        let id = u128::from_be_bytes(*engine.as_bytes());
        let [high, low, ..] = self.0.words();
        high.store((id >> 64) as u64, Release);
        low.store(id as u64, Release);
    }

    /// Carries out an [`engine::Output::Unreplicated`]. A volume has at most 2^32 blocks.
    pub(crate) fn set(&self, slot: usize, bytes: &Range<u64>) {
        let first = bytes.start / BLOCK;
        let blocks = (bytes.end - bytes.start) / BLOCK;
        self.slots()[slot].store(first << 32 | blocks, Release);
    }

    fn slots(&self) -> &[AtomicU64] {
        &self.0.words()[HEADER_WORDS..]
    }
}

impl AsFd for WriteBackLog {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_log_lives_as_long_as_its_descriptor() {
        let engine = EngineInstance::from_bytes(core::array::from_fn(|at| at as u8));
        let last_block = (16 << 40) - BLOCK..16 << 40;
        let log = WriteBackLog::create().unwrap();
        let kept = log.as_fd().try_clone_to_owned().unwrap();
        log.set(7, &(0..BLOCK));
        log.reset(engine);
        log.set(0, &(0..1 << 20));
        log.set(1, &(BLOCK..2 * BLOCK));
        log.set(1, &(0..0));
        log.set(UNREPLICATED_SLOTS - 1, &last_block);
        drop(log);

        let log = WriteBackLog::open(kept).unwrap();
        assert_eq!(log.engine(), engine);
        assert_eq!(log.ranges(), [0..1 << 20, last_block]);
    }
}

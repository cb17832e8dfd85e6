//! The blocks that the disk has failed to read (docs/internals/decisions/repair.md).
//!
//! A disk may retry a bad sector for 30 s, and serve nothing else meanwhile. So a failure is remembered,
//! and answers later reads of the block. It expires, because the sector may become readable again. A write
//! to the block ends it at once, unless several writes have failed to cure the sector.

use std::collections::BTreeMap;
use std::time::Duration;

use types::Instant;

use crate::format::span::Span;

/// A failure is remembered for this multiple of the time that it took. That limits the share of its time
/// that a disk spends on sectors that are known to be bad.
const MEMORY_FACTOR: u32 = 15;
const MAX_MEMORY: Duration = Duration::from_secs(3600);
const MAX_BLOCKS: usize = 1 << 16;
/// After this many, writes no longer end a failure: a read after each further repair would stall the disk
/// without end. With fewer than the repairs of one check, a passing error would be reported as a difference.
const MAX_FAILED_CURES: u8 = 3;

#[derive(Clone, Copy, Debug)]
struct Failure {
    errno: i32,
    expires: Instant,
    /// It was written after the failure, so the next read asks the disk.
    is_written: bool,
    /// How many writes in a row were soon followed by another failure.
    failed_cures: u8,
}

impl Failure {
    /// The count of failed cures after another failure, of a read that `began` then.
    fn failed_cures_after(&self, began: Instant) -> u8 {
        if !self.is_written {
            self.failed_cures
        } else if began < self.expires {
            self.failed_cures + 1
        } else {
            0
        }
    }
}

/// A block stays listed after its failure has expired, until it has been read.
#[derive(Debug, Default)]
pub(super) struct BadSectors {
    /// By pool offset.
    blocks: BTreeMap<u64, Failure>,
    /// When the latest failure expires. The times of several failures add up.
    horizon: Instant,
}

impl BadSectors {
    pub(super) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// The pool offset of the first listed block in a span.
    pub(super) fn first_in(&self, span: Span) -> Option<u64> {
        self.blocks.range(span.range()).next().map(|(offset, _)| *offset)
    }

    /// The errno of the block at this pool offset, unless the disk has to be asked.
    pub(super) fn errno(&self, offset: u64, now: Instant) -> Option<i32> {
        let failure = self.blocks.get(&offset)?;
        (now < failure.expires && !failure.is_written).then_some(failure.errno)
    }

    /// The read of the block at this pool offset, which `began` then, has failed `now`.
    pub(super) fn failed(&mut self, offset: u64, errno: i32, began: Instant, now: Instant) {
        let extended = self.horizon.max(now).after(now.since(began) * MEMORY_FACTOR);
        self.horizon = extended.min(now.after(MAX_MEMORY));
        let failed_cures = match self.blocks.get(&offset) {
            Some(earlier) => earlier.failed_cures_after(began),
            None if self.blocks.len() >= MAX_BLOCKS => return,
            None => 0,
        };
        let failure = Failure { errno, expires: self.horizon, is_written: false, failed_cures };
        self.blocks.insert(offset, failure);
    }

    /// The block at this pool offset has been read.
    pub(super) fn remove(&mut self, offset: u64) {
        self.blocks.remove(&offset);
    }

    /// A write to this span has ended, which usually cures a bad sector.
    pub(super) fn written(&mut self, span: Span) {
        for (_, failure) in self.blocks.range_mut(span.range()) {
            failure.is_written = failure.failed_cures < MAX_FAILED_CURES;
        }
    }
}

//! What the pool tells the service layer about a completed disk operation.

use types::Buf;
use wire::Block;

use super::io::FamilyExtent;
use crate::slab::Key;

/// The effect of a completed disk operation on requests. Errors are errno values.
#[derive(Debug)]
pub(crate) enum Completion {
    /// One of the writes of `Pool::write` completed.
    Write { op: Key },
    /// A `Pool::read` completed.
    Read { op: Key, at: u32, verdict: Verdict },
    /// A `Pool::check` completed. Unreadable `blocks` are damaged.
    Check { op: Key, at: u32, blocks: Vec<Block>, data: DiskData },
    /// A `Pool::repair` completed.
    Repair { op: Key },
    /// A `Pool::read_base` completed.
    MergeRead { extent: FamilyExtent, data: DiskData },
    /// A `Pool::fill` completed.
    MergeWrite { extent: FamilyExtent },
    /// The log or a sync may have progressed. Call `Pool::next_woken` until it returns `None`.
    Progress,
    /// The disk failed (R13). Close all sessions, then call `Pool::abandon`.
    Failed(i32),
}

/// What the disk has returned for a span.
#[derive(Debug)]
pub(crate) struct DiskData {
    /// Zeros stand for the unreadable blocks.
    pub(crate) data: Buf,
    /// In ascending order.
    pub(crate) unreadable: Vec<BadBlock>,
}

/// A block that the disk cannot read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BadBlock {
    /// Its byte offset within the read.
    pub(crate) within: u64,
    pub(crate) errno: i32,
}

impl DiskData {
    /// The errno of the block at byte `within`, if it is unreadable.
    pub(crate) fn errno_at(&self, within: u64) -> Option<i32> {
        self.unreadable.iter().find(|bad| bad.within == within).map(|bad| bad.errno)
    }
}

/// The verified result of a read.
#[derive(Debug)]
pub(crate) enum Verdict {
    /// The data, which matches all known checksums, and its CRC32C.
    Good(Buf, u32),
    /// The block at this byte offset within the read is corrupt.
    Mismatch(usize),
    /// The first block that the disk cannot read.
    Unreadable(BadBlock),
}

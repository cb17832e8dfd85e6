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
    /// A `Pool::check` completed. If the read has failed, all `blocks` are damaged.
    Check { op: Key, at: u32, blocks: Vec<Block>, data: Result<Buf, i32> },
    /// A `Pool::repair` completed.
    Repair { op: Key },
    /// A `Pool::read_base` completed.
    MergeRead { extent: FamilyExtent, done: Result<Buf, i32> },
    /// A `Pool::fill` completed.
    MergeWrite { extent: FamilyExtent },
    /// The log or a sync may have progressed. Call `Pool::next_woken` until it returns `None`.
    Progress,
    /// The disk failed (R13). Close all sessions, then call `Pool::abandon`.
    Failed(i32),
}

/// The verified result of a read.
#[derive(Debug)]
pub(crate) enum Verdict {
    /// The data, which matches all known checksums, and its CRC32C.
    Good(Buf, u32),
    /// The block at this byte offset within the read is corrupt.
    Mismatch(usize),
    /// The disk's errno.
    Unreadable(i32),
}

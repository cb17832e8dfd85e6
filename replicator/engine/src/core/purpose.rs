//! Labels that route a reply, a result or a lock grant back to the part that is waiting for it.

use super::recent::Content;
use core::ops::Range;
use types::IoId;

/// The recipient of the result of a read, write or flush.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Requester {
    Frontend(IoId),

    /// A fragment of the split request with this number.
    Split(u64),
    /// The sub-block write with this sequence number, which needs the rest of its block.
    Partial(u64),
    /// None any more: the write has been acknowledged, at this position among all writes (R28).
    WriteBack(u64),
}

/// A foreground operation.
#[derive(Clone, Copy, Debug)]
pub struct Io {
    pub requester: Requester,
    pub kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Read,
    /// A write, discard or write-zeroes. It holds the range lock on `start..end` once launched.
    Mutation {
        start: u64,
        end: u64,
        fua: bool,
    },
    /// A flush that covers the first `covers` completed writes (R29).
    Flush {
        covers: u64,
    },
}

impl Kind {
    pub(super) fn changes_any_of(self, bytes: &Range<u64>) -> bool {
        matches!(self, Self::Mutation { start, end, .. } if start < bytes.end && bytes.start < end)
    }
}

/// Background work on one range, identified by a number that its part assigns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Job {
    Copy(u64),
    /// A check that searches for damage.
    Scan(u64),
    /// A check of a region that is known to be damaged.
    Repair(u64),
}

/// Uniquely identifies the owner of, or a waiter for, a range lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockOwner {
    /// The write with this sequence number.
    Write(u64),
    Job(Job),
}

/// The requests of a resync. `run` distinguishes them from those of an aborted resync, whose source
/// may still reply.
#[derive(Clone, Copy, Debug)]
pub enum ResyncStep {
    /// The target records that it is not in sync, before its data are changed (R30).
    MarkIsr,
    /// Lists the snapshots of the source or the target.
    Snapshots { run: u64 },
    /// Lists one page of the regions that may differ, from the write-intent records, the dirty bitmap or
    /// the extent maps (R19).
    List { run: u64 },
    /// Sets the target's write-intent records for the regions about to be copied (R17).
    MarkIntent,
    /// The target now has the contents of a snapshot, and takes that snapshot itself.
    Take,
    /// Syncs the target's disk, which must happen before it joins the ISR (R5).
    Flush,
}

/// The steps of a clean stop (R20).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopStep {
    /// Requests are still finishing, which may require the ISR to shrink (R4). Nothing is
    /// acknowledged after this step, so a later failure of a member only makes the stop unclean.
    Draining,
    Flushing,
    ClosingEra,
    Closing,
}

/// Why a request was sent, which determines the part that receives its answers.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    Foreground(Io),
    Seal,
    /// Checks that a member which has just been sealed still has a change that it confirmed (R11).
    ReadBack(Content),
    /// Copies a write that the previous engine left unreplicated (R28).
    CatchUp,
    Ping,
    /// Gives an idle disk some work, so that its stall would be reported.
    DiskProbe,
    /// Stores the ISR mark with this number (R30).
    IsrMark {
        number: u32,
    },
    /// Flushes the drained era before it is closed (R18).
    EraFlush,
    /// Tells the members that the era is closed (R18).
    EraClose,
    /// Lets the replicas clear old entries from their dirty bitmaps (R19).
    SyncPoint,
    Resync {
        target: usize,
        step: ResyncStep,
    },
    Job(Job),
    /// Lists one page of a member's unverified regions.
    Unverified,
    /// Reads the old data from a member that was out of space, to restore it on those that
    /// completed the write.
    RollbackRead {
        write: u64,
    },
    RollbackWrite {
        write: u64,
    },
    /// The snapshot attempt with this ticket (R26). Replies to an aborted attempt may still arrive.
    Snapshot {
        ticket: u64,
    },
    /// Lets the members' checksum write-out catch up before that attempt.
    PrepareSnapshot {
        ticket: u64,
    },
    Stop(StopStep),
}

impl Purpose {
    /// Whether the request is sent before its link is up.
    pub fn precedes_admission(self) -> bool {
        matches!(self, Self::Seal | Self::ReadBack(_))
    }

    /// Whether the request may yield to others (R21). A repair may not, because a read waits for it.
    pub fn is_background(self) -> bool {
        matches!(self, Self::Job(Job::Copy(_) | Job::Scan(_)))
    }
}

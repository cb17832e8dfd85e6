//! The events through which the core and the parts notify each other. The code that raises an event
//! does not know which part handles it.

use super::purpose::{Io, Job, LockOwner, Purpose, Requester};
use core::ops::Range;
use types::{BlockResult, EraStamp, IoError};
use wire::{Reply, Request, WireError};

/// An internal event. Members are identified by their index.
#[derive(Debug)]
pub enum Event {
    /// A member replied to a foreground request.
    Replied { seq: u64, io: Io, member: usize, reply: Reply },
    /// A member will not reply to a foreground request on the link that it was sent on.
    Unanswered { seq: u64, io: Io, member: usize },
    /// An internal request has ended at one member.
    Answered(Purpose, Answer),
    /// A reply has been processed. Its member is alive, and its lease may have been extended.
    ReplyHandled,
    /// A range lock has been granted.
    Granted(LockOwner),
    /// A read, write or flush has its result.
    Completed(Requester, BlockResult),
    /// A write or flush has finished on all replicas, including resync targets.
    WriteFinished,

    /// A new member has been given this index.
    MemberAdded(usize),
    /// A member that had no requests pending has been sealed.
    MemberSealed,
    /// The ISR may need to change.
    MembersChanged,
    /// The members' states now match the ISR that Raft has committed.
    IsrAdopted,

    /// The attach needs `target` to be resynced from `source`.
    ReconcileRequested { target: usize, source: usize },
    /// That resync is no longer needed, and the target is back in its previous state.
    ReconcileCancelled(usize),
    /// If this member is being resynced, the resync cannot continue.
    TargetUnavailable(usize),
    /// This member can no longer be the source of a resync.
    SourceUnavailable(usize),
    /// A resync target has all data on its disk (R5).
    TargetReady,
    /// A resync has been aborted.
    ResyncEnded,

    /// A job must be aborted, because one of its steps has taken too long.
    JobOverdue(Job),
    /// A member could not read part of these bytes.
    Damaged(Range<u64>),
    /// No member could read all of these bytes for the read with this sequence number.
    Unreadable { bytes: Range<u64>, seq: u64 },
    /// The read with this sequence number can be repeated.
    RepairEnded(u64),

    /// Writes are being held back for a snapshot. Every later write has a higher stamp than this one.
    SnapshotBegins(EraStamp),
    /// Writes are being held back for a revert.
    RevertBegins,
    /// Writes are no longer held back.
    SnapshotEnded,

    /// The engine has started to serve I/O.
    Activated,
    /// The engine is about to stop.
    StopBegins,
    /// The engine accepts no more requests.
    Draining,
    /// The engine has failed or stopped, and all in-flight requests have been completed with this
    /// error. The links are still open.
    Ending(IoError),
    /// All links are closed and all range locks are released.
    Ended,
}

/// How an internal request ended at one member.
#[derive(Debug)]
pub struct Answer {
    pub member: usize,
    /// Whether this is the last answer to the request.
    pub last: bool,
    /// The original request, returned with the last answer.
    pub request: Option<Request>,
    pub outcome: Outcome,
}

#[derive(Debug)]
pub enum Outcome {
    /// Never [`Reply::Failed`].
    Replied(Reply),
    Refused(WireError),
    /// The member was disconnected or left the ISR before it replied.
    Disconnected,
}

impl Answer {
    pub fn succeeded(&self) -> bool {
        matches!(self.outcome, Outcome::Replied(_))
    }
}

/// Whether `error`, in reply to a read or hash request, means that the replica's data is corrupt or
/// unreadable.
pub fn is_unreadable(error: &WireError) -> bool {
    matches!(error, WireError::Checksum { .. } | WireError::Disk { .. })
}

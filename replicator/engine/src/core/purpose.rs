//! Return addresses: whom an answer, a result or a range is for.

use types::IoId;

/// Who gets the result of a read, a write or a flush.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Asker {
    Frontend(IoId),
    /// The filling of the volume: its write with this number.
    Fill(u64),
    /// The request with this number among those that were split into pieces.
    Split(u64),
    /// The flight with this number, which changes a part of a block and needs the rest.
    Partial(u64),
}

/// A request of the foreground.
#[derive(Clone, Copy, Debug)]
pub struct Io {
    pub asker: Asker,
    pub kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Read,
    /// `start..end` is held in the interval lock once launched.
    Mutation {
        start: u64,
        end: u64,
        fua: bool,
    },
    /// Covers this many completed writes (R29).
    Flush {
        covers: u64,
    },
}

/// Work on one range, by the number that its part gave it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Job {
    Copy(u64),
    Compare(u64),
    Repair(u64),
}

/// Who holds or wants a range; unique while it does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// The flight with this number.
    Write(u64),
    Job(Job),
}

/// What a resync asks. `run` tells it from an earlier one, whose source may still answer.
#[derive(Clone, Copy, Debug)]
pub enum ResyncStep {
    /// Which snapshots source and target have.
    Snapshots { run: u64 },
    /// R19: a page of what may differ, by tags or by a dirty map.
    List { run: u64 },
    /// R17: the target tags them.
    Mark,
    /// The target has the contents of a snapshot, and makes it its own.
    Take,
    /// R5: the target's disk must be synced before it may count.
    Flush,
}

/// How far a stop is (R20).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopStep {
    /// Requests are still being finished, for which the ISR may have to shrink (R4). After that nothing is
    /// acknowledged any more: a member that goes makes the stop unclean, no more.
    Draining,
    Flushing,
    Sealing,
    Closing,
}

/// Why a request was sent, and so who gets its answers.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    Foreground(Io),
    Seal,
    Ping,
    /// R18: sync of the era that was drained.
    EraFlush,
    /// R18: broadcast of the seal.
    EraSeal,
    /// R19: what the replicas may forget.
    SyncPoint,
    Resync {
        target: usize,
        step: ResyncStep,
    },
    Job(Job),
    /// ENOSPC on some members: the old content, to be put back on those that had room.
    RollbackRead {
        write: u64,
    },
    RollbackWrite {
        write: u64,
    },
    /// R26: the attempt with this ticket. An earlier one that was given up may still be answered.
    Snapshot {
        ticket: u64,
    },
    Stop(StopStep),
}

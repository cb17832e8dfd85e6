//! A node's in-flight Raft requests, and what it does when each completes.

use crate::drive::DiskId;
use metadata::{Command, Outcome};
use policy::leader::Key;
use policy::pool::Task;
use policy::replace;
use std::collections::BTreeMap;
use types::{Epoch, Instant, IsrVersion, NodeId, ReplicaId, SnapshotId, VolumeId};

/// The continuation of a proposal.
#[derive(Clone, Debug)]
pub(crate) enum After {
    Nothing,
    /// All earlier commits are applied on this node.
    CaughtUp {
        volume: VolumeId,
    },
    Begin {
        volume: VolumeId,
    },
    Activate {
        volume: VolumeId,
        isr: Vec<ReplicaId>,
    },
    Release {
        volume: VolumeId,
    },
    Reverted {
        volume: VolumeId,
    },
    Isr {
        volume: VolumeId,
        epoch: Epoch,
        asked: IsrVersion,
        ticket: u64,
    },
    Step(Key),
    /// A suspended node waits for its new log: node, run of its daemon, request number.
    Admit((usize, u64, u64)),
    Pool(ReplicaId),
    Snapshot {
        volume: VolumeId,
        snapshot: SnapshotId,
    },
    Question(DiskId, Task),
    Report(Failure),
    /// The report timed out, and a leader is reachable again.
    ReportAgain(Failure),
}

/// A replica failure to report to Raft.
#[derive(Clone, Debug)]
pub(crate) struct Failure {
    pub(crate) replica: ReplicaId,
    /// The volume's epoch as known to the reporting node.
    pub(crate) epoch: Option<Epoch>,
    pub(crate) reason: String,
    pub rolled_back: bool,
}

/// Ignores the outcome.
pub(crate) const NOTHING: After = After::Nothing;

#[derive(Debug)]
pub(super) enum Stage {
    /// Sent to the local metadata thread or to another node.
    Sent,
    Backoff {
        until: Instant,
    },
    /// Waits until the index is applied here too.
    Applying {
        index: u64,
        outcome: Outcome,
    },
}

#[derive(Debug)]
pub(crate) struct Proposal {
    pub(super) command: Command,
    pub(super) deadline: Instant,
    pub(super) attempt_until: Instant,
    /// Number of the current attempt.
    pub(super) attempt: u64,
    pub(super) hops: u32,
    pub(super) stage: Stage,
    pub(super) after: After,
}

/// Identifies the request that a reply of the metadata thread belongs to.
#[derive(Debug)]
pub(crate) enum Ticket {
    /// A command from this node, or from the daemon in `for_node`.
    Command {
        for_node: Option<(usize, u64)>,
        number: u64,
        floor: u64,
        bytes: Vec<u8>,
    },
    Read {
        what: ReadFor,
        floor: u64,
    },
    Membership,
    Operator,
}

/// The purpose of a read index request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadFor {
    /// A new leader checks that its state is current (R6).
    Current,
    /// A node is about to be declared down.
    Down(NodeId),
    /// A replica is about to be added or removed.
    Replace(replace::Action),
    /// An API client reads a volume.
    Get,
}

/// All in-flight requests, by unique number.
#[derive(Default)]
pub(crate) struct Requests {
    pub(super) proposals: BTreeMap<u64, Proposal>,
    pub(super) tickets: BTreeMap<u64, Ticket>,
    next: u64,
}

impl Requests {
    pub(crate) fn number(&mut self) -> u64 {
        self.next += 1;
        self.next
    }
}

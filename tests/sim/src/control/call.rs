//! The RPCs between the control planes of nodes.

use core::time::Duration;
use engine::Barrier;
use metadata::{Command, NodeInfo, Outcome, State};
use types::{NodeId, SnapshotId, VolumeId};

/// A message of the control plane.
#[derive(Clone, Debug)]
pub enum Call {
    /// A heartbeat to the leader.
    Heartbeat {
        /// The sender's description of itself.
        info: Box<NodeInfo>,
        /// The grace period that the sender requests for a restart; zero otherwise.
        grace_period: Duration,
    },
    /// Asks the leader to commit a command.
    Propose {
        /// Where the reply goes: node, run of its daemon, request number.
        from: (usize, u64, u64),
        command: Box<Command>,
    },
    /// Asks the attached node to take a snapshot. Has no reply.
    TakeSnapshot { volume: VolumeId, snapshot: SnapshotId, coordinator: Option<NodeId> },
    /// Tells the coordinator of a group that a member on node `from` has reached a barrier.
    AwaitBarrier { from: NodeId, snapshot: SnapshotId, barrier: Barrier },
    /// The reply to `AwaitBarrier`; `None` if the group has ended.
    LeaveBarrier { snapshot: SnapshotId, passed: Option<Barrier> },
    /// Asks a node to rebuild the replicas of a detached volume. Has no reply.
    RebuildOffline { volume: VolumeId },
    /// Asks a node to carry out a revert. Has no reply.
    Revert { volume: VolumeId },
    /// Asks a node to release a volume that it has attached without a device.
    Yield { volume: VolumeId },
    /// Asks the leader for a new log.
    Rejoin(Box<Rejoin>),
    /// The reply to `Rejoin`.
    Admitted { run: u64, number: u64, state: Box<State> },
    /// The reply to `Propose`.
    Answer {
        /// The run of the daemon that sent the request.
        run: u64,
        /// The request number.
        number: u64,
        answer: Box<CallAnswer>,
    },
}

/// The request of a suspended node.
#[derive(Clone, Debug)]
pub struct Rejoin {
    /// Where the reply goes: node, run of its daemon, request number.
    pub from: (usize, u64, u64),
    pub info: NodeInfo,
    pub term: u64,
    pub rolled_back: bool,
    pub generation: u64,
}

/// The result of a [`Call::Propose`].
#[derive(Clone, Debug)]
pub enum CallAnswer {
    /// Applied at that index.
    Done(u64, Outcome),
    /// The receiver is not the leader; includes the leader if known.
    NotLeader(Option<NodeId>),
    /// The outcome is unknown.
    Failed,
}

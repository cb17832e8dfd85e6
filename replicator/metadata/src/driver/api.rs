//! The inputs, outputs and errors of the Raft driver.

use crate::command::Command;
use crate::event::Event;
use crate::outcome::Outcome;
use crate::state::{Membership, State};
use crate::storage::Suspension;
use core::fmt;
use core::time::Duration;
use serde::{Deserialize, Serialize};
use thiserror::Error;
use types::NodeId;

/// The maximum number of voters; further nodes remain learners.
pub const MAX_VOTERS: usize = 5;

/// A change of the Raft membership, one node at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    /// The node receives the log but does not vote. It must already be in [`crate::State::nodes`].
    AddLearner(NodeId),
    /// A learner that has caught up becomes a voter, unless there are already [`MAX_VOTERS`].
    PromoteVoter(NodeId),
    /// A voter becomes a learner, under the same conditions as [`Change::Remove`].
    Demote(NodeId),
    /// The node leaves the Raft group. To remove the leader, transfer leadership first.
    Remove(NodeId),
}

/// Why a proposal, read or membership change has no outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum ProposeError {
    /// This node is not the leader. Nothing was proposed.
    #[error("not the leader (leader: {})", leader.map_or_else(|| "none".into(), |l| l.to_string()))]
    NotLeader {
        /// The current leader, if known.
        leader: Option<NodeId>,
    },
    /// Leadership changed while the command was pending. The command may still be applied.
    #[error("leadership was lost; the outcome is unknown")]
    Dropped,
    /// The command may still be applied.
    #[error("timed out; the outcome is unknown")]
    Timeout,
    /// Nothing was proposed.
    #[error("too many commands are queued")]
    Busy,
    /// The metadata thread has stopped. The outcome of a pending command is unknown.
    #[error("the metadata service has shut down")]
    Shutdown,
}

/// Why a membership change failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ChangeError {
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// Retry once the other change has been committed.
    #[error("another membership change is in progress")]
    InProgress,
    /// The node must first be added with `Command::AddNode`.
    #[error("node {0} is not known; add it first")]
    UnknownNode(NodeId),
    /// Only a learner can be promoted.
    #[error("node {0} is not a learner")]
    NotLearner(NodeId),
    /// `AddLearner` does not demote a voter; use [`Change::Demote`].
    #[error("node {0} is already a voter")]
    IsVoter(NodeId),
    /// Retry once the learner has caught up.
    #[error("learner {node} is {behind} log entries behind")]
    NotCaughtUp { node: NodeId, behind: u64 },
    #[error("the cluster already has the maximum of {MAX_VOTERS} voters")]
    TooManyVoters,
    #[error("without node {0} too few of the remaining voters would be up to form a quorum")]
    NoQuorum(NodeId),
    /// The leader cannot remove itself.
    #[error("node {0} is the leader, and no other node has taken over yet; retry")]
    IsLeader(NodeId),
}

/// A node's role in Raft.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    Leader,
    #[default]
    Follower,
    Candidate,
    /// Receives the log but does not vote.
    Learner,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
        })
    }
}

/// The leader that this node followed before it was elected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Predecessor {
    pub node: NodeId,
    /// The time from its last message to the election, to within one tick.
    pub silence: Duration,
}

/// Raft as this node sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RaftStatus {
    pub node: NodeId,
    /// The current leader, if known.
    pub leader: Option<NodeId>,
    pub term: u64,
    /// The index of the last entry in this node's log.
    pub last_index: u64,
    /// The highest index known to be committed.
    pub commit: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    pub role: Role,
    /// Members as of `applied`.
    pub membership: Membership,
    /// Set while this node takes no part in Raft.
    pub suspended: Option<Suspension>,
    /// What this node could not apply, if that has taken it out of Raft.
    pub halted: Option<String>,
    /// Set only while this node leads.
    pub predecessor: Option<Predecessor>,
}

impl RaftStatus {
    /// Why this node takes no part in Raft, as a clause.
    #[must_use]
    pub fn why_suspended(&self) -> Option<String> {
        match (self.suspended?, &self.halted) {
            (reason @ Suspension::Halted, Some(cause)) => Some(format!("{reason}: {cause}")),
            (reason, _) => Some(reason.to_string()),
        }
    }
}

/// An input to [`super::Driver::step`]. The caller chooses each `ticket`, and gets it back in
/// exactly one answer.
#[derive(Clone, Debug)]
pub enum Input {
    /// A tick passed; see [`super::Driver::tick_interval`].
    Tick,
    /// A message from another member's [`Output::Send`].
    Message(Vec<u8>),
    /// Proposes a command.
    Propose {
        /// Returned with [`Output::Proposed`].
        ticket: u64,
        command: Command,
    },
    /// Requests a read index: a state that has applied it includes everything committed before this
    /// request.
    ReadIndex {
        /// Returned with [`Output::Read`].
        ticket: u64,
    },
    ChangeMembership {
        /// Returned with [`Output::Changed`].
        ticket: u64,
        change: Change,
    },
    /// Transfers leadership to a voter, if this node is the leader.
    TransferLeadership(NodeId),
    /// Reports that a message to the given node could not be sent.
    Unreachable(NodeId),
    /// Starts an election now.
    Campaign,
    /// Reports that an earlier run had applied this index, as the pool's catalog shows. A member
    /// that started with a shorter log is suspended.
    ExpectIndex(u64),
    /// Reports the position of a pool's catalog. A member whose state has diverged from it is
    /// suspended.
    ExpectHistory(crate::Position),
    /// Reports the term of a node whose [lineage](crate::Lineage) includes this member's history. A
    /// member of an earlier generation is suspended.
    ObserveTerm(u64),
    /// Replaces the log with a snapshot of this state, and ends a suspension. The state must either
    /// start a new generation, or include a [`Command::Rejoin`] that was proposed during this
    /// suspension. It is ignored if it is of an earlier generation.
    Reset(Box<State>),
}

/// An action for the caller. Everything that it depends on is already durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send `message` to `to`. The transport may drop, duplicate or reorder it.
    Send {
        to: NodeId,
        /// Opaque bytes: up to about 1 MiB, except that a snapshot is always sent in one message.
        message: Vec<u8>,
    },
    /// Answers [`Input::Propose`].
    Proposed {
        ticket: u64,
        /// The index of the command's entry, and its outcome.
        result: Result<(u64, Outcome), ProposeError>,
    },
    /// Answers [`Input::ReadIndex`].
    Read {
        ticket: u64,
        /// Wait until this index is applied.
        result: Result<u64, ProposeError>,
    },
    /// Answers [`Input::ChangeMembership`].
    Changed {
        ticket: u64,
        /// The index from which the change is in effect.
        result: Result<u64, ChangeError>,
    },
    /// A cluster event. Events are emitted in sequence order.
    Event(Event),
}

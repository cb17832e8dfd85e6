//! The state of a node's control plane.

use super::operation::Operation;
use super::requests::{ReadFor, Requests};
use super::steps::Steps;
use engine::MemberSpec;
use policy::leader::{HeartbeatTable, Key};
use std::collections::BTreeMap;
use types::{EngineInstance, Epoch, Instant, NodeId, ReplicaId, SnapshotId, VolumeId};

/// The local part of an attachment (`control::attachments::Local`).
#[derive(Clone, Debug)]
pub struct Local {
    pub epoch: Epoch,
    pub instance: EngineInstance,
    /// I/O may run.
    pub active: bool,
    /// Every I/O fails.
    pub failed: bool,
}

/// A snapshot that the leader is taking, and its deadline.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingSnapshot {
    pub(crate) snapshot: SnapshotId,
    pub(crate) until: Instant,
}

/// A group snapshot that the leader coordinates.
pub(super) struct PendingGroup {
    pub(super) members: Vec<SnapshotId>,
    pub(super) barriers: policy::group::Barriers,
    /// The nodes of the members that have reached a barrier.
    pub(super) nodes: BTreeMap<SnapshotId, NodeId>,
    pub(super) until: Instant,
}

/// The leader's state for one term.
pub(crate) struct Leadership {
    pub(super) term: u64,
    pub(crate) heartbeats: HeartbeatTable,
    pub(super) current: bool,
    pub(super) steps: Steps<Key>,
    /// Pending reads: purpose, deadline, and the read index once it is known.
    pub(super) reads: Vec<(ReadFor, Instant, Option<u64>)>,
    /// In-flight seals, by the data thread's ticket.
    pub(super) seals: BTreeMap<u64, (VolumeId, Epoch, ReplicaId)>,
    /// Snapshots that it is taking.
    pub(super) own: Vec<PendingSnapshot>,
    pub(super) groups: Vec<PendingGroup>,
}

/// Everything that the parts of the control plane share.
pub struct Control {
    /// The attachments on this node.
    pub locals: BTreeMap<VolumeId, Local>,
    pub(super) reported: BTreeMap<VolumeId, Vec<MemberSpec>>,
    pub(super) operations: BTreeMap<VolumeId, Operation>,
    pub(super) requests: Requests,
    pub(super) leading: Option<Leadership>,
    pub(super) quorum: policy::liveness::QuorumHistory,
    pub(super) pool_steps: Steps<ReplicaId>,
    /// The daemon received SIGTERM and expects to be restarted.
    pub(super) restarts: bool,
    /// The applied index at the last call of `World::published`.
    pub(super) seen: u64,
    pub(super) rounds: u64,
    pub(super) rejoin: PendingRejoin,
}

/// The number of the unanswered request for a new log.
#[derive(Default)]
pub(super) struct PendingRejoin(Option<u64>);

impl PendingRejoin {
    /// The number for a request. It stays the same until one is answered.
    pub(super) fn begin(&mut self, requests: &mut Requests) -> u64 {
        *self.0.get_or_insert_with(|| requests.number())
    }

    /// Returns whether request `number` was still unanswered.
    pub(super) fn end(&mut self, number: u64) -> bool {
        self.0.take_if(|pending| *pending == number).is_some()
    }
}

impl Default for Control {
    fn default() -> Self {
        Self {
            locals: BTreeMap::new(),
            reported: BTreeMap::new(),
            operations: BTreeMap::new(),
            requests: Requests::default(),
            leading: None,
            quorum: Default::default(),
            pool_steps: Steps::new(),
            restarts: false,
            seen: 0,
            rounds: 0,
            rejoin: PendingRejoin::default(),
        }
    }
}

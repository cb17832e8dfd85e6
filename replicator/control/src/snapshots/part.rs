//! The state and the handles of this part.

use super::barriers::Coordinator;
use super::names::{InFlight, NameLock};
use crate::attach::Attacher;
use crate::node::Node;
use crate::reports::Heartbeats;
use engine::Barrier;
use std::sync::Arc;
use tonic::Status;
use types::SnapshotId;

/// The snapshots that this node, as the leader, is taking.
pub(crate) struct Snapshots {
    pub(super) node: Arc<Node>,
    pub(super) attacher: Arc<Attacher>,
    pub(super) heartbeats: Arc<Heartbeats>,
    pub(super) coordinator: Coordinator,
    names: InFlight,
}

impl Snapshots {
    pub(crate) fn new(
        node: Arc<Node>,
        attacher: Arc<Attacher>,
        heartbeats: Arc<Heartbeats>,
    ) -> Arc<Self> {
        Arc::new(Self {
            node,
            attacher,
            heartbeats,
            coordinator: Coordinator::default(),
            names: InFlight::default(),
        })
    }

    /// Keeps other calls from taking a snapshot of this name, until the lock is dropped.
    ///
    /// # Errors
    /// ABORTED while another call has the name.
    pub(crate) fn lock_name(&self, name: &str) -> Result<NameLock<'_>, Status> {
        self.names.begin(name)
    }

    /// Waits until all members of the group of `member` have reached `barrier`.
    ///
    /// # Errors
    /// ABORTED if the group has failed or ended.
    pub(crate) async fn arrive(&self, member: SnapshotId, barrier: Barrier) -> Result<(), Status> {
        self.coordinator.arrive(member, barrier).await
    }
}

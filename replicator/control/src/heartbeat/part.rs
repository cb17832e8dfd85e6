//! The state of this part, and what other parts may ask of it.

use crate::access::Identities;
use crate::attach::Attacher;
use crate::node::Node;
use crate::pools::Pools;
use crate::reports::{Heartbeats, JobReports, Paths, VolumeSpaces};
use core::sync::atomic::{AtomicBool, Ordering};
use data::DataHandle;
use policy::upgrade::Digest;
use std::sync::Arc;
use tokio::sync::{Notify, watch};

/// The tables from which heartbeats are built, and in which they and their answers are recorded.
#[derive(Default)]
pub(crate) struct Reports {
    pub(crate) heartbeats: Arc<Heartbeats>,
    pub(crate) jobs: Arc<JobReports>,
    pub(crate) volume_spaces: Arc<VolumeSpaces>,
    pub(crate) paths: Arc<Paths>,
}

/// The sender of this node's heartbeats.
pub(crate) struct Heartbeat {
    pub(super) node: Arc<Node>,
    pub(super) data: DataHandle,
    pub(super) pools: Arc<Pools>,
    pub(super) attacher: Arc<Attacher>,
    pub(super) identities: Arc<Identities>,
    pub(super) reports: Reports,
    /// The digest of a recent applied state.
    pub(super) digest: watch::Sender<Option<Digest>>,
    pub(super) reaches_leader: AtomicBool,
    /// Makes the next heartbeat due at once.
    pub(super) send_now: Notify,
    /// Whether another node has accepted, as the leader, a heartbeat that announces this node's restart.
    pub(super) has_grace_period: watch::Sender<bool>,
}

impl Heartbeat {
    pub(crate) fn new(
        node: Arc<Node>,
        data: DataHandle,
        pools: Arc<Pools>,
        attacher: Arc<Attacher>,
        identities: Arc<Identities>,
        reports: Reports,
    ) -> Arc<Self> {
        Arc::new(Self {
            node,
            data,
            pools,
            attacher,
            identities,
            reports,
            digest: watch::Sender::default(),
            reaches_leader: AtomicBool::new(false),
            send_now: Notify::new(),
            has_grace_period: watch::Sender::new(false),
        })
    }

    /// Whether a leader accepted the last heartbeat. Raft does not tell a learner that it has none.
    pub(crate) fn reaches_leader(&self) -> bool {
        self.reaches_leader.load(Ordering::Relaxed)
    }

    /// Has the next heartbeat, and all later ones, say that this node is restarting.
    ///
    /// Completes when another node leads and has received one. The only voter has nobody to tell, and a
    /// suspended node sends no heartbeats, so neither waits.
    pub(crate) async fn announce_restart(&self) {
        let node = &self.node;
        node.begin_restart();
        let leads_alone = node.proposer.leads() && node.meta.state().membership.voters.len() == 1;
        if leads_alone || node.meta.is_suspended() {
            return;
        }
        self.send_now.notify_one();
        let _ = self.has_grace_period.subscribe().wait_for(|granted| *granted).await;
    }
}

//! Applies the commands for a disk that was replaced, rolled back or put back (R11, R13).

use super::change::{Change, OK};
use crate::event::EventKind;
use crate::outcome::{Outcome, Refused};
use crate::state::{Lifecycle, PoolInfo, Replica, ReplicaState, State, Volume};
use types::{Epoch, NodeId, PoolId, ReplicaId};

impl Volume {
    /// Whether a failed `replica` that has sealed `sealed` may be used again. A working engine
    /// ignores a replica that it has seen fail, so under such an engine it is replaced instead.
    #[must_use]
    pub fn may_restore(&self, replica: &Replica, sealed: Epoch) -> bool {
        let serves = |r: &Replica| r.state == ReplicaState::Ready && self.isr.contains(&r.replica);
        let working =
            self.attachment.attached_node().is_some() && self.replicas.values().any(serves);
        replica.state == ReplicaState::Failed
            && sealed >= replica.sealed
            && !working
            && matches!(self.lifecycle, Lifecycle::Live | Lifecycle::SnapshotsOnly)
    }
}

impl Change {
    pub(super) fn replica_rolled_back(
        &mut self,
        state: &mut State,
        replica: ReplicaId,
        reason: &str,
    ) -> Outcome {
        let (volume, _) = state.replica(replica).ok_or(Refused::NoReplica { replica })?;
        let (volume, unsealed) = (volume.volume, volume.epoch.next());
        self.volume(state, volume)?.replicas.entry(replica).and_modify(|r| r.sealed = unsealed);
        self.replica_failed(state, replica, reason)
    }

    pub(super) fn replica_restored(
        &mut self,
        state: &mut State,
        replica: ReplicaId,
        sealed: Epoch,
    ) -> Outcome {
        let (found, entry) = state.replica(replica).ok_or(Refused::NoReplica { replica })?;
        let (volume, epoch, node) = (found.volume, found.epoch, entry.node);
        if !found.may_restore(entry, sealed) {
            let reason = "it has not failed, is an older image, or is being replaced".into();
            return Err(Refused::NotEligible { volume, replica, reason });
        }
        self.volume(state, volume)?
            .replicas
            .entry(replica)
            .and_modify(|r| r.state = ReplicaState::Ready);
        let message = format!("replica {replica} is in its pool again");
        self.event(state, EventKind::ReplicaRestored, Some((volume, epoch)), Some(node), message);
        OK
    }

    pub(super) fn replace_pool(
        &mut self,
        state: &mut State,
        node: NodeId,
        old: PoolId,
        new: PoolId,
    ) -> Outcome {
        let recorded =
            state.nodes.get(&node).ok_or(Refused::NoNode { node })?.pool.map(|pool| pool.id);
        if recorded == Some(new) {
            return OK;
        }
        if recorded != Some(old) {
            let recorded = recorded.map_or("none".into(), |id| id.to_string());
            return Err(Refused::PoolChanged { node, recorded, found: old.to_string() });
        }
        // The node reports the size once it has opened the pool.
        self.node(state, node)?.pool = Some(PoolInfo { id: new, bytes: 0 });
        let message = format!("pool {old} was replaced by the empty pool {new}");
        self.event(state, EventKind::PoolReplaced, None, Some(node), message);
        let lost = state.replicas_on(node).filter(|(_, r)| r.state != ReplicaState::Creating);
        for replica in lost.map(|(_, r)| r.replica).collect::<Vec<_>>() {
            self.replica_failed(state, replica, "its disk was replaced")?;
            if state.replica(replica).is_some_and(|(volume, _)| !volume.isr.contains(&replica)) {
                self.replica_deleted(state, replica)?;
            }
        }
        OK
    }
}

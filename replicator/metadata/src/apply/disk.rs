//! Applies the replacement of a dead disk (R11, R13).

use super::change::{Change, OK};
use crate::event::EventKind;
use crate::outcome::{Outcome, Refused};
use crate::state::{PoolInfo, ReplicaState, State};
use types::{NodeId, PoolId};

impl Change {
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

//! Applies the commands with which a node returns after it has lost its Raft log or its id (R32).

use super::change::{Change, OK};
use crate::event::EventKind;
use crate::node::{Location, Node, NodeInfo, NodeStatus};
use crate::outcome::{Outcome, Refused};
use crate::state::{Replica, ReplicaState, State, Volume};
use types::{BootId, NodeId};

fn has_member_elsewhere(volume: &Volume, node: NodeId) -> bool {
    let mut members = volume.isr.iter().filter_map(|id| volume.replicas.get(id));
    members.any(|r| r.node != node && r.state == ReplicaState::Ready)
}

/// Whether the members on nodes that are down can leave the ISR without the help of an engine (R4).
/// Another member that is down too is no substitute, because it may never return either.
fn can_spare_absent_members(state: &State, volume: &Volume) -> bool {
    volume.is_deleted_and_idle()
        || (volume.attachment.attached_node().is_none() && state.has_live_replica(volume))
}

impl Change {
    pub(super) fn rejoin(
        &mut self,
        state: &mut State,
        node: NodeId,
        boots: &[BootId],
        rolled_back: bool,
    ) -> Outcome {
        if !state.nodes.contains_key(&node) {
            return Err(Refused::NoNode { node });
        }
        // The pool may have been rolled back with the log. An image from within the last
        // attachment has the right seal, so R11 would not notice. The engine on record cannot be
        // relied on, because it may have died. If it runs, it learns of the change when it asks to
        // drop the rebooted replica (R9).
        let suspect = state.replicas_on(node).filter(|(volume, replica)| {
            let elsewhere = volume.attachment.attached_node().is_some_and(|at| at != node);
            let has_rebooted = !boots.contains(&replica.boot);
            rolled_back && (!elsewhere || has_rebooted) && has_member_elsewhere(volume, node)
        });
        let suspect: Vec<_> = suspect.map(|(v, r)| (v.volume, r.replica)).collect();
        for (volume, replica) in suspect {
            self.leave_isr(state, volume, replica)?;
        }
        let message = "rejoined with a new Raft log".into();
        self.event(state, EventKind::NodeRegistered, None, Some(node), message);
        OK
    }

    pub(super) fn replace_node(
        &mut self,
        state: &mut State,
        old: NodeId,
        new: &NodeInfo,
    ) -> Outcome {
        let owner = state.nodes.get(&old).ok_or(Refused::NoNode { node: old })?;
        if owner.status != NodeStatus::Down {
            return Err(Refused::NotDown { node: old });
        }
        let in_use = |node, reason: &str| Err(Refused::NodeInUse { node, reason: reason.into() });
        if new.pools.iter().all(|pool| owner.pool(pool.id).is_none()) {
            return in_use(old, "has another pool");
        }
        if state.membership.contains(old) || state.attached_to(old).next().is_some() {
            return in_use(old, "is still a Raft member, or has attached volumes");
        }
        if old == new.node || state.replicas_on(new.node).next().is_some() {
            return in_use(new.node, "has replicas in another pool");
        }
        super::node::check_name(state, new.node, &new.name, Some(old))?;
        super::node::check_pools(state, new, Some(old))?;
        super::node::check_build(new.node, &new.build, state.version)?;
        let message =
            format!("node {:?} was replaced by node {}, which has its pool", owner.name, new.node);
        let mut heir = Node::new(new.clone(), NodeStatus::Up);
        heir.inherit(owner, |_| true);
        for pool in &heir.pools {
            self.relocate(state, Location { node: old, pool: pool.id }, heir.location(pool))?;
        }
        self.mark_node_removed(state, old);
        self.put_node(state, heir);
        self.event(state, EventKind::NodeRemoved, None, Some(old), message);
        OK
    }

    pub(super) fn abandon_replicas(&mut self, state: &mut State, node: NodeId) -> Outcome {
        if !state.is_down(node) {
            return Err(Refused::NotDown { node });
        }
        let mut abandoned = Vec::new();
        for (volume, replica) in state.replicas_on(node) {
            let name = &volume.name;
            let id = replica.replica;
            let needed = volume.isr.contains(&id) && !can_spare_absent_members(state, volume);
            if needed || state.snapshot_only_on(volume, id).is_some() {
                let has_data = |replica: &Replica| {
                    !state.is_down(replica.node) && replica.state != ReplicaState::Creating
                };
                let salvage = if needed
                    && !volume.is_deleted()
                    && !state.has_live_replica(volume)
                    && volume.replicas.values().any(has_data)
                {
                    format!("run `holdfast volume salvage {name}`, ")
                } else {
                    String::new()
                };
                let reason = format!(
                    "has data of volume {name:?} that no running node is known to have: put its disk \
                     into a new node, {salvage}or delete the volume and its snapshots"
                );
                return Err(Refused::NodeInUse { node, reason });
            }
            if state.protects(volume, replica) && state.has_lost_blocks(volume) {
                let reason = format!(
                    "may have the last intact copy of the lost blocks of volume {name:?}: bring it back, \
                     put its disk into a new node, or run `holdfast volume accept-loss {name} --force`"
                );
                return Err(Refused::NodeInUse { node, reason });
            }
            abandoned.push((volume.volume, id));
        }
        for (volume, replica) in abandoned {
            self.leave_isr(state, volume, replica)?;
        }
        self.forget_replicas(state, |replica| replica.node == node);
        OK
    }
}

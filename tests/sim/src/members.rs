//! Membership changes: adding nodes, and removing dead or drained ones.

use crate::clock::{MS, SEC};
use crate::control::control_address;
use crate::counters::Counter;
use crate::meta::MetaInput;
use crate::node::{Death, index};
use crate::operator::NodeRemoval;
use crate::world::World;
use metadata::{Change, Command, State};

impl World {
    /// Advances the next join: registers the node, then adds it as a learner. The leader promotes
    /// it to voter.
    pub(crate) fn join_nodes(&mut self, state: &State) {
        let now = self.now;
        if self.operator.changing > now {
            return;
        }
        let Some((n, _)) = self.operator.joiners.iter().copied().find(|(_, at)| *at <= now) else {
            return;
        };
        let node = self.nodes[n].id;
        // The node may have joined and been removed since the last call.
        if state.membership.contains(node) || state.removed_nodes.contains(&node) {
            self.operator.joiners.retain(|(joiner, _)| *joiner != n);
            return;
        }
        if !self.nodes[n].member {
            self.nodes[n].join();
            self.start_later(n, MS);
        }
        if !state.nodes.contains_key(&node) {
            let name = format!("n{}", n + 1);
            let control_address = control_address(n);
            return self.submit_command(Command::AddNode { node, name, control_address });
        }
        self.change_members(Change::AddLearner(node));
    }

    /// Advances the removal of a dead or drained node. Once its replicas have moved, it leaves Raft
    /// and is removed from the metadata.
    pub(crate) fn remove_nodes(&mut self, state: &State) {
        let now = self.now;
        let Some(NodeRemoval { node: n, alive, .. }) =
            self.operator.removal.filter(|l| l.at <= now)
        else {
            return;
        };
        let node = self.nodes[n].id;
        if !alive && self.nodes[n].member {
            if self.is_dispensable(n) && self.may_destroy(n) && self.has_all_logs() {
                self.note(|| format!("node {} is destroyed permanently", n + 1));
                self.kill(n, Death::Power);
                self.nodes[n].decommission();
            }
            return;
        }
        if !state.nodes.contains_key(&node) {
            // A removed node keeps running for a while, and may not know that it was removed.
            if state.removed_nodes.contains(&node)
                && (!alive || self.healing || self.rng.one_in(12))
            {
                self.operator.removal = None;
                self.counters.count(Counter::Removals, 1);
                if alive {
                    self.kill(n, Death::Kill);
                    self.nodes[n].decommission();
                }
            }
            return;
        }
        if self.operator.changing > now {
            return;
        }
        if state.replicas_blocking_removal(node) == 0 {
            for fence in policy::fence::for_removal(state, node) {
                self.submit_command(fence);
            }
        }
        let member = state.membership.contains(node);
        if state.replicas_blocking_removal(node) > 0 || state.attached_to(node).next().is_some() {
            if !member {
                // The node got a replica or an attachment meanwhile, so it must follow Raft again
                // (`control::service::nodes`).
                return self.change_members(Change::AddLearner(node));
            }
            if self.is_leaving(n) {
                self.drain(n, state);
            }
            return;
        }
        if !alive && !state.is_down(node) || alive && member && !self.is_leaving(n) {
            return;
        }
        if !member {
            return self.submit_command(Command::RemoveNode { node });
        }
        self.transfer_leadership(n);
        self.change_members(Change::Remove(node));
    }

    /// Whether enough nodes remain without node `n` to replace replicas.
    fn is_dispensable(&self, n: usize) -> bool {
        let others =
            self.nodes.iter().enumerate().filter(|(other, node)| *other != n && node.member);
        !self.healing && others.count() >= 3
    }

    /// Whether node `n` is healthy but being drained for removal. It gets no new pods.
    pub(crate) fn is_leaving(&self, n: usize) -> bool {
        let due =
            |removal: &NodeRemoval| removal.alive && removal.node == n && removal.at <= self.now;
        self.operator.removal.as_ref().is_some_and(due) && self.is_dispensable(n)
    }

    /// Whether this volume has a replica on a node that is being drained.
    pub(crate) fn is_drained(&self, record: &metadata::Volume) -> bool {
        record.replicas.values().any(|replica| self.is_leaving(index(replica.node)))
    }

    /// Moves the pods and replicas off node `n`.
    fn drain(&mut self, n: usize, state: &State) {
        self.evict(n);
        for record in state.volumes.values() {
            let here = |r: &&metadata::Replica| index(r.node) == n && !r.leaving;
            let Some(from) = record.replicas.values().find(here).map(|r| r.replica) else {
                continue;
            };
            if let Some(to) = self.place_another(state, record) {
                let volume = record.volume;
                let added = record.added;
                self.submit_command(Command::MoveReplica { volume, added, from, to });
            }
        }
    }

    fn change_members(&mut self, change: Change) {
        let Some(leader) = self.leader() else { return };
        self.operator.changing = self.now + 5 * SEC;
        if let Some(ticket) = self.operator_ticket(leader) {
            self.meta_input(leader, MetaInput::Change(ticket, change));
        }
    }

    /// Called when a membership change has finished. The operator's next round sees the result.
    pub(crate) fn operator_change_done(&mut self, _: bool) {
        self.operator.changing = 0;
    }
}

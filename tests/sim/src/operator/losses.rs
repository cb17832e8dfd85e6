//! What the operator does about lost blocks, and the move that trusts a relative with a bad one (R37).

use super::snapshots::usable_snapshots;
use crate::faults::Damage;
use crate::node::index;
use crate::plan::Theme;
use crate::world::World;
use metadata::{ClusterVersion, Lifecycle, NewReplica, State, Volume};
use std::collections::BTreeSet;
use types::BLOCK;

impl World {
    pub(super) fn handle_losses(&mut self, state: &State) {
        for record in state.volumes.values().filter(|record| record.is_replicated()) {
            if self.healing && self.waits_for_administrator(record) {
                self.checks.last_copy.give_up(record.volume);
                self.accept_loss(record, true);
                if state.version < ClusterVersion::LAST_COPY {
                    self.delete_damaged_snapshots(state, record);
                }
            } else if !self.healing
                && state.lost_blocks(record).next().is_some()
                && self.rng.one_in(30)
            {
                self.accept_loss(record, false);
            }
            if self.plan.theme == Theme::BadSectors && !self.healing {
                self.move_clone_to_relative(state, record);
                self.damage_seeded_replica(state, record);
            }
        }
    }

    /// Whether a resync has ended with the advice to use `accept-loss --force`.
    fn waits_for_administrator(&self, record: &Volume) -> bool {
        let node = record.attachment.attached_node();
        let engine = node.and_then(|node| self.engine(index(node), record.volume));
        let members = engine.map(|engine| engine.status().members).unwrap_or_default();
        members.iter().any(|member| member.last_error.contains("accept-loss --force"))
    }

    /// Follows the advice that `accept-loss --force` gives while an upgrade is not finalized.
    fn delete_damaged_snapshots(&mut self, state: &State, record: &Volume) {
        let damaged =
            BTreeSet::from_iter(record.losses.blocks.iter().filter_map(|run| run.snapshot));
        if state.former_members_lacking(record, &damaged).next().is_none() {
            return;
        }
        for snapshot in usable_snapshots(state, record) {
            if damaged.contains(&snapshot.snapshot) {
                self.delete_snapshot(snapshot);
            }
        }
    }

    fn accept_loss(&mut self, record: &Volume, force: bool) {
        let in_sync = record.isr.first().and_then(|id| record.replicas.get(id));
        let Some(node) = record.attachment.attached_node().or(in_sync.map(|replica| replica.node))
        else {
            return;
        };
        let id = record.volume.to_string();
        let what = format!("accept the loss of {}, with force: {force}", record.name);
        self.request_at(vec![index(node)], what, async move |api| {
            api.accept_loss(&id, force).await
        });
    }

    /// Moves the only replica of a clone to a pool that has its snapshot.
    fn move_clone_to_relative(&mut self, state: &State, record: &Volume) {
        let Some(snapshot) = record.source.and_then(|source| source.snapshot()) else { return };
        let Some(origin) = state.snapshots.get(&snapshot) else { return };
        let is_movable = record.lifecycle == Lifecycle::Live && record.replicas.len() == 1;
        let Some(from) = record.replicas.values().next().filter(|_| is_movable) else { return };
        let mut relatives = state.volumes[&origin.volume].replicas.values();
        let Some(relative) = relatives.find(|replica| replica.node != from.node) else { return };
        if state.version >= ClusterVersion::LAST_COPY {
            let to = NewReplica { seed: Some(snapshot), ..self.new_replica(relative.location()) };
            self.move_replica(record, from, to);
        }
    }

    /// Damages a block that a new replica has from its seed. An earlier damage would mostly be repaired
    /// through the relative.
    fn damage_seeded_replica(&mut self, state: &State, record: &Volume) {
        for replica in record.replicas.values() {
            let Some(seed) = replica.seed.and_then(|seed| state.snapshots.get(&seed)) else {
                continue;
            };
            let Some(origin) = self.checks.volume(seed.volume) else { continue };
            let at = self.disk_with(index(replica.node), replica.pool);
            let Some(store) = self.store(at) else { continue };
            let is_stored = |block: &u32| {
                store.locate(replica.replica, None, u64::from(*block) * BLOCK).flatten().is_some()
            };
            let stored: Vec<u32> = self.checks.blocks[origin].written().filter(is_stored).collect();
            let Some(block) = self.rng.pick(&stored) else { continue };
            self.damage_block(state, at, (replica.replica, None), block, Damage::Unreadable);
        }
    }
}

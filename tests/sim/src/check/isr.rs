//! Checks the committed ISR and the data of its members.
//!
//! The reference is the newest Raft state that any node has applied. A member is *intact* if its
//! disk has not lost power, and with it its cache, since the member last had every
//! acknowledged write.
//!
//! Checked:
//! - A write is in every intact member when it is acknowledged (R4), unless the engine reports
//!   unreplicated writes (R28). `blocks` checks flushed writes after the next power loss.
//! - A replica that joins the ISR, or that an attach keeps, has no stale data and equals the other
//!   members (R5, R20).
//! - A device that outlived its daemon is not resumed if every intact member lost its cache while
//!   acknowledged writes were unflushed. It serves no I/O if that happened during the resume (R10).
//! - Only in-sync replicas are read: for clients, for a resync, and to roll back a write (R5).
//! - An in-sync replica is marked failed only after a fault of its disk (R13).
//! - The ISR is never empty.
//! - While acknowledged writes are unflushed, an ISR without an intact member is committed only if
//!   every intact member had a recent fault, or was removed on request just as the other hosts lost
//!   power. Only then may acknowledged, unflushed writes be lost.
//!
//! Not checked: replicas whose daemon is not running (they are checked when it runs again, or
//! through their effects), and blocks with injected bit rot.

mod state;

pub use state::Isr;

use crate::clock::{MS, SEC, Time};
use crate::counters::Counter;
use crate::node::index;
use crate::plan::Trigger;
use crate::world::World;
use metadata::{Attachment, ReplicaState, State, Volume};
use state::{ISR_CHANGE_DELAY, Known};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{BLOCK, Epoch, NodeId, ReplicaId, VolumeId};

/// A member may be dropped if its node had a fault within this time.
pub(super) const FAULT_WINDOW: Time = 16 * SEC;
/// A requested removal this soon after the last other host lost power would have happened anyway.
const REMOVAL_WINDOW: Time = SEC;
/// A replica may lose power between its last reply and the commit of the activation; this bounds
/// the delay.
const ACTIVATION_DELAY: Time = 50 * MS;

impl World {
    /// The newest committed state, or `None` if no running daemon has applied it.
    pub(crate) fn committed_state(&self) -> Option<Arc<State>> {
        self.newest_state().filter(|state| state.applied >= self.checks.isr.applied)
    }

    /// Called when a node has applied `state`. Checks it if no node has applied it before.
    pub(crate) fn check_committed(&mut self, state: &State) {
        if self.checks.recovery.is_obsolete(metadata::generation::of(state.applied)) {
            // Former members may delete replicas that the recovered cluster still lists.
            let replicas = state.volumes.values().flat_map(|record| record.replicas.values());
            for replica in replicas.filter(|replica| replica.state == ReplicaState::Deleting) {
                self.checks.isr.pool_swapped(replica.replica);
            }
            // They also obey an operator who asks them for a revert.
            for record in state.volumes.values() {
                let is_reverting = record.revert.is_some_and(|revert| revert.done.is_none());
                if is_reverting && let Some(volume) = self.checks.volume(record.volume) {
                    self.checks.blocks[volume].rewind();
                }
            }
            return;
        }
        if state.applied <= self.checks.isr.applied {
            return;
        }
        self.checks.isr.applied = state.applied;
        self.check_recovery(state.applied);
        self.check_nodes_stay_up(state);
        for record in state.volumes.values() {
            self.record_changed(record);
        }
        self.check_snapshots(state, false);
        self.check_restores(state, false);
        self.check_last_copies(state);
    }

    pub(crate) fn record_changed(&mut self, record: &Volume) {
        let now = self.now;
        let Some(volume) = self.checks.volume(record.volume) else { return };
        if self.note_record(volume, record) {
            self.checks.isr.volumes.remove(&record.volume);
            self.checks.last_copy.forget_volume(record.volume);
        }
        self.follow_revert(volume, record);
        let active = matches!(record.attachment, Attachment::Attached { .. });
        let nodes = record.replicas.iter().map(|(id, replica)| (*id, replica.node)).collect();
        for replica in record.replicas.values() {
            let at = self.disk_with(index(replica.node), replica.pool);
            self.checks.isr.disks.insert(replica.replica, at);
        }
        let isr = &mut self.checks.isr;
        let known = isr.volumes.entry(record.volume).or_insert_with(|| Known {
            epoch: Epoch(0),
            isr: record.isr.clone(),
            version: record.isr_version,
            active: false,
            intact: record.isr.clone(),
            nodes: BTreeMap::new(),
            boots: BTreeMap::new(),
            left: BTreeMap::new(),
            granted: now,
            reconciled: None,
            clean: false,
            lost: None,
            poisoned: None,
        });
        known.clean = record.clean;
        known.version = record.isr_version;
        known.nodes.extend::<BTreeMap<_, _>>(nodes);
        if known.epoch != record.epoch {
            known.epoch = record.epoch;
            known.active = false;
            known.granted = now;
            if matches!(record.attachment, Attachment::Fenced { .. }) {
                self.counters.count(crate::counters::Counter::Fences, 1);
                self.trigger(Trigger::Fenced);
            }
        }
        let isr = &self.checks.isr;
        let healthy = |id: &ReplicaId| {
            isr.volumes.get(&record.volume).is_some_and(|v| v.isr.contains(id))
                && !isr.has_failed(*id)
                && !isr.swapped.contains(id)
        };
        let mut failed = record.replicas.values().filter(|r| r.state == ReplicaState::Failed);
        if let Some(replica) = failed.find(|replica| healthy(&replica.replica)) {
            return self.violation(format!(
                "isr: in-sync replica {} of volume {volume} is marked failed although its disk had no fault",
                replica.replica
            ));
        }
        self.note_kept_members(record);
        let Some(known) = self.checks.isr.volumes.get_mut(&record.volume) else { return };
        let activated = active && !known.active;
        known.active = active;
        if known.isr == record.isr && !activated {
            return;
        }
        let joined: Vec<ReplicaId> = record.isr.difference(&known.isr).copied().collect();
        for replica in known.isr.difference(&record.isr) {
            known.left.insert(*replica, now);
        }
        let before = std::mem::replace(&mut known.isr, record.isr.clone());
        let happened = if activated { Some(Trigger::Activated) } else { None };
        let happened = happened.or((!joined.is_empty()).then_some(Trigger::Joined));
        let was_intact = known.intact.clone();
        let granted = known.granted;
        let reconciled = known.reconciled.filter(|(epoch, _)| *epoch == record.epoch);
        let reconciled = reconciled.map_or(granted, |(_, at)| at);
        let all_lost = known.lost.is_some();
        known.intact.retain(|replica| record.isr.contains(replica));
        let none_left = known.intact.is_empty() && joined.is_empty();
        let nodes = known.nodes.clone();
        if let Some(trigger) = happened {
            self.trigger(trigger);
        }
        self.note(|| {
            format!("committed: epoch {} ISR {before:?} -> {:?}", record.epoch, record.isr)
        });
        if record.isr.is_empty() && record.lifecycle == metadata::Lifecycle::Live {
            return self.violation(format!("isr: the in-sync set of volume {volume} is empty"));
        }
        if none_left {
            // Could an intact member have been kept?
            // Without a quorum, a shrink may be committed long after the engine has decided on it.
            let proposed = self.checks.isr.shrinks.get(&(record.volume, record.isr_version));
            let decided = if activated { granted } else { proposed.copied().unwrap_or(now) };
            let since = decided.saturating_sub(FAULT_WINDOW);
            let removed = |replica: &ReplicaId| {
                record.replicas.get(replica).is_none_or(|r| r.state == ReplicaState::Deleting)
            };
            let isr = &self.checks.isr;
            // The replica was not found while the pool's disk was swapped (R11).
            let missed = |replica: &ReplicaId| {
                isr.swapped.contains(replica)
                    && record.replicas.get(replica).is_some_and(|r| r.state == ReplicaState::Failed)
            };
            let lost_within = |time| {
                let since = now.saturating_sub(time);
                record.isr.iter().any(|id| isr.lost_power_since(*id, since))
            };
            let just_lost = lost_within(REMOVAL_WINDOW);
            let unheard = activated && lost_within(ACTIVATION_DELAY);
            let left_out = was_intact.iter().find(|replica| {
                !(unheard || missed(replica) || just_lost && removed(replica))
                    && nodes
                        .get(replica)
                        .is_some_and(|node| !self.was_impaired(index(*node), since))
            });
            // Losing the cache is harmless if all acknowledged writes were flushed.
            if let Some(replica) =
                left_out.filter(|_| self.checks.blocks[volume].has_unflushed_writes())
            {
                return self.violation(format!(
                    "isr: epoch {} keeps {:?} of volume {volume}, none of which is intact, and drops the healthy replica {replica}",
                    record.epoch, record.isr
                ));
            }
            self.counters.count(Counter::Losses, 1);
            self.checks.blocks[volume].lose();
        }
        if let Some(instance) = record.attachment.instance().filter(|_| activated)
            && self.checks.blocks[volume].lost_unflushed_writes()
            && self.is_resuming(volume, instance)
        {
            let isr = &mut self.checks.isr;
            let all = record.isr.iter().all(|id| isr.lost_power_since(*id, granted));
            let known = isr.volumes.get_mut(&record.volume);
            if let Some(known) = known.filter(|known| all || known.lost >= Some(granted)) {
                // The engine may have sealed before the loss. It finds out when it reconnects to
                // the replica.
                known.poisoned = Some(record.epoch);
            } else {
                return self.violation(format!(
                "isr: epoch {} of volume {volume} resumes a device although every replica lost acknowledged writes with its cache (R10)",
                record.epoch
                ));
            }
        }
        let mut kept = false;
        let mut lost = false;
        let intact: BTreeSet<ReplicaId> = if activated {
            self.note_unnoticed_rollback(volume, record, all_lost);
            let resumes = record
                .attachment
                .instance()
                .is_some_and(|instance| self.is_resuming(volume, instance));
            self.checks.blocks[volume].settle(resumes);
            self.checks.blocks[volume].activated(record.epoch);
            if all_lost {
                // A replica whose failure was never recorded, because its host lost power just
                // then, can also become the source.
                let failed = &mut self.checks.isr.failed;
                failed.retain(|replica, at| !record.isr.contains(replica) || *at >= granted);
            }
            // The members are identical now, except those that lost power meanwhile.
            let isr = &self.checks.isr;
            let healthy_since = |since| -> BTreeSet<ReplicaId> {
                let healthy =
                    |id: &ReplicaId| !isr.has_failed(*id) && !isr.lost_power_since(*id, since);
                record.isr.iter().copied().filter(healthy).collect()
            };
            let mut healthy = healthy_since(granted);
            if healthy.is_empty() {
                // If all lost power before they were sealed, one of them was chosen as the source
                // (R22).
                healthy = healthy_since(reconciled);
            }
            lost = healthy.is_empty();
            if lost { record.isr.clone() } else { healthy }
        } else {
            let isr = &self.checks.isr;
            let healthy = |id: &&ReplicaId| {
                let since = isr.resynced.get(id).copied().unwrap_or(0);
                !isr.has_failed(**id) && !isr.lost_power_since(**id, since)
            };
            let known = &isr.volumes[&record.volume];
            let mut intact = known.intact.clone();
            // A joining replica has all writes if it already received them when the others lost
            // their cache, before Raft recorded the join, or if its source had answered all
            // requests by then.
            let answered = known.lost.map(|lost| lost + REMOVAL_WINDOW);
            let before =
                |id: &&ReplicaId| isr.resynced.get(id).is_some_and(|at| answered > Some(*at));
            let saved: BTreeSet<ReplicaId> =
                joined.iter().filter(|id| healthy(id) && before(id)).copied().collect();
            if !saved.is_empty() {
                intact = saved;
                kept = true;
            } else {
                intact.extend(joined.iter().filter(healthy));
            }
            if none_left { record.isr.clone() } else { intact }
        };
        let concerned = if lost {
            // The next engine makes them identical.
            self.checks.blocks[volume].lose();
            BTreeSet::new()
        } else if activated {
            intact.clone()
        } else {
            joined.into_iter().filter(|id| intact.contains(id)).collect()
        };
        if let Some(known) = self.checks.isr.volumes.get_mut(&record.volume) {
            known.intact = intact;
            if kept {
                known.lost = None;
                self.checks.blocks[volume].keep();
            }
            known.lost = known.lost.or(none_left.then_some(now)).filter(|_| !activated);
            known.lost = known.lost.or(lost.then_some(now));
        }
        for replica in &concerned {
            if let Some(node) = nodes.get(replica) {
                self.check_all_blocks(volume, *replica, *node);
            }
        }
        if !concerned.is_empty() {
            // After all members lost their cache, they may differ until a source is chosen (R22).
            let known =
                self.checks.isr.volumes.get(&record.volume).filter(|known| known.lost.is_none());
            let members = known.map(|known| &known.intact);
            let held: Vec<(ReplicaId, NodeId)> = members
                .into_iter()
                .flatten()
                .filter_map(|replica| Some((*replica, *nodes.get(replica)?)))
                .collect();
            self.check_identical(volume, &held);
            self.check_resync_sets(volume, record, &held);
        }
    }

    /// Called at an activation. If no member was intact, an older image that left no trace is as good a
    /// source as any, and flushed writes may be lost (limits of R11).
    fn note_unnoticed_rollback(&mut self, volume: usize, record: &Volume, all_lost: bool) {
        let without_trace = &mut self.checks.isr.without_trace;
        if all_lost && !without_trace.is_disjoint(&record.isr) {
            self.counters.count(Counter::UnnoticedRollbacks, 1);
            self.checks.blocks[volume].rewind();
        }
        without_trace.retain(|replica| !record.replicas.contains_key(replica));
    }

    /// A member that stays in the ISR through a reboot, beside one that has not rebooted, is held to
    /// every acknowledged write again (R9).
    fn note_kept_members(&mut self, record: &Volume) {
        for replica in record.replicas.values() {
            let id = replica.replica;
            let boot = self.drive(self.disk_with(index(replica.node), replica.pool)).boot();
            let is_intact = boot == Some(replica.boot) && !self.checks.isr.has_failed(id);
            let Some(known) = self.checks.isr.volumes.get_mut(&record.volume) else { return };
            let is_renewed = known.boots.insert(id, replica.boot) != Some(replica.boot);
            let stays = known.active && known.isr.contains(&id) && record.isr.contains(&id);
            if is_renewed && is_intact && stays && known.lost.is_none() {
                known.intact.insert(id);
            }
        }
    }

    /// Checks that `members` are identical, except for in-flight writes. This must be true after an
    /// attach, before the first I/O (R20), and when a replica joins (R5).
    fn check_identical(&mut self, volume: usize, members: &[(ReplicaId, NodeId)]) {
        let written: Vec<u32> = self.checks.blocks[volume].written().collect();
        for block in written {
            if self.checks.blocks[volume].is_busy(block) {
                continue;
            }
            let mut held = members.iter().filter_map(|(replica, node)| {
                let buf = self.peek(*replica, *node, u64::from(block) * BLOCK)?;
                let is_damaged = buf.as_ref().is_some_and(|buf| self.is_damaged(buf));
                (!is_damaged).then_some(buf.filter(|buf| !types::is_zeros(buf.as_slice())))
            });
            let Some(first) = held.next() else { continue };
            if held.any(|other| other != first) {
                return self.violation(format!(
                    "isr: {members:?} of volume {volume} are in sync, but differ in block {block}"
                ));
            }
        }
    }

    /// Called when an engine reads from `replica`: for a client, for a resync, or to roll back a
    /// write.
    pub(crate) fn check_source(
        &mut self,
        n: usize,
        volume: VolumeId,
        epoch: Epoch,
        replica: ReplicaId,
    ) {
        // An engine that cannot reach the Raft leader may continue with the ISR that it knows,
        // because it acknowledges nothing without all of those members.
        let cut_off = || self.was_impaired(n, self.now.saturating_sub(ISR_CHANGE_DELAY));
        if !self.checks.isr.may_read(volume, epoch, replica, self.now) && !cut_off() {
            self.violation(format!(
                "isr: the engine of epoch {epoch} on node {} reads from {replica}, which is not in sync",
                n + 1
            ));
        }
    }

    /// Checks every written block of an in-sync replica against the block history.
    pub(super) fn check_all_blocks(&mut self, volume: usize, replica: ReplicaId, node: NodeId) {
        let written: Vec<u32> = self.checks.blocks[volume].written().collect();
        for block in written {
            self.check_held(volume, replica, node, block);
        }
    }

    /// Checks one block on the disk of a replica against the block history.
    pub(crate) fn check_held(
        &mut self,
        volume: usize,
        replica: ReplicaId,
        node: NodeId,
        block: u32,
    ) {
        if self.checks.blocks[volume].is_unreplicated(block) {
            return;
        }
        let Some(held) = self.peek(replica, node, u64::from(block) * BLOCK) else { return };
        let found = match &held {
            None => Ok(crate::content::Content::Whole(0)),
            Some(buf) if self.is_damaged(buf) => return,
            Some(buf) => self.checks.encryption.parse(buf, self.checks.families[volume], block),
        };
        let result = found.and_then(|found| self.checks.blocks[volume].held(block, found));
        if let Err(text) = result {
            self.violation(format!(
                "isr: replica {replica} on node {node} is in sync, but its block {block} of volume {volume} contains {text}"
            ));
        }
    }

    /// Checks that an acknowledged write is in every intact member (R4).
    pub(crate) fn check_acknowledged(
        &mut self,
        volume: usize,
        epoch: Epoch,
        blocks: core::ops::Range<u32>,
    ) {
        let id = self.checks.volumes[volume];
        for (replica, node) in self.checks.isr.members(id, epoch) {
            for block in blocks.clone() {
                self.check_held(volume, replica, node, block);
            }
        }
    }
}

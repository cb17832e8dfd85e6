//! Applies the commands that change a volume's set of replicas: add, move, release and remove
//! (R27).

use super::change::{Change, OK, find};
use super::refusals::{invalid, isr_changed, not_live};
use super::volume::check_replica;
use crate::command::NewReplica;
use crate::constraints::Segment;
use crate::event::EventKind;
use crate::node::Location;
use crate::outcome::{Outcome, Refused};
use crate::state::{
    Attachment, Left, Lifecycle, Replica, ReplicaState, SnapshotState, State, Vacated, Volume,
};
use crate::words::PoolClass;
use std::collections::BTreeSet;
use types::{BootId, Epoch, IsrVersion, ReplicaId, SnapshotId, VolumeId};

/// Tombstones kept per volume. A snapshot that outlasts its tombstone is merely an orphan.
const TOMBSTONES_KEPT: usize = 32;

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
            && self.is_replicated()
    }
}

/// The length of [`Volume::vacated`].
const VACATED_KEPT: usize = 8;

impl Change {
    pub(super) fn modify_volume(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        modified: u64,
        repl: Option<u32>,
        class: Option<Option<PoolClass>>,
    ) -> Outcome {
        let found = find(state, volume)?;
        if found.lifecycle != Lifecycle::Live {
            return Err(not_live(found));
        }
        let repl = repl.unwrap_or(found.repl);
        if !(1..=3).contains(&repl) {
            return Err(invalid("repl", repl, "1, 2 or 3"));
        }
        let class = class.unwrap_or(found.class);
        if (repl, class) == (found.repl, found.class) {
            return OK;
        }
        let found = self.volume_for_spec_change(state, volume, modified)?;
        let former_repl = found.repl;
        let former_class = found.class;
        found.repl = repl;
        found.class = class;
        let about = Some((volume, found.epoch));
        let word = |class: Option<PoolClass>| class.map_or("any", PoolClass::as_str);
        if repl < former_repl {
            self.require_scrub(state, volume)?;
        }
        let message = format!(
            "repl {}, priority_io {}; was {}, {}",
            repl,
            word(class),
            former_repl,
            word(former_class)
        );
        self.event(state, EventKind::VolumeModified, about, None, message);
        OK
    }

    pub(super) fn restrict_volume(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        modified: u64,
        allowed: &BTreeSet<Segment>,
    ) -> Outcome {
        let found = find(state, volume)?;
        if found.lifecycle != Lifecycle::Live {
            return Err(not_live(found));
        }
        if found.constraints.allowed == *allowed {
            return OK;
        }
        let found = self.volume_for_spec_change(state, volume, modified)?;
        found.constraints.allowed.clone_from(allowed);
        let about = Some((volume, found.epoch));
        let message = "new allowed topology".to_owned();
        self.event(state, EventKind::VolumeModified, about, None, message);
        OK
    }

    pub(super) fn add_replica(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        added: u64,
        new: &NewReplica,
    ) -> Outcome {
        if is_there(find(state, volume)?, new) {
            return OK;
        }
        check_new(state, volume, added, new, None)?;
        let message = format!("replica {} will be created and resynced", new.replica);
        self.insert(state, volume, new, message)
    }

    /// Grows before shrinking: `from` is only marked as leaving here, and is released later.
    pub(super) fn move_replica(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        added: u64,
        from: ReplicaId,
        to: &NewReplica,
    ) -> Outcome {
        let found = find(state, volume)?;
        if is_there(found, to) {
            return OK;
        }
        check_new(state, volume, added, to, Some(from))?;
        let entry = found.replicas.get(&from).ok_or(Refused::NoReplica { replica: from })?;
        let not = |reason: &str| {
            Err(Refused::NotEligible { volume, replica: from, reason: reason.to_owned() })
        };
        if !found.isr.contains(&from) || entry.state != ReplicaState::Ready {
            return not("only a replica that is in sync can be moved");
        }
        if entry.leaving {
            return not("it is already being moved");
        }
        let vacated = Vacated { pool: entry.pool, epoch: found.epoch, unix_ms: self.unix_ms };
        let record = self.volume(state, volume)?;
        if record.vacated.len() >= VACATED_KEPT {
            record.vacated.remove(0);
        }
        record.vacated.push(vacated);
        if let Some(entry) = record.replicas.get_mut(&from) {
            entry.leaving = true;
        }
        let message =
            format!("replica {} will be created and resynced to replace {from}", to.replica);
        self.insert(state, volume, to, message)
    }

    /// Updates [`Replica::left`], ends a pause and forgets a seed after a command, whichever way it
    /// changed an ISR.
    pub(super) fn record_departures(&mut self, state: &mut State) {
        let left = Left { index: self.index, unix_ms: self.unix_ms };
        for (volume, former) in self.former_isr.clone() {
            let Ok(record) = self.volume(state, volume) else { continue };
            for id in former.symmetric_difference(&record.isr) {
                if let Some(replica) = record.replicas.get_mut(id) {
                    replica.left = former.contains(id).then_some(left);
                    replica.paused = false;
                    replica.seed = None;
                }
            }
        }
    }

    /// Has every replica of `volume` drop `snapshot`, including one that is only now taking it.
    pub(super) fn add_tombstone(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        snapshot: SnapshotId,
    ) {
        let Ok(record) = self.volume(state, volume) else { return };
        if !record.deleted_snapshots.contains(&snapshot) {
            if record.deleted_snapshots.len() >= TOMBSTONES_KEPT {
                record.deleted_snapshots.remove(0);
            }
            record.deleted_snapshots.push(snapshot);
        }
    }

    /// Adds a replica that has passed [`check_new`].
    fn insert(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        new: &NewReplica,
        message: String,
    ) -> Outcome {
        let found = self.volume(state, volume)?;
        let replica = Replica {
            replica: new.replica,
            incarnation: new.incarnation,
            node: new.node,
            pool: new.pool,
            state: ReplicaState::Creating,
            size: found.reserved(),
            leaving: false,
            paused: false,
            boot: BootId::default(),
            sealed: Epoch(0),
            left: None,
            seed: new.seed,
        };
        for replaced in found.replicas.values_mut().filter(|r| r.node == new.node) {
            replaced.leaving = true;
        }
        found.replicas.insert(new.replica, replica);
        found.added += 1;
        let about = Some((volume, found.epoch));
        self.event(state, EventKind::ReplicaAdded, about, Some(new.node), message);
        OK
    }

    pub(super) fn release_replica(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        replica: ReplicaId,
        isr_version: IsrVersion,
    ) -> Outcome {
        let found = find(state, volume)?;
        let Some(entry) = found.replicas.get(&replica) else { return OK };
        if entry.state == ReplicaState::Deleting {
            return OK;
        }
        if !found.is_replicated() {
            return Err(not_live(found));
        }
        // During an attach or a fence, the engine or the leader relies on the ISR staying as it is.
        if !matches!(found.attachment, Attachment::Attached { .. } | Attachment::Detached) {
            return Err(Refused::WrongState {
                volume,
                found: found.attachment.as_str().into(),
                needed: "attached or detached".into(),
            });
        }
        if found.isr_version != isr_version {
            return Err(isr_changed(found));
        }
        let not =
            |reason: &str| Err(Refused::NotEligible { volume, replica, reason: reason.to_owned() });
        if !found.isr.contains(&replica) {
            return not("it is not in the ISR");
        }
        let stays = |other: &&Replica| {
            let healthy = other.state == ReplicaState::Ready
                && !other.leaving
                && !state.is_unavailable(other);
            let counts = found.isr.contains(&other.replica) && state.retains_writes(found, other);
            other.replica != replica && healthy && counts
        };
        if found.replicas.values().filter(stays).count() < found.repl as usize {
            return not("too few other replicas are in sync");
        }
        state.check_deletion(found, entry)?;
        let node = entry.node;
        let found = self.volume(state, volume)?;
        found.isr.remove(&replica);
        found.isr_version.0 += 1;
        if let Some(entry) = found.replicas.get_mut(&replica) {
            entry.state = ReplicaState::Deleting;
        }
        let about = Some((volume, found.epoch));
        let message = format!(
            "replica {replica} was released and will be deleted, {} in sync",
            found.isr.len()
        );
        self.event(state, EventKind::ReplicaRemoved, about, Some(node), message);
        self.remove_snapshot_replicas(state, volume, &[replica]);
        self.commit_expansion_if_done(state, volume);
        OK
    }

    pub(super) fn replica_rolled_back(
        &mut self,
        state: &mut State,
        replica: ReplicaId,
        reason: &str,
    ) -> Outcome {
        let (found, _) = state.replica(replica).ok_or(Refused::NoReplica { replica })?;
        let volume = found.volume;
        let unsealed = found.epoch.next();
        if let Some(entry) = self.volume(state, volume)?.replicas.get_mut(&replica) {
            entry.sealed = unsealed;
        }
        self.replica_failed(state, replica, reason)
    }

    pub(super) fn replica_restored(
        &mut self,
        state: &mut State,
        replica: ReplicaId,
        sealed: Epoch,
    ) -> Outcome {
        let (found, entry) = state.replica(replica).ok_or(Refused::NoReplica { replica })?;
        let volume = found.volume;
        let epoch = found.epoch;
        let node = entry.node;
        if !found.may_restore(entry, sealed) {
            let reason = "it has not failed, is an older image, or is being replaced".into();
            return Err(Refused::NotEligible { volume, replica, reason });
        }
        if let Some(entry) = self.volume(state, volume)?.replicas.get_mut(&replica) {
            entry.state = ReplicaState::Ready;
        }
        let message = format!("replica {replica} is in its pool again");
        self.event(state, EventKind::ReplicaRestored, Some((volume, epoch)), Some(node), message);
        OK
    }

    pub(super) fn pause_resync(
        &mut self,
        state: &mut State,
        replica: ReplicaId,
        paused: bool,
    ) -> Outcome {
        let (found, entry) = state.replica(replica).ok_or(Refused::NoReplica { replica })?;
        let volume = found.volume;
        let epoch = found.epoch;
        let node = entry.node;
        if entry.paused == paused {
            return OK;
        }
        if found.isr.contains(&replica) {
            let reason = "it is in the ISR".into();
            return Err(Refused::NotEligible { volume, replica, reason });
        }
        if let Some(entry) = self.volume(state, volume)?.replicas.get_mut(&replica) {
            entry.paused = paused;
        }
        let (kind, what) = if paused {
            (EventKind::ResyncPaused, "waits for free space or for a data path")
        } else {
            (EventKind::ResyncResumed, "continues")
        };
        let message = format!("the resync of replica {replica} {what}");
        self.event(state, kind, Some((volume, epoch)), Some(node), message);
        OK
    }

    pub(super) fn remove_replica(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        replica: ReplicaId,
        isr_version: IsrVersion,
    ) -> Outcome {
        let found = find(state, volume)?;
        let Some(entry) = found.replicas.get(&replica) else { return OK };
        if entry.state == ReplicaState::Deleting {
            return OK;
        }
        if found.isr.contains(&replica) {
            let reason = "it is in the ISR".into();
            return Err(Refused::NotEligible { volume, replica, reason });
        }
        if found.isr_version != isr_version {
            return Err(isr_changed(found));
        }
        if found.lifecycle == Lifecycle::SnapshotsOnly
            && let Some(snapshot) = state.snapshot_only_on(found, replica)
        {
            return Err(Refused::LastSnapshotReplica { replica, snapshot });
        }
        state.check_deletion(found, entry)?;
        self.begin_deletion(state, volume, replica)
    }

    /// Has a replica outside the ISR deleted.
    pub(super) fn begin_deletion(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        replica: ReplicaId,
    ) -> Outcome {
        let found = self.volume(state, volume)?;
        let about = Some((volume, found.epoch));
        if let Some(entry) = found.replicas.get_mut(&replica) {
            entry.state = ReplicaState::Deleting;
            let node = entry.node;
            let message = format!("replica {replica} was removed and will be deleted");
            self.event(state, EventKind::ReplicaRemoved, about, Some(node), message);
        }
        self.remove_snapshot_replicas(state, volume, &[replica]);
        OK
    }

    /// Takes a replica out of the ISR, if it is a member. The volume must have no engine.
    pub(super) fn leave_isr(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        replica: ReplicaId,
    ) -> Outcome {
        let found = self.volume(state, volume)?;
        if found.isr.remove(&replica) {
            found.isr_version.0 += 1;
        }
        self.commit_expansion_if_done(state, volume);
        OK
    }

    /// Gives a deleted volume whose ISR was declared lost a new one. Replicas receive snapshots in
    /// order of age, so the one that has the most has all that remain.
    pub(super) fn refill_isr(&mut self, state: &mut State, volume: VolumeId) {
        let Some(record) = state.volumes.get(&volume) else { return };
        if !record.is_deleted_and_idle() || !record.isr.is_empty() {
            return;
        }
        let best = record.replicas.values().max_by_key(|replica| {
            let ready = state
                .snapshots_of(volume)
                .filter(|snapshot| snapshot.state == SnapshotState::Ready);
            let count =
                ready.filter(|snapshot| snapshot.replicas.contains(&replica.replica)).count();
            (count, replica.state == ReplicaState::Ready, !state.is_unavailable(replica))
        });
        let best = best.map(|replica| replica.replica);
        if let Ok(record) = self.volume(state, volume) {
            record.isr.extend(best);
            record.clean = false;
        }
    }

    /// Assigns the replicas at `from` to `to`, because their disk was moved or replaced.
    pub(super) fn relocate(&mut self, state: &mut State, from: Location, to: Location) -> Outcome {
        let moved: Vec<_> = state.replicas_in(from).map(|(v, r)| (v.volume, r.replica)).collect();
        for (volume, replica) in moved {
            let replicas = &mut self.volume(state, volume)?.replicas;
            if let Some(entry) = replicas.get_mut(&replica) {
                entry.node = to.node;
                entry.pool = to.pool;
            }
        }
        OK
    }

    /// Drops the records of the replicas of a node or a pool that is being removed.
    pub(super) fn forget_replicas(
        &mut self,
        state: &mut State,
        is_there: impl Fn(&Replica) -> bool,
    ) {
        let volumes: Vec<VolumeId> = state.volumes.keys().copied().collect();
        for volume in volumes {
            let Some(record) = state.volumes.get(&volume) else { continue };
            let there = |r: &&Replica| is_there(r);
            let gone: Vec<_> = record.replicas.values().filter(there).map(|r| r.replica).collect();
            if gone.is_empty() {
                continue;
            }
            let Ok(record) = self.volume(state, volume) else { continue };
            record.replicas.retain(|_, replica| !is_there(replica));
            self.remove_snapshot_replicas(state, volume, &gone);
            self.forget_empty(state, volume);
        }
    }
}

/// Whether `new` has already been added.
fn is_there(volume: &Volume, new: &NewReplica) -> bool {
    volume.replicas.get(&new.replica).is_some_and(|existing| {
        existing.incarnation == new.incarnation && existing.node == new.node
    })
}

/// Checks that `new` may be added to `volume`. It may share a node only with a replica that it
/// replaces: the one that is `moved`, or one that no longer counts.
fn check_new(
    state: &State,
    volume: VolumeId,
    added: u64,
    new: &NewReplica,
    moved: Option<ReplicaId>,
) -> Result<(), Refused> {
    let found = find(state, volume)?;
    if !found.is_replicated() {
        return Err(not_live(found));
    }
    if found.added != added {
        return Err(Refused::ReplicasChanged { volume, current: found.added });
    }
    let counts = |r: &Replica| {
        let healthy = r.state == ReplicaState::Ready && !state.is_unavailable(r);
        healthy && found.isr.contains(&r.replica) && !r.leaving && Some(r.replica) != moved
    };
    let there = |r: &&Replica| r.node == new.node && r.state != ReplicaState::Deleting;
    if found.replicas.values().filter(there).any(|r| r.pool == new.pool || counts(r)) {
        let reason = "it already has a replica of the volume".into();
        return Err(Refused::BadPlacement { node: new.node, reason });
    }
    check_replica(state, new, found.reserved(), &found.constraints, Some(volume))
}

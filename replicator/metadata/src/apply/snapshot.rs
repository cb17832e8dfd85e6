//! Applies the commands that take and delete snapshots (R26), and tracks which replicas have each
//! snapshot.
//!
//! A replica stays listed for its snapshots until it is removed, even if it has failed. Like the
//! last member of an ISR, a failed replica may be all that is left of the data.

use super::Changed;
use super::change::{Change, OK, find, find_at};
use super::refusals::{MAX_CLAIM_LEN, check_name, check_text, isr_changed, not_live, wrong_state};
use crate::event::EventKind;
use crate::outcome::{Done, Outcome, Refused};
use crate::state::{Attachment, Lifecycle, Snapshot, SnapshotState, State, Volume};
use std::collections::BTreeSet;
use types::{Epoch, IsrVersion, ReplicaId, SnapshotId, VolumeId};

/// The parameters of `CreateSnapshot`.
pub(super) struct Spec<'a> {
    pub snapshot: SnapshotId,
    pub name: &'a str,
    pub volume: VolumeId,
    pub created_unix_ms: u64,
    pub hidden: bool,
}

impl Spec<'_> {
    /// Finds an existing snapshot with the same id (the proposer missed the first answer) or the
    /// same name.
    fn existing(&self, state: &State) -> Result<Option<Done>, Refused> {
        if let Some(found) = state.snapshots.get(&self.snapshot) {
            let same = found.volume == self.volume
                && found.hidden == self.hidden
                && found.name == self.name
                && found.state != SnapshotState::Deleting;
            if !same {
                let what = "snapshot id".into();
                let id = self.snapshot.to_string();
                return Err(Refused::IdReused { what, id });
            }
            let existing = found.state == SnapshotState::Ready;
            return Ok(Some(Done::Snapshot { snapshot: found.snapshot, existing }));
        }
        if self.hidden {
            return Ok(None);
        }
        let Some(found) = state.snapshot_by_name(self.name) else { return Ok(None) };
        if found.volume != self.volume {
            return Err(Refused::Conflict {
                name: self.name.into(),
                field: "volume".into(),
                existing: found.volume.to_string(),
                requested: self.volume.to_string(),
            });
        }
        if found.state == SnapshotState::Creating {
            return Err(Refused::SnapshotInProgress {
                snapshot: found.snapshot,
                volume: found.volume,
            });
        }
        Ok(Some(Done::Snapshot { snapshot: found.snapshot, existing: true }))
    }
}

impl Change {
    pub(super) fn create_snapshot(&mut self, state: &mut State, spec: &Spec<'_>) -> Outcome {
        if !spec.hidden {
            check_name(spec.name)?;
        }
        if let Some(existing) = spec.existing(state)? {
            return Ok(existing);
        }
        let volume = find(state, spec.volume)?;
        if volume.lifecycle != Lifecycle::Live || volume.reverting_to().is_some() {
            return Err(not_live(volume));
        }
        let snapshot = spec.snapshot;
        // A delayed duplicate must not revive an attempt that the replicas are dropping.
        if volume.deleted_snapshots.contains(&snapshot) {
            return Err(Refused::IdReused { what: "snapshot id".into(), id: snapshot.to_string() });
        }
        let about = Some((volume.volume, volume.epoch));
        let record = Snapshot {
            snapshot,
            name: spec.name.into(),
            volume: spec.volume,
            size: volume.size,
            // During an expansion, the requested size may exceed the committed one.
            requested_size: volume.requested_size.min(volume.size),
            fs_type: volume.fs_type,
            created_unix_ms: spec.created_unix_ms,
            state: SnapshotState::Creating,
            replicas: BTreeSet::new(),
            hidden: spec.hidden,
            claim: String::new(),
            group: None,
            sequence: Some(next_sequence(state, volume)),
        };
        let message = format!("{} is being taken", named(&record));
        state.snapshots.insert(snapshot, record);
        self.changed.insert(Changed::Snapshot(snapshot));
        self.event(state, EventKind::SnapshotBegun, about, None, message);
        Ok(Done::Snapshot { snapshot, existing: false })
    }

    pub(super) fn snapshot_taken(
        &mut self,
        state: &mut State,
        snapshot: SnapshotId,
        epoch: Epoch,
        isr_version: IsrVersion,
        replicas: &[ReplicaId],
    ) -> Outcome {
        let record = state.snapshots.get(&snapshot).ok_or(Refused::NoSnapshot { snapshot })?;
        match record.state {
            SnapshotState::Creating => {}
            // A duplicate: each id is taken at most once, so the recorded replicas already include
            // these.
            SnapshotState::Ready => return OK,
            SnapshotState::Deleting => return Err(wrong(record)),
        }
        let found = find_at(state, record.volume, epoch)?;
        let volume = found.volume;
        let Attachment::Attached { node, .. } = found.attachment else {
            return Err(wrong_state(found, "attached"));
        };
        if found.isr_version != isr_version {
            return Err(isr_changed(found));
        }
        let replicas: BTreeSet<ReplicaId> = replicas.iter().copied().collect();
        if let Some(replica) = replicas.iter().find(|id| !found.replicas.contains_key(*id)) {
            return Err(Refused::NoReplica { replica: *replica });
        }
        if let Some(replica) = found.isr.iter().find(|id| !replicas.contains(*id)) {
            return Err(Refused::SnapshotMissing { snapshot, replica: *replica });
        }
        // The snapshot may be from before or after the expansion, and an expanded filesystem would
        // not fit into the recorded size.
        if found.size != record.size {
            let found =
                format!("{} bytes, but its volume was expanded in the meantime", record.size);
            return Err(Refused::SnapshotState { snapshot, found });
        }
        let about = Some((volume, epoch));
        let Some(record) = self.snapshot(state, snapshot) else { return OK };
        record.state = SnapshotState::Ready;
        record.replicas = replicas;
        let message = format!("{} is ready on {} replicas", named(record), record.replicas.len());
        self.event(state, EventKind::SnapshotTaken, about, Some(node), message);
        self.pass_losses_to_snapshot(state, volume, snapshot);
        OK
    }

    pub(super) fn bind_snapshot(
        &mut self,
        state: &mut State,
        snapshot: SnapshotId,
        claim: &str,
    ) -> Outcome {
        check_text("claim", claim, MAX_CLAIM_LEN)?;
        let found = state.snapshots.get_mut(&snapshot).ok_or(Refused::NoSnapshot { snapshot })?;
        found.claim = claim.into();
        self.changed.insert(Changed::Snapshot(snapshot));
        OK
    }

    pub(super) fn abort_snapshot(&mut self, state: &mut State, snapshot: SnapshotId) -> Outcome {
        let Some(record) = state.snapshots.get(&snapshot) else { return OK };
        if record.state != SnapshotState::Creating {
            return Err(wrong(record));
        }
        let message = format!("{} was aborted", named(record));
        let about = state.volumes.get(&record.volume).map(|v| (v.volume, v.epoch));
        self.add_tombstone(state, record.volume, snapshot);
        self.forget_snapshot(state, snapshot);
        self.event(state, EventKind::SnapshotAborted, about, None, message);
        OK
    }

    pub(super) fn delete_snapshot(&mut self, state: &mut State, snapshot: SnapshotId) -> Outcome {
        let Some(record) = state.snapshots.get(&snapshot) else { return OK };
        match record.state {
            SnapshotState::Creating => return self.abort_snapshot(state, snapshot),
            SnapshotState::Deleting => return OK,
            SnapshotState::Ready => {}
        }
        // This also stops a leader's clean-up that was planned while the member was still hidden.
        if let Some(group) = &record.group {
            return Err(Refused::GroupMember { snapshot, group: group.name.clone() });
        }
        check_unused(state, snapshot)?;
        let volume = record.volume;
        let about = state.volumes.get(&volume).map(|v| (v.volume, v.epoch));
        let Some(record) = self.snapshot(state, snapshot) else { return OK };
        record.state = SnapshotState::Deleting;
        let message = format!("{} is being deleted", named(record));
        self.add_tombstone(state, volume, snapshot);
        self.event(state, EventKind::SnapshotDeleted, about, None, message);
        self.prune_snapshots_only(state, volume);
        OK
    }

    pub(super) fn snapshot_dropped(
        &mut self,
        state: &mut State,
        snapshot: SnapshotId,
        replica: ReplicaId,
    ) -> Outcome {
        let Some(record) = state.snapshots.get(&snapshot) else { return OK };
        if record.state != SnapshotState::Deleting {
            return Err(wrong(record));
        }
        if let Some(record) = self.snapshot(state, snapshot) {
            record.replicas.remove(&replica);
            if record.replicas.is_empty() {
                state.snapshots.remove(&snapshot);
            }
        }
        OK
    }

    /// Records that `replica`, which has just joined the ISR, has all ready snapshots of `volume`.
    pub(super) fn add_snapshot_replica(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        replica: ReplicaId,
    ) {
        let ready =
            state.snapshots_of(volume).filter(|snapshot| snapshot.state == SnapshotState::Ready);
        for id in Vec::from_iter(ready.map(|snapshot| snapshot.snapshot)) {
            if let Some(record) = self.snapshot(state, id) {
                record.replicas.insert(replica);
            }
        }
    }

    /// Records that these replicas no longer have any snapshot of `volume`. A snapshot is dropped
    /// with its last replica.
    pub(super) fn remove_snapshot_replicas(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        replicas: &[ReplicaId],
    ) {
        let about = state.volumes.get(&volume).map(|v| (v.volume, v.epoch));
        let of: Vec<SnapshotId> = state.snapshots_of(volume).map(|s| s.snapshot).collect();
        for snapshot in of {
            let Some(record) = state.snapshots.get_mut(&snapshot) else { continue };
            let before = record.replicas.len();
            record.replicas.retain(|id| !replicas.contains(id));
            if record.replicas.len() == before {
                continue;
            }
            self.changed.insert(Changed::Snapshot(snapshot));
            if !record.replicas.is_empty() {
                continue;
            }
            let lost = record.state == SnapshotState::Ready;
            let message = format!("{} was lost with the last replica that had it", named(record));
            state.snapshots.remove(&snapshot);
            if lost {
                self.event(state, EventKind::SnapshotLost, about, None, message);
            }
        }
        self.prune_snapshots_only(state, volume);
        self.refill_isr(state, volume);
    }

    /// Returns a snapshot for modification and marks it as changed.
    fn snapshot<'s>(
        &mut self,
        state: &'s mut State,
        snapshot: SnapshotId,
    ) -> Option<&'s mut Snapshot> {
        self.changed.insert(Changed::Snapshot(snapshot));
        state.snapshots.get_mut(&snapshot)
    }
}

/// A number above those of the volume's snapshots and of its last backup. Unlike a Raft index, it also
/// rises in a rebuilt cluster that has adopted the volume.
fn next_sequence(state: &State, volume: &Volume) -> u64 {
    let of_snapshots = state.snapshots_of(volume.volume).filter_map(|snapshot| snapshot.sequence);
    let of_backup = volume.backups.and_then(|backups| backups.sequence);
    of_snapshots.chain(of_backup).max().unwrap_or(0).saturating_add(1)
}

/// Refuses to delete a snapshot that a volume is being populated from.
pub(super) fn check_unused(state: &State, snapshot: SnapshotId) -> Result<(), Refused> {
    match state.depending_on(snapshot) {
        Some(&Volume { volume, .. }) => Err(Refused::SourceInUse { snapshot, volume }),
        None => Ok(()),
    }
}

fn wrong(record: &Snapshot) -> Refused {
    let found = record.state.as_str().into();
    Refused::SnapshotState { snapshot: record.snapshot, found }
}

pub(super) fn named(record: &Snapshot) -> String {
    if record.hidden {
        return format!("temporary snapshot {}", record.snapshot);
    }
    format!("snapshot {:?} ({})", record.name, record.snapshot)
}

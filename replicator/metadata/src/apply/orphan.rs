//! Applies an operator's decisions about orphans: replicas and snapshots that are in a pool but have
//! no record (R31).

use super::change::{Change, OK, find};
use super::refusals::{check_name, invalid, not_live};
use super::snapshot::named;
use super::volume::check_size;
use crate::command::Adoption;
use crate::event::EventKind;
use crate::outcome::{Outcome, Refused};
use crate::state::{
    Attachment, Lifecycle, Replica, ReplicaState, Snapshot, SnapshotState, State, Volume,
};
use crate::version::ClusterVersion;
use types::{BootId, IsrVersion, SnapshotId, VolumeId};

impl Adoption {
    fn check(&self, state: &State) -> Result<(), Refused> {
        check_name(&self.name)?;
        check_size(self.found.size, self.found.size)?;
        let reused = |what: &str, id: String| Err(Refused::IdReused { what: what.into(), id });
        if state.replica(self.found.replica).is_some() {
            return reused("replica id", self.found.replica.to_string());
        }
        if state.volumes.contains_key(&self.volume) {
            return reused("volume id", self.volume.to_string());
        }
        if state.nodes.get(&self.node).and_then(|node| node.pool(self.pool)).is_none() {
            return Err(Refused::NoPool { node: self.node, pool: self.pool });
        }
        if state.volume_by_name(&self.name).is_some() {
            return Err(invalid("name", &self.name, "a name that no other volume has"));
        }
        let unknown = |s: &Snapshot| !state.snapshots.contains_key(&s.snapshot);
        if self.snapshots_only && !self.snapshots.iter().any(unknown) {
            let accepted = "a replica with data or with snapshots that the cluster lacks";
            return Err(invalid("orphan", self.found.replica, accepted));
        }
        Ok(())
    }

    fn record(&self, deleted_snapshots: Vec<SnapshotId>) -> Volume {
        let former = self.former.as_ref();
        let size = self.found.size;
        let replica = self.found.replica;
        let entry = Replica {
            replica,
            incarnation: self.incarnation,
            node: self.node,
            pool: self.pool,
            state: ReplicaState::Ready,
            size,
            leaving: false,
            paused: false,
            boot: BootId::default(),
            sealed: self.found.sealed,
            left: None,
            seed: None,
        };
        // Under another id this is a second volume, and the claim belongs to the first.
        let same = former.filter(|former| former.volume == self.volume);
        let requested =
            former.filter(|former| former.size == size).map(|former| former.requested_size);
        Volume {
            volume: self.volume,
            name: self.name.clone(),
            claim: same.map(|former| former.claim.clone()).unwrap_or_default(),
            binding: same.map(|former| former.binding.clone()).unwrap_or_default(),
            size,
            requested_size: requested.unwrap_or(size).clamp(1, size),
            created_size: former.map_or(size, |former| former.created_size),
            expanding: None,
            repl: former.map_or(1, |former| former.repl.clamp(1, 3)),
            class: former.and_then(|former| former.class),
            fs_type: former.and_then(|former| former.fs_type),
            pinned: former.is_some_and(|former| former.pinned),
            constraints: former.map(|former| former.constraints.clone()).unwrap_or_default(),
            source: None,
            source_bytes: 0,
            lifecycle: if self.snapshots_only { Lifecycle::SnapshotsOnly } else { Lifecycle::Live },
            epoch: former.map(|former| former.epoch).unwrap_or_default().max(entry.sealed).next(),
            isr: [replica].into(),
            isr_version: former.map_or(IsrVersion(1), |former| former.isr_version.next()),
            replicas: [(replica, entry)].into(),
            added: 0,
            modified: 0,
            attachment: Attachment::Detached,
            internal: false,
            clean: false,
            limits: former.map(|former| former.limits).unwrap_or_default(),
            deleted_snapshots,
            unconfirmed: false,
            vacated: Vec::new(),
            last_written: types::Epoch(0),
            revert: None,
            backups: None,
            restore: None,
            losses: crate::Losses::default(),
            share: former.map(|former| former.share.revoked(false)).unwrap_or_default(),
            migratable: false,
            migration: None,
            origin: None,
            needs_scrub: false,
        }
    }
}

impl Change {
    pub(super) fn adopt_replica(&mut self, state: &mut State, adoption: &Adoption) -> Outcome {
        let volume = adoption.volume;
        let replica = adoption.found.replica;
        if state.replica(replica).is_some_and(|(record, _)| record.volume == volume) {
            return OK;
        }
        adoption.check(state)?;
        // A snapshot belongs to one volume, so those that the original volume has stay only there.
        let (shared, own): (Vec<&Snapshot>, Vec<&Snapshot>) =
            adoption.snapshots.iter().partition(|s| state.snapshots.contains_key(&s.snapshot));
        let record = adoption.record(shared.iter().map(|s| s.snapshot).collect());
        let about = Some((volume, record.epoch));
        self.put_volume(state, record);
        if let Some(key) = &adoption.key {
            self.put_key(state, volume, key.clone());
        }
        let message = format!("volume {:?} was adopted from replica {replica}", adoption.name);
        self.event(state, EventKind::VolumeCreated, about, Some(adoption.node), message);
        for snapshot in own {
            let replicas = [replica].into();
            self.restore_snapshot(state, Snapshot { volume, replicas, ..snapshot.clone() });
        }
        if let Some(former) = &adoption.former
            && state.version >= ClusterVersion::LAST_COPY
        {
            let adopted = find(state, volume)?;
            let losses = state.adopted_losses(adopted, former);
            let origin = Some(former.family()).filter(|origin| *origin != volume);
            let record = Volume { losses, origin, ..adopted.clone() };
            self.put_volume(state, record);
        }
        OK
    }

    pub(super) fn adopt_snapshot(&mut self, state: &mut State, record: &Snapshot) -> Outcome {
        let found = find(state, record.volume)?;
        let snapshot = record.snapshot;
        if state.snapshots.contains_key(&snapshot) {
            return OK;
        }
        check_name(&record.name)?;
        if !found.is_replicated() {
            return Err(not_live(found));
        }
        if found.deleted_snapshots.contains(&snapshot) || record.replicas.is_empty() {
            return Err(Refused::NoSnapshot { snapshot });
        }
        if let Some(&replica) = record.replicas.iter().find(|id| !found.replicas.contains_key(id)) {
            return Err(Refused::NoReplica { replica });
        }
        if let Some(&replica) = found.isr.difference(&record.replicas).next() {
            return Err(Refused::SnapshotMissing { snapshot, replica });
        }
        self.restore_snapshot(state, record.clone());
        OK
    }

    pub(super) fn delete_orphan_snapshot(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        snapshot: SnapshotId,
    ) -> Outcome {
        find(state, volume)?;
        if state.snapshots.contains_key(&snapshot) {
            return Err(invalid("snapshot", snapshot, "an orphan"));
        }
        self.add_tombstone(state, volume, snapshot);
        OK
    }

    /// Records a snapshot as ready and visible. Its id stands in for a missing or occupied name.
    fn restore_snapshot(&mut self, state: &mut State, record: Snapshot) {
        let usable =
            check_name(&record.name).is_ok() && state.snapshot_by_name(&record.name).is_none();
        let name = if usable { record.name } else { record.snapshot.to_string() };
        let record = Snapshot { name, state: SnapshotState::Ready, hidden: false, ..record };
        let about = state.volumes.get(&record.volume).map(|found| (found.volume, found.epoch));
        let message = format!("{} was adopted", named(&record));
        self.put_snapshot(state, record);
        self.event(state, EventKind::SnapshotTaken, about, None, message);
    }
}

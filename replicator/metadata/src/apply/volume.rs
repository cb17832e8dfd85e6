//! Applies the commands that create, populate, limit, expand and delete volumes, and the reports
//! about their replicas.

use super::change::{Change, OK, find, find_at};
use super::key;
use super::refusals::{MAX_CLAIM_LEN, check_name, check_text, invalid, not_live, wrong_state};
use crate::command::NewReplica;
use crate::constraints::Constraints;
use crate::event::EventKind;
use crate::node::Location;
use crate::outcome::{Done, Outcome, Refused};
use crate::placement;
use crate::state::{
    Attachment, BANDWIDTH_LIMITS, IOPS_LIMITS, Lifecycle, Limits, Replica, ReplicaState, Snapshot,
    SnapshotState, Source, State, Volume,
};
use crate::version::ClusterVersion;
use crate::words::{FsType, PoolClass};
use std::collections::{BTreeMap, BTreeSet};
use types::{BootId, Epoch, IsrVersion, MAX_VOLUME, REGION, ReplicaId, VolumeId};

/// The parameters of `CreateVolume`.
pub(super) struct Spec<'a> {
    pub volume: VolumeId,
    pub name: &'a str,
    pub size: u64,
    pub requested_size: u64,
    pub claim: &'a str,
    pub repl: u32,
    pub class: Option<PoolClass>,
    pub fs_type: Option<FsType>,
    pub pinned: bool,
    pub constraints: &'a Constraints,
    pub source: Option<Source>,
    pub source_bytes: u64,
    pub encrypted: bool,
}

/// The parameters of `LimitVolume`. `None` leaves a limit unchanged, and `Some(None)` removes it.
pub(super) struct LimitChange {
    pub iops: Option<Option<u64>>,
    pub bandwidth: Option<Option<u64>>,
    pub io_timeout: Option<Option<u64>>,
    pub write_through: Option<bool>,
}

/// The longest [`crate::Volume::binding`], in bytes.
const MAX_BINDING_LEN: usize = 4096;

pub(super) fn check_size(size: u64, requested_size: u64) -> Result<(), Refused> {
    if size == 0 || !size.is_multiple_of(REGION) || size > MAX_VOLUME {
        let accepted = format!("multiples of {REGION} bytes from {REGION} to {MAX_VOLUME}");
        return Err(invalid("size", size, accepted));
    }
    if !(1..=size).contains(&requested_size) {
        return Err(invalid("asked", requested_size, format!("1 to the size, {size} bytes")));
    }
    Ok(())
}

impl Spec<'_> {
    fn check(&self) -> Result<(), Refused> {
        check_name(self.name)?;
        if !(1..=3).contains(&self.repl) {
            return Err(invalid("repl", self.repl, "1, 2 or 3"));
        }
        if !self.claim.is_empty() {
            check_text("claim", self.claim, MAX_CLAIM_LEN)?;
        }
        check_size(self.size, self.requested_size)
    }

    /// Checks that `existing` matches this request, as CSI requires for an idempotent
    /// `CreateVolume`.
    fn matches(&self, existing: &Volume, encrypted: bool) -> Result<(), Refused> {
        let conflict = |field: &str, existing: String, requested: String| Refused::Conflict {
            name: self.name.into(),
            field: field.into(),
            existing,
            requested,
        };
        fn word<T: ToString>(value: Option<T>) -> String {
            value.map_or_else(|| "unset".into(), |value| value.to_string())
        }
        if self.size != existing.size && self.size != existing.created_size {
            return Err(conflict("size", existing.size.to_string(), self.size.to_string()));
        }
        if self.repl != existing.repl {
            return Err(conflict("repl", existing.repl.to_string(), self.repl.to_string()));
        }
        if self.class != existing.class {
            return Err(conflict("priority_io", word(existing.class), word(self.class)));
        }
        if self.fs_type != existing.fs_type {
            return Err(conflict("fstype", word(existing.fs_type), word(self.fs_type)));
        }
        if self.pinned != existing.pinned {
            let placement = |pinned| if pinned { "local" } else { "anywhere" }.to_owned();
            return Err(conflict("placement", placement(existing.pinned), placement(self.pinned)));
        }
        if *self.constraints != existing.constraints {
            let is = existing.constraints.to_string();
            let requested = self.constraints.to_string();
            return Err(conflict("constraints", is, requested));
        }
        if self.encrypted != encrypted {
            return Err(conflict("encrypted", encrypted.to_string(), self.encrypted.to_string()));
        }
        let same = match (self.source, existing.source) {
            (Some(spec), Some(existing)) => spec.same_request(&existing),
            (spec, existing) => spec == existing,
        };
        if !same {
            return Err(conflict("source", word(existing.source), word(self.source)));
        }
        Ok(())
    }

    /// Checks that the source is ready and fits into the volume.
    fn check_source(&self, state: &State) -> Result<(), Refused> {
        let Some(snapshot) = self.source.and_then(|source| source.snapshot()) else {
            return Ok(());
        };
        match state.snapshots.get(&snapshot) {
            Some(found) if found.state == SnapshotState::Creating => {
                Err(Refused::SnapshotInProgress { snapshot, volume: found.volume })
            }
            Some(found) if found.state == SnapshotState::Ready => {
                if self.size < found.size {
                    let size = self.size;
                    let source_size = found.size;
                    return Err(Refused::SmallerThanSource { size, source_size });
                }
                Ok(())
            }
            _ => Err(Refused::NoSnapshot { snapshot }),
        }
    }
}

fn check_id(state: &State, new: &NewReplica) -> Result<(), Refused> {
    if state.replica(new.replica).is_some() {
        return Err(Refused::IdReused { what: "replica id".into(), id: new.replica.to_string() });
    }
    Ok(())
}

/// Checks that `new` has an unused id, and that its node is eligible and has headroom for `size`
/// bytes.
pub(super) fn check_replica(
    state: &State,
    new: &NewReplica,
    size: u64,
    constraints: &Constraints,
    volume: Option<VolumeId>,
) -> Result<(), Refused> {
    check_id(state, new)?;
    let node = state.nodes.get(&new.node).ok_or(Refused::NoNode { node: new.node })?;
    let pool = node.pool(new.pool).ok_or(Refused::NoPool { node: new.node, pool: new.pool })?;
    if let Some(reason) = placement::ineligible(state, (node, pool), constraints, volume) {
        return Err(Refused::BadPlacement { node: new.node, reason: reason.into() });
    }
    let available = placement::headroom(state, node.location(pool));
    if available < size {
        return Err(Refused::OutOfSpace { node: new.node, needed: size, available });
    }
    Ok(())
}

impl Change {
    pub(super) fn create_volume(
        &mut self,
        state: &mut State,
        spec: &Spec<'_>,
        replicas: &[NewReplica],
    ) -> Outcome {
        spec.check()?;
        if let Some(existing) = state.volume_by_name(spec.name) {
            spec.matches(existing, state.keys.contains_key(&existing.volume))?;
            return Ok(Done::Volume { volume: existing.volume, existing: true });
        }
        let volume = spec.volume;
        if state.volumes.contains_key(&volume) {
            return Err(Refused::IdReused { what: "volume id".into(), id: volume.to_string() });
        }
        spec.check_source(state)?;
        let key = key::initial(state, spec.encrypted, spec.source)?;
        let snapshot = spec.source.and_then(|source| source.snapshot());
        // Replicas are identical if all start as zeros, or as clones of one snapshot.
        let is_complete = |&&NewReplica { node, pool, .. }: &&NewReplica| {
            snapshot.is_none_or(|snapshot| {
                state.clone_source(snapshot, Location { node, pool }).is_some()
            })
        };
        let isr: BTreeSet<_> = replicas.iter().filter(is_complete).map(|new| new.replica).collect();
        // One extra replica is accepted if it alone has the snapshot. It leaves after the rebuild.
        let temporary =
            replicas.get(spec.repl as usize).filter(|new| isr.iter().eq([&new.replica]));
        // A clone may leave replicas to the leader, which adds them once they can share their data.
        let is_partial = state.version >= ClusterVersion::LAST_COPY
            && snapshot.is_some()
            && (1..spec.repl as usize).contains(&replicas.len());
        if !is_partial && replicas.len() != spec.repl as usize + usize::from(temporary.is_some()) {
            return Err(invalid("replicas", replicas.len(), format!("exactly {}", spec.repl)));
        }
        if isr.is_empty() {
            return Err(Refused::BadPlacement {
                node: replicas[0].node,
                reason: "it does not have the snapshot".into(),
            });
        }
        let mut map = BTreeMap::new();
        for new in replicas {
            let leaving = Some(new) == temporary;
            if leaving {
                check_id(state, new)?;
            } else {
                check_replica(state, new, spec.size, spec.constraints, None)?;
            }
            if !leaving && map.values().any(|r: &Replica| r.node == new.node) {
                let reason = "it already has a replica of the volume".into();
                return Err(Refused::BadPlacement { node: new.node, reason });
            }
            let replica = Replica {
                replica: new.replica,
                incarnation: new.incarnation,
                node: new.node,
                pool: new.pool,
                state: ReplicaState::Creating,
                size: spec.size,
                leaving,
                paused: false,
                boot: BootId::default(),
                sealed: Epoch(0),
                left: None,
                seed: None,
            };
            if map.insert(new.replica, replica).is_some() {
                return Err(Refused::IdReused {
                    what: "replica id".into(),
                    id: new.replica.to_string(),
                });
            }
        }
        if let Some(key) = key {
            self.put_key(state, volume, key);
        }
        let losses = state.inherited_losses(spec.source);
        let origin = state.inherited_origin(spec.source);
        self.put_volume(
            state,
            Volume {
                volume,
                name: spec.name.into(),
                size: spec.size,
                requested_size: spec.requested_size,
                claim: spec.claim.into(),
                binding: String::new(),
                created_size: spec.size,
                expanding: None,
                repl: spec.repl,
                class: spec.class,
                fs_type: spec.fs_type,
                pinned: spec.pinned,
                constraints: spec.constraints.clone(),
                source: spec.source,
                source_bytes: spec.source_bytes,
                lifecycle: Lifecycle::Creating,
                epoch: Epoch(0),
                isr,
                isr_version: IsrVersion(1),
                replicas: map,
                added: 0,
                modified: 0,
                attachment: Attachment::Detached,
                internal: false,
                clean: true,
                limits: Limits::default(),
                deleted_snapshots: Vec::new(),
                unconfirmed: false,
                vacated: Vec::new(),
                last_written: Epoch(0),
                revert: None,
                backups: None,
                restore: None,
                losses,
                share: crate::Share::default(),
                migratable: false,
                migration: None,
                origin,
                needs_scrub: false,
            },
        );
        let message = format!("volume {:?} of {} bytes, repl {}", spec.name, spec.size, spec.repl);
        self.event(state, EventKind::VolumeCreated, Some((volume, Epoch(0))), None, message);
        Ok(Done::Volume { volume, existing: false })
    }

    pub(super) fn bind_volume(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        claim: &str,
        binding: &str,
    ) -> Outcome {
        check_text("claim", claim, MAX_CLAIM_LEN)?;
        check_text("binding", binding, MAX_BINDING_LEN)?;
        let found = self.volume(state, volume)?;
        found.claim = claim.into();
        found.binding = binding.into();
        OK
    }

    pub(super) fn limit_volume(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        modified: u64,
        change: &LimitChange,
    ) -> Outcome {
        let LimitChange { iops, bandwidth, io_timeout, write_through } = *change;
        let found = find(state, volume)?;
        let limits = Limits {
            iops: iops.unwrap_or(found.limits.iops),
            bandwidth: bandwidth.unwrap_or(found.limits.bandwidth),
            io_timeout: io_timeout.unwrap_or(found.limits.io_timeout),
            write_through: write_through.unwrap_or(found.limits.write_through),
        };
        for (field, limit, accepted) in [
            ("iops_limit", limits.iops, IOPS_LIMITS),
            ("bandwidth_limit", limits.bandwidth, BANDWIDTH_LIMITS),
            ("io_timeout_seconds", limits.io_timeout, types::IO_TIMEOUT_SECONDS),
        ] {
            if let Some(limit) = limit
                && !accepted.contains(&limit)
            {
                let accepted = format!("none or {} to {}", accepted.start(), accepted.end());
                return Err(invalid(field, limit, accepted));
            }
        }
        if limits == found.limits {
            return OK;
        }
        let found = self.volume_for_spec_change(state, volume, modified)?;
        found.limits = limits;
        let about = Some((volume, found.epoch));
        let word = |limit: Option<u64>| limit.map_or("none".to_owned(), |limit| limit.to_string());
        let timeout = limits.io_timeout.map_or("default".to_owned(), |seconds| seconds.to_string());
        let message = format!(
            "iops_limit {}, bandwidth_limit {}, io_timeout_seconds {timeout}, write_through {}",
            word(limits.iops),
            word(limits.bandwidth),
            limits.write_through
        );
        self.event(state, EventKind::VolumeModified, about, None, message);
        OK
    }

    /// Returns a replica's volume for modification and marks it as changed.
    fn replica<'s>(
        &mut self,
        state: &'s mut State,
        replica: ReplicaId,
    ) -> Result<&'s mut Volume, Refused> {
        let volume = state.replica(replica).map(|(v, _)| v.volume);
        self.volume(state, volume.ok_or(Refused::NoReplica { replica })?)
    }

    pub(super) fn replica_ready(&mut self, state: &mut State, replica: ReplicaId) -> Outcome {
        let found = self.replica(state, replica)?;
        let volume = found.volume;
        let Some(entry) = found.replicas.get_mut(&replica) else {
            return Err(Refused::NoReplica { replica });
        };
        match entry.state {
            ReplicaState::Creating => entry.state = ReplicaState::Ready,
            ReplicaState::Ready => return OK,
            ReplicaState::Failed | ReplicaState::Deleting => {
                let reason = format!("it is {}", entry.state.as_str());
                return Err(Refused::NotEligible { volume, replica, reason });
            }
        }
        let all_ready = found.replicas.values().all(|r| r.state == ReplicaState::Ready);
        if found.lifecycle == Lifecycle::Creating && all_ready {
            let about = Some((volume, found.epoch));
            found.lifecycle =
                if found.is_importing() { Lifecycle::Populating } else { Lifecycle::Live };
            let message = "all replicas exist".to_owned();
            self.event(state, EventKind::VolumeReady, about, None, message);
        }
        OK
    }

    pub(super) fn replica_failed(
        &mut self,
        state: &mut State,
        replica: ReplicaId,
        reason: &str,
    ) -> Outcome {
        let found = self.replica(state, replica)?;
        let Some(entry) = found.replicas.get_mut(&replica) else {
            return Err(Refused::NoReplica { replica });
        };
        if matches!(entry.state, ReplicaState::Failed | ReplicaState::Deleting) {
            return OK;
        }
        entry.state = ReplicaState::Failed;
        let node = entry.node;
        // While an engine runs, only the engine shrinks the ISR (R4). Without one, a smaller ISR is
        // always safe. The last member stays, because it may be all that is left of the data.
        let idle = found.attachment.attached_node().is_none();
        if idle && found.isr.len() > 1 && found.isr.remove(&replica) {
            found.isr_version.0 += 1;
        }
        let about = Some((found.volume, found.epoch));
        let volume = found.volume;
        let reason: String = reason.chars().take(256).collect();
        self.event(state, EventKind::ReplicaFailed, about, Some(node), reason);
        self.commit_expansion_if_done(state, volume);
        OK
    }

    pub(super) fn abort_populate(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        reason: &str,
    ) -> Outcome {
        let found = find(state, volume)?;
        if found.lifecycle != Lifecycle::Populating {
            let found = "complete or deleted".into();
            let needed = "being populated".into();
            return Err(Refused::WrongState { volume, found, needed });
        }
        let about = Some((volume, found.epoch));
        let done = self.delete_volume(state, volume, false)?;
        self.event(state, EventKind::PopulateAborted, about, None, reason.to_owned());
        Ok(done)
    }

    pub(super) fn delete_volume(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        only_if_incomplete: bool,
    ) -> Outcome {
        let Some(found) = state.volumes.get(&volume) else {
            return Ok(Done::Deleting { remaining: 0 });
        };
        let remaining =
            Done::Deleting { remaining: u32::try_from(found.replicas.len()).unwrap_or(u32::MAX) };
        match found.lifecycle {
            Lifecycle::Deleting => return Ok(remaining),
            Lifecycle::SnapshotsOnly => return Ok(Done::Deleting { remaining: 0 }),
            Lifecycle::Live if only_if_incomplete => {
                let found = "complete".to_owned();
                let needed = "incomplete".to_owned();
                return Err(Refused::WrongState { volume, found, needed });
            }
            Lifecycle::Creating | Lifecycle::Populating | Lifecycle::Live => {}
        }
        state.check_no_target(found)?;
        if let Some((_, node)) = found.share.active().find(|(_, node)| !state.is_down(*node)) {
            return Err(Refused::HasClients { volume, node });
        }
        // A volume that is being populated has no user yet, so its epoch is revoked as if its node
        // were down.
        let populating = found.lifecycle == Lifecycle::Populating;
        let revoked = match found.attachment.attached_node() {
            Some(node) if !populating && !state.is_down(node) => {
                return Err(if found.internal {
                    Refused::AttachedInternally { volume, node }
                } else {
                    Refused::AttachedTo { volume, node }
                });
            }
            attached => attached.is_some(),
        };
        let taking = |s: &&Snapshot| s.state == SnapshotState::Creating;
        if let Some(Snapshot { snapshot, .. }) = state.snapshots_of(volume).find(taking) {
            return Err(Refused::SnapshotInProgress { snapshot: *snapshot, volume });
        }
        let found = self.volume(state, volume)?;
        found.lifecycle = Lifecycle::SnapshotsOnly;
        if revoked {
            found.epoch = found.epoch.next();
        }
        found.attachment = Attachment::Detached;
        found.internal = false;
        found.expanding = None;
        found.isr_version.0 += 1;
        // Only the current contents were in doubt.
        found.unconfirmed = false;
        // These served the volume's pods, and would only keep its snapshots from being moved.
        found.pinned = false;
        found.constraints =
            Constraints { allowed: found.constraints.allowed.clone(), ..Constraints::default() };
        let about = Some((volume, found.epoch));
        let name = found.name.clone();
        self.prune_snapshots_only(state, volume);
        if find(state, volume)?.lifecycle == Lifecycle::Deleting {
            let message = format!("volume {name:?} is being deleted");
            self.event(state, EventKind::VolumeDeleted, about, None, message);
            return Ok(remaining);
        }
        let message = format!("volume {name:?} was deleted; its snapshots remain");
        self.event(state, EventKind::VolumeSnapshotsOnly, about, None, message);
        Ok(Done::Deleting { remaining: 0 })
    }

    pub(super) fn replica_deleted(&mut self, state: &mut State, replica: ReplicaId) -> Outcome {
        let Ok(found) = self.replica(state, replica) else { return OK };
        let volume = found.volume;
        match found.replicas.get(&replica).map(|r| r.state) {
            Some(ReplicaState::Deleting) => {}
            Some(ReplicaState::Failed) if !found.isr.contains(&replica) => {}
            state => {
                let reason = format!("it is {}", state.map_or("absent", ReplicaState::as_str));
                return Err(Refused::NotEligible { volume, replica, reason });
            }
        }
        found.replicas.remove(&replica);
        self.remove_snapshot_replicas(state, volume, &[replica]);
        self.forget_empty(state, volume);
        OK
    }

    /// Drops the record of a deleted volume once its last replica is gone.
    pub(super) fn forget_empty(&mut self, state: &mut State, volume: VolumeId) {
        let gone = |v: &Volume| v.replicas.is_empty() && v.lifecycle == Lifecycle::Deleting;
        if state.volumes.get(&volume).is_some_and(gone) {
            self.forget_volume(state, volume);
        }
    }

    pub(super) fn expand_begin(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        size: u64,
        requested_size: u64,
    ) -> Outcome {
        check_size(size, requested_size)?;
        let found = find(state, volume)?;
        if found.lifecycle != Lifecycle::Live {
            return Err(not_live(found));
        }
        let reserved = found.reserved();
        if size > reserved {
            let more = size - reserved;
            for replica in found.replicas.values() {
                let Some(pool) = state.pool(replica.location()) else { continue };
                let counted = matches!(replica.state, ReplicaState::Creating | ReplicaState::Ready);
                let available = placement::headroom(state, replica.location());
                if counted && !pool.is_out() && available < more {
                    return Err(Refused::OutOfSpace {
                        node: replica.node,
                        needed: more,
                        available,
                    });
                }
            }
            self.volume(state, volume)?.expanding = Some(size);
            self.commit_expansion_if_done(state, volume);
        }
        if requested_size > find(state, volume)?.requested_size {
            self.volume(state, volume)?.requested_size = requested_size;
        }
        sizes(state, volume)
    }

    pub(super) fn replica_resized(
        &mut self,
        state: &mut State,
        replica: ReplicaId,
        size: u64,
    ) -> Outcome {
        let found = self.replica(state, replica)?;
        let volume = found.volume;
        if let Some(entry) = found.replicas.get_mut(&replica) {
            entry.size = entry.size.max(size);
        }
        self.commit_expansion_if_done(state, volume);
        sizes(state, volume)
    }

    /// Commits a pending expansion once every ISR member has the new size (R25). `GrowIsr` keeps
    /// other replicas out of the ISR until they have it too.
    pub(super) fn commit_expansion_if_done(&mut self, state: &mut State, volume: VolumeId) {
        let Some(found) = state.volumes.get(&volume) else { return };
        let Some(target) = found.expanding else { return };
        let replicas = &found.replicas;
        if !found.isr.iter().all(|id| replicas.get(id).is_some_and(|r| r.size >= target)) {
            return;
        }
        let Ok(found) = self.volume(state, volume) else { return };
        found.size = target;
        found.expanding = None;
        let about = Some((volume, found.epoch));
        let message = format!("volume expanded to {target} bytes");
        self.event(state, EventKind::VolumeExpanded, about, None, message);
    }

    pub(super) fn populated(
        &mut self,
        state: &mut State,
        volume: VolumeId,
        epoch: Epoch,
    ) -> Outcome {
        let found = find(state, volume)?;
        match found.lifecycle {
            Lifecycle::Populating => {}
            Lifecycle::Live => return OK,
            _ => return Err(not_live(found)),
        }
        let found = find_at(state, volume, epoch)?;
        let node = match found.attachment {
            Attachment::Attached { node, .. } if found.internal => node,
            _ => return Err(wrong_state(found, "attached internally")),
        };
        let found = self.volume(state, volume)?;
        found.lifecycle = Lifecycle::Live;
        let from =
            found.source.map(|source| format!("populated from {source}")).unwrap_or_default();
        let about = Some((volume, epoch));
        self.event(state, EventKind::VolumePopulated, about, Some(node), from);
        OK
    }

    /// Deletes the replicas of a deleted volume once no ready snapshot is left. That ends a rebuild.
    pub(super) fn prune_snapshots_only(&mut self, state: &mut State, volume: VolumeId) {
        let Some(record) = state.volumes.get(&volume) else { return };
        if record.lifecycle != Lifecycle::SnapshotsOnly
            || state.snapshots_of(volume).any(|snapshot| snapshot.state == SnapshotState::Ready)
        {
            return;
        }
        let Ok(record) = self.volume(state, volume) else { return };
        if record.attachment != Attachment::Detached {
            record.epoch = record.epoch.next();
        }
        record.attachment = Attachment::Detached;
        record.internal = false;
        record.lifecycle = Lifecycle::Deleting;
        record.isr = BTreeSet::new();
        for replica in record.replicas.values_mut() {
            replica.state = ReplicaState::Deleting;
        }
        self.forget_key(state, volume);
    }

    /// Returns a volume for changing its replica count, class or limits, provided that none of them
    /// has changed since the proposer read it.
    pub(super) fn volume_for_spec_change<'s>(
        &mut self,
        state: &'s mut State,
        volume: VolumeId,
        modified: u64,
    ) -> Result<&'s mut Volume, Refused> {
        let current = find(state, volume)?.modified;
        if current != modified {
            return Err(Refused::SpecChanged { volume, current });
        }
        let found = self.volume(state, volume)?;
        found.modified += 1;
        Ok(found)
    }
}

fn sizes(state: &State, volume: VolumeId) -> Outcome {
    let found = find(state, volume)?;
    Ok(Done::Size { committed: found.size, target: found.reserved() })
}

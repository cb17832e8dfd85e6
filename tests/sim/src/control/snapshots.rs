//! Snapshots of attached volumes (R26), and restores from them. Mirrors the daemon's
//! `control::snapshots` on the leader and `attach::take_snapshot` on the attached node. Snapshots
//! of detached volumes are not simulated.

use super::call::Call;
use super::requests::After;
use super::state::PendingSnapshot;
use crate::clock::MS;
use crate::counters::Counter;
use crate::data::SnapshotJob;
use crate::world::World;
use core::time::Duration;
use engine::{Input, SnapshotError, SnapshotTaken};
use metadata::{Attachment, Command, Done, Lifecycle, Outcome, SnapshotState, Source, placement};
use policy::snapshot::snapshot_node;
use policy::targets::Targets;
use types::{SnapshotId, VolumeId};
use uuid::Uuid;

const CREATE_TIMEOUT: Duration = Duration::from_secs(10);
const RECORD_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum snapshots per volume, so that they do not fill the pools.
const MAX_SNAPSHOTS: usize = 2;

impl World {
    /// The operator creates or deletes a snapshot of `volume`.
    pub(crate) fn manage_snapshots(&mut self, state: &metadata::State, volume: VolumeId) {
        let of = state.snapshots.values().filter(|s| s.volume == volume);
        let known: Vec<_> = of.map(|s| (s.snapshot, s.state)).collect();
        let ready = known.iter().filter(|(_, state)| *state == SnapshotState::Ready);
        let ready: Vec<SnapshotId> = ready.map(|(snapshot, _)| *snapshot).collect();
        if known.len() >= MAX_SNAPSHOTS || self.rng.one_in(3) {
            if let Some(snapshot) = self.rng.pick(&ready) {
                self.submit_command(deletion(state, snapshot));
            }
            return;
        }
        let attached = |v: &metadata::Volume| matches!(v.attachment, Attachment::Attached { .. });
        if state.volumes.get(&volume).is_some_and(attached) {
            if self.checks.volumes.len() > 1 && self.rng.one_in(2) {
                return self.request_group(state);
            }
            self.request_snapshot(volume);
        }
    }

    /// Takes a scheduled snapshot of each volume, and deletes the oldest at the limit.
    pub(crate) fn follow_schedule(&mut self, state: &metadata::State) {
        for volume in self.checks.volumes.clone() {
            let known: Vec<_> = state.snapshots.values().filter(|s| s.volume == volume).collect();
            let ready = known.iter().filter(|s| s.state == SnapshotState::Ready);
            let oldest = ready.min_by_key(|s| s.created_unix_ms).map(|s| s.snapshot);
            if let Some(snapshot) = oldest.filter(|_| known.len() >= MAX_SNAPSHOTS) {
                self.submit_command(deletion(state, snapshot));
            }
            self.request_snapshot(volume);
        }
    }

    fn request_snapshot(&mut self, volume: VolumeId) {
        let Some(leader) = self.leader() else { return };
        let snapshot = SnapshotId(Uuid::from_u128(self.rng.id()));
        let until = self.local(leader).after(Duration::from_secs(self.rng.between(2, 20)));
        self.create_snapshot(leader, volume, PendingSnapshot { snapshot, until }, false);
    }

    pub(super) fn create_snapshot(
        &mut self,
        leader: usize,
        volume: VolumeId,
        own: PendingSnapshot,
        hidden: bool,
    ) {
        let snapshot = own.snapshot;
        if !self.begin_snapshot(leader, own) {
            return;
        }
        let create = Command::CreateSnapshot {
            snapshot,
            name: snapshot.to_string(),
            volume,
            created_unix_ms: self.now / MS,
            hidden,
        };
        self.note(|| format!("operator at node {}: {create:?}", leader + 1));
        self.propose(leader, create, CREATE_TIMEOUT, After::Snapshot { volume, snapshot });
    }

    /// The operator restores a snapshot into a new volume, or deletes a restored volume.
    pub(crate) fn manage_restores(&mut self, state: &metadata::State) {
        if let Some(restored) = state.volumes.values().find(|v| v.source.is_some()) {
            let volume = restored.volume;
            let ready = restored.lifecycle == Lifecycle::Live;
            if self.rng.one_in(if ready { 60 } else { 20 }) {
                self.submit_command(Command::DeleteVolume { volume, only_if_incomplete: false });
            }
            return;
        }
        if self.healing || !self.rng.one_in(20) {
            return;
        }
        let ready = |s: &&metadata::Snapshot| s.state == SnapshotState::Ready && !s.hidden;
        let ready: Vec<_> =
            state.snapshots.values().filter(ready).map(|s| (s.snapshot, s.size)).collect();
        let Some((snapshot, size)) = self.rng.pick(&ready) else { return };
        let repl = self.rng.between(1, 3) as u32;
        // Some replicas, or all, then have to be built in pools that lack the snapshot.
        let exclude = state.nodes.keys().copied().filter(|_| self.rng.one_in(3)).collect();
        let request = placement::Request { size, repl, exclude, ..placement::Request::default() };
        let placed = Targets::new(state, &[].into(), &[].into()).place_clone(
            request,
            &state.snapshots[&snapshot],
            None,
        );
        let Ok(nodes) = placed else { return };
        let replicas = nodes.into_iter().map(|node| self.new_replica(node)).collect();
        let volume = VolumeId(Uuid::from_u128(self.rng.id()));
        self.submit_command(Command::CreateVolume {
            volume,
            name: format!("r{}", volume.0.as_u128() >> 96),
            size,
            requested_size: size,
            claim: String::new(),
            repl,
            class: None,
            fs_type: None,
            encrypted: false,
            pinned: false,
            constraints: metadata::Constraints::default(),
            source: Some(Source::Snapshot(snapshot)),
            source_bytes: 0,
            replicas,
        });
    }

    /// Called with the outcome of `CreateSnapshot`.
    pub(crate) fn snapshot_created(
        &mut self,
        n: usize,
        volume: VolumeId,
        snapshot: SnapshotId,
        outcome: &Option<Outcome>,
    ) {
        if !matches!(outcome, Some(Ok(Done::Snapshot { existing: false, .. }))) {
            return;
        }
        let Some(state) = self.state(n) else { return };
        let record = state.volumes.get(&volume);
        let Some(at) = record.and_then(|record| snapshot_node(&state, record)) else { return };
        let grouped = state.snapshots.get(&snapshot).is_some_and(|record| record.hidden);
        let coordinator = grouped.then_some(self.nodes[n].id);
        self.call_node(n, at, Call::TakeSnapshot { volume, snapshot, coordinator });
    }

    /// Takes a snapshot on node `n`, if the volume is attached there.
    pub(crate) fn take_snapshot(&mut self, n: usize, job: SnapshotJob) {
        let SnapshotJob { volume, snapshot, coordinator } = job;
        let Some(data) = self.data_mut(n) else { return };
        let serves = data.volumes.get(&volume).is_some_and(|attached| attached.engine.is_active());
        if serves {
            let ticket = data.snapshot_ticket(job);
            self.engine_command(
                n,
                volume,
                Input::Snapshot { ticket, snapshot, grouped: coordinator.is_some() },
            );
        }
    }

    /// Called with the engine's result for a snapshot.
    pub(crate) fn snapshot_taken(
        &mut self,
        n: usize,
        volume: VolumeId,
        ticket: u64,
        result: Result<SnapshotTaken, SnapshotError>,
    ) {
        let Some(snapshot) = self.data_mut(n).and_then(|data| data.redeem_snapshot(ticket)) else {
            return;
        };
        self.note(|| format!("node {}: snapshot {snapshot}: {result:?}", n + 1));
        let Ok(SnapshotTaken { epoch, isr_version, replicas, .. }) = result else {
            // Retry as csi-snapshotter does. Replicas may still be working on the aborted attempt.
            if !self.healing && self.rng.one_in(2) {
                self.request_snapshot(volume);
            }
            return;
        };
        self.counters.count(Counter::Snapshots, 1);
        self.remember_snapshot(volume, (snapshot, epoch), &replicas);
        let record = Command::SnapshotTaken { snapshot, epoch, isr_version, replicas };
        self.propose(n, record, RECORD_TIMEOUT, After::Nothing);
    }
}

/// The command that deletes `snapshot`, with its group if it has one.
fn deletion(state: &metadata::State, snapshot: SnapshotId) -> Command {
    match state.snapshots.get(&snapshot).and_then(|record| record.group.as_ref()) {
        Some(group) => Command::DeleteGroup { group: group.id },
        None => Command::DeleteSnapshot { snapshot },
    }
}

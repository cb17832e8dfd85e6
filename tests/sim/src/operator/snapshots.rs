//! The operator's snapshots, groups, clones and reverts (R26).

use crate::clock::MS;
use crate::plan::Theme;
use crate::world::World;
use client::api::create_volume_request::Source;
use client::api::{CreateVolumeRequest, RevertVolumeRequest};
use metadata::{Lifecycle, Snapshot, SnapshotState, State, Volume};

/// The operator keeps about this many snapshots per volume, so that they do not fill the pools.
const MAX_SNAPSHOTS: usize = 2;
/// The names of clones that get a pod start with this. Other clones are deleted after a while.
const USED_CLONE: &str = "used";

fn is_usable(snapshot: &&Snapshot) -> bool {
    snapshot.state == SnapshotState::Ready && snapshot.is_visible()
}

pub(super) fn usable_snapshots<'s>(state: &'s State, record: &Volume) -> Vec<&'s Snapshot> {
    state.snapshots_of(record.volume).filter(is_usable).collect()
}

impl World {
    fn new_name(&mut self, prefix: &str) -> String {
        format!("{prefix}-{:08x}", self.rng.bits() >> 32)
    }

    /// Creates or deletes a snapshot of a volume, whether it is attached or not.
    pub(super) fn manage_snapshots(&mut self, state: &State, record: &Volume) {
        let snapshots = usable_snapshots(state, record);
        if snapshots.len() >= MAX_SNAPSHOTS || self.rng.one_in(3) {
            if let Some(snapshot) = self.rng.pick(&snapshots) {
                self.delete_snapshot(snapshot);
            }
        } else if self.checks.volumes.len() > 1 && self.rng.one_in(2) {
            self.create_group(state);
        } else {
            self.create_snapshot(record);
        }
    }

    /// Takes a scheduled snapshot of each volume, and deletes the oldest at the limit.
    pub(super) fn follow_schedule(&mut self, state: &State) {
        for volume in self.checks.volumes.clone() {
            let Some(record) = state.volumes.get(&volume) else { continue };
            let snapshots = usable_snapshots(state, record);
            if snapshots.len() >= MAX_SNAPSHOTS
                && let Some(oldest) =
                    snapshots.iter().min_by_key(|snapshot| snapshot.created_unix_ms)
            {
                self.delete_snapshot(oldest);
            }
            self.create_snapshot(record);
        }
    }

    fn create_snapshot(&mut self, record: &Volume) {
        let name = self.new_name("snapshot");
        let id = record.volume.to_string();
        self.request(format!("take a snapshot of {}", record.name), async move |api| {
            api.create_snapshot(&name, &id).await
        });
    }

    fn create_group(&mut self, state: &State) {
        let name = self.new_name("group");
        let mut ids = Vec::new();
        for volume in &self.checks.volumes {
            if state.snapshots_of(*volume).filter(is_usable).count() <= MAX_SNAPSHOTS {
                ids.push(volume.to_string());
            }
        }
        self.request("take a group snapshot".to_owned(), async move |api| {
            api.create_group_snapshot(&name, &ids).await
        });
    }

    /// Deletes `snapshot`, with its group if it has one.
    pub(super) fn delete_snapshot(&mut self, snapshot: &Snapshot) {
        let id = snapshot.snapshot;
        let group = snapshot.group.as_ref().map(|group| group.id);
        self.request(format!("delete snapshot {id}"), async move |api| match group {
            Some(group) => api.delete_group_snapshot(&group.to_string()).await,
            None => api.delete_snapshot(&id.to_string()).await,
        });
    }

    /// Creates a clone, starts a pod on it, or deletes it.
    pub(super) fn manage_restores(&mut self, state: &State) {
        let is_unused = |record: &&Volume| {
            record.source.is_some() && self.checks.volume(record.volume).is_none()
        };
        let Some(clone) = state.volumes.values().find(is_unused) else {
            if !self.healing && self.rng.one_in(20) {
                self.create_clone(state);
            }
            return;
        };
        let is_live = clone.lifecycle == Lifecycle::Live;
        if clone.name.starts_with(USED_CLONE) {
            let volume = self.checks.volumes.len();
            if !self.healing && self.start_using(state, clone) {
                self.operator.add_clone(clone, self.checks.families[volume] as usize);
            }
        } else if self.rng.one_in(if is_live { 60 } else { 20 }) {
            let id = clone.volume.to_string();
            self.request(format!("delete {}", clone.name), async move |api| {
                api.delete_volume(&id).await
            });
        }
    }

    /// Clones a snapshot, or the present data of its volume.
    fn create_clone(&mut self, state: &State) {
        let snapshots: Vec<_> = state.snapshots.values().filter(is_usable).collect();
        let Some(snapshot) = self.rng.pick(&snapshots) else { return };
        let Some(record) = state.volumes.get(&snapshot.volume) else { return };
        let source = if self.rng.one_in(3) {
            Source::SourceVolumeId(record.volume.to_string())
        } else {
            Source::SourceSnapshotId(snapshot.snapshot.to_string())
        };
        // A bad block of a relative endangers a clone most if that has only one replica.
        let most_replicas = if self.plan.theme == Theme::BadSectors { 1 } else { 3 };
        let request = CreateVolumeRequest {
            name: self.new_name(if self.operator.wants_clone { USED_CLONE } else { "clone" }),
            size_bytes: record.size,
            // Some replicas may have to be built in pools that lack the snapshot.
            repl: self.rng.between(1, most_replicas) as u32,
            preferred_nodes: self.random_nodes(state),
            source: Some(source),
            ..CreateVolumeRequest::default()
        };
        self.request("create a clone".to_owned(), async move |api| {
            api.create_volume(request).await
        });
    }

    /// Sometimes reverts a volume that has no pod, or takes a snapshot of it. Returns whether the
    /// next pod has to wait. It may still start before the work is done.
    pub(crate) fn use_detached(&mut self, volume: usize) -> bool {
        if !self.operator.snapshots || self.healing || self.rng.one_in(2) {
            return false;
        }
        let Some(state) = self.newest_state() else { return false };
        let Some(record) = state.volumes.get(&self.checks.volumes[volume]) else { return false };
        let snapshots = usable_snapshots(&state, record);
        match self.rng.pick(&snapshots) {
            None => self.create_snapshot(record),
            Some(snapshot) if snapshots.len() > MAX_SNAPSHOTS => self.delete_snapshot(snapshot),
            Some(snapshot) => {
                let request = RevertVolumeRequest {
                    volume_id: record.volume.to_string(),
                    snapshot_id: snapshot.snapshot.to_string(),
                    undo_name: self.new_name("undo"),
                };
                self.request(format!("revert {}", record.name), async move |api| {
                    api.revert_volume(request).await
                });
            }
        }
        self.operator.volumes[volume].rests = self.now + self.rng.below(1_000) * MS;
        true
    }
}

//! The operator stands in for the CSI controller and the administrator. It creates, expands and
//! scrubs volumes, and adds, moves and removes replicas. It reads the newest state directly, and acts
//! through the control API.

mod losses;
mod snapshots;
mod state;

pub use state::{DesiredVolume, NodeRemoval, Operator, Workload};

use crate::clock::MS;
use crate::event::Event;
use crate::node::index;
use crate::world::World;
use client::api::{CreateVolumeRequest, ModifyVolumeRequest, MoveReplicaRequest};
use metadata::{
    ClusterVersion, Command, Lifecycle, Location, NewReplica, NodeStatus, ReplicaState, State,
    placement,
};
use std::sync::Arc;
use types::{FailureTimeout, Incarnation, ReplicaId, SnapshotId};
use uuid::Uuid;

impl World {
    /// The newest state that a running daemon of the latest generation has.
    pub(crate) fn newest_state(&self) -> Option<Arc<State>> {
        (0..self.nodes.len())
            .filter(|n| self.nodes[*n].is_running(self.now))
            .filter(|n| self.suspension(*n).is_none() && !self.is_former_member(*n))
            .filter_map(|n| self.state(n))
            .max_by_key(|state| state.applied)
    }

    /// One round of the operator, about twice a second.
    pub(crate) fn operate(&mut self) {
        let pause = self.rng.between(300, 900) * MS;
        self.after(pause, Event::Operator);
        self.follow_accident();
        let Some(state) = self.newest_state() else { return };
        self.check_rollbacks();
        if let Some(committed) = self.committed_state() {
            self.check_last_copies(&committed);
        }
        self.join_nodes(&state);
        self.remove_nodes(&state);
        self.manage_pools(&state);
        self.change_failure_timeout(&state);
        if self.operator.snapshots {
            self.manage_restores(&state);
        }
        if self.healing && self.operator.snapshot_is_due(self.now) {
            self.follow_schedule(&state);
        }
        self.create_volumes(&state);
        self.handle_losses(&state);
        for volume in 0..self.checks.volumes.len() {
            let Some(record) = state.volumes.get(&self.checks.volumes[volume]) else { continue };
            self.modify_volume(&state, record);
            self.check_newest(volume);
            if self.operator.salvages && !self.healing {
                self.salvage(volume, &state, record);
            }
            if self.operator.scrub.is_some() && !self.healing && self.rng.one_in(40) {
                self.scrub(record);
            }
        }
    }

    /// Changes the failure timeout every few seconds, so that nodes often disagree about it. The checks
    /// after the last fault expect the default.
    fn change_failure_timeout(&mut self, state: &State) {
        if state.version < metadata::ClusterVersion::LAST_COPY {
            return;
        }
        let timeout = if self.healing && state.failure_timeout.is_some() {
            None
        } else if self.operator.changes_timeout && !self.healing && self.rng.one_in(12) {
            self.rng.pick(&[1, 1, 1, 2, 3, 5]).map(FailureTimeout)
        } else {
            return;
        };
        self.request(format!("set the failure timeout to {timeout:?}"), async move |api| {
            api.set_failure_timeout(timeout).await
        });
    }

    /// Creates the missing volumes, one after the other.
    fn create_volumes(&mut self, state: &State) {
        if let Some(desired) = self.operator.missing.first()
            && let Some(record) = state.volume_by_name(&desired.name)
            && self.start_using(state, record)
        {
            self.operator.created();
        }
        let Some(desired) = self.operator.missing.first() else { return };
        let request = CreateVolumeRequest {
            name: desired.name.clone(),
            size_bytes: desired.size,
            repl: desired.repl,
            preferred_nodes: self.random_nodes(state),
            ..CreateVolumeRequest::default()
        };
        self.request(format!("create {}", request.name), async move |api| {
            api.create_volume(request).await
        });
    }

    /// The ids of the nodes, from a random one on. The same placement each time would leave nodes idle.
    fn random_nodes(&mut self, state: &State) -> Vec<u64> {
        let mut nodes: Vec<u64> = state.nodes.keys().map(|node| node.0).collect();
        let first = self.rng.below(nodes.len().max(1) as u64);
        nodes.rotate_left(first as usize);
        nodes
    }

    /// Hands a new volume to the checkers and to Kubernetes. Returns false if it is not ready for that.
    fn start_using(&mut self, state: &State, record: &metadata::Volume) -> bool {
        let volume = self.checks.volumes.len();
        let is_current =
            self.committed_state().is_some_and(|newest| newest.applied == state.applied);
        let is_unused = record.attachment == metadata::Attachment::Detached;
        let is_ready = is_current && is_unused && record.lifecycle == Lifecycle::Live;
        if !is_ready || !self.checks.add_volume(record) {
            return false;
        }
        self.note(|| format!("volume {volume} is {}, {}", record.name, record.volume));
        self.record_changed(record);
        self.after(0, Event::Volume { volume });
        true
    }

    /// Scrubs a volume on its attached node, or else on one with a replica.
    fn scrub(&mut self, record: &metadata::Volume) {
        let nodes: Vec<_> = record.replicas.values().map(|replica| replica.node).collect();
        let Some(node) = record.attachment.attached_node().or(self.rng.pick(&nodes)) else {
            return;
        };
        let id = record.volume.to_string();
        self.request_at(vec![index(node)], format!("scrub {}", record.name), async move |api| {
            api.compare_replicas(&id).await
        });
    }

    /// Sets the desired number of replicas.
    pub(crate) fn set_replica_count(&mut self, record: &metadata::Volume, repl: u32) {
        let request = ModifyVolumeRequest {
            volume_id: record.volume.to_string(),
            repl: Some(repl),
            ..ModifyVolumeRequest::default()
        };
        self.request(format!("give {} {repl} replicas", record.name), async move |api| {
            api.modify_volume(request).await
        });
    }

    /// Moves a replica to the node of `to`. The API cannot name a seed, so a move with one bypasses it.
    pub(crate) fn move_replica(
        &mut self,
        record: &metadata::Volume,
        from: &metadata::Replica,
        to: NewReplica,
    ) {
        let volume = record.volume;
        if to.seed.is_some() {
            return self.submit_command(Command::MoveReplica {
                volume,
                added: record.added,
                from: from.replica,
                to,
            });
        }
        let request =
            MoveReplicaRequest { volume_id: volume.to_string(), from: from.node.0, to: to.node.0 };
        self.request(format!("move {} from node {}", record.name, from.node), async move |api| {
            api.move_replica(request).await
        });
    }

    pub(crate) fn new_replica(&mut self, Location { node, pool }: Location) -> NewReplica {
        NewReplica {
            pool,
            replica: ReplicaId(Uuid::from_u128(self.rng.id())),
            incarnation: Incarnation(Uuid::from_u128(self.rng.id())),
            node,
            seed: None,
        }
    }

    /// A replica for an existing volume. Every other one starts as a clone of some snapshot in its pool,
    /// whatever volume that is of, because a resync must repair any seed.
    pub(crate) fn additional_replica(&mut self, state: &State, at: Location) -> NewReplica {
        let new = self.new_replica(at);
        let random = usize::from(new.replica.as_bytes()[15]);
        let is_there = |id: &&SnapshotId| state.clone_source(**id, at).is_some();
        let seeds: Vec<_> = state.snapshots.keys().filter(is_there).collect();
        if state.version < ClusterVersion::LAST_COPY || seeds.is_empty() || random % 2 == 0 {
            return new;
        }
        NewReplica { seed: Some(*seeds[random / 2 % seeds.len()]), ..new }
    }

    /// Places another replica of a volume on a node that has none and has free space, if there is
    /// one.
    pub(crate) fn place_another(
        &mut self,
        state: &State,
        record: &metadata::Volume,
    ) -> Option<NewReplica> {
        let request = placement::Request {
            size: record.reserved(),
            repl: 1,
            exclude: record.replicas.values().map(|r| r.node).collect(),
            ..placement::Request::default()
        };
        let node = *placement::place(state, &request).ok()?.first()?;
        Some(self.additional_replica(state, node))
    }

    /// Occasionally adds a surplus replica, changes replicas, manages snapshots, or expands the
    /// volume.
    fn modify_volume(&mut self, state: &State, record: &metadata::Volume) {
        let usable = |r: &&metadata::Replica| {
            matches!(r.state, ReplicaState::Ready | ReplicaState::Creating)
        };
        let count = record.replicas.values().filter(usable).count() as u32;
        let id = record.volume;
        if self.is_drained(record) {
            return;
        }
        let add_surplus = self.operator.moves_replicas && !self.healing && self.rng.one_in(60);
        if add_surplus
            && count == record.repl
            && let Some(replica) = self.place_another(state, record)
        {
            let added = record.added;
            return self.submit_command(Command::AddReplica { volume: id, added, replica });
        }
        if self.operator.moves_replicas && !self.healing && self.rng.one_in(90) {
            return self.change_replicas(state, record);
        }
        let often = self.operator.workload.snapshots;
        if self.operator.snapshots && !self.healing && self.rng.one_in(often) {
            return self.manage_snapshots(state, record);
        }
        if !self.healing && record.size < 2 * record.created_size && self.rng.one_in(150) {
            let size = record.size + self.rng.between(1, 3) * types::REGION;
            self.request(format!("expand {}", record.name), async move |api| {
                api.expand_volume(&id.to_string(), size).await
            });
        }
    }

    /// Changes the number of replicas (`ModifyVolume`), or moves one to a node that has none
    /// (`MoveReplica`).
    fn change_replicas(&mut self, state: &State, record: &metadata::Volume) {
        if self.rng.one_in(2) {
            let repl = self.rng.between(1, 3) as u32;
            return self.set_replica_count(record, repl);
        }
        let here: Vec<_> = record.replicas.values().map(|r| (r.replica, r.node)).collect();
        let empty = |n: &&metadata::Node| {
            n.status == NodeStatus::Up
                && !n.pools.is_empty()
                && here.iter().all(|(_, at)| *at != n.node)
        };
        let free: Vec<_> =
            state.nodes.values().filter(empty).map(|n| n.location(&n.pools[0])).collect();
        if let (Some((from, _)), Some(node)) = (self.rng.pick(&here), self.rng.pick(&free)) {
            let to = self.additional_replica(state, node);
            self.move_replica(record, &record.replicas[&from], to);
        }
    }

    /// A running node that believes it is the leader.
    pub(crate) fn leader(&self) -> Option<usize> {
        let leads = |p: &crate::node::Process| p.meta.status().role == metadata::Role::Leader;
        (0..self.nodes.len()).find(|n| {
            let node = &self.nodes[*n];
            node.is_running(self.now) && node.process.as_ref().is_some_and(leads)
        })
    }
}

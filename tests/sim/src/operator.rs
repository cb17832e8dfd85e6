//! The operator stands in for the CSI controller, Kubernetes and the administrator. It creates and
//! expands volumes, moves pods, adds, moves and removes replicas, and adds nodes.

mod state;

pub use state::{DesiredVolume, NodeRemoval, Operator, Workload};

use crate::client::Phase;
use crate::clock::{MS, SEC};
use crate::counters::Counter;
use crate::event::Event;
use crate::node::index;
use crate::world::World;
use core::time::Duration;
use engine::Input as EngineInput;
use metadata::{
    Attachment, ClusterVersion, Command, Lifecycle, Location, NewReplica, NodeStatus, ReplicaState,
    State, placement,
};
use std::sync::Arc;
use types::{Incarnation, ReplicaId, SnapshotId, VolumeId};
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

    /// Proposes a command through a random running daemon.
    pub(crate) fn submit_command(&mut self, command: Command) {
        let Some(n) = self.any_running() else { return };
        self.note(|| format!("operator at node {}: {command:?}", n + 1));
        self.propose(n, command, Duration::from_secs(8), crate::control::NOTHING);
    }

    /// One round of the operator, about twice a second.
    pub(crate) fn operate(&mut self) {
        let pause = self.rng.between(300, 900) * MS;
        self.after(pause, Event::Operator);
        self.follow_accident();
        let Some(state) = self.newest_state() else { return };
        self.check_rollbacks();
        self.join_nodes(&state);
        self.remove_nodes(&state);
        self.manage_pools(&state);
        if self.operator.snapshots {
            self.manage_restores(&state);
            self.commit_groups();
        }
        if self.healing && self.operator.snapshot_is_due(self.now) {
            self.follow_schedule(&state);
        }
        for volume in 0..self.operator.volumes.len() {
            match state.volumes.get(&self.operator.volumes[volume].id) {
                None if self.operator.volumes[volume].live => {}
                None => self.create(volume, &state),
                Some(record) if record.lifecycle == Lifecycle::Live => {
                    if !std::mem::replace(&mut self.operator.volumes[volume].live, true) {
                        self.after(0, Event::Volume { volume });
                    }
                    self.modify_volume(&state, record);
                    self.check_newest(volume);
                    if self.operator.salvages && !self.healing {
                        self.salvage(volume, &state, record);
                    }
                }
                Some(_) => {}
            }
        }
    }

    fn create(&mut self, volume: usize, state: &State) {
        let desired = &self.operator.volumes[volume];
        let id = desired.id;
        let size = desired.size;
        let repl = desired.repl;
        let request = placement::Request { size, repl, ..placement::Request::default() };
        let Ok(mut nodes) = placement::place(state, &request) else { return };
        // Any placement is legal; the same one each time would leave nodes idle.
        let up = |n: &&metadata::Node| n.status == NodeStatus::Up && !n.pools.is_empty();
        let all: Vec<_> = state
            .nodes
            .values()
            .filter(up)
            .map(|n| n.location(&n.pools[volume % n.pools.len()]))
            .collect();
        let from = self.rng.below(all.len() as u64) as usize;
        nodes.clear();
        nodes.extend((0..repl as usize).map(|k| all[(from + k) % all.len()]));
        let replicas = nodes.into_iter().map(|node| self.new_replica(node)).collect();
        self.submit_command(Command::CreateVolume {
            volume: id,
            name: format!("v{volume}"),
            size,
            requested_size: size,
            claim: String::new(),
            repl,
            class: None,
            fs_type: None,
            encrypted: false,
            pinned: false,
            constraints: metadata::Constraints::default(),
            source: None,
            source_bytes: 0,
            replicas,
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
        if state.version < ClusterVersion::INTEGRITY || seeds.is_empty() || random % 2 == 0 {
            return new;
        }
        self.operator.add_seeded(new.replica);
        self.counters.count(Counter::Seeds, 1);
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
            return self.manage_snapshots(state, id);
        }
        if !self.healing && record.size < 2 * record.created_size && self.rng.one_in(150) {
            let size = record.size + self.rng.between(1, 3) * types::REGION;
            self.submit_command(Command::ExpandBegin { volume: id, size, requested_size: size });
        }
    }

    /// Changes the number of replicas (`ModifyVolume`), or moves one to a node that has none
    /// (`MoveReplica`).
    fn change_replicas(&mut self, state: &State, record: &metadata::Volume) {
        let volume = record.volume;
        if self.rng.one_in(2) {
            let repl = Some(self.rng.between(1, 3) as u32);
            let modified = record.modified;
            return self.submit_command(Command::ModifyVolume {
                volume,
                modified,
                repl,
                class: None,
            });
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
            self.submit_command(Command::MoveReplica { volume, added: record.added, from, to });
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

    /// One round of Kubernetes for a volume: ensures that its pod runs on some node.
    pub(crate) fn orchestrate(&mut self, volume: usize) {
        let pause = self.rng.between(150, 600) * MS;
        self.after(pause, Event::Volume { volume });
        for client in 0..self.clients.len() {
            if self.clients[client].volume == volume {
                self.check_pod(client);
            }
        }
        let owner = self.operator.volumes[volume].owner;
        let owner = owner.filter(|client| self.clients[*client].phase != Phase::Over);
        self.operator.volumes[volume].owner = owner;
        let other = self.clients.iter().enumerate().position(|(index, client)| {
            let wants = matches!(client.phase, Phase::Attaching | Phase::Active(_));
            client.volume == volume && wants && Some(index) != owner
        });
        match owner {
            // A second pod was started for the volume, and it now becomes the owner.
            None if other.is_some() => self.operator.volumes[volume].owner = other,
            None if self.operator.volumes[volume].rests > self.now && !self.healing => {}
            None if self.maybe_revert(volume) => {}
            None => self.place_pod(volume, owner),
            Some(client) if self.fail_over(client) => match other {
                Some(other) => self.operator.volumes[volume].owner = Some(other),
                None => self.place_pod(volume, Some(client)),
            },
            Some(client) => self.maybe_move(client),
        }
    }

    /// Sometimes requests a revert instead of starting the next pod. Returns whether it did.
    fn maybe_revert(&mut self, volume: usize) -> bool {
        let chosen = self.operator.snapshots && !self.healing && self.rng.one_in(2);
        if chosen
            && let Some(state) = self.newest_state()
            && let Some(record) = state.volumes.get(&self.checks.volumes[volume])
        {
            self.request_revert(&state, record);
        }
        chosen
    }

    /// Detaches a pod whose device has failed, or a leaving pod whose I/O has completed.
    fn check_pod(&mut self, client: usize) {
        self.check_io_timeout(client);
        self.check_grace(client);
        let this = &self.clients[client];
        let n = this.node;
        let run = this.run;
        if this.phase == Phase::Over || !self.nodes[n].is_running(self.now) || !self.is_run(n, run)
        {
            return;
        }
        let id = self.checks.volumes[this.volume];
        match this.phase {
            Phase::Active(_) | Phase::Leaving(_) if this.failed => self.leave(client, id),
            Phase::Leaving(_) if self.is_idle(client) => self.leave(client, id),
            _ => {}
        }
    }

    fn leave(&mut self, client: usize, id: VolumeId) {
        let n = self.clients[client].node;
        if self.detach(n, id, client) && self.clients[client].phase != Phase::Over {
            self.clients[client].phase = Phase::Detaching;
        }
    }

    /// Acts as the failover controller for a client's pod. Returns whether the pod is replaced on
    /// another node now.
    fn fail_over(&mut self, client: usize) -> bool {
        let this = &self.clients[client];
        let Some(state) = self.newest_state() else { return false };
        let Some(record) = state.volumes.get(&self.checks.volumes[this.volume]) else {
            return false;
        };
        match record.attachment {
            Attachment::Fenced { from: node, sealed: Some(_) } => index(node) == this.node,
            Attachment::Attached { node, .. } | Attachment::Attaching { node, .. }
                if index(node) == this.node && state.is_down(node) =>
            {
                match client % 4 {
                    // The pod waits for its node.
                    3 if !self.healing => false,
                    // The pod was deleted by hand, so its replacement's attach fences the volume.
                    1 => true,
                    _ => {
                        let volume = record.volume;
                        let expected_epoch = record.epoch;
                        self.submit_command(Command::Fence { volume, expected_epoch });
                        false
                    }
                }
            }
            _ => false,
        }
    }

    fn place_pod(&mut self, volume: usize, former: Option<usize>) {
        let now = self.now;
        let avoid = former.map(|client| self.clients[client].node);
        let fit = |n: &usize| {
            let node = &self.nodes[*n];
            // A node cannot attach volumes before it has joined, or after it was removed, which it
            // may not know yet.
            let joined = node.member
                && self.state(*n).is_some_and(|state| state.membership.contains(node.id));
            node.is_running(now) && joined && Some(*n) != avoid && !self.is_leaving(*n)
        };
        let nodes: Vec<usize> = (0..self.nodes.len()).filter(fit).collect();
        let Some(n) = self.rng.pick(&nodes) else { return };
        if let Some(client) = self.new_client(volume, n) {
            self.operator.volumes[volume].owner = Some(client);
        }
    }

    /// Occasionally moves a pod, or starts a second pod for the same volume.
    fn maybe_move(&mut self, client: usize) {
        let Phase::Active(epoch) = self.clients[client].phase else { return };
        if self.healing || self.age(client) < 3 * SEC {
            return;
        }
        if self.rng.one_in(self.operator.workload.moves) {
            self.clients[client].phase = Phase::Leaving(epoch);
            if self.rng.chance(self.operator.workload.rests) {
                let volume = self.clients[client].volume;
                self.operator.volumes[volume].rests = self.now + self.rng.between(8, 45) * SEC;
            }
        } else if self.rng.one_in(150) {
            let volume = self.clients[client].volume;
            let n = self.rng.below(self.nodes.len() as u64) as usize;
            if n != self.clients[client].node && self.nodes[n].is_running(self.now) {
                // The attach is refused while the attached node is up, and otherwise fences it.
                self.new_client(volume, n);
            }
        }
    }

    /// Starts a comparison of all in-sync replicas of a client's volume.
    pub(crate) fn compare(&mut self, client: usize) {
        self.clients[client].compared = None;
        let n = self.clients[client].node;
        let id = self.checks.volumes[self.clients[client].volume];
        self.engine_command(n, id, EngineInput::Compare { ticket: 1, bytes: 0..u64::MAX });
    }

    /// Evicts the pods of node `n`.
    pub(crate) fn evict(&mut self, n: usize) {
        for client in &mut self.clients {
            if let (true, Phase::Active(epoch)) = (client.node == n, client.phase) {
                client.phase = Phase::Leaving(epoch);
            }
        }
    }
}

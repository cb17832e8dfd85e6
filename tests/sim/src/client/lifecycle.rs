//! What csi-node does for a pod: it attaches, resizes and detaches the volume through the node's
//! socket. As with the kubelet, a volume has at most one pod and one call per node at a time.

use super::state::{Client, Phase};
use crate::calls::Origin;
use crate::clock::{MS, SEC, Time};
use crate::counters::Counter;
use crate::event::Event;
use crate::node::Death;
use crate::world::World;
use core::time::Duration;
use std::collections::BTreeMap;
use types::{EngineInstance, Epoch, VolumeId};

/// A device is removed if its daemon is down for this long (`device_grace_seconds`).
const GRACE: Time = 30 * SEC;
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

impl World {
    /// The client of `volume` on node `n`.
    pub(crate) fn client_at(&self, n: usize, volume: VolumeId) -> Option<usize> {
        self.clients.iter().position(|client| {
            client.phase != Phase::Over
                && client.node == n
                && self.checks.volumes[client.volume] == volume
        })
    }

    /// Starts a client of `volume` on node `n`. Returns `None` if the attach cannot start.
    pub(crate) fn new_client(&mut self, volume: usize, n: usize) -> Option<usize> {
        if self.is_former_member(n) || self.client_at(n, self.checks.volumes[volume]).is_some() {
            return None;
        }
        let client = Client {
            volume,
            node: n,
            run: self.nodes[n].run,
            phase: Phase::Attaching,
            failed: false,
            calling: false,
            in_flight: BTreeMap::new(),
            depth: self.rng.between(1, 6),
            gap: self.rng.between(20, 120) * MS * self.operator.workload.slowness,
            served: 0,
            changed: 0,
            compared: None,
            began: self.now,
            switch_at: self.now + self.rng.below(6 * SEC),
            paused: 0,
        };
        let client = self.add_client(client);
        let max_wait = Duration::from_secs(self.rng.below(3));
        // Only every other volume, so that the others keep refusing a second pod.
        let migratable = volume.is_multiple_of(2) && self.rng.chance(70);
        let attach = async move |api: client::Client, id: String| {
            if migratable {
                return Ok(Epoch(api.attach_migratable(&id, "", max_wait, None).await?.epoch));
            }
            Ok(Epoch(api.attach_volume_waiting(&id, "", max_wait, None).await?.epoch))
        };
        self.call_daemon(client, "attach", attach, move |world, result| match result {
            Ok(epoch) => world.attached(client, epoch),
            // The attach may still succeed.
            Err(_) => world.end_client(client, Phase::Unstaging),
        });
        Some(client)
    }

    /// Makes `call` with the id of the client's volume. `done` gets the result unless the daemon dies.
    fn call_daemon<T: core::fmt::Debug + Send + 'static>(
        &mut self,
        client: usize,
        what: &'static str,
        call: impl AsyncFnOnce(client::Client, String) -> Result<T, client::Error> + 'static,
        done: impl FnOnce(&mut Self, Result<T, String>) + Send + 'static,
    ) {
        self.clients[client].calling = true;
        let Client { node, volume, .. } = self.clients[client];
        let describe =
            move || format!("client {client} of volume {volume} on node {}: {what}", node + 1);
        self.note(describe);
        let api = self.calls.client(Origin::Socket, [node]).with_deadline(CALL_TIMEOUT);
        let id = self.checks.volumes[volume].to_string();
        let work = async move { call(api, id).await.map_err(|error| error.message()) };
        self.spawn_on(node, work, move |world, result| {
            world.note(|| format!("{}: {result:?}", describe()));
            world.clients[client].calling = false;
            done(world, result);
        });
    }

    fn attached(&mut self, client: usize, epoch: Epoch) {
        let Client { node, volume, .. } = self.clients[client];
        let device = self.devices.get(node, self.checks.volumes[volume]);
        if device.is_none_or(|device| device.epoch != epoch) {
            return self.end_client(client, Phase::Unstaging);
        }
        self.counters.count(Counter::Attachments, 1);
        self.clients[client].phase = Phase::Active(epoch);
        self.after(0, Event::Client { client });
    }

    /// Detaches a pod whose device has failed, or a leaving pod whose I/O has completed. Resizes the
    /// device of an expanded volume.
    pub(crate) fn check_pod(&mut self, client: usize) {
        if self.clients[client].phase == Phase::Over {
            return;
        }
        self.check_io_timeout(client);
        self.check_grace(client);
        let this = &self.clients[client];
        if this.calling || !self.nodes[this.node].is_running(self.now) {
            return;
        }
        match this.phase {
            Phase::Active(epoch) | Phase::Leaving(epoch) if this.failed => {
                self.detach(client, Some(epoch))
            }
            Phase::Leaving(epoch) if self.is_idle(client) => self.detach(client, Some(epoch)),
            Phase::Unstaging => self.detach(client, None),
            Phase::Active(_) if self.needs_resize(this) => {
                self.call_daemon(
                    client,
                    "resize",
                    async |api, id| api.resize_device(&id).await,
                    |_, _| {},
                );
            }
            _ => {}
        }
    }

    fn needs_resize(&self, client: &Client) -> bool {
        let id = self.checks.volumes[client.volume];
        let size = self.state(client.node).and_then(|state| Some(state.volumes.get(&id)?.size));
        self.devices.get(client.node, id).is_some_and(|device| Some(device.size) < size)
    }

    /// `served` is the epoch of the device, if the pod has used one until now.
    fn detach(&mut self, client: usize, served: Option<Epoch>) {
        if served.is_some() {
            self.end_client(client, Phase::Detaching);
        }
        let Client { node, volume, .. } = self.clients[client];
        let done = move |world: &mut Self, result: Result<(), String>| {
            if result.is_err() {
                return world.end_client(client, Phase::Unstaging);
            }
            world.end_client(client, Phase::Over);
            if let Some(epoch) = served {
                world.check_detached(node, world.checks.volumes[volume], epoch);
            }
        };
        self.call_daemon(client, "detach", async |api, id| api.detach_volume(&id).await, done);
    }

    /// Starts a comparison of all in-sync replicas of a client's volume.
    pub(crate) fn compare(&mut self, client: usize) {
        self.clients[client].compared = None;
        let Client { node, volume, .. } = self.clients[client];
        let api = self.calls.client(Origin::Administrator, [node]);
        let id = self.checks.volumes[volume].to_string();
        self.spawn_on(
            node,
            async move { api.compare_replicas(&id).await },
            move |world, result| {
                let different = result.map(|compared| compared.different_blocks);
                world.clients[client].compared = Some(different.map_err(|error| error.message()));
            },
        );
    }

    /// Called when the daemon of node `n` has died. The pods whose devices are preserved wait for the
    /// next daemon (R14).
    pub(crate) fn clients_lose_node(&mut self, n: usize, death: Death) {
        for client in 0..self.clients.len() {
            let this = &mut self.clients[client];
            if this.node != n || this.phase == Phase::Over {
                continue;
            }
            this.calling = false;
            let in_use = matches!(this.phase, Phase::Active(_) | Phase::Paused) && !this.failed;
            if death == Death::Power {
                self.end_client(client, Phase::Over);
            } else if !in_use || self.devices.get(n, self.checks.volumes[this.volume]).is_none() {
                self.end_client(client, Phase::Unstaging);
            } else if this.phase != Phase::Paused {
                this.phase = Phase::Paused;
                this.paused = self.now;
            }
        }
    }

    /// Called when the device of a client is served again, in `epoch`.
    pub(crate) fn resume_client(&mut self, client: usize, epoch: Epoch) {
        let this = &mut self.clients[client];
        if this.phase == Phase::Paused {
            this.run = self.nodes[this.node].run;
            this.phase = Phase::Active(epoch);
            self.after(0, Event::Client { client });
            self.resubmit(client, epoch);
        }
    }

    /// Removes the device of a client whose daemon has been down for longer than the grace period.
    fn check_grace(&mut self, client: usize) {
        let this = &self.clients[client];
        let alone = this.phase == Phase::Paused && self.nodes[this.node].process.is_none();
        if alone && self.now > this.paused + GRACE {
            self.remove_device(this.node, self.checks.volumes[this.volume]);
        }
    }

    /// Whether `instance` is the engine of a device of `volume` for which a pod is waiting.
    pub(crate) fn is_resuming(&self, volume: usize, instance: EngineInstance) -> bool {
        let paused = self
            .clients
            .iter()
            .filter(|client| client.volume == volume && client.phase == Phase::Paused);
        let mut devices =
            paused.filter_map(|client| self.devices.get(client.node, self.checks.volumes[volume]));
        devices.any(|device| device.engines.contains(&instance))
    }
}

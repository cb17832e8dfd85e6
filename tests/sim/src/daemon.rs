//! Starts and stops a daemon: the real control plane, on simulated threads, disks and devices.

use crate::calls::{Origin, control_address};
use crate::clock::{Alarm, MS, SEC};
use crate::counters::Counter;
use crate::event::Event;
use crate::executor::Executor;
use crate::meta::Meta;
use crate::node::{Death, Process, Servers, name};
use crate::rng::Rng;
use crate::threads::Threads;
use crate::world::World;
use control::{Config, ControlPlane, Events, Parts, RunError};
use core::time::Duration;
use data::DataConfig;
use metadata::{Build, ClusterVersion, Versions};
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use types::EngineInstance;
use uuid::Uuid;

const DATA_PORT: u16 = 7421;
/// The daemon's default, with which hardly anything is scrubbed during a run.
const WEEK: Duration = Duration::from_secs(7 * 86_400);

impl World {
    /// The versions that a starting daemon supports (R33). In half of the clusters, each start installs
    /// the previous release or this one at random, until a leader proposes to finalize the upgrade.
    /// If the faults need the newest version, every start installs this release.
    fn installed_release(&mut self) -> Versions {
        let old = Versions {
            newest: ClusterVersion(Versions::SUPPORTED.newest.0 - 1),
            ..Versions::SUPPORTED
        };
        let is_upgrading = self.cluster.as_bytes()[15].is_multiple_of(2);
        let upgraded = self.plan.needs_newest_version() || is_upgrading && !self.rng.one_in(3);
        let newest =
            ClusterVersion(old.newest.0 + u32::from(upgraded || self.checks.metadata.finalized));
        Versions { newest, ..old }
    }

    fn config(&self, n: usize, versions: Versions) -> Config {
        let members = (0..self.nodes.len()).filter(|peer| self.nodes[*peer].member);
        Config {
            node: self.nodes[n].id,
            name: name(n),
            cluster: self.cluster,
            build: Build { release: String::new(), versions },
            control_address: control_address(n),
            data_address: (control_address(n).ip(), DATA_PORT).into(),
            pools: self.pool_configs(n),
            peers: members.map(|peer| (self.nodes[peer].id, control_address(peer))).collect(),
            priority_io: metadata::PoolClass::Medium,
            zone: None,
            replace_after: self.operator.replace_after,
            rebalancing: self.rebalancing(),
            finalize_after: Some(Duration::from_secs(2)),
            timeouts: types::Timeouts::DEFAULT,
            scrub: self.operator.scrub.unwrap_or(WEEK),
        }
    }

    fn data_config(&mut self, config: &Config, meta: &Meta) -> DataConfig {
        // Without certificates no grants are checked, and only the store stops an old epoch (R3).
        let has_certificates = self.cluster.as_bytes()[14].is_multiple_of(2);
        DataConfig {
            node: config.node,
            credentials: None,
            grants: has_certificates.then(|| Arc::new(meta.handle.clone()) as _),
            // Slower than the patrol, because an engine that scrubs all the time costs much CPU time.
            scrub: 4 * config.scrub,
            buffers: 6 << (20 + self.rng.below(5)),
            cpu: None,
            watchdog: Default::default(),
        }
    }

    /// The daemon of node `n` starts, in the order of `replicator/src/daemon.rs`.
    pub(crate) fn start(&mut self, n: usize) {
        if self.nodes[n].process.is_some() || !self.nodes[n].member || self.accident.keeps_off(n) {
            return;
        }
        if !self.nodes[n].powered {
            self.nodes[n].power_on(self.now, &mut self.rng);
        }
        let Some(meta) = self.open_meta(n) else { return };
        let config = self.config(n, meta.versions);
        let (reports, data_events) = mpsc::unbounded_channel();
        let data_config = self.data_config(&config, &meta);
        let (mut threads, handle) = Threads::new(data_config, config.data_address, reports);
        threads.start(config.data_address, self.local(n), &mut self.rng);
        let (storage, requests) = self.connect_storage(n);
        let boot = self.nodes[n].boot;
        let parts = Parts {
            events: Events::new(config.node),
            config,
            credentials: None,
            boot,
            network: Some(self.calls.network(Origin::Node(n))),
            meta: meta.handle.clone(),
            data: handle.clone(),
            data_events,
            storage,
            devices: self.connect_devices(n, handle),
            diagnostics: Arc::new(Default::default),
            watchdog: Default::default(),
        };
        let (terminate, terminated) = oneshot::channel();
        let process = Process {
            threads,
            engines: Default::default(),
            meta,
            executor: Executor::new(Rng::new(self.rng.bits(), 0)),
            alarm: Alarm::default(),
            servers: Servers::Starting,
            storage: requests,
            terminate: Some(terminate),
        };
        self.nodes[n].start_daemon(self.now, process);
        self.note(|| format!("node {} starts, boot {boot}", n + 1));
        if self.is_former_member(n) {
            self.nodes[n].record_outside_raft(self.now);
        }
        self.spawn_control_plane(n, parts, terminated);
        let delay = self.rng.below(100) * MS;
        self.after(delay, Event::Tick { node: n, run: self.nodes[n].run });
    }

    fn open_meta(&mut self, n: usize) -> Option<Meta> {
        let instance = EngineInstance(Uuid::from_u128(self.rng.id()));
        let ticks = self.rng.between(10, 19) as usize;
        let keeps = self.rng.one_in(8);
        let snapshot = self.checks.bounds.snapshot as u64;
        let versions = self.installed_release();
        let node = &self.nodes[n];
        let was_failure_pending = node.raft.is_failure_pending();
        match Meta::open(node.id, instance, &node.raft, ticks, snapshot, keeps, versions) {
            Ok(meta) => return Some(meta),
            // The injected error has hit a write of the start itself. The daemon exits and is restarted.
            Err(_) if was_failure_pending && !node.raft.is_failure_pending() => {
                self.start_later(n, 2 * SEC)
            }
            Err(error) => self
                .violation(format!("metadata: the member of node {} cannot start: {error}", n + 1)),
        }
        None
    }

    fn spawn_control_plane(&self, n: usize, parts: Parts, terminated: oneshot::Receiver<()>) {
        let world = self.mailbox.sender();
        let daemon = async move {
            let plane = ControlPlane::start(parts).await?;
            let routes = plane.routes();
            let serve = move |world: &mut Self| {
                world.set_servers(n, Servers::Serving(routes));
                world.check_returned(n);
            };
            world.ask(serve).await;
            let stop = async {
                let _ = terminated.await;
            };
            plane.run(stop, world.ask(move |world| world.set_servers(n, Servers::Draining))).await
        };
        self.spawn_on(n, daemon, move |world, result| world.daemon_exited(n, result));
    }

    fn set_servers(&mut self, n: usize, servers: Servers) {
        if let Some(process) = &mut self.nodes[n].process {
            process.servers = servers;
        }
    }

    /// Sends SIGTERM to the daemon of node `n`.
    pub(crate) fn begin_shutdown(&mut self, n: usize) {
        if let Some(process) = &mut self.nodes[n].process
            && let Some(terminate) = process.terminate.take()
        {
            let _ = terminate.send(());
        }
    }

    fn daemon_exited(&mut self, n: usize, result: Result<(), RunError>) {
        match result {
            Ok(()) => {
                self.counters.count(Counter::Shutdowns, 1);
                match self.nodes[n].crash_after {
                    // The fault starts the next daemon when it ends.
                    Some((_, death)) => self.kill(n, death),
                    None => {
                        self.kill(n, Death::Kill);
                        self.restart_later(n);
                    }
                }
            }
            Err(error @ (RunError::PoolSwapped(_) | RunError::NoPool(_))) => {
                self.pools_refused(n, &error);
                self.kill(n, Death::Kill);
                self.start_later(n, 2 * SEC);
            }
            Err(error) => self.violation(format!("failures: node {} exits: {error}", n + 1)),
        }
    }
}

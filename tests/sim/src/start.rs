//! Starts a daemon.

use crate::clock::{MS, SEC};
use crate::control::Control;
use crate::data::{Data, Pool};
use crate::drive::DiskId;
use crate::event::Event;
use crate::meta::Meta;
use crate::node::Process;
use crate::world::World;
use metadata::{ClusterVersion, Versions};
use store::OpenError;
use types::EngineInstance;
use uuid::Uuid;

impl World {
    /// The versions that a starting daemon supports (R33). In half of the clusters, each start installs
    /// the previous release or this one at random, until a leader proposes to finalize the upgrade.
    fn installed_release(&self, process: EngineInstance) -> Versions {
        let old = Versions {
            newest: ClusterVersion(Versions::SUPPORTED.newest.0 - 1),
            ..Versions::SUPPORTED
        };
        let upgraded = self.cluster.as_bytes()[15].is_multiple_of(2)
            && !process.as_bytes()[15].is_multiple_of(3);
        let newest =
            ClusterVersion(old.newest.0 + u32::from(upgraded || self.checks.metadata.finalized));
        Versions { newest, ..old }
    }

    /// The daemon of node `n` starts, in the order of `replicator/src/daemon.rs`.
    pub(crate) fn start(&mut self, n: usize) {
        let now = self.now;
        if self.nodes[n].process.is_some() || !self.nodes[n].member || self.accident.keeps_off(n) {
            return;
        }
        if !self.nodes[n].powered {
            self.nodes[n].power_on(now, &mut self.rng);
        }
        let process = EngineInstance(Uuid::from_u128(self.rng.id()));
        let instance = EngineInstance(Uuid::from_u128(self.rng.id()));
        let ticks = self.rng.between(10, 19) as usize;
        let keeps = self.rng.one_in(8);
        let snapshot = self.checks.bounds.snapshot as u64;
        let versions = self.installed_release(process);
        let node = &mut self.nodes[n];
        let was_failure_pending = node.raft.is_failure_pending();
        let meta = match Meta::open(node.id, instance, &node.raft, ticks, snapshot, keeps, versions)
        {
            Ok(meta) => meta,
            // The injected error has hit a write of the start itself. The daemon exits and is restarted.
            Err(_) if was_failure_pending && !node.raft.is_failure_pending() => {
                return self.start_later(n, 2 * SEC);
            }
            Err(error) => {
                let text = format!("metadata: the member of node {} cannot start: {error}", n + 1);
                return self.violation(text);
            }
        };
        // A pool that holds replicas cannot be swapped for another (R11).
        let used = meta.state().replicas_on(node.id).next().map(|(_, replica)| replica.pool);
        let expected_pool = used.filter(|_| node.drives.len() == 1);
        let mut pools = Vec::new();
        for at in self.disks(n) {
            let store =
                self.open_store(at, expected_pool).map_err(|error| self.pool_refused(at, &error));
            pools.push(Pool::new(store.ok(), self.local(n)));
        }
        if pools.iter().all(|pool| pool.open().is_none()) {
            // Unlike the daemon, a simulated node does not start without any pool.
            return self.start_later(n, 2 * SEC);
        }
        let node = &mut self.nodes[n];
        let swapped = node.kept.is_some() && expected_pool.is_some();
        let data = Data::new(pools);
        node.start_daemon(
            now,
            Process { instance: process, data, meta, control: Control::default() },
        );
        let run = node.run;
        let boot = self.nodes[n].boot;
        self.note(|| format!("node {} starts, boot {boot}", n + 1));
        if swapped {
            return self
                .violation(format!("identity: node {} opened a disk that is not its pool", n + 1));
        }
        if self.is_former_member(n) {
            self.nodes[n].record_outside_raft(now);
        }
        self.check_log_against_pool(n);
        self.disks(n).for_each(|at| self.repair_unverified(at));
        self.check_returned(n);
        self.disks(n).for_each(|at| self.check_extents(at));
        self.resume_clients(n);
        for (delay, event) in [
            (self.rng.below(100), Event::Tick { node: n, run }),
            (self.rng.below(50), Event::Round { node: n, run }),
            (self.rng.below(300), Event::Heartbeat { node: n, run }),
        ] {
            self.after(delay * MS, event);
        }
        self.drain_work(n);
    }

    fn pool_refused(&mut self, at: DiskId, error: &OpenError) {
        let n = at.node;
        self.note(|| format!("{at}: the pool is refused: {error}"));
        if let OpenError::OtherPool { expected, .. } = error
            && *expected != self.drive(at).pool
        {
            // While the disk was swapped, all replicas were removed and the other disk was
            // registered. Now the first disk is back. An administrator would have to choose, so the
            // node stays down.
            self.nodes[n].decommission();
        } else if self.drive(at).is_faulty() {
            self.disk_lost_cache(at);
        } else if self.nodes[n].kept.is_none() {
            let text = format!("recovery: node {} refuses its own pool: {error}", n + 1);
            self.violation(text);
        }
    }
}

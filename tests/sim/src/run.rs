//! One run: bootstraps a cluster, runs it under faults, heals them all, and checks that it
//! recovers.

use crate::check::Checks;
use crate::client::Phase;
use crate::clock::{MS, SEC, Time};
use crate::counters::{Counter, Counters};
use crate::disk::SimDisk;
use crate::encryption::Encryption;
use crate::event::Event;
use crate::executor::Executor;
use crate::net::Net;
use crate::node::{Node, index};
use crate::operator::{NodeRemoval, Operator, Workload};
use crate::plan::{Plan, Theme};
use crate::queue::Queue;
use crate::rng::Rng;
use crate::trace::Trace;
use crate::world::World;
use core::time::Duration;
use policy::capacity::Pools;
use policy::targets::Targets;
use std::panic::catch_unwind;
use store::FormatOptions;
use types::plant::Bug;
use types::{BLOCK, ClusterId, NodeId};
use uuid::Uuid;

/// Every volume must be writable this long after all faults are healed.
const WRITABLE_TIMEOUT: Time = 30 * SEC;
/// Additional time after which all replicas must be in sync.
const CONVERGE_TIMEOUT: Time = 60 * SEC;

/// Maximum extra disk latency that prolongs a rebuild during scheduled snapshots. Comparing the
/// changes between two snapshots must still take less than their interval.
const SLOW: Time = 120 * MS;

/// A pool with fewer free bytes counts as full. This is a few extents of the largest size.
const FULL: u64 = 4 << 20;

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    pub seed: u64,
    /// The first violation, if any.
    pub violation: Option<String>,
    pub counters: Counters,
    /// Hash of everything that happened.
    pub hash: u64,
    /// Number of events in the hash.
    pub events: u64,
    /// The last lines of the trace, if [`Options::keep_trace`] was set.
    pub lines: Vec<String>,
    /// The plan that was followed.
    pub plan: Plan,
}

/// How to run a seed.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// Keep the last lines of the trace.
    pub keep_trace: bool,
    /// Faults of the plan to leave out, by number.
    pub without: Vec<bool>,
    /// The bug to plant; needs the feature `planted-bugs`.
    pub plant: Option<Bug>,
}

/// Whether the plan of `seed` has [accidents](crate::plan::Accident).
pub(crate) fn has_accidents(seed: u64) -> bool {
    seed % 3 == 2
}

/// Runs a seed. A panic of a state machine is a violation, too.
#[must_use]
pub fn run(seed: u64, options: &Options) -> Outcome {
    #[cfg(feature = "planted-bugs")]
    types::plant::plant(options.plant);
    let outcome = catch_unwind(|| run_world(seed, options));
    #[cfg(feature = "planted-bugs")]
    types::plant::plant(None);
    outcome.unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("?");
        let violation = Some(format!("panic: {text}"));
        let plan = World::bootstrap(seed, options).plan.clone();
        let mut counters = Counters::default();
        counters.count(Counter::Faults, plan.faults.len() as u64);
        Outcome { seed, violation, counters, hash: 0, events: 0, lines: Vec::new(), plan }
    })
}

/// Runs a seed, and returns its Raft log as if it had never been compacted.
#[must_use]
pub fn raft_log(seed: u64) -> metadata::LogContents {
    let mut world = World::bootstrap(seed, &Options::default());
    world.run_until(world.plan_end());
    std::mem::take(&mut world.checks.metadata.log)
}

fn run_world(seed: u64, options: &Options) -> Outcome {
    let _log = options.keep_trace.then(crate::log::capture);
    let mut world = World::bootstrap(seed, options);
    let end = world.plan_end();
    world.run_until(end);
    world.conclude_run();
    world.outcome(seed)
}

impl World {
    /// Builds the cluster, workload and fault plan of `seed`.
    #[must_use]
    fn bootstrap(seed: u64, options: &Options) -> Self {
        let mut rng = Rng::new(seed, 1);
        let count = [3, 3, 3, 4, 4, 5, 5, 7][rng.below(8) as usize];
        let initial_voters = if count > 3 { rng.between(3, count.min(5)) } else { 3 };
        let cluster = ClusterId(Uuid::from_u128(rng.id()));
        let small_extents = rng.chance(70);
        let length = rng.between(90, 240) * SEC;
        let mut plan = Plan::random(count as usize, 6 * SEC, length, &mut Rng::new(seed, 2));
        let accidents = has_accidents(seed);
        if accidents {
            plan.add_accidents(count as usize, length, seed / 3, &mut Rng::new(seed, 20));
        } else if seed % 9 == 4 {
            plan = crate::hiccups::plan(count as usize, length, &mut Rng::new(seed, 21));
        }
        let several_pools = seed % 4 == 1;
        if several_pools {
            crate::pools::add_faults(&mut plan, count as usize, length, &mut Rng::new(seed, 22));
        }
        // In a nearly full pool, extents are reused as soon as they are freed.
        let tight = match plan.theme {
            Theme::ExtentReuse => 100,
            Theme::CrashAfterAck => 20,
            _ => 5,
        };
        let tight = rng.chance(tight);
        let small = tight || rng.chance(15);
        let reuse = plan.theme == Theme::ExtentReuse;
        let extent_size = if small_extents && !reuse { 64 << 10 } else { 256 << 10 };
        let pool_bytes = match (reuse, small) {
            (true, _) => 16 << 20,
            (_, true) => 20 << 20,
            _ => 48 << 20,
        };
        let voters: Vec<NodeId> = (1..=initial_voters).map(NodeId).collect();
        let mut nodes = Vec::new();
        for id in 1..=count {
            let disk = SimDisk::new(pool_bytes).with_write_zeroes((seed >> nodes.len()) & 1 == 0);
            let disks = if several_pools { rng.between(2, 3) } else { 1 };
            let mut node = Node::new(id, vec![disk; disks as usize], &mut rng);
            for number in 0..node.drives.len() {
                let options = FormatOptions {
                    cluster,
                    pool: node.drives[number].pool,
                    secret: Default::default(),
                    extent_size,
                    force: false,
                };
                // Formatting a new disk of this size cannot fail.
                let _ = store::format(node.own_disk(number), &options);
            }
            node.raft.bootstrap(if id <= initial_voters { &voters } else { &[] });
            if id <= initial_voters {
                node.join();
            }
            node.start_clock(0, &mut rng);
            nodes.push(node);
        }
        let workload = Workload::random(plan.theme, &mut rng);
        let mut operator = Operator { workload, ..Operator::default() };
        if tight {
            let discards = if reuse { rng.between(5, 40) } else { 60 };
            operator.workload = Workload { slowness: 1, discards, ..operator.workload };
        }
        operator.moves_replicas = rng.chance(30) || operator.workload.rests > 0;
        let snapshots =
            if matches!(plan.theme, Theme::Snapshots | Theme::BadSectors) { 100 } else { 40 };
        operator.snapshots = !small && Rng::new(seed, 5).chance(snapshots);
        if operator.snapshots && Rng::new(seed, 6).chance(20) {
            operator.schedule = Rng::new(seed, 7).between(6_000, 8_000) * MS;
        }
        // A clone that no survivor of an accident knows of would become an orphan.
        operator.wants_clone = !accidents && Rng::new(seed, 56).chance(70);
        if Rng::new(seed, 57).chance(30) {
            operator.scrub = Some(Duration::from_secs(Rng::new(seed, 58).between(10, 40)));
        }
        // These themes check that no node is declared down, which a short timeout does not promise.
        operator.changes_timeout = !matches!(plan.theme, Theme::Hiccups | Theme::DeadDisks)
            && Rng::new(seed, 88).chance(40);
        operator.salvages = Rng::new(seed, 55).chance(40);
        operator.replace_after = Duration::from_secs(rng.between(4, 60));
        if plan.theme == Theme::BadSectors {
            operator.moves_replicas = true;
            operator.replace_after = Duration::from_secs(rng.between(4, 12));
        }
        let mut checks = Checks::default();
        checks.last_copy.is_enabled = !accidents;
        if seed % 7 == 3 {
            checks.encryption = Encryption::with_key(&mut Rng::new(seed, 23));
        }
        for _ in 0..if tight { 1 } else { rng.between(1, 2) } {
            let size = match plan.theme {
                // Larger than the pool, so every freed extent goes to a write that is waiting for
                // space.
                Theme::ExtentReuse => 48,
                _ if tight => 16,
                _ => rng.between(4, 16),
            } << 20;
            let repl = if rng.chance(75) { 2 } else { 3 };
            let hot = match (tight, small) {
                (true, _) => 900,
                (_, true) => 120,
                _ => rng.between(4, 24) * operator.workload.places,
            };
            operator.want(size, repl, hot, &mut rng);
        }
        operator.joiners =
            (initial_voters..count).map(|n| (n as usize, rng.between(1, 60) * SEC)).collect();
        if count > 3 && rng.chance(30) && !matches!(plan.theme, Theme::Hiccups | Theme::DeadDisks) {
            let at = rng.between(5, 70) * SEC;
            let node = rng.below(count) as usize;
            operator.removal = Some(NodeRemoval { node, at, alive: Rng::new(seed, 8).chance(50) });
        }
        checks.bounds.snapshot = rng.between(40, 400) as usize;
        for (without, left_out) in plan.without.iter_mut().zip(&options.without) {
            *without = *left_out;
        }
        let net = Net::new(nodes.len(), Rng::new(seed, 3));
        let mut world = Self {
            now: 0,
            queue: Queue::default(),
            rng: Rng::new(seed, 4),
            net,
            nodes,
            clients: Vec::new(),
            operator,
            executor: Executor::new(Rng::new(seed, 10)),
            alarm: Default::default(),
            calls: Default::default(),
            mailbox: Default::default(),
            devices: Default::default(),
            recovery: Default::default(),
            checks,
            trace: Trace::new(options.keep_trace),
            cluster,
            counters: Counters::default(),
            plan,
            accident: Default::default(),
            healing: false,
            corrupted: Vec::new(),
            weak_block: None,
            ios: Default::default(),
            next_io: 0,
        };
        for number in 0..world.plan.faults.len() {
            let at = world.plan.faults[number].at;
            world.post(at, Event::Fault { index: number });
        }
        for n in 0..initial_voters as usize {
            let delay = world.rng.below(1_000) * MS;
            world.start_later(n, delay);
        }
        world.post(2 * SEC, Event::Operator);
        world
    }

    fn plan_end(&self) -> Time {
        if self.plan.theme == Theme::Hiccups {
            return self.last_fault();
        }
        self.plan.faults.last().map_or(60 * SEC, |fault| fault.at) + 2 * SEC
    }

    /// Heals all faults, then checks that the volumes become writable and their replicas identical.
    fn conclude_run(&mut self) {
        if !self.checks.violations.is_empty() {
            return;
        }
        self.note(|| "everything is healed".to_owned());
        self.heal_all();
        // A disk that has failed often is retried only twice a minute.
        let closed = |node: &Node| node.process.is_some() && !node.has_all_pools();
        for _ in 0..32 {
            if self.nodes.iter().any(closed) || !self.operator.missing.is_empty() {
                self.run_until(self.now + SEC);
            }
        }
        if let Some(missing) = self.operator.missing.first() {
            return self.violation(format!("liveness: {} cannot be created", missing.name));
        }
        self.begin_schedule();
        let begun = self.now;
        let before: Vec<u64> = self.changes();
        let mut writable = vec![false; before.len()];
        while self.now < begun + WRITABLE_TIMEOUT && writable.contains(&false) {
            self.run_until(self.now + SEC / 2);
            for (volume, now) in self.changes().into_iter().enumerate() {
                writable[volume] |=
                    now > before[volume] + 2 || self.is_full(volume) || self.is_destroyed(volume);
            }
            if !self.checks.violations.is_empty() {
                return;
            }
        }
        if let Some(volume) = writable.iter().position(|writable| !writable) {
            let clients: Vec<_> = self
                .clients
                .iter()
                .filter(|client| client.volume == volume && client.phase != Phase::Over)
                .map(|client| (client.node + 1, client.phase, client.failed, client.changed))
                .collect();
            let text = format!(
                "liveness: volume {volume} cannot be written {} s after all was healed: {clients:?}",
                WRITABLE_TIMEOUT / SEC
            );
            return self.violation(text);
        }
        self.converge(begun);
        self.end_schedule();
        if self.checks.violations.is_empty() {
            self.final_checks();
        }
    }

    /// If snapshots are scheduled, adds a replica to each volume and slows down its rebuild.
    fn begin_schedule(&mut self) {
        if self.operator.schedule == 0 {
            return;
        }
        self.slow_all_disks(SLOW);
        // Data were written to many hot spots; from now on clients write to only one.
        self.operator
            .volumes
            .iter_mut()
            .for_each(crate::operator::DesiredVolume::keep_one_hot_spot);
        let Some(state) = self.newest_state() else { return };
        for volume in self.checks.volumes.clone() {
            let Some(record) = state.volumes.get(&volume) else { continue };
            if (1..3).contains(&record.repl) {
                self.set_replica_count(record, record.repl + 1);
            }
        }
    }

    fn end_schedule(&mut self) {
        if std::mem::take(&mut self.operator.schedule) > 0 {
            self.slow_all_disks(0);
        }
    }

    /// Changes that were acknowledged, by volume.
    fn changes(&self) -> Vec<u64> {
        let mut counts = vec![0; self.checks.volumes.len()];
        for client in &self.clients {
            counts[client.volume] += client.changed;
        }
        counts
    }

    /// Whether disk faults destroyed every in-sync replica, which exempts the volume from the final
    /// checks.
    fn is_destroyed(&mut self, volume: usize) -> bool {
        let Some(state) = self.newest_state() else { return false };
        let Some(record) = state.volumes.get(&self.checks.volumes[volume]) else { return false };
        let alive = record.isr.iter().filter_map(|id| record.replicas.get(id)).any(|replica| {
            replica.state == metadata::ReplicaState::Ready
                && !self.nodes[index(replica.node)].pool_dead
        });
        !record.isr.is_empty() && !alive
    }

    /// Waits until every volume has all its replicas in sync.
    fn converge(&mut self, begun: Time) {
        while self.now < begun + CONVERGE_TIMEOUT + WRITABLE_TIMEOUT {
            self.run_until(self.now + SEC);
            if !self.checks.violations.is_empty() {
                return;
            }
            let open: Vec<usize> = (0..self.checks.volumes.len())
                .filter(|volume| !self.is_converged(*volume))
                .collect();
            if open.is_empty() {
                return;
            }
        }
        let state = self.newest_state();
        let text = (0..self.checks.volumes.len()).find(|volume| !self.is_converged(*volume)).map(
            |volume| {
                let record =
                    state.and_then(|s| s.volumes.get(&self.checks.volumes[volume]).cloned());
                let record = record.map(|r| (r.epoch, r.isr, r.replicas, r.attachment));
                let id = self.checks.volumes[volume];
                let engines = (0..self.nodes.len()).filter_map(|n| self.engine(n, id));
                let engines: Vec<_> = engines.map(engine::Engine::status).collect();
                format!(
                    "liveness: volume {volume} still has stale or missing replicas: {record:?}; {engines:?}"
                )
            },
        );
        if let Some(text) = text {
            self.violation(text);
        }
    }

    /// Whether writes to the volume are waiting for free space. Nothing frees space at the end of a
    /// run.
    fn is_full(&self, volume: usize) -> bool {
        (0..self.clients.len()).any(|client| {
            let this = &self.clients[client];
            this.volume == volume && this.phase != Phase::Over && self.waits_for_space(client)
        })
    }

    fn is_converged(&mut self, volume: usize) -> bool {
        if self.is_destroyed(volume) || self.is_full(volume) {
            return true;
        }
        let Some(state) = self.newest_state() else { return false };
        let Some(record) = state.volumes.get(&self.checks.volumes[volume]) else { return false };
        // A node keeps the record of a failed replica until enough others exist, and takes no
        // second replica of that volume meanwhile (R27).
        let usable = |node: &&Node| {
            let spent = record.replicas.values().any(|replica| {
                let over = metadata::ReplicaState::Failed == replica.state
                    || metadata::ReplicaState::Deleting == replica.state;
                replica.node == node.id && over
            });
            node.member
                && !node.pool_dead
                && !spent
                && !state.is_down(node.id)
                && state.pools().any(|(owner, pool)| owner.node == node.id && !pool.is_out())
        };
        let pools = self.nodes.iter().filter(usable).count();
        let desired = (record.repl as usize).min(pools);
        let owner = self.operator.volumes[volume].owner.map(|client| &self.clients[client]);
        let served = owner.is_some_and(|client| {
            let here = self.nodes[client.node].id;
            matches!(client.phase, Phase::Active(_))
                && record.attachment.attached_node() == Some(here)
                && (0..self.nodes.len()).all(|n| !self.has_diversion(n, record.volume))
        });
        // A replica in a full pool cannot finish its resync.
        let full = record.replicas.values().any(|replica| {
            let store = self.store(self.disk_with(index(replica.node), replica.pool));
            store.is_some_and(|store| store.stats().free < FULL)
        });
        // A missing replica cannot be replaced if no pool has enough free space.
        let held = self.pools();
        let settled = record.replicas.values().all(|replica| {
            let node = &self.nodes[index(replica.node)];
            let gone = node.pool_dead || replica.state != metadata::ReplicaState::Ready;
            record.isr.contains(&replica.replica) || gone
        });
        let in_sync = record.isr.iter().filter_map(|id| record.replicas.get(id));
        let occupied = in_sync.map(|replica| replica.node).collect();
        let nowhere = settled
            && Targets::new(&state, &held, &[].into()).place_another(record, occupied).is_none();
        served && (record.isr.len() >= desired || full || nowhere)
    }

    fn pools(&self) -> Pools {
        let running = (0..self.nodes.len()).filter(|n| self.nodes[*n].process.is_some());
        running.map(|n| (self.nodes[n].id, self.pool_use(n))).collect()
    }

    /// Reads every written block again, and compares replicas, Raft states and snapshots.
    fn final_checks(&mut self) {
        for volume in 0..self.checks.volumes.len() {
            if self.is_destroyed(volume) {
                self.counters.count(Counter::Destroyed, 1);
                continue;
            }
            let owner = self.operator.volumes[volume].owner;
            let Some(client) = owner.filter(|c| matches!(self.clients[*c].phase, Phase::Active(_)))
            else {
                continue;
            };
            let blocks: Vec<u32> = self.checks.blocks[volume].written().collect();
            let n = self.clients[client].node;
            let id = self.checks.volumes[volume];
            let size = self.engine(n, id).map_or(0, |engine| engine.status().size);
            for (number, block) in blocks.into_iter().enumerate() {
                if (u64::from(block) + 1) * BLOCK <= size {
                    self.submit_extra(client, Some((block, 1)));
                }
                if number % 32 == 31 {
                    self.run_until(self.now + 5 * MS);
                    // Reads may wait for an ISR change. Limit how many are in flight, as a real
                    // front-end does.
                    let end = self.now + 15 * SEC;
                    while self.has_in_flight(client, 1_000) && self.now < end {
                        self.run_until(self.now + 5 * MS);
                    }
                }
            }
            self.submit_extra(client, None);
        }
        for volume in 0..self.checks.volumes.len() {
            if !self.is_destroyed(volume) {
                self.compare_replicas(volume);
            }
        }
        let wait = self.now + 12 * SEC;
        self.run_until(wait);
        self.wait_until_all_rejoined();
        self.compare_states();
        self.check_sizes();
        if let Some(state) = self.newest_state() {
            self.check_snapshots(&state, true);
            self.check_restores(&state, true);
            self.check_repairs(&state);
            self.check_leaks();
        }
        if let Some(text) = self.checks.bounds.exceeded() {
            self.violation(text);
        }
    }

    /// Has the engine compare all in-sync replicas. Retries, because a node that was partitioned
    /// may be fenced just now, or a replica may be removed during the comparison.
    fn compare_replicas(&mut self, volume: usize) {
        let mut result = None;
        for _ in 0..8 {
            let Some(client) = self.operator.volumes[volume].owner else {
                return self
                    .violation(format!("liveness: volume {volume} is not attached at the end"));
            };
            self.compare(client);
            for _ in 0..14 {
                if self.clients[client].compared.is_none() {
                    self.run_until(self.now + SEC);
                }
            }
            result = self.clients[client].compared.clone();
            if !self.checks.violations.is_empty() || matches!(result, Some(Ok(_))) {
                break;
            }
            self.run_until(self.now + SEC);
        }
        match result {
            Some(Ok(0)) => {}
            result => {
                self.violation(format!("convergence: the replicas of volume {volume} differ or could not be compared: {result:?}"));
            }
        }
    }

    /// Checks that daemons with the same applied index have equal states.
    fn compare_states(&mut self) {
        let states: Vec<_> =
            (0..self.nodes.len()).filter_map(|n| Some((n, self.state(n)?))).collect();
        for (n, state) in &states {
            let equal = |other: &&(usize, std::sync::Arc<metadata::State>)| {
                other.1.applied == state.applied && other.1 != *state
            };
            if let Some((other, _)) = states.iter().find(equal) {
                return self.violation(format!(
                    "metadata: nodes {} and {} have different states at the same index",
                    n + 1,
                    other + 1
                ));
            }
        }
    }

    fn outcome(mut self, seed: u64) -> Outcome {
        Outcome {
            seed,
            violation: self.checks.violations.first().cloned(),
            counters: self.counters,
            hash: self.trace.hash(),
            events: self.trace.events(),
            lines: std::mem::take(&mut self.trace).into_lines(),
            plan: std::mem::take(&mut self.plan),
        }
    }
}

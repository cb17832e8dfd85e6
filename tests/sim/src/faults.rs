//! Injects and heals the faults of a plan.

mod damage;
mod state;

pub use damage::Damage;
pub use state::{Rotten, WeakBlock};

use crate::clock::{MS, SEC, Time};
use crate::counters::Counter;
use crate::disk::SimDisk;
use crate::drive::{DiskId, Drive};
use crate::event::Event;
use crate::net::Item;
use crate::node::{Death, Node, index};
use crate::plan::{Fault, Kind, Target, Traffic, Trigger};
use crate::rng::Rng;
use crate::world::World;

impl World {
    fn paths(&self, kind: Kind) -> Vec<(usize, usize)> {
        let count = self.nodes.len();
        match kind {
            Kind::CutOneWay { from, to, .. } => vec![(from, to)],
            Kind::Cut { a, b, .. }
            | Kind::Slow { a, b, .. }
            | Kind::Loss { a, b, .. }
            | Kind::SmallMtu { a, b } => {
                vec![(a, b), (b, a)]
            }
            Kind::Isolate { node, receives, sends } => (0..count)
                .filter(|other| *other != node)
                .flat_map(|other| {
                    let out = (!sends).then_some((node, other));
                    let into = (!receives).then_some((other, node));
                    out.into_iter().chain(into)
                })
                .collect(),
            Kind::Split { side } => {
                let on = |n: usize| side >> n & 1 == 1;
                (0..count)
                    .flat_map(|a| (0..count).map(move |b| (a, b)))
                    .filter(|(a, b)| a != b && on(*a) != on(*b))
                    .collect()
            }
            Kind::Mute { node } => {
                (0..count).filter(|n| *n != node).flat_map(|n| [(node, n), (n, node)]).collect()
            }
            Kind::Overload { .. } | Kind::MuteAll => (0..count)
                .flat_map(|a| (0..count).map(move |b| (a, b)))
                .filter(|(a, b)| a != b)
                .collect(),
            _ => Vec::new(),
        }
    }

    /// The nodes that a fault affects.
    fn concerned(&self, kind: Kind) -> Vec<usize> {
        match kind {
            Kind::Kill { node }
            | Kind::Power { node }
            | Kind::CrashAtOutput { node, .. }
            | Kind::Restart { node, .. }
            | Kind::RaftDisk { node, .. }
            | Kind::Freeze { node }
            | Kind::SlowDisk { node, .. }
            | Kind::DiskStall { node, .. }
            | Kind::WriteError { node }
            | Kind::SyncError { node }
            | Kind::ReadError { node, .. }
            | Kind::MetaError { node, .. }
            | Kind::Rot { node, .. }
            | Kind::Swap { node, .. } => vec![node],
            Kind::Break { a, b } => vec![a, b],
            Kind::PowerAll => (0..self.nodes.len()).collect(),
            Kind::DiskOutage { node } | Kind::BackingFull { node, .. } => {
                (0..self.nodes.len()).filter(|n| node.is_none_or(|node| node == *n)).collect()
            }
            Kind::Drift { .. } => vec![],
            _ => self.paths(kind).into_iter().flat_map(|(a, b)| [a, b]).collect(),
        }
    }

    /// Whether node `n` has a mild fault now, or has had any other fault since `since`.
    pub(crate) fn was_impaired(&self, n: usize, since: Time) -> bool {
        self.nodes[n].damages > 0 || self.was_hindered(n, since)
    }

    /// Whether node `n` has been unreachable, stopped or slow at any time since `since`.
    pub(crate) fn was_hindered(&self, n: usize, since: Time) -> bool {
        let node = &self.nodes[n];
        node.troubled >= since
            || node.troubles > 0
            || !node.has_all_pools()
            || !node.is_running(self.now)
    }

    fn trouble(&mut self, kind: Kind, begins: bool) {
        let now = self.now;
        for n in self.concerned(kind) {
            let node = &mut self.nodes[n];
            let count = if kind.is_mild() {
                &mut node.damages
            } else {
                node.troubled = now;
                &mut node.troubles
            };
            *count = if begins { *count + 1 } else { count.saturating_sub(1) };
        }
    }

    /// Resolves the target of a fault to a node.
    fn find(&mut self, target: Target) -> Option<usize> {
        match target {
            Target::Prober => return self.plan.probing.map(|(prober, _)| prober),
            Target::Probed => return self.plan.probing.map(|(_, probed)| probed),
            _ => {}
        }
        let state = self.newest_state()?;
        if target == Target::Leader {
            let leads = |node: &Node| {
                let role = node.process.as_ref().map(|process| process.meta.status().role);
                role == Some(metadata::Role::Leader)
            };
            return self.nodes.iter().rposition(leads);
        }
        let held: Vec<&metadata::Volume> =
            state.volumes.values().filter(|v| v.attachment.attached_node().is_some()).collect();
        let pick = self.rng.below(held.len().max(1) as u64) as usize;
        let volume = held.get(pick)?;
        let attached = volume.attachment.attached_node()?;
        match target {
            Target::AttachedNode => Some(index(attached)),
            Target::Survivor => {
                let members = volume.isr.iter().filter_map(|id| volume.replicas.get(id));
                let mut nodes = members.map(|replica| index(replica.node));
                nodes.find(|n| self.nodes[*n].is_running(self.now))
            }
            _ => volume
                .isr
                .iter()
                .filter_map(|id| volume.replicas.get(id))
                .find(|replica| replica.node != attached)
                .map(|replica| index(replica.node)),
        }
    }

    /// Called when the engine on node `n` pings node `of` before it drops another replica.
    pub(crate) fn probe_sent(&mut self, n: usize, of: usize) {
        self.plan.probing = Some((n, of));
        self.trigger(Trigger::Probing);
    }

    /// Spreads the faults that wait for a snapshot over the steps of a group.
    pub(crate) fn group_step(&mut self) {
        if self.rng.one_in(5) {
            self.trigger(Trigger::Snapshotting);
        }
    }

    /// Starts the faults that wait for this trigger.
    pub(crate) fn trigger(&mut self, trigger: Trigger) {
        if self.plan.armed.is_empty() {
            return;
        }
        let faults = &self.plan.faults;
        let fits = |number: &usize| faults[*number].when.is_some_and(|(what, _)| what == trigger);
        let (due, armed): (Vec<usize>, Vec<usize>) =
            std::mem::take(&mut self.plan.armed).into_iter().partition(fits);
        self.plan.armed = armed;
        for number in due {
            let delay = self.plan.faults[number].when.take().map_or(0, |(_, delay)| delay);
            self.aim_fault(number);
            self.after(delay, Event::Fault { index: number });
        }
    }

    /// Starts a fault of the plan, or arms it if it has a trigger.
    pub(crate) fn begin_fault(&mut self, number: usize) {
        if self.plan.without[number] || self.healing || self.accident.is_exclusive() {
            return;
        }
        // These targets are known only when the trigger fires.
        let waits =
            matches!(self.plan.faults[number].target, Some(Target::Prober | Target::Probed));
        if !waits {
            self.aim_fault(number);
        }
        if self.plan.faults[number].when.is_some() {
            return self.plan.armed.push(number);
        }
        let fault = self.plan.faults[number];
        if !self.apply(number, fault) {
            return;
        }
        self.counters.count(Counter::Faults, 1);
        self.trace.mix(self.now, 80, number as u64);
        self.note(|| format!("FAULT {number}: {:?} for {} ms", fault.kind, fault.lasts / MS));
        self.plan.begun[number] = true;
        self.trouble(fault.kind, true);
        self.after(fault.lasts, Event::Heal { index: number });
    }

    fn aim_fault(&mut self, number: usize) {
        if let Some(node) =
            self.plan.faults[number].target.take().and_then(|target| self.find(target))
        {
            self.plan.faults[number].kind.aim(node, self.nodes.len());
        }
    }

    /// Injects a fault. Returns false if it does not apply in the current state.
    fn apply(&mut self, number: usize, fault: Fault) -> bool {
        let now = self.now;
        match fault.kind {
            Kind::Kill { node } => {
                if self.nodes[node].process.is_none() {
                    return false;
                }
                self.kill(node, Death::Kill);
            }
            Kind::Power { node } => {
                if !self.nodes[node].powered {
                    return false;
                }
                self.kill(node, Death::Power);
            }
            Kind::PowerAll => {
                for node in 0..self.nodes.len() {
                    if self.nodes[node].powered {
                        self.kill(node, Death::Power);
                    }
                }
            }
            Kind::CrashAtOutput { node, outputs, death }
            | Kind::Restart { node, outputs, death } => {
                if self.nodes[node].process.is_none() {
                    return false;
                }
                let restarts = matches!(fault.kind, Kind::Restart { .. });
                if restarts {
                    self.begin_shutdown(node);
                }
                let outputs =
                    if restarts && outputs.is_multiple_of(2) { u32::MAX } else { outputs };
                self.nodes[node].crash_after = Some((outputs, death));
            }
            Kind::RaftDisk { node, kept } => self.nodes[node].raft.fail_next(kept),
            Kind::CutOneWay { what, .. } | Kind::Cut { what, .. } => self.cut(fault.kind, what),
            Kind::Isolate { .. } | Kind::Split { .. } => self.cut(fault.kind, Traffic::All),
            Kind::Mute { .. } | Kind::MuteAll => self.cut(fault.kind, Traffic::Control),
            Kind::Slow { by, .. } => {
                for (from, to) in self.paths(fault.kind) {
                    self.net.path_mut(from, to).slow = by;
                }
            }
            Kind::Loss { percent, .. } => {
                for (from, to) in self.paths(fault.kind) {
                    self.net.path_mut(from, to).loss = percent;
                }
            }
            Kind::Break { a, b } => {
                for conn in self.net.between(a, b) {
                    for side in 0..2 {
                        self.net.clear(conn, side);
                        self.receive_item(conn, side, Item::Reset);
                    }
                }
            }
            Kind::Freeze { node } => {
                let until = now + fault.lasts;
                self.nodes[node].frozen = self.nodes[node].frozen.max(until);
                self.post(until, Event::Thaw { node });
            }
            Kind::SlowDisk { node, by } => self.drive_of_fault(node, number).slow = by,
            Kind::DiskStall { node, shared, .. } => {
                self.nodes[node].hardware.set_stall(now..now + fault.lasts, shared)
            }
            Kind::Overload { mbit, service } => self.overload(mbit, service),
            Kind::SmallMtu { .. } => self.drop_large_frames(fault.kind, true),
            Kind::WriteError { node } => self.drive_of_fault(node, number).disk.write_errors += 1,
            Kind::SyncError { node } => self.drive_of_fault(node, number).disk.sync_errors += 1,
            Kind::DiskOutage { .. } | Kind::BackingFull { .. } => self.set_disks(number, true),
            Kind::ReadError { node, pick } => {
                return self.damage(self.disk_of_fault(node, number), pick, Damage::Unreadable);
            }
            Kind::Rot { node, pick } => {
                return self.damage(self.disk_of_fault(node, number), pick, Damage::Rot);
            }
            Kind::MetaError { node, pick } => {
                if self.nodes[node].process.is_none() || self.nodes[node].kept.is_some() {
                    return false;
                }
                self.kill(node, Death::Kill);
                let drive = self.drive_of_fault(node, number);
                drive.disk.damage_metadata_mirror(drive.data_start, &mut Rng::new(pick, 3));
            }
            Kind::Grow { node, more } => self.enlarge(self.disk_of_fault(node, number), more),
            Kind::Swap { node, how } => return self.swap(node, how),
            Kind::Accident(accident) => return self.begin_accident(accident),
            Kind::Image { node } => return self.take_image(node),
            Kind::Drift { node, ppm } => self.nodes[node].clock.set_drift(now, ppm),
        }
        true
    }

    fn overload(&mut self, mbit: u64, service: Time) {
        self.nodes.iter_mut().for_each(|node| node.hardware.set_service_time(service));
        for (from, to) in self.paths(Kind::Overload { mbit, service }) {
            self.net.path_mut(from, to).mbit = mbit;
        }
    }

    fn drop_large_frames(&mut self, kind: Kind, drops: bool) {
        for (from, to) in self.paths(kind) {
            self.net.path_mut(from, to).drops_large = drops;
        }
    }

    fn cut(&mut self, kind: Kind, what: Traffic) {
        let now = self.now;
        for (from, to) in self.paths(kind) {
            let was = self.net.data_cut(from, to);
            let path = self.net.path_mut(from, to);
            match what {
                Traffic::All => path.cuts += 1,
                Traffic::Data => path.data_cuts += 1,
                Traffic::Control => path.control_cuts += 1,
            }
            if !was && self.net.data_cut(from, to) {
                self.net.path_mut(from, to).since = now;
                self.path_was_cut(from, to);
            }
        }
    }

    fn uncut(&mut self, kind: Kind, what: Traffic) {
        for (from, to) in self.paths(kind) {
            let was = self.net.data_cut(from, to);
            let path = self.net.path_mut(from, to);
            match what {
                Traffic::All => path.cuts -= 1,
                Traffic::Data => path.data_cuts -= 1,
                Traffic::Control => path.control_cuts -= 1,
            }
            if was && !self.net.data_cut(from, to) {
                self.path_was_healed(from, to);
                self.net.path_mut(from, to).since = self.now;
            }
        }
    }

    /// Heals a fault of the plan.
    pub(crate) fn end_fault(&mut self, number: usize) {
        if !std::mem::take(&mut self.plan.begun[number]) {
            return;
        }
        let fault = self.plan.faults[number];
        self.note(|| format!("healed {number}: {:?}", fault.kind));
        self.trouble(fault.kind, false);
        match fault.kind {
            Kind::Kill { node } | Kind::Power { node } | Kind::MetaError { node, .. } => {
                self.start_later(node, MS);
            }
            Kind::CrashAtOutput { node, .. } => {
                self.nodes[node].crash_after = None;
                self.start_later(node, MS);
            }
            Kind::Restart { node, death, .. } => {
                if self.nodes[node].crash_after.is_some() {
                    self.kill(node, death);
                }
                self.start_later(node, MS);
            }
            Kind::PowerAll => {
                for node in 0..self.nodes.len() {
                    let delay = self.rng.below(3_000) * MS;
                    self.start_later(node, delay);
                }
            }
            Kind::RaftDisk { node, .. } => self.nodes[node].raft.heal(),
            Kind::CutOneWay { what, .. } | Kind::Cut { what, .. } => self.uncut(fault.kind, what),
            Kind::Isolate { .. } | Kind::Split { .. } => self.uncut(fault.kind, Traffic::All),
            Kind::Mute { .. } | Kind::MuteAll => self.uncut(fault.kind, Traffic::Control),
            Kind::Slow { .. } => {
                for (from, to) in self.paths(fault.kind) {
                    self.net.path_mut(from, to).slow = 0;
                }
            }
            Kind::Loss { .. } => {
                for (from, to) in self.paths(fault.kind) {
                    self.net.path_mut(from, to).loss = 0;
                }
            }
            Kind::SlowDisk { node, .. } => self.drive_of_fault(node, number).slow = 0,
            Kind::DiskStall { node, .. } => self.nodes[node].hardware.set_stall(0..0, false),
            Kind::Overload { .. } => self.overload(0, 0),
            Kind::SmallMtu { .. } => self.drop_large_frames(fault.kind, false),
            Kind::WriteError { node } | Kind::SyncError { node } => {
                self.drive_of_fault(node, number).disk.write_errors = 0;
                self.drive_of_fault(node, number).disk.sync_errors = 0;
            }
            Kind::DiskOutage { .. } | Kind::BackingFull { .. } => self.set_disks(number, false),
            // Only a write cures these.
            Kind::ReadError { .. } | Kind::Rot { .. } => {}
            Kind::Swap { node, .. } => self.swap_back(node),
            Kind::Accident(accident) => self.end_accident(accident),
            Kind::Image { node } => self.restore(node),
            Kind::Break { .. } | Kind::Freeze { .. } | Kind::Drift { .. } | Kind::Grow { .. } => {}
        }
    }

    /// Begins or ends an outage of disks, or of their free space.
    fn set_disks(&mut self, number: usize, begins: bool) {
        let kind = self.plan.faults[number].kind;
        let disks = match self.concerned(kind)[..] {
            [node] => vec![self.disk_of_fault(node, number)],
            ref all => all.iter().flat_map(|n| self.disks(*n)).collect(),
        };
        for at in disks {
            match kind {
                Kind::BackingFull { copy_on_write, .. } => {
                    self.own_disk(at).full = begins.then_some(copy_on_write)
                }
                _ => self.own_disk(at).offline = begins,
            }
        }
    }

    /// The disk of `node` that the fault with this number in the plan affects.
    pub(crate) fn disk_of_fault(&self, node: usize, fault: usize) -> DiskId {
        DiskId { node, number: fault % self.nodes[node].drives.len() }
    }

    fn drive_of_fault(&mut self, node: usize, fault: usize) -> &mut Drive {
        self.drive_mut(self.disk_of_fault(node, fault))
    }

    fn own_disk(&mut self, at: DiskId) -> &mut SimDisk {
        self.nodes[at.node].own_disk(at.number)
    }

    /// Heals all active faults and prevents new ones.
    pub(crate) fn heal_all(&mut self) {
        self.healing = true;
        for number in 0..self.plan.faults.len() {
            self.end_fault(number);
        }
        for n in 0..self.nodes.len() {
            self.disks(n).for_each(|at| self.own_disk(at).heal());
            let node = &mut self.nodes[n];
            node.crash_after = None;
            self.thaw(n);
            if self.nodes[n].process.is_none() {
                self.start_later(n, 5 * MS);
            }
        }
    }

    /// Whether the replicas on node `n` may be destroyed permanently: each of their volumes has
    /// another healthy in-sync replica, and enough pools remain for a replacement.
    pub(crate) fn may_destroy(&self, n: usize) -> bool {
        let good = self.nodes.iter().filter(|node| node.member && !node.pool_dead).count();
        let Some(state) = self.newest_state() else { return false };
        let id = self.nodes[n].id;
        let covered = state.volumes.values().all(|volume| {
            let here =
                volume.replicas.values().any(|r| r.node == id && volume.isr.contains(&r.replica));
            let elsewhere = volume.isr.iter().filter_map(|id| volume.replicas.get(id)).any(|r| {
                let at = index(r.node);
                let node = &self.nodes[at];
                // With unflushed writes, an engine that outlives both replicas' hosts cannot rely on a
                // rebooted one, and has to wait for the other (R10).
                let has_rebooted = self.drive(self.disk_with(at, r.pool)).boot() != Some(r.boot);
                let user = volume.attachment.attached_node();
                let waits = user.is_some_and(|user| {
                    user != id && user != r.node && self.has_unflushed_engine(index(user), volume)
                });
                r.node != id
                    && !(has_rebooted && waits)
                    && !node.pool_dead
                    && node.is_running(self.now)
                    && node.troubles + node.damages == 0
                    && node.kept.is_none()
                    && r.state == metadata::ReplicaState::Ready
            });
            !here || (elsewhere && volume.isr.len() >= 2)
        });
        good > 2 && covered && !self.nodes[n].pool_dead && self.nodes[n].kept.is_none()
    }

    fn has_unflushed_engine(&self, n: usize, volume: &metadata::Volume) -> bool {
        self.engine(n, volume.volume).is_some_and(|engine| !engine.is_flushed())
    }

    fn remember_rot(&mut self, rotten: Rotten) {
        self.corrupted.push(rotten);
    }

    /// A time by which all faults have ended.
    #[must_use]
    pub fn last_fault(&self) -> Time {
        self.plan.end() + SEC
    }

    /// Makes each operation of each disk take up to `by` longer.
    pub(crate) fn slow_all_disks(&mut self, by: Time) {
        self.nodes.iter_mut().flat_map(|node| &mut node.drives).for_each(|drive| drive.slow = by);
    }
}

//! A host: its clock, its disks, its Raft storage, and its daemon.

use crate::check::engines::Watched;
use crate::clock::{Alarm, Clock, SEC, Time};
use crate::disk::SimDisk;
use crate::drive::Drive;
use crate::event::Event;
use crate::executor::Executor;
use crate::hardware::Hardware;
use crate::meta::{Meta, RaftDisk};
use crate::rng::Rng;
use crate::threads::Threads;
use std::collections::BTreeMap;
use tokio::sync::oneshot;
use tonic::service::Routes;
use types::{BootId, Epoch, NodeId, ReplicaId, VolumeId};
use uuid::Uuid;

/// One host.
pub struct Node {
    /// Node ids start at 1.
    pub id: NodeId,
    /// The clock of the current boot.
    pub clock: Clock,
    pub boot: BootId,
    /// False from a power loss to the next boot.
    pub powered: bool,
    pub drives: Vec<Drive>,
    /// The node's own disk, while another one is swapped in. Only a node's sole disk is swapped.
    pub kept: Option<SimDisk>,
    /// An image that the pool will be rolled back to.
    pub image: Option<Image>,
    pub raft: RaftDisk,
    /// Incremented whenever the daemon ends. Events of an earlier run are ignored.
    pub run: u64,
    /// The daemon, if it is running.
    pub process: Option<Process>,
    /// The daemon is frozen (SIGSTOP, a starved machine) until this time.
    pub frozen: Time,
    /// When a proposed ISR change last got no reply.
    pub unanswered: Time,
    /// Events that arrived while the daemon was frozen.
    pub missed: Vec<Event>,
    /// The daemon dies after this many more outputs of its state machines.
    pub crash_after: Option<(u32, Death)>,
    pub(crate) hardware: Hardware,
    /// When the node last had a fault that was not mild.
    pub troubled: Time,
    /// When the daemon last started.
    pub started: Time,
    /// Number of such faults that are active.
    pub troubles: u32,
    /// Number of active mild faults, under which the node still replies in time (`Kind::is_mild`).
    pub damages: u32,
    /// When the daemon last resumed after a freeze, by the node's clock.
    pub resumed: types::Instant,
    /// The node has left the simulation, and its pools with it.
    pub pool_dead: bool,
    /// A member of the cluster: false before it joins and after it left.
    pub member: bool,
}

/// A point-in-time image of a pool.
#[derive(Debug)]
pub struct Image {
    pub disk: SimDisk,
    /// The epoch of each volume at that time. No replica had sealed a later one.
    pub epochs: BTreeMap<VolumeId, Epoch>,
    /// The replicas in the pool, some of which may be deleted before it is restored.
    pub replicas: Vec<ReplicaId>,
}

/// How a daemon ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Death {
    /// SIGKILL: the kernel and its page cache live on.
    Kill,
    /// Power loss: unsynced writes may be lost.
    Power,
}

/// A running daemon.
pub struct Process {
    pub(crate) threads: Threads,
    /// What the checkers know of its engines.
    pub(crate) engines: BTreeMap<VolumeId, Watched>,
    /// The metadata thread.
    pub meta: Meta,
    /// Runs the control plane.
    pub(crate) executor: Executor,
    pub(crate) alarm: Alarm,
    pub(crate) servers: Servers,
    pub(crate) storage: crate::storage::Requests,
    /// Stands for SIGTERM; `None` once that has been sent.
    pub(crate) terminate: Option<oneshot::Sender<()>>,
}

/// What the control port of a daemon accepts.
pub(crate) enum Servers {
    /// Nothing, because the pools are being opened.
    Starting,
    /// Calls and Raft messages.
    Serving(Routes),
    /// Only Raft messages, whose streams stay open during a shutdown.
    Draining,
}

impl Process {
    /// The gRPC services, if they take new calls.
    pub(crate) fn routes(&self) -> Option<Routes> {
        match &self.servers {
            Servers::Serving(routes) => Some(routes.clone()),
            Servers::Starting | Servers::Draining => None,
        }
    }
}

impl Node {
    /// A host with these blank disks.
    pub fn new(id: u64, disks: Vec<SimDisk>, rng: &mut Rng) -> Self {
        Self {
            id: NodeId(id),
            clock: Clock::new(0, 0, 0),
            boot: BootId(Uuid::from_u128(rng.id())),
            powered: true,
            drives: disks.into_iter().map(|disk| Drive::new(disk, rng)).collect(),
            kept: None,
            image: None,
            raft: RaftDisk::default(),
            run: 0,
            process: None,
            frozen: 0,
            unanswered: 0,
            missed: Vec::new(),
            crash_after: None,
            hardware: Hardware::default(),
            troubled: 0,
            started: 0,
            troubles: 0,
            damages: 0,
            resumed: types::Instant(0),
            pool_dead: false,
            member: false,
        }
    }

    /// Boots the host with a new boot id and clock.
    pub fn power_on(&mut self, now: Time, rng: &mut Rng) {
        self.powered = true;
        self.boot = BootId(Uuid::from_u128(rng.id()));
        self.start_clock(now, rng);
    }

    /// Starts a new clock with a drift of up to 2 %.
    pub fn start_clock(&mut self, now: Time, rng: &mut Rng) {
        let drift = rng.between(0, 40_000) as i64 - 20_000;
        self.clock = Clock::new(now, rng.between(5, 100_000) * SEC, drift);
    }

    /// Whether the daemon is running and not frozen.
    #[must_use]
    pub fn is_running(&self, now: Time) -> bool {
        self.process.is_some() && self.frozen <= now
    }

    /// Cuts the power. Unsynced writes may be lost.
    pub(crate) fn power_off(&mut self, rng: &mut Rng) {
        self.powered = false;
        self.drives.iter_mut().for_each(|drive| drive.power_off(rng));
    }

    /// Ends the disk operations of a daemon that was killed.
    pub(crate) fn abandon_io(&mut self, rng: &mut Rng) {
        self.drives.iter_mut().for_each(|drive| drive.disk.abandoned(rng));
    }

    /// Makes the node a member, so that its daemon may start.
    pub(crate) fn join(&mut self) {
        self.member = true;
    }

    /// Takes the node and its pool out of the simulation permanently.
    pub(crate) fn decommission(&mut self) {
        self.member = false;
        self.pool_dead = true;
    }

    /// Lets a disk that has failed lose its cache, like a power cut of that disk alone (R13).
    pub(crate) fn lose_cache(&mut self, number: usize, now: Time, rng: &mut Rng) {
        self.troubled = now;
        self.drives[number].power_off(rng);
    }

    /// Records that the pool was out of service until `now`.
    pub(crate) fn pool_reopened(&mut self, now: Time) {
        self.troubled = now;
    }

    /// The store on disk `number`, if the daemon runs and that pool is open.
    pub(crate) fn store(&self, number: usize) -> Option<&store::Store> {
        self.process.as_ref()?.threads.store(number)
    }

    /// The stores of the open pools.
    pub(crate) fn stores(&self) -> impl Iterator<Item = &store::Store> {
        (0..self.drives.len()).filter_map(|number| self.store(number))
    }

    /// Whether the daemon runs, and all its pools are open.
    pub(crate) fn has_all_pools(&self) -> bool {
        self.stores().count() == self.drives.len()
    }

    /// The open store that has `replica`, and its disk.
    pub(crate) fn store_of(&self, replica: ReplicaId) -> Option<(&store::Store, &SimDisk)> {
        self.drives.iter().enumerate().find_map(|(number, drive)| {
            let store = self.store(number)?;
            store.locate(replica, None, 0).map(|_| (store, &drive.disk))
        })
    }

    /// The replicas in the open pools.
    pub(crate) fn replicas(&self) -> impl Iterator<Item = store::ReplicaInfo> {
        self.stores().flat_map(store::Store::replicas)
    }

    /// Replaces the pools with older images of them.
    pub(crate) fn restore_pools(&mut self, images: Vec<SimDisk>) {
        for (drive, image) in self.drives.iter_mut().zip(images) {
            drive.exchange(image);
        }
    }

    /// The node's own disk `number`, even while another one is swapped in.
    pub(crate) fn own_disk(&mut self, number: usize) -> &mut SimDisk {
        self.kept.as_mut().unwrap_or(&mut self.drives[number].disk)
    }

    /// Records that the daemon is suspended, or is changing its generation. That counts as a
    /// fault of the node.
    pub(crate) fn record_outside_raft(&mut self, now: Time) {
        self.troubled = now;
    }

    /// Records that a proposed ISR change got no reply.
    pub(crate) fn record_unanswered(&mut self, now: Time) {
        self.unanswered = now;
    }

    pub(crate) fn start_daemon(&mut self, now: Time, process: Process) {
        self.started = now;
        self.process = Some(process);
    }

    /// Ends the current run, which invalidates its events.
    pub(crate) fn end_daemon(&mut self, now: Time) {
        self.troubled = now;
        self.crash_after = None;
        if let Some(process) = self.process.take() {
            process.executor.stop();
        }
        self.run += 1;
    }

    /// Counts one output of a state machine. Returns how the daemon dies if a crash is due at this
    /// output.
    pub(crate) fn count_output(&mut self) -> Option<Death> {
        let (left, death) = self.crash_after?;
        self.crash_after = left.checked_sub(1).map(|left| (left, death));
        (left == 0).then_some(death)
    }

    /// Defers an event that arrived while the daemon is frozen.
    pub(crate) fn miss(&mut self, event: Event) {
        self.missed.push(event);
    }

    /// Unfreezes the daemon and returns the deferred events.
    pub(crate) fn thaw(&mut self, now: Time) -> Vec<Event> {
        self.frozen = 0;
        self.resumed = self.clock.at(now);
        std::mem::take(&mut self.missed)
    }
}

/// Index of a node.
#[must_use]
pub fn index(node: NodeId) -> usize {
    node.0 as usize - 1
}

/// The name of the node with index `n`.
pub(crate) fn name(n: usize) -> String {
    format!("n{}", n + 1)
}

//! The host of one replica: the real store on a fake disk.
//!
//! A host passes inputs to its store, and carries out the store's disk operations and timers. It
//! never interprets or answers a request, so a new message of the protocol needs no change here.

mod blocks;
mod drive;
mod link;
mod setup;

pub(super) use self::blocks::SnapshotData;
pub(super) use self::drive::Latency;
pub(super) use self::link::{is_flush, is_hash, one_region_per_page, unchanged};
pub(super) use self::setup::write_request;

use self::drive::{Drive, Operation};
use self::link::Link;
use kit::Rng;
use kit::disk::Disk;
use std::collections::BTreeSet;
use store::{Input, OpenOptions, Output, SessionId, Store};
use types::{ClusterId, Instant, ReplicaId, SnapshotId};

/// The unit in which pools allocate and snapshots share data, in bytes.
pub(super) const EXTENT: u64 = 64 << 10;

/// A copy of a pool, including its disk's cache, and the boot of the host that opens it.
#[derive(Clone)]
pub(super) struct Image {
    disk: Disk,
    pub(super) boot: u8,
}

pub(super) struct Host {
    replica: ReplicaId,
    /// While the process is down, this is the store that the next one will serve. The replica can
    /// thus be inspected at any time.
    store: Store,
    pub(super) drive: Drive,
    pub(super) link: Link,
    pub(super) alive: bool,
    boot: u8,
    /// The time of the store's last step.
    now: Instant,
    timer: Option<Instant>,
    /// The sessions that have been opened and not yet closed by either side.
    sessions: BTreeSet<SessionId>,
    /// The outputs of the store that are not for the disk, until they are taken.
    outbox: Vec<Output>,
    /// The snapshot of a relative that the control plane names as this replica's seed.
    pub(super) seed: Option<SnapshotId>,
    /// Counts the ids that [`setup`] has used.
    ids: u64,
}

fn open(drive: &mut Drive, boot: u8) -> Store {
    let options = OpenOptions {
        cluster: ClusterId::default(),
        expected_pool: None,
        boot: kit::ids::boot(boot),
        preallocated: false,
        checksum_cache: store::DEFAULT_CHECKSUM_CACHE,
    };
    store::open(drive, &options).expect("the pool can be opened")
}

impl Host {
    /// A running host whose pool is `image`, and has or will have `replica`.
    fn on(image: Image, replica: ReplicaId, rng: Rng) -> Self {
        let mut drive = Drive::new(image.disk, rng);
        Self {
            replica,
            store: open(&mut drive, image.boot),
            drive,
            link: Link::default(),
            alive: true,
            boot: image.boot,
            now: Instant(0),
            timer: None,
            sessions: BTreeSet::new(),
            outbox: Vec::new(),
            seed: None,
            ids: 0,
        }
    }

    pub(super) fn step(&mut self, now: Instant, input: Input, latency: Latency) {
        self.now = now;
        match input {
            Input::Open { session, .. } => _ = self.sessions.insert(session),
            Input::Disconnected { session } => _ = self.sessions.remove(&session),
            _ => {}
        }
        let mut out = Vec::new();
        self.store.step(now, input, &mut out);
        for output in out {
            self.carry_out(output, latency);
        }
    }

    fn carry_out(&mut self, output: Output, latency: Latency) {
        let (id, operation) = match output {
            Output::Read { id, offset, len } => (id, Operation::Read { offset, len: len.into() }),
            Output::Write { id, offset, data, durable } => {
                (id, Operation::Write { offset, data, durable })
            }
            Output::Zero { id, offset, len } => (id, Operation::Zero { offset, len }),
            Output::Sync { id } => (id, Operation::Sync { mark: self.drive.disk.mark() }),
            Output::Timer(at) => {
                self.timer = Some(self.timer.map_or(at, |earlier| earlier.min(at)));
                return;
            }
            Output::Event(_) => return,
            Output::CloseSession { session } => {
                self.sessions.remove(&session);
                return self.outbox.push(output);
            }
            Output::Reply { .. } | Output::AdminDone { .. } => return self.outbox.push(output),
        };
        self.drive.submit(self.now, id, operation, latency);
    }

    /// Changes what the store believes, until the process ends. The disk keeps its cache.
    pub(super) fn set_write_through(&mut self, is_write_through: bool) {
        self.store.set_write_through(is_write_through);
    }

    pub(super) fn take_outputs(&mut self) -> Vec<Output> {
        core::mem::take(&mut self.outbox)
    }

    pub(super) fn has_session(&self, session: SessionId) -> bool {
        self.sessions.contains(&session)
    }

    /// When the next disk operation ends or the store's timer fires. A silent host is frozen.
    pub(super) fn next_due(&self) -> Option<Instant> {
        let due = self.timer.into_iter().chain(self.drive.next_due()).min()?;
        self.alive.then_some(due.max(self.link.silent_until))
    }

    /// Handles what [`Self::next_due`] has announced.
    pub(super) fn wake(&mut self, now: Instant, latency: Latency) {
        let input = match self.timer.take_if(|at| *at <= now) {
            Some(_) => Input::Tick,
            None => self.drive.complete_next().expect("an operation is due"),
        };
        self.step(now, input, latency);
    }

    /// Ends the process.
    pub(super) fn kill(&mut self) {
        self.drive.abandon_operations();
        self.reopen();
    }

    pub(super) fn lose_power(&mut self) {
        self.drive.abandon_operations();
        self.drive.lose_cache();
        self.boot += 1;
        self.reopen();
    }

    /// Starts the process, unless it is running.
    pub(super) fn revive(&mut self, now: Instant) {
        if !self.alive {
            self.alive = true;
            self.timer = Some(now);
        }
    }

    pub(super) fn image(&self) -> Image {
        Image { disk: self.drive.disk.clone(), boot: self.boot }
    }

    /// Ends the process, and replaces its pool.
    pub(super) fn restore(&mut self, image: Image) {
        self.drive.abandon_operations();
        self.drive.disk = image.disk;
        self.boot = image.boot;
        self.reopen();
    }

    /// A copy of this host after a power cut that has lost everything that was not durable.
    fn durable_copy(&self) -> Self {
        let mut image = self.image();
        image.disk.pending.clear();
        image.boot += 1;
        Self::on(image, self.replica, Rng::from_seed(0))
    }

    fn reopen(&mut self) {
        self.store = open(&mut self.drive, self.boot);
        self.alive = false;
        self.timer = None;
        self.sessions.clear();
        self.outbox.clear();
    }
}

//! The state of a node's data thread: its store, its engines, and the links between them.

use crate::check::eras::Eras;
use crate::clock::Time;
use crate::net::ConnId;
use engine::{Engine, Input as EngineInput, LinkId, Output as EngineOutput};
use policy::pool::Task;
use std::collections::{BTreeMap, VecDeque};
use store::{Input as StoreInput, Output as StoreOutput, SessionId, Store};
use types::{BlockResult, Epoch, Instant, IoId, NodeId, ReplicaId, SnapshotId, VolumeId};

/// A snapshot that an engine is taking.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotJob {
    pub volume: VolumeId,
    pub snapshot: SnapshotId,
    /// The node that serves the barriers, for a member of a group.
    pub coordinator: Option<NodeId>,
}

/// An entry of the work queue.
#[derive(Debug)]
pub enum Work {
    /// For the store.
    Store(StoreInput),
    /// For an engine.
    Engine(VolumeId, EngineInput),
    /// A completion for a client.
    Front(VolumeId, IoId, BlockResult),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum SessionEnd {
    Conn(ConnId, usize),
    Engine(VolumeId, LinkId),
    Sealer(u64),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum LinkEnd {
    Local(SessionId),
    Remote(ConnId),
}

/// An attached volume.
pub struct Attached {
    pub engine: Engine,
    pub epoch: Epoch,
    pub(super) links: BTreeMap<LinkId, LinkEnd>,
    /// The replica of each link, and the time of its last reply.
    pub(super) replicas: BTreeMap<LinkId, (ReplicaId, Time)>,
    /// Requests and replies, for the era checker.
    pub eras: Eras,
    /// The engine disconnected a link in the current step.
    pub(super) disconnected: bool,
    pub(super) tick: Option<Instant>,
}

pub(super) struct Sealer {
    pub(super) until: Instant,
    pub(super) session: Option<SessionId>,
    pub(super) conn: Option<ConnId>,
}

/// The data thread of one daemon.
pub struct Data {
    /// While the pool is closed this is the failed store, which refuses everything.
    pub store: Store,
    /// While the pool is closed: the time of the next attempt to open it.
    pub reopen: Option<Instant>,
    pub history: policy::reopen::History,
    pub(super) store_timer: Option<Instant>,
    pub(crate) work: VecDeque<Work>,
    pub(super) sessions: BTreeMap<SessionId, SessionEnd>,
    pub(super) next_session: u64,
    /// The volumes that have an engine on this node.
    pub volumes: BTreeMap<VolumeId, Attached>,
    pub(super) sealers: BTreeMap<u64, Sealer>,
    pub(super) next_ticket: u64,
    pub(super) admin: BTreeMap<u64, Task>,
    /// The operation that is writing the catalog.
    pub(super) catalog_op: Option<u64>,
    /// The applied index with which the catalog is known to agree.
    described: Option<u64>,
    /// Snapshots that engines are taking.
    pub(crate) snapshots: BTreeMap<u64, SnapshotJob>,
    /// The thread's next scheduled wake-up.
    pub(super) wake: Time,
    pub(super) store_outputs: Vec<StoreOutput>,
    pub(super) engine_outputs: Vec<EngineOutput>,
}

impl Data {
    /// Creates the thread's state for an opened pool.
    #[must_use]
    pub fn new(store: Store) -> Self {
        Self {
            store,
            reopen: None,
            history: Default::default(),
            store_timer: None,
            work: VecDeque::from([Work::Store(StoreInput::Tick)]),
            sessions: BTreeMap::new(),
            next_session: 0,
            volumes: BTreeMap::new(),
            sealers: BTreeMap::new(),
            next_ticket: 0,
            admin: BTreeMap::new(),
            catalog_op: None,
            described: None,
            snapshots: BTreeMap::new(),
            wake: Time::MAX,
            store_outputs: Vec::new(),
            engine_outputs: Vec::new(),
        }
    }

    /// Schedules the next attempt to open the pool.
    pub(super) fn back_off(&mut self, out_of_space: bool, now: Instant) {
        if self.reopen.is_none() {
            self.history.closed(out_of_space, now);
        }
        self.reopen = Some(now.after(self.history.backoff(out_of_space, now)));
    }

    pub(super) fn reopened(&mut self, store: Store, now: Instant) {
        (self.store, self.reopen) = (store, None);
        self.catalog_op = None;
        self.history.opened(now);
    }

    /// Allocates a ticket for a snapshot request to an engine.
    pub(crate) fn snapshot_ticket(&mut self, snapshot: SnapshotJob) -> u64 {
        self.next_ticket += 1;
        self.snapshots.insert(self.next_ticket, snapshot);
        self.next_ticket
    }

    pub(crate) fn describes(&self, applied: u64) -> bool {
        self.described == Some(applied)
    }

    pub(crate) fn set_described(&mut self, applied: u64) {
        self.described = Some(applied);
    }

    pub(crate) fn is_writing_catalog(&self) -> bool {
        self.catalog_op.is_some()
    }

    /// Removes `ticket` and returns its snapshot.
    pub(crate) fn redeem_snapshot(&mut self, ticket: u64) -> Option<SnapshotId> {
        Some(self.snapshots.remove(&ticket)?.snapshot)
    }

    /// When `replica` last replied to the engine of `volume` on its current link.
    pub(crate) fn heard(&self, volume: VolumeId, replica: ReplicaId) -> Option<Time> {
        let links = &self.volumes.get(&volume)?.replicas;
        links.values().filter(|(of, _)| *of == replica).map(|(_, heard)| *heard).max()
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let ticks = self.volumes.values().filter_map(|volume| volume.tick);
        let seals = self.sealers.values().map(|sealer| sealer.until);
        ticks.chain(seals).chain(self.store_timer).min()
    }
}

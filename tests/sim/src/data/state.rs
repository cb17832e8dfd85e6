//! The state of a node's data threads: its pools, its engines, and the links between them.

use super::pool::Pool;
use crate::check::eras::Eras;
use crate::clock::Time;
use crate::net::ConnId;
use engine::{Engine, Input as EngineInput, LinkId, Output as EngineOutput};
use policy::pool::Task;
use std::collections::{BTreeMap, VecDeque};
use store::{Input as StoreInput, Output as StoreOutput, SessionId};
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
    /// For the store on the disk with this number.
    Store(usize, StoreInput),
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
    /// The number of the disk on whose thread the engine runs.
    pub(super) home: usize,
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

/// The data threads of one daemon. They share one work queue here.
pub struct Data {
    /// By disk number.
    pub pools: Vec<Pool>,
    pub(crate) work: VecDeque<Work>,
    /// Each session's disk number and client.
    pub(super) sessions: BTreeMap<SessionId, (usize, SessionEnd)>,
    pub(super) next_session: u64,
    /// The volumes that have an engine on this node.
    pub volumes: BTreeMap<VolumeId, Attached>,
    pub(super) sealers: BTreeMap<u64, Sealer>,
    pub(super) next_ticket: u64,
    pub(super) admin: BTreeMap<u64, Task>,
    /// Snapshots that engines are taking.
    pub(crate) snapshots: BTreeMap<u64, SnapshotJob>,
    /// The thread's next scheduled wake-up.
    pub(super) wake: Time,
    pub(super) store_outputs: Vec<StoreOutput>,
    pub(super) engine_outputs: Vec<EngineOutput>,
}

impl Data {
    #[must_use]
    pub fn new(pools: Vec<Pool>) -> Self {
        Self {
            work: (0..pools.len()).map(|number| Work::Store(number, StoreInput::Tick)).collect(),
            pools,
            sessions: BTreeMap::new(),
            next_session: 0,
            volumes: BTreeMap::new(),
            sealers: BTreeMap::new(),
            next_ticket: 0,
            admin: BTreeMap::new(),

            snapshots: BTreeMap::new(),
            wake: Time::MAX,
            store_outputs: Vec::new(),
            engine_outputs: Vec::new(),
        }
    }

    /// Allocates a ticket for a snapshot request to an engine.
    pub(crate) fn snapshot_ticket(&mut self, snapshot: SnapshotJob) -> u64 {
        self.next_ticket += 1;
        self.snapshots.insert(self.next_ticket, snapshot);
        self.next_ticket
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
        ticks.chain(seals).chain(self.pools.iter().filter_map(|pool| pool.timer)).min()
    }
}

//! The test world: engines, the hosts of replicas, links and Raft on one simulated clock. Messages on a link
//! stay in order; disk operations complete in any order.

use super::history::History;
use super::host::{Host, SnapshotData};
use super::trace::Trace;
use super::values::{LOST, payload, value_at};
use crate::{
    CompareResult, Engine, EngineConfig, Input, IsrAnswer, IsrChange, IsrView, LinkId, MemberSpec,
    Output, SnapshotError, SnapshotTaken,
};
use core::time::Duration;
use kit::Rng;
use std::collections::{BTreeMap, BTreeSet};
use types::{
    BLOCK, BlockOp, BlockResult, Buf, ClusterId, EngineInstance, Epoch, InSync, Incarnation,
    Instant, IoId, IsrVersion, NodeId, Process, ReplicaId, SnapshotId, Timeouts, VolumeId,
};
use wire::{Hello, Reply, Request};

/// The shortest I/O timeout, so that tests reach it.
pub(super) const IO_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const SIZE: u64 = (2 << 20) + (192 << 10);

/// Identifies a session by the engine's slot and its link id.
pub(super) type SessionKey = (usize, u64);

pub(super) fn replica_id(index: usize) -> ReplicaId {
    ReplicaId::from_bytes((index as u128 + 1).to_be_bytes())
}

pub(super) fn index_of(replica: ReplicaId) -> usize {
    u128::from_be_bytes(*replica.as_bytes()) as usize - 1
}

#[derive(Debug)]
pub(super) enum Event {
    Hello {
        key: SessionKey,
        hello: Hello,
    },
    Request {
        key: SessionKey,
        seq: u64,
        request: Request,
    },
    Reply {
        key: SessionKey,
        seq: u64,
        reply: Reply,
    },
    /// The replica learns that the engine closed the link.
    Closed {
        key: SessionKey,
    },
    /// The engine learns that the link broke.
    Broken {
        key: SessionKey,
    },
    Commit {
        slot: usize,
        ticket: u64,
        version: IsrVersion,
        change: IsrChange,
    },
    CommitActivate {
        slot: usize,
        isr: Vec<InSync>,
    },
    Deliver {
        slot: usize,
        input: Input,
    },
}

/// What happens next. Of those that are due at the same time, the first variant goes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Next {
    EngineTimer { slot: usize },
    Host { replica: usize },
    Event,
}

/// What Raft does with proposals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RaftMode {
    Normal,
    /// Nothing is applied; the answer is "unknown".
    Lost,
    /// Applied, but the answer is "unknown".
    Unknown,
    /// Nothing is applied, and no answer comes.
    Silent,
    /// Nothing is applied, and the answer says so.
    Refused,
}

pub(super) struct Raft {
    pub(super) epoch: Epoch,
    pub(super) version: IsrVersion,
    pub(super) isr: BTreeSet<usize>,
    /// The epoch that each replica had sealed when it last joined the ISR (R11).
    pub(super) sealed: BTreeMap<usize, Epoch>,
    /// Whether a replica has joined whose resync had met a bad block.
    pub(super) met_damage: bool,
    pub(super) mode: RaftMode,
    /// How often engines proposed a change of the ISR.
    pub(super) proposals: u64,
    /// The new boot ids of members that stayed in the ISR.
    pub(super) recorded_boots: Vec<types::InSync>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Read,
    Write { value: u64, fua: bool },
    Flush,
}

#[derive(Clone, Debug)]
pub(super) struct Pending {
    pub(super) slot: usize,
    pub(super) kind: Kind,
    pub(super) blocks: core::ops::Range<u64>,
    pub(super) since: Instant,
    pub(super) invoked: u64,
}

/// One engine and the outputs that it has produced.
pub(super) struct Slot {
    pub(super) engine: Engine,
    pub(super) alive: bool,
    pub(super) epoch: Epoch,
    pub(super) failed: Option<String>,
    pub(super) stopped: Option<bool>,
    pub(super) compared: Vec<Option<CompareResult>>,
    /// The nodes whose replicas have failed a comparison.
    pub(super) dropped_out: Vec<NodeId>,
    pub(super) resynced: Vec<usize>,
    pub(super) replica_failed: Vec<usize>,
    pub(super) snapshots: Vec<Result<SnapshotTaken, SnapshotError>>,
    pub(super) barriers: Vec<crate::Barrier>,
    pub(super) reverted: Vec<Result<(), String>>,
    /// For each `SpaceWait` output, whether writes were waiting.
    pub(super) space_waits: Vec<bool>,
    pub(super) activations: Vec<Vec<usize>>,
    /// The number of requests that were sent with background priority.
    pub(super) background_requests: u64,
    links: BTreeMap<u64, usize>,
}

pub(super) struct World {
    pub(super) now: Instant,
    pub(super) rng: Rng,
    pub(super) queue: BTreeMap<(Instant, u64), Event>,
    ordinal: u64,
    trace: Option<Trace>,
    /// When the last message of a link and direction arrives.
    last: BTreeMap<(SessionKey, bool), Instant>,
    pub(super) links: BTreeMap<SessionKey, usize>,
    pub(super) replicas: Vec<Host>,
    pub(super) raft: Raft,
    pub(super) slots: Vec<Slot>,
    pub(super) history: History,
    pub(super) pending: BTreeMap<IoId, Pending>,
    pub(super) results: BTreeMap<IoId, (Instant, BlockResult)>,
    next_io: u64,
    /// Bounds of delays, in nanoseconds.
    pub(super) net: (u64, u64),
    pub(super) disk: (u64, u64),
    /// When each replica lost power, by the history's clock.
    pub(super) power_lost: Vec<Option<u64>>,
    /// The blocks reported as repaired on each replica, and those reported as unrepairable.
    pub(super) repaired: Vec<u64>,
    /// Whether the last intact copy of a block may be corrupted.
    pub(super) may_lose_blocks: bool,
    /// The number of checks of a region that have ended.
    pub(super) checks: u64,
    /// The last report of each region.
    pub(super) lost: BTreeMap<u32, Vec<types::LostBlocks>>,
    /// Whether the block device outlives its engines (R14).
    pub(super) resumed: bool,
    /// The slots of [`Output::Unreplicated`] that are in use, if they outlive the engine.
    pub(super) unreplicated: Option<BTreeMap<usize, core::ops::Range<u64>>>,
    /// The snapshots that Raft has accepted, with their contents.
    pub(super) committed: Vec<(SnapshotId, SnapshotData)>,
    /// The number of differing blocks that scrubs have reported.
    pub(super) differing: u64,
    /// The scrub period for new engines.
    pub(super) scrub: Duration,
    /// The volume size for new engines.
    pub(super) size: u64,
}

impl World {
    /// `count` replicas; those in `isr` are in sync.
    pub(super) fn new(seed: u64, count: usize, isr: &[usize]) -> Self {
        Self::with_size(seed, count, isr, SIZE)
    }

    /// Like [`Self::new`], for a volume of `size` bytes.
    pub(super) fn with_size(seed: u64, count: usize, isr: &[usize], size: u64) -> Self {
        let mut rng = Rng::from_seed(seed);
        let replicas =
            (0..count).map(|index| Host::new(replica_id(index), size, rng.fork())).collect();
        Self {
            now: Instant(1_000_000_000),
            rng,
            queue: BTreeMap::new(),
            ordinal: 0,
            trace: Trace::if_enabled(seed),
            last: BTreeMap::new(),
            links: BTreeMap::new(),
            replicas,
            raft: Raft {
                epoch: Epoch(0),
                version: IsrVersion(0),
                isr: isr.iter().copied().collect(),
                sealed: BTreeMap::new(),
                met_damage: false,
                mode: RaftMode::Normal,
                proposals: 0,
                recorded_boots: Vec::new(),
            },
            slots: Vec::new(),
            history: History::default(),
            pending: BTreeMap::new(),
            results: BTreeMap::new(),
            next_io: 0,
            net: (20_000, 300_000),
            disk: (20_000, 600_000),
            power_lost: vec![None; count],
            repaired: vec![0; count],
            checks: 0,
            lost: BTreeMap::new(),
            may_lose_blocks: false,
            resumed: false,
            unreplicated: None,
            committed: Vec::new(),
            differing: 0,
            scrub: Duration::from_secs(7 * 86_400),
            size,
        }
    }

    // ---- engines -----------------------------------------------------------------------------

    /// Describes a replica for an engine on `node`. The nodes in `down` are marked as down.
    pub(super) fn member(&self, index: usize, node: usize, down: &[usize]) -> MemberSpec {
        MemberSpec {
            replica: replica_id(index),
            incarnation: Incarnation::default(),
            sealed: self.raft.sealed.get(&index).copied().unwrap_or_default(),
            node: NodeId(index as u64),
            pool: types::PoolId::default(),
            address: (index != node).then(|| ([127, 0, 0, 1], index as u16 + 1).into()),
            in_isr: self.raft.isr.contains(&index),
            is_new: !self.raft.isr.contains(&index) && !self.raft.sealed.contains_key(&index),
            node_down: down.contains(&index),
            seed: self.replicas.get(index).and_then(|replica| replica.seed),
        }
    }

    /// Commits `BeginAttach` for `node` and starts its engine.
    pub(super) fn attach(&mut self, node: usize, down: &[usize]) -> usize {
        self.raft.epoch = self.raft.epoch.next();
        let slot = self.slots.len();
        let member = |index: usize| self.member(index, node, down);
        let config = EngineConfig {
            cluster: ClusterId::default(),
            volume: VolumeId::default(),
            size: self.size,
            epoch: self.raft.epoch,
            instance: EngineInstance::from_bytes((slot as u128 + 1).to_be_bytes()),
            process: Process { node: NodeId(node as u64), ..Process::default() },
            snapshots_only: false,
            resumed: self.resumed,
            unreplicated: self.unreplicated.as_ref().map(|log| log.values().cloned().collect()),
            timeouts: Timeouts { io: IO_TIMEOUT, ..Timeouts::DEFAULT },
            isr_version: self.raft.version,
            members: (0..self.replicas.len()).map(member).collect(),
        };
        self.slots.push(Slot {
            engine: Engine::new(config).scrubbing(self.scrub),
            alive: true,
            epoch: self.raft.epoch,
            failed: None,
            stopped: None,
            compared: Vec::new(),
            dropped_out: Vec::new(),
            resynced: Vec::new(),
            replica_failed: Vec::new(),
            snapshots: Vec::new(),
            barriers: Vec::new(),
            reverted: Vec::new(),
            space_waits: Vec::new(),
            activations: Vec::new(),
            background_requests: 0,
            links: BTreeMap::new(),
        });
        self.step(slot, Input::Start);
        slot
    }

    /// Kills the engine's process.
    pub(super) fn crash(&mut self, slot: usize) {
        self.slots[slot].alive = false;
        self.pending.retain(|_, p| p.slot != slot);
        for link in self.slots[slot].links.keys().copied().collect::<Vec<_>>() {
            let due = self.ordered((slot, link), true);
            self.post(due, Event::Closed { key: (slot, link) });
        }
    }

    pub(super) fn step(&mut self, slot: usize, input: Input) {
        if !self.slots[slot].alive {
            return;
        }
        let mut out = Vec::new();
        self.slots[slot].engine.step(self.now, input, &mut out);
        if let Some(trace) = &mut self.trace {
            trace.step(self.now, &self.slots[slot].engine, &out);
        }
        for output in out {
            self.output(slot, output);
        }
    }

    pub(super) fn io(&mut self, slot: usize, op: BlockOp) -> IoId {
        self.next_io += 1;
        let id = IoId(self.next_io);
        let (offset, len, kind) = match &op {
            BlockOp::Read { offset, len } => (*offset, u64::from(*len), Kind::Read),
            BlockOp::Write { offset, data, fua } => {
                let kind = Kind::Write { value: value_at(data, 0), fua: *fua };
                (*offset, data.len() as u64, kind)
            }
            BlockOp::Flush => (0, 0, Kind::Flush),
            BlockOp::Allocation { .. } => (0, 0, Kind::Read),
            BlockOp::Discard { offset, len } => {
                (*offset, *len, Kind::Write { value: 0, fua: false })
            }
            BlockOp::WriteZeroes { offset, len, fua } => {
                (*offset, *len, Kind::Write { value: 0, fua: *fua })
            }
        };
        // No history is kept for partially written blocks.
        let blocks = offset.div_ceil(BLOCK)..offset.saturating_add(len) / BLOCK;
        if let Kind::Write { value, .. } = kind {
            self.history.invoke(id, slot, blocks.clone(), value);
        }
        let invoked = self.history.tick();
        self.pending.insert(id, Pending { slot, kind, blocks, since: self.now, invoked });
        self.step(slot, Input::Io { id, op });
        id
    }

    pub(super) fn write(&mut self, slot: usize, block: u64, count: u64, fua: bool) -> IoId {
        let value = self.next_io + 1;
        let data = payload(value, count);
        self.io(slot, BlockOp::Write { offset: block * BLOCK, data, fua })
    }

    pub(super) fn read(&mut self, slot: usize, block: u64) -> IoId {
        self.io(slot, BlockOp::Read { offset: block * BLOCK, len: BLOCK as u32 })
    }

    fn output(&mut self, slot: usize, output: Output) {
        match output {
            Output::Complete { id, result } => self.completed(slot, id, result),
            Output::Connect { link, hello, .. } => {
                let key = (slot, link.0);
                let replica = index_of(hello.replica);
                self.slots[slot].links.insert(link.0, replica);
                self.links.insert(key, replica);
                let due = self.ordered(key, true);
                self.post(due, Event::Hello { key, hello });
            }
            Output::Send { link, seq, request, background } => {
                self.slots[slot].background_requests += u64::from(background);
                let key = (slot, link.0);
                let replica = *self.slots[slot].links.get(&link.0).expect("the link is open");
                let delay = (self.replicas[replica].link.slow_request)(&request);
                let due = self.ordered(key, true).after(delay);
                self.post(due, Event::Request { key, seq, request });
            }
            Output::Disconnect { link } => {
                let key = (slot, link.0);
                // The engine also closes links that have already broken.
                self.slots[slot].links.remove(&link.0);
                let due = self.ordered(key, true);
                self.post(due, Event::Closed { key });
            }
            Output::Activate { isr } => {
                self.slots[slot]
                    .activations
                    .push(isr.iter().map(|m| index_of(m.replica)).collect());
                let due = self.raft_delay();
                self.post(due, Event::CommitActivate { slot, isr });
            }
            Output::Propose { ticket, version, change } => {
                let due = self.raft_delay();
                self.post(due, Event::Commit { slot, ticket, version, change });
            }
            Output::Resynced { replica, .. } => self.slots[slot].resynced.push(index_of(replica)),
            Output::ReplicaFailed { replica, .. } => {
                self.slots[slot].replica_failed.push(index_of(replica));
            }
            Output::Repaired { replica, blocks } => self.repaired[index_of(replica)] += blocks,
            Output::Checked { region, lost } => {
                self.checks += 1;
                self.lost.insert(region, lost);
            }
            Output::SourceDamaged { .. } => {}
            Output::ReplicasDiffer { blocks } => self.differing += blocks,
            Output::Snapshot { ticket, result } => self.snapshot_ended(slot, ticket, result),
            Output::AtBarrier { barrier, .. } => self.slots[slot].barriers.push(barrier),
            Output::Reverted { result, .. } => self.slots[slot].reverted.push(result),
            Output::Compared { result, .. } => self.slots[slot].compared.push(result),
            Output::ComparisonFailed { node, .. } => self.slots[slot].dropped_out.push(node),
            Output::SpaceWait { waiting } => self.slots[slot].space_waits.push(waiting.is_some()),
            Output::Unreplicated { slot, bytes } => match &mut self.unreplicated {
                Some(log) if bytes.is_empty() => assert!(log.remove(&slot).is_some()),
                Some(log) => assert_eq!(log.insert(slot, bytes), None),
                None => {}
            },
            Output::Paused => {}
            Output::Failed { reason } => self.slots[slot].failed = Some(reason),
            Output::Stopped { clean } => self.slots[slot].stopped = Some(clean),
        }
    }

    fn completed(&mut self, slot: usize, id: IoId, result: BlockResult) {
        // The tests of `Input::Lost` look at the replicas instead.
        if id.0 > u64::MAX / 2 {
            return assert_eq!(result, Ok(None));
        }
        let pending = self.pending.remove(&id).expect("completed once");
        let newest = self.slots.len() - 1 == slot && self.slots[slot].engine.is_active();
        match (&result, pending.kind) {
            (Ok(data), Kind::Read) => self.check_read(slot, &pending, data.as_ref().unwrap()),
            (Ok(_), Kind::Write { fua, .. }) => {
                self.history.acked(slot, id, fua);
                let is_replicated = !self.slots[slot].engine.has_unreplicated_writes();
                let at = self.history.tick();
                for block in pending.blocks.clone() {
                    // A later write may have been acknowledged during the flush, and need not be durable.
                    let durable = fua && !self.history.is_written_after(block, pending.invoked);
                    if newest && (durable || is_replicated) {
                        self.check_in_sync(block, slot, at, durable);
                    }
                }
            }
            (Ok(_), Kind::Flush) => {
                self.history.flushed(slot, pending.invoked);
                if newest {
                    for block in self.history.written() {
                        self.check_in_sync(block, slot, pending.invoked, true);
                    }
                }
            }
            (Err(_), Kind::Write { .. }) if self.slots[slot].engine.is_active() => {
                self.history.failed(slot, id);
            }
            (Err(_), _) => {}
        }
        self.results.insert(id, (self.now, result));
    }

    fn check_read(&self, slot: usize, pending: &Pending, data: &Buf) {
        for (index, block) in pending.blocks.clone().enumerate() {
            let value = value_at(data, index);
            if let Some(why) = self.history.stale(block, value, slot, pending.invoked, None) {
                panic!("read: {why}");
            }
        }
    }

    /// Checks that every member of the committed ISR has all acknowledged data (R4).
    fn check_in_sync(&self, block: u64, slot: usize, at: u64, durable: bool) {
        for index in &self.raft.isr {
            let replica = &self.replicas[*index];
            let value =
                if durable { replica.value_on_medium(block) } else { replica.written_value(block) };
            let mut violation = self.stale_on(*index, block, value, slot, at);
            // Only a recovery of the pool is conclusive, but it is too slow for every block.
            if durable && violation.is_some() {
                violation = self.stale_on(*index, block, replica.durable_value(block), slot, at);
            }
            if let Some(why) = violation {
                panic!("replica {index} of the ISR, durable: {durable}: {why}");
            }
        }
    }

    /// Explains why replica `index` must not have `value` in `block`; see [`History::stale`].
    fn stale_on(
        &self,
        index: usize,
        block: u64,
        value: u64,
        slot: usize,
        at: u64,
    ) -> Option<String> {
        if self.may_lose_blocks && value == LOST {
            return None;
        }
        self.history.stale(block, value, slot, at, self.power_lost[index])
    }

    // ---- time --------------------------------------------------------------------------------

    pub(super) fn post(&mut self, due: Instant, event: Event) {
        self.ordinal += 1;
        self.queue.insert((due, self.ordinal), event);
    }

    pub(super) fn random(&mut self, (low, high): (u64, u64)) -> Duration {
        Duration::from_nanos(self.rng.between(low, high))
    }

    fn raft_delay(&mut self) -> Instant {
        let delay = self.random((500_000, 4_000_000));
        self.now.after(delay)
    }

    /// When the next message of a link in this direction arrives.
    pub(super) fn ordered(&mut self, key: SessionKey, to_replica: bool) -> Instant {
        let delay = self.random(self.net);
        let due = self.now.after(delay);
        let last = self.last.entry((key, to_replica)).or_default();
        *last = due.max(*last);
        *last
    }

    pub(super) fn run(&mut self, time: Duration) {
        let end = self.now.after(time);
        // The test may have made a store answer since the last run.
        for replica in 0..self.replicas.len() {
            self.forward_outputs(replica);
        }
        while let Some((at, next)) = self.next().filter(|(at, _)| *at <= end) {
            self.now = self.now.max(at);
            match next {
                Next::EngineTimer { slot } => {
                    self.step(slot, Input::Tick);
                    let again = self.slots[slot].engine.next_timer();
                    assert!(again.is_none_or(|t| t > self.now), "the timer makes no progress");
                }
                Next::Host { replica } => self.wake(replica),
                Next::Event => {
                    let (_, event) = self.queue.pop_first().unwrap();
                    self.handle(event);
                }
            }
        }
        self.now = self.now.max(end);
    }

    /// Runs in small steps until `condition` holds, which must happen within five seconds.
    #[track_caller]
    pub(super) fn run_until(&mut self, condition: impl Fn(&Self) -> bool) {
        let end = self.now.after(Duration::from_secs(5));
        while !condition(self) {
            assert!(self.now < end, "the condition has not come true");
            self.run(Duration::from_micros(20));
        }
    }

    fn next(&self) -> Option<(Instant, Next)> {
        let engines = self.slots.iter().enumerate().filter(|(_, slot)| slot.alive);
        let timers = engines
            .filter_map(|(slot, of)| Some((of.engine.next_timer()?, Next::EngineTimer { slot })));
        let hosts = self.replicas.iter().enumerate();
        let hosts =
            hosts.filter_map(|(replica, host)| Some((host.next_due()?, Next::Host { replica })));
        let event = self.queue.first_key_value().map(|((at, _), _)| (*at, Next::Event));
        timers.chain(hosts).chain(event).min()
    }

    fn handle(&mut self, event: Event) {
        let held = match &event {
            Event::Hello { key, .. }
            | Event::Request { key, .. }
            | Event::Reply { key, .. }
            | Event::Closed { key } => {
                self.links.get(key).map(|r| self.replicas[*r].link.silent_until)
            }
            _ => None,
        };
        if let Some(until) = held.filter(|until| *until > self.now) {
            return self.post(until, event);
        }
        match event {
            Event::Hello { key, hello } => self.hello(key, hello),
            Event::Request { key, seq, request } => self.request(key, seq, request),
            Event::Reply { key, seq, reply } => {
                if self.slots[key.0].links.contains_key(&key.1) {
                    self.step(key.0, Input::Reply { link: LinkId(key.1), seq, reply });
                }
            }
            Event::Closed { key } => self.closed(key),
            Event::Broken { key } => {
                if self.slots[key.0].links.remove(&key.1).is_some() {
                    self.step(key.0, Input::Disconnected { link: LinkId(key.1) });
                }
            }
            Event::Commit { slot, ticket, version, change } => {
                self.commit(slot, ticket, version, &change);
            }
            Event::CommitActivate { slot, isr } => {
                if self.slots[slot].epoch == self.raft.epoch {
                    self.raft.isr = isr.into_iter().map(|m| index_of(m.replica)).collect();
                    let sealed = self.raft.isr.iter().map(|index| (*index, self.raft.epoch));
                    self.raft.sealed.extend(sealed);
                    self.raft.version.0 += 1;
                    self.history.activated(slot);
                    let due = self.raft_delay();
                    self.post(due, Event::Deliver { slot, input: Input::Activated(self.view()) });
                }
            }
            Event::Deliver { slot, input } => self.step(slot, input),
        }
    }

    fn view(&self) -> IsrView {
        let isr = self.raft.isr.iter().map(|index| replica_id(*index)).collect();
        IsrView { version: self.raft.version, isr }
    }

    fn commit(&mut self, slot: usize, ticket: u64, version: IsrVersion, change: &IsrChange) {
        self.raft.proposals += 1;
        let mode = self.raft.mode;
        let current = self.slots[slot].epoch == self.raft.epoch;
        if matches!(mode, RaftMode::Normal | RaftMode::Unknown)
            && current
            && version == self.raft.version
        {
            match change {
                IsrChange::Shrink(remove) => {
                    remove.iter().for_each(|r| assert!(self.raft.isr.remove(&index_of(*r))));
                    assert!(!self.raft.isr.is_empty(), "the ISR is never empty (R4)");
                    self.raft.version.0 += 1;
                }
                IsrChange::Grow { add: kept, .. }
                    if self.raft.isr.contains(&index_of(kept.replica)) =>
                {
                    self.raft.recorded_boots.push(*kept);
                }
                IsrChange::Grow { add, met_damage } => {
                    self.raft.met_damage |= met_damage;
                    let add = index_of(add.replica);
                    assert!(self.raft.isr.insert(add));
                    self.raft.sealed.insert(add, self.raft.epoch);
                    self.check_committed(add);
                    self.raft.version.0 += 1;
                }
            }
        }
        let answer = match mode {
            RaftMode::Silent => return,
            RaftMode::Lost | RaftMode::Unknown => IsrAnswer::Unavailable,
            RaftMode::Normal if !current => IsrAnswer::Superseded,
            RaftMode::Normal | RaftMode::Refused => IsrAnswer::View(self.view()),
        };
        let due = self.raft_delay();
        self.post(due, Event::Deliver { slot, input: Input::IsrAnswer { ticket, answer } });
    }
}

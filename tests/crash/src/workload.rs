//! A random workload on an open pool: writes, discards, flushes, eras, seals, closes, snapshots,
//! and the creation, expansion and deletion of volumes, and the growth of the pool. Disk operations
//! complete in random order. [`crate::run`] cuts power after every step.

use std::collections::BTreeMap;
use std::num::NonZeroUsize;

use kit::Rng;
use kit::content::{BLOCK, SECTORS, block_bytes};
use kit::ids::{boot, hello, incarnation, replica, volume};
use store::{Admin, Input, IoId, IoResult, OpenError, OpenOptions, Output, SessionId, Store};
use types::{Buf, BufMut, Epoch, Era, EraStamp, Instant, REGION, SnapshotId, crc32c};
use wire::{Durability, Reply, Request, Role, WireError};

use crate::mix::Mix;
use crate::model::{Lifecycle, Model, Volume};
use kit::disk::Disk;

/// Maximum number of volumes, apart from one more clone.
const VOLUMES: usize = 3;
/// The device cannot zero a range by itself.
const EOPNOTSUPP: i32 = 95;
/// The number of every operation that enables a feature.
const ENABLING: u64 = 0;

#[derive(Debug)]
pub(crate) enum Pending {
    Seal,
    Write { first: usize, count: usize, id: u64 },
    DurableWrite { first: usize, count: usize, id: u64, last: Vec<u64> },
    Flush { last: Vec<u64>, closes_era: Option<EraStamp>, close: bool },
    Read,
    Revert,
    Differences,
    MarkIntent { region: u32, stamp: EraStamp },
    Snapshot { id: SnapshotId, last: Vec<u64>, aborted: bool },
}

#[derive(Clone, Copy, Debug)]
enum DiskOp {
    Read { offset: u64, len: u32 },
    Write { write: u64, durable: bool },
    Sync { mark: u64 },
    Refused,
}

/// A store with a running workload.
pub struct Work {
    pub disk: Disk,
    pub model: Model,
    pub rng: Rng,
    /// The last reply to [`Request::Differences`].
    pub(crate) differences: Vec<(u32, u64)>,
    mix: Mix,
    store: Store,
    now: Instant,
    in_flight: Vec<(IoId, DiskOp)>,
    pending: BTreeMap<(SessionId, u64), (u8, Pending)>,
    admin: BTreeMap<u64, (u8, Option<usize>)>,
    drops: BTreeMap<u64, (u8, SnapshotId)>,
    /// The number of the catalog that each operation stores.
    catalogs: BTreeMap<u64, u64>,
    /// The operation that is growing the pool.
    growing: Option<u64>,
    /// The store has asked for another step at once.
    tick_due: bool,
    next: u64,
    next_volume: u8,
}

impl Work {
    /// A store on an opened pool.
    #[must_use]
    pub fn new(disk: Disk, store: Store, mut model: Model, rng: Rng, mix: Mix) -> Self {
        model.catalogs.reopened();
        let next_volume = model.volumes.iter().map(|volume| volume.n).max().unwrap_or(0);
        Self {
            disk,
            model,
            rng,
            differences: Vec::new(),
            mix,
            store,
            now: Instant(1),
            in_flight: Vec::new(),
            pending: BTreeMap::new(),
            admin: BTreeMap::new(),
            drops: BTreeMap::new(),
            catalogs: BTreeMap::new(),
            growing: None,
            tick_due: false,
            next: 1,
            next_volume,
        }
    }

    /// The options to open the pool under boot `n`.
    #[must_use]
    pub const fn options(n: u8) -> OpenOptions {
        OpenOptions {
            cluster: kit::ids::CLUSTER,
            expected_pool: Some(kit::ids::POOL),
            boot: boot(n),
            // Alternate between boots, to cover both kinds of pool.
            preallocated: n % 2 == 1,
            // No page fits, all do, or some.
            checksum_cache: [4 << 10, 1 << 20, 12 << 10][n as usize % 3],
        }
    }

    /// The process dies and another one opens the pool.
    ///
    /// # Errors
    /// If the pool cannot be opened.
    pub fn restart(
        &mut self,
        open: impl FnOnce(&mut Disk, &Model) -> Result<Store, OpenError>,
    ) -> Result<(), OpenError> {
        self.disk.complete_all();
        self.in_flight.clear();
        self.pending.clear();
        self.admin.clear();
        self.drops.clear();
        self.catalogs.clear();
        self.model.catalogs.reopened();
        self.growing = None;
        self.model.killed();
        self.store = open(&mut self.disk, &self.model)?;
        self.now = Instant(1);
        // Resolve the creations and deletions that were in flight.
        let there = self.store.replicas();
        for volume in &mut self.model.volumes {
            let found = there.iter().find(|info| info.replica == replica(volume.n));
            volume.lifecycle = if found.is_some() { Lifecycle::Live } else { Lifecycle::Gone };
            if let Some(found) = found {
                volume.size = (found.size / BLOCK) as usize;
                volume.blocks.truncate(volume.size);
                volume.sealed_epoch = found.sealed.0;
                volume.surely_closed = found.last_closed;
                volume.keep_snapshots(&found.snapshots);
            }
        }
        Ok(())
    }

    /// The store's statistics since it was opened.
    #[must_use]
    pub fn stats(&self) -> store::PoolStats {
        self.store.stats()
    }

    pub(crate) fn store(&self) -> &Store {
        &self.store
    }

    fn unique(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    pub(crate) fn step(&mut self, input: Input, cut: &mut dyn FnMut(&Disk, &Model)) {
        let mut out = Vec::new();
        // Requests, merges and checkpoints overlap with the cleanup after a deletion or a revert.
        self.store.limit_cleanup(NonZeroUsize::MIN);
        self.store.set_write_through(self.mix.is_write_through);
        self.store.take(self.now, input, &mut out);
        // Sometimes batch this input with the next. One is sure to follow while I/O is in flight.
        if self.in_flight.is_empty() || !self.rng.one_in(3) {
            self.store.persist(&mut out);
        }
        let mut changed = false;
        self.tick_due = false;
        for output in out {
            let (id, op) = match output {
                Output::Reply { session, seq, reply } => {
                    changed = true;
                    self.replied(session, seq, reply);
                    continue;
                }
                Output::AdminDone { op: ENABLING, result: Ok(()) } => continue,
                Output::AdminDone { op, result } => {
                    assert_eq!(result, Ok(()));
                    changed = true;
                    self.administered(op);
                    continue;
                }
                Output::Read { id, offset, len } => (id, DiskOp::Read { offset, len }),
                Output::Write { id, offset, data, durable } => {
                    changed = true;
                    let write = self.disk.submit(offset, data.len() as u64, Some(&data));
                    (id, DiskOp::Write { write, durable })
                }
                Output::Zero { id, offset, .. } if self.mix.no_zero => {
                    self.disk.data_begins(offset);
                    (id, DiskOp::Refused)
                }
                Output::Zero { id, offset, len } => {
                    changed = true;
                    self.disk.data_begins(offset);
                    let write = self.disk.submit(offset, len, None);
                    (id, DiskOp::Write { write, durable: false })
                }
                Output::Sync { id } => (id, DiskOp::Sync { mark: self.disk.mark() }),
                Output::Timer(at) => {
                    self.tick_due |= at <= self.now;
                    continue;
                }
                _ => continue,
            };
            self.in_flight.push((id, op));
        }
        if changed {
            cut(&self.disk, &self.model);
        }
    }

    fn complete(&mut self, at: usize, cut: &mut dyn FnMut(&Disk, &Model)) {
        let (id, op) = self.in_flight.remove(at);
        let result = match op {
            DiskOp::Read { offset, len } => IoResult::Read(Ok(self.disk.read(offset, len.into()))),
            DiskOp::Write { write, durable } => {
                self.disk.complete(write, durable);
                IoResult::Done(Ok(()))
            }
            DiskOp::Sync { mark } => {
                self.disk.synced(mark);
                // Also cut before the store sees the completion.
                cut(&self.disk, &self.model);
                IoResult::Done(Ok(()))
            }
            DiskOp::Refused => IoResult::Done(Err(EOPNOTSUPP)),
        };
        self.step(Input::Io { id, result }, cut);
    }

    /// Registers the deletion of a snapshot, and returns its operation number.
    pub(crate) fn dropping(&mut self, n: u8, snapshot: SnapshotId) -> u64 {
        let op = self.unique();
        self.drops.insert(op, (n, snapshot));
        op
    }

    fn administered(&mut self, op: u64) {
        if self.growing.take_if(|growing| *growing == op).is_some() {
            self.model.pool_size = self.stats().size;
            return;
        }
        if let Some(number) = self.catalogs.remove(&op) {
            return self.model.catalogs.answered(number);
        }
        if let Some((n, snapshot)) = self.drops.remove(&op) {
            return self.model.volume(n).snapshot_dropped(snapshot);
        }
        let Some((n, size)) = self.admin.remove(&op) else { panic!("{op} was not requested") };
        let volume = self.model.volume(n);
        match (volume.lifecycle, size) {
            (Lifecycle::Creating, None) => volume.lifecycle = Lifecycle::Live,
            (Lifecycle::Deleting, None) => volume.lifecycle = Lifecycle::Gone,
            (_, Some(size)) => volume.size = size,
            other => panic!("{other:?}"),
        }
    }

    fn replied(&mut self, session: SessionId, seq: u64, reply: Reply) {
        let Some((n, pending)) = self.pending.remove(&(session, seq)) else { return };
        let volume = self.model.volume(n);
        match (pending, reply) {
            (Pending::Seal, Reply::Sealed(info)) => {
                volume.session = Some(session);
                volume.sealed_epoch = info.epoch.0;
            }
            (Pending::Write { first, count, id }, reply) => {
                volume.write_answered(first..first + count, id, &reply);
            }
            (Pending::DurableWrite { first, count, id, mut last }, reply) => {
                volume.write_answered(first..first + count, id, &reply);
                if reply == Reply::Done {
                    last[first..first + count].fill(id);
                    for (block, last) in volume.blocks.iter_mut().zip(last) {
                        block.flush(last);
                    }
                }
            }
            (Pending::Flush { last, closes_era, close }, Reply::Done) => {
                for (block, last) in volume.blocks.iter_mut().zip(last) {
                    block.flush(last);
                }
                if let Some(stamp) = closes_era {
                    volume.surely_closed = volume.surely_closed.max(stamp);
                }
                if close {
                    (volume.maybe_used, volume.surely_used) = (false, false);
                    volume.session = None;
                }
            }
            (Pending::Revert, Reply::Done) => volume.end_revert(),
            (Pending::Differences, Reply::Dirty { regions, .. }) => self.differences = regions,
            (Pending::Read, Reply::Data { .. }) => {}
            (Pending::MarkIntent { region, stamp }, Reply::Done) => volume.marked(region, stamp),
            (
                Pending::Snapshot { id, aborted: true, .. },
                Reply::Failed(WireError::Invalid { .. }),
            ) => volume.snapshot_dropped(id),
            (Pending::Snapshot { id, last, .. }, Reply::Done) => {
                for (block, last) in volume.blocks.iter_mut().zip(last) {
                    block.flush(last);
                }
                volume.snapshot_taken(id);
            }
            (pending, reply) => panic!("volume {n}: {pending:?} was answered with {reply:?}"),
        }
    }

    pub(crate) fn send(
        &mut self,
        at: usize,
        request: Request,
        pending: Pending,
        cut: &mut dyn FnMut(&Disk, &Model),
    ) {
        let volume = &self.model.volumes[at];
        let Some(session) = volume.session else { return };
        let n = volume.n;
        let seq = self.unique();
        self.pending.insert((session, seq), (n, pending));
        self.step(Input::Request { session, seq, request }, cut);
    }

    fn forget(&mut self, n: u8) {
        self.pending.retain(|_, (of, _)| *of != n);
        let volume = self.model.volume(n);
        volume.session = None;
        volume.snapshotting = false;
        for block in &mut volume.blocks {
            block.busy = false;
        }
    }

    /// One action, and some completions.
    pub fn act(&mut self, cut: &mut dyn FnMut(&Disk, &Model)) {
        self.choose(cut);
        if self.mix.grows && self.growing.is_none() && self.stats().free < 2 << 20 {
            self.disk.extend(self.disk.size() + (1 + self.rng.below(600)) * BLOCK);
            let admin = Admin::Grow { size: self.disk.size(), preallocated: self.rng.one_in(2) };
            let op = self.unique();
            self.growing = Some(op);
            self.step(Input::Admin { op, admin }, cut);
        }
        if let Some(feature) = self.mix.next_feature(&mut self.rng) {
            self.step(Input::Admin { op: ENABLING, admin: Admin::EnableFeature(feature) }, cut);
        }
        if self.rng.one_in(25) {
            let op = self.unique();
            let (number, admin) = self.model.catalogs.send();
            self.catalogs.insert(op, number);
            self.step(Input::Admin { op, admin }, cut);
        }
        if self.rng.one_in(12) {
            // Time for merges.
            self.pass(cut);
        }
        for _ in 0..self.rng.below(self.mix.max_completions + 1) {
            if !self.in_flight.is_empty() {
                // Let some operations be delayed while newer ones overtake them.
                let all = self.in_flight.len();
                let of = if self.rng.one_in(3) { all } else { all.min(4) };
                let at = all - 1 - self.rng.index(of);
                self.complete(at, cut);
            }
        }
    }

    /// Completes all requests and attaches all volumes. If `closes_era` is set, also closes each
    /// volume's era.
    pub fn quiesce(&mut self, closes_era: bool) {
        let cut: &mut dyn FnMut(&Disk, &Model) = &mut |_, _| {};
        for _ in 0..64 {
            self.complete_all(cut);
            self.pass(cut);
            let idle = self.pending.is_empty() && self.in_flight.is_empty() && !self.tick_due;
            let volumes = &self.model.volumes;
            let detached = (0..volumes.len()).find(|at| {
                volumes[*at].lifecycle == Lifecycle::Live && volumes[*at].session.is_none()
            });
            match detached {
                Some(at) if idle => self.attach(at, cut),
                None if idle => break,
                _ => {}
            }
        }
        for at in 0..self.model.volumes.len() {
            if closes_era && self.model.volumes[at].lifecycle == Lifecycle::Live {
                self.close_era(at, cut);
            }
        }
        self.complete_all(cut);
    }

    pub(crate) fn complete_all(&mut self, cut: &mut dyn FnMut(&Disk, &Model)) {
        while !self.in_flight.is_empty() {
            self.complete(0, cut);
        }
    }

    /// Describes a request that can never be answered, if there is one.
    #[must_use]
    pub fn stuck(&self) -> Option<String> {
        if !self.in_flight.is_empty() || self.tick_due {
            return None;
        }
        // A seal may legitimately be waiting for a lease to expire.
        let waits = self.pending.values().find(|(_, what)| !matches!(what, Pending::Seal));
        let administered = self.admin.values().next().map(|(n, _)| format!("volume {n} hangs"));
        let administered = administered.or(self.growing.map(|_| "growth hangs".to_owned()));
        waits.map(|(n, what)| format!("volume {n}: {what:?} hangs")).or(administered)
    }

    fn choose(&mut self, cut: &mut dyn FnMut(&Disk, &Model)) {
        let volumes = &self.model.volumes;
        let live: Vec<usize> =
            (0..volumes.len()).filter(|at| volumes[*at].lifecycle == Lifecycle::Live).collect();
        let count = volumes.iter().filter(|volume| volume.lifecycle != Lifecycle::Gone).count();
        if count < VOLUMES && (live.is_empty() || self.rng.one_in(40)) {
            return self.create(cut);
        }
        if live.is_empty() {
            return;
        }
        let at = live[self.rng.index(live.len())];
        let volume = &self.model.volumes[at];
        let n = volume.n;
        if volume.session.is_none() {
            let waits = |what: &Pending| match what {
                Pending::Seal => true,
                Pending::Flush { close, .. } => *close,
                _ => false,
            };
            let waits = self.pending.values().any(|(of, what)| *of == n && waits(what));
            let keep_waiting = waits && !self.rng.one_in(12);
            return if keep_waiting { self.pass(cut) } else { self.attach(at, cut) };
        }
        if !volume.snapshots.is_empty() {
            match self.rng.below(40) {
                4..14 if count <= VOLUMES && self.mix.bias == 6 => return self.rebuild(at, cut),
                0..3 if count <= VOLUMES => return self.clone_snapshot(at, cut),
                3 => return self.revert(at, cut),
                _ => {}
            }
        }
        let dice = self.rng.below(100);
        // Each seed skews the mix of operations.
        let dice = match self.mix.bias {
            1 if (54..62).contains(&dice) => 84,
            2 if (62..92).contains(&dice) => 30,
            3 if dice < 40 => 80 + dice % 20,
            4 if (70..86).contains(&dice) => 97 + dice % 3,
            5 if (60..86).contains(&dice) => return self.unshare(at, cut),
            6 if (60..80).contains(&dice) => return self.rotate_snapshots(at, cut),
            _ => dice,
        };
        match dice {
            0..44 => self.write(at, cut),
            44..52 => self.zero(at, cut),
            52..54 => self.mark(at, cut),
            54..56 => self.read(at, cut),
            56..80 => {
                let last = self.model.volumes[at].acked();
                let pending = Pending::Flush { last, closes_era: None, close: false };
                self.send(at, Request::Flush, pending, cut);
            }
            80..90 => self.close_era(at, cut),
            90..92 => self.close(at, cut),
            92 => {
                if let Some(session) = self.model.volumes[at].session {
                    self.forget(n);
                    self.step(Input::Disconnected { session }, cut);
                }
            }
            93..95 => self.attach(at, cut),
            95 => self.resize(at, cut),
            96 if self.rng.one_in(2) => self.delete(at, cut),
            97 | 98 => self.snapshot(at, cut),
            99 => self.drop_snapshot(at, cut),
            _ => {}
        }
    }

    pub(crate) fn pass(&mut self, cut: &mut dyn FnMut(&Disk, &Model)) {
        self.now = self.now.after(std::time::Duration::from_millis(700));
        self.step(Input::Tick, cut);
    }

    /// Registers the creation of a volume, and returns the numbers of the volume and the operation.
    pub(crate) fn creating(&mut self) -> Option<(u8, u64)> {
        self.next_volume = Some(self.next_volume + 1).filter(|n| *n <= 101)?;
        let op = self.unique();
        self.admin.insert(op, (self.next_volume, None));
        Some((self.next_volume, op))
    }

    fn create(&mut self, cut: &mut dyn FnMut(&Disk, &Model)) {
        let Some((n, op)) = self.creating() else { return };
        // Not a multiple of anything.
        let blocks = 270 + self.rng.index(230);
        let admin = Admin::CreateReplica {
            volume: volume(n),
            replica: replica(n),
            incarnation: incarnation(n),
            size: blocks as u64 * BLOCK,
        };
        let created = Volume::new(n, blocks, &mut self.rng);
        self.model.volumes.push(created);
        self.step(Input::Admin { op, admin }, cut);
    }

    fn delete(&mut self, at: usize, cut: &mut dyn FnMut(&Disk, &Model)) {
        let n = self.model.volumes[at].n;
        if self.admin.values().any(|(of, _)| *of == n) {
            return;
        }
        let op = self.unique();
        self.forget(n);
        self.model.volumes[at].lifecycle = Lifecycle::Deleting;
        self.admin.insert(op, (n, None));
        let admin = Admin::DeleteReplica { replica: replica(n) };
        self.step(Input::Admin { op, admin }, cut);
    }

    fn resize(&mut self, at: usize, cut: &mut dyn FnMut(&Disk, &Model)) {
        let volume = &mut self.model.volumes[at];
        let n = volume.n;
        if volume.blocks.len() > volume.size {
            return;
        }
        let size = volume.size + 1 + self.rng.index(60);
        if size > 700 {
            return;
        }
        volume.blocks.resize_with(size, Default::default);
        let op = self.unique();
        self.admin.insert(op, (n, Some(size)));
        let admin = Admin::ResizeReplica { replica: replica(n), size: size as u64 * BLOCK };
        self.step(Input::Admin { op, admin }, cut);
    }

    pub(crate) fn attach(&mut self, at: usize, cut: &mut dyn FnMut(&Disk, &Model)) {
        let n = self.model.volumes[at].n;
        self.forget(n);
        self.model.volumes[at].epoch += 1;
        self.model.volumes[at].era = 1;
        let session = SessionId(self.unique());
        let hello = hello(n, self.model.volumes[at].epoch, Role::Engine);
        self.step(Input::Open { session, hello }, cut);
        let seq = self.unique();
        self.pending.insert((session, seq), (n, Pending::Seal));
        self.step(Input::Request { session, seq, request: Request::Seal }, cut);
    }

    /// A range of blocks with no write in flight.
    fn range(&mut self, at: usize, longest: usize, anywhere: bool) -> Option<(usize, usize)> {
        let volume = &self.model.volumes[at];
        if volume.snapshotting {
            return None;
        }
        let within = if anywhere {
            0..volume.size
        } else {
            volume.windows[self.rng.index(volume.windows.len())].clone()
        };
        let count = 1 + self.rng.index(longest.min(within.len()));
        let first = within.start + self.rng.index(within.len() - count + 1);
        let free = volume.blocks[first..first + count].iter().all(|block| !block.busy);
        free.then_some((first, count))
    }

    fn begin(&mut self, at: usize, first: usize, count: usize, zero: bool) -> (u64, Era) {
        let volume = &self.model.volumes[at];
        let era = Era(volume.era);
        let id = self.model.number(EraStamp { epoch: Epoch(volume.epoch), era });
        let volume = &mut self.model.volumes[at];
        volume.maybe_used = true;
        for block in &mut volume.blocks[first..first + count] {
            block.busy = true;
            block.later.push((id, if zero { 0 } else { id }, false));
        }
        (id, era)
    }

    pub(crate) fn write(&mut self, at: usize, cut: &mut dyn FnMut(&Disk, &Model)) {
        let (longest, anywhere) = if self.rng.one_in(12) { (200, true) } else { (4, false) };
        let Some((first, count)) = self.range(at, longest, anywhere) else { return };
        self.write_blocks(at, first, count, cut);
    }

    pub(crate) fn write_blocks(
        &mut self,
        at: usize,
        first: usize,
        count: usize,
        cut: &mut dyn FnMut(&Disk, &Model),
    ) {
        let (id, era) = self.begin(at, first, count, false);
        let n = self.model.volumes[at].origin;
        let mut data = BufMut::with_len(count * BLOCK as usize);
        let blocks = data.as_mut_slice().chunks_exact_mut(BLOCK as usize);
        for (out, block) in blocks.zip(first as u64..) {
            out.copy_from_slice(&block_bytes(n, block, &[id; SECTORS]));
        }
        let data: Buf = data.freeze();
        let crc = crc32c(data.as_slice());
        let request = Request::write(first as u64 * BLOCK, data, crc, era);
        if !self.mix.is_write_through && !self.rng.one_in(4) {
            return self.send(at, request, Pending::Write { first, count, id }, cut);
        }
        let pending =
            Pending::DurableWrite { first, count, id, last: self.model.volumes[at].acked() };
        self.send(at, request.with_durability(Durability::Durable), pending, cut);
    }

    fn zero(&mut self, at: usize, cut: &mut dyn FnMut(&Disk, &Model)) {
        let (longest, anywhere) = if self.rng.one_in(3) { (700, true) } else { (6, false) };
        let Some((first, count)) = self.range(at, longest, anywhere) else { return };
        let (id, era) = self.begin(at, first, count, true);
        let offset = first as u64 * BLOCK;
        let len = count as u64 * BLOCK;
        let request = if self.rng.one_in(2) {
            Request::Discard { offset, len, era }
        } else {
            Request::WriteZeroes { offset, len, era }
        };
        self.send(at, request, Pending::Write { first, count, id }, cut);
    }

    /// Sets a write-intent record, as a resync does for a region that it found identical.
    fn mark(&mut self, at: usize, cut: &mut dyn FnMut(&Disk, &Model)) {
        let volume = &self.model.volumes[at];
        let region = self.rng.below((volume.size as u64 * BLOCK).div_ceil(REGION)) as u32;
        let stamp = EraStamp { epoch: Epoch(volume.epoch), era: Era(volume.era) };
        let offset = u64::from(region) * REGION;
        let request = Request::MarkIntent { offset, len: BLOCK, era: stamp.era };
        self.send(at, request, Pending::MarkIntent { region, stamp }, cut);
    }

    fn read(&mut self, at: usize, cut: &mut dyn FnMut(&Disk, &Model)) {
        let first = self.rng.index(self.model.volumes[at].size - 8) as u64;
        let request = Request::Read { offset: first * BLOCK, len: 8 * BLOCK as u32 };
        self.send(at, request, Pending::Read, cut);
    }

    pub(crate) fn close_era(&mut self, at: usize, cut: &mut dyn FnMut(&Disk, &Model)) {
        let volume = &mut self.model.volumes[at];
        if volume.busy() {
            return;
        }
        let stamp = EraStamp { epoch: Epoch(volume.epoch), era: Era(volume.era) };
        volume.closed.insert(stamp, volume.present());
        volume.era += 1;
        let last = volume.acked();
        let pending = Pending::Flush { last, closes_era: Some(stamp), close: false };
        self.send(at, Request::CloseEra { era: stamp.era }, pending, cut);
    }

    /// Completes disk operations until the volume has no request left. Returns whether it has none.
    pub(crate) fn drain(&mut self, at: usize, cut: &mut dyn FnMut(&Disk, &Model)) -> bool {
        let n = self.model.volumes[at].n;
        while self.pending.values().any(|(of, _)| *of == n) {
            if !self.in_flight.is_empty() {
                let at = self.rng.index(self.in_flight.len());
                self.complete(at, cut);
            } else if self.tick_due {
                self.step(Input::Tick, cut);
            } else {
                break;
            }
        }
        self.pending.values().all(|(of, _)| *of != n)
    }

    fn close(&mut self, at: usize, cut: &mut dyn FnMut(&Disk, &Model)) {
        if !self.drain(at, cut) {
            return;
        }
        let volume = &mut self.model.volumes[at];
        let n = volume.n;
        let last = volume.acked();
        volume.surely_used = false;
        let pending = Pending::Flush { last, closes_era: None, close: true };
        let Some(session) = volume.session.take() else { return };
        let seq = self.unique();
        self.pending.insert((session, seq), (n, pending));
        self.step(Input::Request { session, seq, request: Request::Close { clean: true } }, cut);
    }
}

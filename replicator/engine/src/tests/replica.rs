//! An in-memory replica that implements the wire protocol: volatile and durable blocks,
//! write-intent records, seals and leases. A request takes effect when its disk operation
//! completes, which may be in any order.

use core::time::Duration;
use kit::Rng;
use std::collections::{BTreeMap, BTreeSet};
use types::{
    BLOCK, BootId, Buf, BufMut, DIRTY_CHUNK, EngineInstance, Epoch, Era, EraStamp, HASH_BLOCK,
    Instant, IsrMark, LEASE, REGION, SECTOR, SnapshotId, crc32c, dirty_chunks,
};
use wire::{Hello, Reply, Request, Role, SealInfo, StoredSnapshot, SyncPoint, WireError};

/// Identifies a session by the engine's slot and its link id.
pub(super) type SessionKey = (usize, u64);

/// A block's value, and the replica's write counter when it was written.
pub(super) type Cell = (u64, u64);

/// The unit in which snapshots share data, in bytes.
pub(super) const EXTENT: u64 = 64 << 10;

/// The value of a corrupt block whose checksum has been forgotten.
const ROT: u64 = u64::MAX;
/// The value of a block that is marked as lost.
pub(super) const LOST: u64 = u64::MAX - 1;

/// The contents of a snapshot: its size, and the value of each block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SnapshotData {
    pub(super) size: u64,
    pub(super) values: BTreeMap<u64, u64>,
}

#[derive(Clone, Debug)]
pub(super) struct Session {
    pub(super) hello: Hello,
    pub(super) sealed: bool,
    /// Like the real store, it refuses all requests while a clean close is being written.
    pub(super) closing: bool,
}

#[derive(Clone)]
pub(super) struct Replica {
    pub(super) size: u64,
    pub(super) blocks: BTreeMap<u64, Cell>,
    pub(super) durable: BTreeMap<u64, Cell>,
    writes: u64,
    pub(super) intents: BTreeMap<u32, EraStamp>,
    pub(super) last_closed: EraStamp,
    pub(super) sealed: (Epoch, EngineInstance),
    pub(super) boot: u128,
    pub(super) mark: IsrMark,
    /// The mark when the process last ended.
    opening_mark: IsrMark,
    /// The boot of the last write since the last clean stop.
    pub(super) in_use: Option<u128>,
    pub(super) sessions: BTreeMap<SessionKey, Session>,
    pub(super) in_flight: BTreeMap<SessionKey, u32>,
    pub(super) sealing: Vec<(SessionKey, u64)>,
    pub(super) lease: (Instant, EngineInstance),
    /// Counts process restarts. Disk operations of an earlier process are dropped.
    pub(super) process: u64,
    pub(super) alive: bool,
    /// The sync points that this process has received.
    pub(super) points: Vec<SyncPoint>,
    /// The blocks that this process has changed, each with the number of sync points at its last
    /// change.
    changed: BTreeMap<u64, usize>,
    /// No messages are delivered in either direction before this time.
    pub(super) silent_until: Instant,
    /// The disk completes nothing before this time.
    pub(super) stuck_until: Instant,
    /// When the disk last completed a request, or got one while it was idle.
    pub(super) progress: Instant,
    /// Additional disk latency for a request.
    pub(super) extra: fn(&Request) -> Duration,
    /// If non-zero, the disk serves requests one at a time, taking this long for each.
    pub(super) service: Duration,
    pub(super) busy_until: Instant,
    /// Additional delay for replies.
    pub(super) late: Duration,
    /// Whether writes to unallocated blocks fail for lack of space.
    pub(super) full: bool,
    pub(super) unreadable: BTreeSet<u64>,
    /// The blocks whose checksum a crash has taken, and that have not been written since.
    pub(super) without_checksum: BTreeSet<u64>,
    pub(super) slow_errors: super::damage::SlowErrors,
    /// The blocks that fail their checksum: now, and after a power loss.
    pub(super) rotten: BTreeSet<u64>,
    rotten_durable: BTreeSet<u64>,
    /// Like the real store, forget on restart the checksums of regions written since the last
    /// closed era. Only a comparison then finds corruption there.
    pub(super) forgets_checksums: bool,
    pub(super) write_errors: bool,
    /// How many of the next data replies are corrupted in transit.
    pub(super) garbled: u32,
    /// Whether each page of write-intent records names itself as the next one.
    pub(super) repeats_pages: bool,
    /// Whether the pool has reached its limit of snapshots.
    pub(super) snapshots_full: bool,
    /// Oldest first.
    pub(super) snapshots: Vec<(SnapshotId, SnapshotData)>,
    /// A snapshot of a relative in the same pool.
    pub(super) seed: Option<(SnapshotId, SnapshotData)>,
    /// The blocks of snapshots that fail their checksum.
    pub(super) rotten_in_snapshots: BTreeSet<(SnapshotId, u64)>,
    /// The regions whose checksums were forgotten.
    pub(super) unverified: BTreeSet<u32>,
    /// Bytes that hash requests have covered.
    pub(super) bytes_hashed: u64,
    /// The number of pages that named themselves as the next one.
    pub(super) pages_repeated: u64,
    /// Bytes read from snapshots.
    pub(super) snapshot_bytes_read: u64,
    /// The number of block writes with data, which need space.
    pub(super) data_writes: u64,
    /// The flushes and closed eras so far, for tests that count them.
    pub(super) flushes: u64,
    pub(super) eras: Vec<Era>,
}

impl Replica {
    pub(super) fn new(size: u64) -> Self {
        Self {
            size,
            blocks: BTreeMap::new(),
            durable: BTreeMap::new(),
            writes: 0,
            intents: BTreeMap::new(),
            last_closed: EraStamp::default(),
            sealed: (Epoch(0), EngineInstance::default()),
            boot: 1,
            mark: IsrMark::default(),
            opening_mark: IsrMark::default(),
            without_checksum: BTreeSet::new(),
            in_use: None,
            sessions: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            sealing: Vec::new(),
            lease: (Instant(0), EngineInstance::default()),
            process: 0,
            points: Vec::new(),
            changed: BTreeMap::new(),
            alive: true,
            silent_until: Instant(0),
            stuck_until: Instant(0),
            progress: Instant(0),
            extra: |_| Duration::ZERO,
            service: Duration::ZERO,
            busy_until: Instant(0),
            late: Duration::ZERO,
            full: false,
            unreadable: BTreeSet::new(),
            slow_errors: Default::default(),
            rotten: BTreeSet::new(),
            rotten_durable: BTreeSet::new(),
            forgets_checksums: false,
            write_errors: false,
            garbled: 0,
            repeats_pages: false,
            snapshots_full: false,
            rotten_in_snapshots: BTreeSet::new(),
            unverified: BTreeSet::new(),
            bytes_hashed: 0,
            pages_repeated: 0,
            snapshot_bytes_read: 0,
            data_writes: 0,
            snapshots: Vec::new(),
            seed: None,
            flushes: 0,
            eras: Vec::new(),
        }
    }

    pub(super) fn value(&self, block: u64) -> u64 {
        self.blocks.get(&block).map_or(0, |cell| cell.0)
    }

    pub(super) fn durable_value(&self, block: u64) -> u64 {
        self.durable.get(&block).map_or(0, |cell| cell.0)
    }

    /// Presets a block as if it had been written under epoch 1, before the test began.
    pub(super) fn preset(&mut self, block: u64, value: u64) {
        self.writes += 1;
        self.blocks.insert(block, (value, self.writes));
        self.intents
            .insert((block * BLOCK / REGION) as u32, EraStamp { epoch: Epoch(1), era: Era(1) });
    }

    /// Corrupts a block on the disk.
    pub(super) fn rot(&mut self, block: u64) {
        self.rotten.insert(block);
        self.rotten_durable.insert(block);
    }

    /// Refuses a hello, or opens its session.
    pub(super) fn hello(&mut self, key: SessionKey, hello: Hello) -> Result<(), WireError> {
        let (epoch, instance) = self.sealed;
        let older = hello.epoch < epoch || (hello.epoch == epoch && hello.instance != instance);
        if epoch < hello.sealed {
            return Err(WireError::ReplicaFailed { reason: "an older image".to_owned() });
        }
        if hello.role != Role::Reader && older {
            return Err(WireError::Fenced { sealed: epoch });
        }
        self.sessions.insert(key, Session { hello, sealed: false, closing: false });
        Ok(())
    }

    /// Starts a seal; returns the sessions that it closes.
    pub(super) fn seal(&mut self, key: SessionKey, seq: u64) -> Result<Vec<SessionKey>, WireError> {
        let hello = &self.sessions[&key].hello;
        let (epoch, instance) = self.sealed;
        if hello.epoch < epoch || (hello.epoch == epoch && hello.instance != instance) {
            return Err(WireError::Fenced { sealed: epoch });
        }
        self.sealed = (hello.epoch, hello.instance);
        let older: Vec<SessionKey> = self.sessions.keys().copied().filter(|k| *k != key).collect();
        self.sessions.retain(|k, _| *k == key);
        self.sealing.retain(|(k, _)| *k == key);
        self.sealing.push((key, seq));
        Ok(older)
    }

    /// Completes the seals that can be answered now (R3).
    pub(super) fn finished_seals(&mut self, now: Instant) -> Vec<(SessionKey, u64, Reply)> {
        let mut done = Vec::new();
        for (key, seq) in core::mem::take(&mut self.sealing) {
            let Some(session) = self.sessions.get_mut(&key) else { continue };
            let busy = self.in_flight.iter().any(|(k, count)| *k != key && *count > 0);
            let leased = self.lease.1 != session.hello.instance && self.lease.0 > now;
            if busy || leased {
                self.sealing.push((key, seq));
                continue;
            }
            session.sealed = true;
            let info = SealInfo {
                epoch: self.sealed.0,
                last_closed: self.last_closed,
                write_back: self.mark.write_back,
                same_boot: self.in_use.is_none_or(|boot| boot == self.boot),
                clean: self.in_use.is_none(),
                opening_mark: true,
                unverified: !self.unverified.is_empty(),
                size: self.size,
                boot: BootId::from_bytes(self.boot.to_be_bytes()),
            };
            done.push((key, seq, Reply::Sealed(info)));
        }
        done
    }

    pub(super) fn grant_lease(&mut self, key: SessionKey, now: Instant) {
        if let Some(session) = self.sessions.get(&key) {
            let until = now.after(LEASE);
            let same = self.lease.1 == session.hello.instance;
            let until = if same { self.lease.0.max(until) } else { until };
            self.lease = (until, session.hello.instance);
        }
    }

    /// Executes a request. For a flush or a snapshot, `on_arrival` is the replica's contents when
    /// the request arrived.
    pub(super) fn execute(
        &mut self,
        epoch: Epoch,
        request: &Request,
        on_arrival: &BTreeMap<u64, Cell>,
        now: Instant,
    ) -> Reply {
        match request {
            Request::Write { .. }
            | Request::Discard { .. }
            | Request::WriteZeroes { .. }
            | Request::MarkLost { .. } => self.mutate(epoch, request),
            Request::Check { snapshot, base, offset, len, trust } => self.check(
                *snapshot,
                *base,
                offset / BLOCK..(offset + u64::from(*len)) / BLOCK,
                *trust,
            ),
            Request::Repair { snapshot, offset, data } => {
                self.repair(*snapshot, offset / BLOCK, value_at(data, 0))
            }
            Request::RepairChecksum { snapshot, offset, crc } => {
                self.repair_checksum(*snapshot, offset / BLOCK, *crc)
            }
            Request::Unverified { first } => {
                // One per page, to exercise paging.
                let mut regions = self.unverified.range(first..).copied();
                Reply::Regions {
                    regions: regions.next().into_iter().collect(),
                    next: regions.next(),
                }
            }
            Request::MarkIntent { offset, len, era } => {
                for region in offset / REGION..(offset + len).div_ceil(REGION) {
                    let stamp = self.intents.entry(region as u32).or_default();
                    *stamp = (*stamp).max(EraStamp { epoch, era: *era });
                    self.changed.insert(region * REGION / BLOCK, self.points.len());
                }
                Reply::Done
            }
            Request::Read { offset, len } => {
                let first = offset / BLOCK;
                let count = u64::from(*len) / BLOCK;
                match self.damage(None, first..first + count) {
                    Some(error) => Reply::Failed(error),
                    None => data(first, *len, |block| self.value(block)),
                }
            }
            Request::ReadSnapshot { snapshot, offset, len } => {
                if let Some(error) =
                    self.damage(Some(*snapshot), offset / BLOCK..(offset + u64::from(*len)) / BLOCK)
                {
                    return Reply::Failed(error);
                }
                match self.held(*snapshot).cloned() {
                    Some(held) if offset + u64::from(*len) <= held.size => {
                        self.snapshot_bytes_read += u64::from(*len);
                        data(offset / BLOCK, *len, |block| {
                            held.values.get(&block).copied().unwrap_or_default()
                        })
                    }
                    _ => Reply::Failed(WireError::NoSnapshot),
                }
            }
            Request::Differences { snapshot, base, first } => {
                self.differences(*snapshot, *base, *first)
            }
            Request::Changed { .. } => unreachable!("an engine does not compare snapshots"),
            Request::Allocated { snapshot: None, first, count } => {
                let per_region = REGION / BLOCK;
                let written = |region: &u32| {
                    (0..per_region)
                        .any(|block| self.value(u64::from(*region) * per_region + block) != 0)
                };
                Reply::Regions {
                    regions: (*first..first + count).filter(written).collect(),
                    next: None,
                }
            }
            Request::Allocated { snapshot: Some(snapshot), first, .. } => {
                match self.held(*snapshot) {
                    Some(held) => {
                        let per_region = REGION / BLOCK;
                        let mut found: Vec<u32> =
                            held.values.keys().map(|block| (block / per_region) as u32).collect();
                        found.dedup();
                        found.retain(|region| region >= first);
                        // One per page, to exercise paging.
                        let next = found.get(1).copied();
                        found.truncate(1);
                        Reply::Regions { regions: found, next }
                    }
                    None => Reply::Failed(WireError::NoSnapshot),
                }
            }
            Request::HashSnapshot { snapshot, offset, len } => {
                let blocks = offset / BLOCK..(offset + len) / BLOCK;
                match (self.held(*snapshot), self.damage(Some(*snapshot), blocks)) {
                    (None, _) => Reply::Failed(WireError::NoSnapshot),
                    (_, Some(error)) => Reply::Failed(error),
                    (Some(_), None) => {
                        hashes(*offset, *len, |block| self.value_in(Some(*snapshot), block))
                    }
                }
            }
            Request::Snapshot { .. } if self.snapshots_full => Reply::Failed(WireError::NoSpace),
            // As in the real store. An engine that aborts a snapshot releases its writes at once.
            Request::Snapshot { .. } if last_write(on_arrival) < last_write(&self.blocks) => {
                let reason = "a write arrived while a snapshot was being taken".into();
                Reply::Failed(WireError::Invalid { reason })
            }
            Request::Snapshot { snapshot, size } => {
                if self.held(*snapshot).is_none() {
                    let values = self.blocks.iter().filter(|(block, _)| **block < size / BLOCK);
                    let values = values.map(|(block, cell)| (*block, cell.0)).collect();
                    self.snapshots.push((*snapshot, SnapshotData { size: *size, values }));
                }
                Reply::Done
            }
            Request::Revert { snapshot, era } => {
                let Some(held) = self.held(*snapshot).cloned() else {
                    return Reply::Failed(WireError::NoSnapshot);
                };
                self.mutate(epoch, &Request::Discard { offset: 0, len: self.size, era: *era });
                held.values
                    .iter()
                    .for_each(|(block, value)| self.blocks.entry(*block).or_default().0 = *value);
                self.durable.clone_from(&self.blocks);
                Reply::Done
            }
            Request::Snapshots => self.list(),
            Request::Flush | Request::OrderedFlush => {
                self.flushes += 1;
                self.rotten_durable.clone_from(&self.rotten);
                for (block, cell) in on_arrival {
                    let durable = self.durable.entry(*block).or_default();
                    *durable = if cell.1 > durable.1 { *cell } else { *durable };
                }
                Reply::Done
            }
            Request::CloseEra { era } => {
                self.eras.push(*era);
                self.last_closed = self.last_closed.max(EraStamp { epoch, era: *era });
                Reply::Done
            }
            Request::Intents { first, .. } if self.repeats_pages => {
                self.pages_repeated += 1;
                Reply::Regions { regions: Vec::new(), next: Some(*first) }
            }
            Request::Intents { above, first } => {
                let mut found: Vec<u32> = self
                    .intents
                    .range(first..)
                    .filter(|(_, stamp)| *stamp > above)
                    .map(|(region, _)| *region)
                    .collect();
                // Two per page, to exercise paging.
                let next = found.get(2).copied();
                found.truncate(2);
                Reply::Regions { regions: found, next }
            }
            Request::SyncPoint { number } => {
                self.points.push(SyncPoint { epoch, number: *number });
                Reply::Done
            }
            Request::Dirty { first } => self.dirty(*first),
            Request::Hash { offset, len } => {
                self.bytes_hashed += len;
                if let Some(error) = self.damage(None, offset / BLOCK..(offset + len) / BLOCK) {
                    return Reply::Failed(error);
                }
                hashes(*offset, *len, |block| self.value(block))
            }
            Request::Close { clean } => {
                if *clean {
                    self.in_use = None;
                }
                self.lease.0 = now;
                Reply::Done
            }
            Request::MarkIsr(mark) => {
                self.mark = self.mark.max(*mark);
                Reply::Done
            }
            Request::OpeningMark => Reply::Mark(self.opening_mark),
            Request::PrepareSnapshot | Request::Ping { .. } | Request::Seal => Reply::Done,
        }
    }

    fn dirty(&self, first: u32) -> Reply {
        let mut found = BTreeMap::<u32, u64>::new();
        for (block, _) in self.changed.iter().filter(|(_, at)| **at + 1 >= self.points.len()) {
            let region = block * BLOCK / REGION;
            let chunk = block * BLOCK % REGION / DIRTY_CHUNK;
            *found.entry(region as u32).or_default() |= 1 << chunk;
        }
        let mut regions = found.split_off(&first).into_iter();
        let last = self.points.last_chunk();
        let since = last.filter(|[a, b]| b.follows(*a)).map(|[_, b]| *b);
        // Two per page, to exercise paging.
        let page = regions.by_ref().take(2).collect();
        Reply::Dirty { since, regions: page, next: regions.next().map(|(region, _)| region) }
    }

    /// Like the real store, it lists a whole extent if any block of it differs.
    fn differences(
        &self,
        snapshot: Option<SnapshotId>,
        base: Option<SnapshotId>,
        first: u32,
    ) -> Reply {
        let mut blocks: BTreeSet<u64> = self.blocks.keys().copied().collect();
        for id in snapshot.into_iter().chain(base) {
            let Some(held) = self.held(id) else { return Reply::Failed(WireError::NoSnapshot) };
            blocks.extend(held.values.keys());
        }
        let mut found = BTreeMap::<u32, u64>::new();
        for block in blocks {
            let in_base = base.map_or(0, |base| self.value_in(Some(base), block));
            if self.value_in(snapshot, block) != in_base {
                let start = block * BLOCK / EXTENT * EXTENT;
                let region = (start / REGION) as u32;
                *found.entry(region).or_default() |= dirty_chunks(region, &(start..start + EXTENT));
            }
        }
        let mut regions = found.split_off(&first).into_iter();
        // Two per page, to exercise paging.
        let page = regions.by_ref().take(2).collect();
        Reply::Dirty { since: None, regions: page, next: regions.next().map(|(region, _)| region) }
    }

    pub(super) fn list(&self) -> Reply {
        let held = |(snapshot, held): &(SnapshotId, SnapshotData)| StoredSnapshot {
            snapshot: *snapshot,
            size: held.size,
        };
        Reply::Snapshots(self.snapshots.iter().map(held).collect())
    }

    pub(super) fn held(&self, snapshot: SnapshotId) -> Option<&SnapshotData> {
        let mut all = self.snapshots.iter().chain(&self.seed);
        all.find(|(id, _)| *id == snapshot).map(|(_, held)| held)
    }

    fn mutate(&mut self, epoch: Epoch, request: &Request) -> Reply {
        if self.write_errors {
            return Reply::Failed(WireError::ReplicaFailed { reason: "gone".into() });
        }
        let (offset, len, era, data) = match request {
            Request::Write { offset, data, crc, era } => {
                assert_eq!(crc32c(data.as_slice()), *crc, "R15");
                (*offset, data.len() as u64, *era, Some(data))
            }
            Request::Discard { offset, len, era } | Request::WriteZeroes { offset, len, era } => {
                (*offset, *len, *era, None)
            }
            Request::MarkLost { offset, era } => (*offset, BLOCK, *era, None),
            _ => return Reply::Done,
        };
        let blocks = offset / BLOCK..(offset + len) / BLOCK;
        if self.full && data.is_some() && blocks.clone().any(|b| !self.blocks.contains_key(&b)) {
            return Reply::Failed(WireError::NoSpace);
        }
        assert!(era != Era(0), "an era was given");
        for region in offset / REGION..=(offset + len - 1) / REGION {
            let stamp = self.intents.entry(region as u32).or_default();
            *stamp = (*stamp).max(EraStamp { epoch, era });
        }
        self.in_use = Some(self.boot);
        for (index, block) in blocks.enumerate() {
            self.writes += 1;
            self.changed.insert(block, self.points.len());
            self.rotten.remove(&block);
            self.unreadable.remove(&block);
            self.without_checksum.remove(&block);
            self.data_writes += u64::from(data.is_some());
            let blank = if matches!(request, Request::MarkLost { .. }) { LOST } else { 0 };
            let value = data.map_or(blank, |data| value_at(data, index));
            self.blocks.insert(block, (value, self.writes));
        }
        Reply::Done
    }

    /// The process ended; its sessions are gone.
    pub(super) fn kill(&mut self) {
        self.process += 1;
        self.opening_mark = self.mark;
        self.alive = false;
        self.points.clear();
        self.changed.clear();
        self.sessions.clear();
        self.sealing.clear();
        self.in_flight.clear();
        if self.forgets_checksums {
            let open = self.intents.iter().filter(|(_, stamp)| **stamp > self.last_closed);
            self.unverified.extend(open.map(|(region, _)| *region));
            let stamp = |block: u64| self.intents.get(&((block * BLOCK / REGION) as u32));
            let unknown =
                |block: &u64| stamp(*block).is_some_and(|stamp| *stamp > self.last_closed);
            for block in self.rotten.iter().copied().filter(unknown).collect::<Vec<_>>() {
                self.rotten.remove(&block);
                self.blocks.insert(block, (ROT, 0));
            }
        }
    }

    /// Power loss: each block that was not flushed is kept or lost.
    pub(super) fn lose_power(&mut self, rng: &mut Rng) {
        self.kill();
        self.boot += 1;
        for (block, cell) in &mut self.blocks {
            let durable = self.durable.get(block).copied().unwrap_or_default();
            if durable != *cell && rng.chance(70) {
                *cell = durable;
                if self.rotten_durable.contains(block) {
                    self.rotten.insert(*block);
                }
            }
        }
        self.durable = self.blocks.clone();
    }
}

/// The write counter of the block that was written last.
fn last_write(blocks: &BTreeMap<u64, Cell>) -> u64 {
    blocks.values().map(|(_, counter)| *counter).max().unwrap_or(0)
}

fn data(first: u64, len: u32, value: impl Fn(u64) -> u64) -> Reply {
    let mut data = BufMut::zeroed(len as usize);
    for (block, chunk) in (first..).zip(data.as_mut_slice().chunks_mut(BLOCK as usize)) {
        put(chunk, value(block));
    }
    let data = data.freeze();
    let crc = crc32c(data.as_slice());
    Reply::Data { data, crc }
}

fn hashes(offset: u64, len: u64, value: impl Fn(u64) -> u64) -> Reply {
    let hash = |start: u64| {
        let blocks = start / BLOCK..(start + HASH_BLOCK).min(offset + len) / BLOCK;
        blocks.fold(8, |hash, block| {
            (hash ^ value(block)).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(23)
        })
    };
    let blocks = 0..len.div_ceil(HASH_BLOCK);
    Reply::Hashes(blocks.map(|i| hash(offset + i * HASH_BLOCK).into()).collect())
}

/// Stores one byte of `value` at the start of each of the block's sectors.
fn put(block: &mut [u8], value: u64) {
    for (sector, byte) in block.chunks_mut(SECTOR as usize).zip(value.to_le_bytes()) {
        sector[0] = byte;
    }
}

/// The value in block `block` of `data`. Missing sectors count as zeros.
pub(super) fn value_at(data: &Buf, block: usize) -> u64 {
    let start = block * BLOCK as usize;
    let sector = |index: usize| data.as_slice().get(start + index * SECTOR as usize).copied();
    u64::from_le_bytes(core::array::from_fn(|index| sector(index).unwrap_or_default()))
}

/// A payload of `blocks` blocks that all hold `value`.
pub(super) fn payload(value: u64, blocks: u64) -> Buf {
    let mut data = BufMut::zeroed((blocks * BLOCK) as usize);
    for chunk in data.as_mut_slice().chunks_mut(BLOCK as usize) {
        put(chunk, value);
    }
    data.freeze()
}

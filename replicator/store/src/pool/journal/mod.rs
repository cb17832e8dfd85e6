//! The state of an open pool together with its log: no change of the one without a record in the other.
//!
//! Everybody else sees the state read-only.

mod barriers;
mod checkpointer;
mod log;
mod waits;

use std::collections::BTreeMap;
use std::ops::Range;

use types::{ClusterId, ReplicaId};

use self::barriers::Barriers;
use self::checkpointer::Checkpointer;
use self::log::Log;
pub(crate) use self::log::RecordSeq;
pub(crate) use self::waits::Waiter;
use self::waits::Waits;
pub(super) use self::waits::Wake;
use super::io::{InFlight, Io};
use super::sync::Syncs;
use crate::api::{Output, PoolStats};
use crate::error::StoreError;
use crate::format::layout::{Lsn, ReplicaIndex, Slot};
use crate::format::record::Change;
use crate::format::superblock::Superblock;
use crate::state::PoolState;

#[derive(Debug)]
pub(crate) struct Journal {
    state: PoolState,
    by_id: BTreeMap<ReplicaId, ReplicaIndex>,
    unused_index: ReplicaIndex,
    barriers: BTreeMap<ReplicaIndex, Barriers>,
    log: Log,
    /// What the running sync makes durable.
    syncing: (RecordSeq, Lsn),
    log_blocks: u64,
    waits: Waits,
    checkpointer: Checkpointer,
}

impl Journal {
    /// Behind a fresh checkpoint of `state`, which `superblock` names.
    pub(super) fn new(superblock: Superblock, state: PoolState, first: Lsn) -> Self {
        Self {
            by_id: state.replicas().map(|(index, state)| (state.attrs().replica, index)).collect(),
            unused_index: ReplicaIndex(state.replicas().last().map_or(0, |(index, _)| index.0 + 1)),
            barriers: state.replicas().map(|(index, _)| (index, Barriers::default())).collect(),
            log: Log::new(superblock.layout, superblock.area, superblock.generation, first),
            syncing: Default::default(),
            log_blocks: 0,
            waits: Waits::default(),
            checkpointer: Checkpointer::new(superblock),
            state,
        }
    }

    pub(super) fn state(&self) -> &PoolState {
        &self.state
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        self.checkpointer.superblock().cluster
    }

    pub(crate) fn find(&self, replica: ReplicaId) -> Option<ReplicaIndex> {
        self.by_id.get(&replica).copied()
    }

    /// All replicas, in the order of their ids.
    pub(crate) fn indices(&self) -> impl ExactSizeIterator<Item = ReplicaIndex> {
        self.by_id.values().copied()
    }

    /// For the next replica. Counts up while the pool is open: requests of a deleted replica may still be in flight.
    pub(crate) fn unused_index(&self) -> ReplicaIndex {
        self.unused_index
    }

    /// The newest record. A repeated request waits for it: that of the first may not be durable yet.
    pub(crate) fn last(&self) -> RecordSeq {
        self.log.appended()
    }

    /// Whether `record` is on the disk or in its cache.
    pub(crate) fn is_written(&self, record: RecordSeq) -> bool {
        record <= self.log.written()
    }

    /// Whether `record` survives a crash.
    pub(crate) fn is_durable(&self, record: RecordSeq) -> bool {
        record <= self.log.durable()
    }

    /// Changes the state: in memory now, on the disk by a record. Returns that, and the slots that lost their owner.
    pub(super) fn commit(
        &mut self,
        index: ReplicaIndex,
        change: &Change,
    ) -> (RecordSeq, Vec<Slot>) {
        let mut freed = Vec::new();
        let applied = self.state.apply(index, change, &mut freed);
        // Recovery would refuse such a log: better to stop here.
        assert_eq!(applied, Ok(()), "{index:?} {change:?}");
        let record = self.log.append(index, change);
        match *change {
            Change::Create { replica, .. } => {
                self.by_id.insert(replica, index);
                self.unused_index = ReplicaIndex(index.0 + 1);
                self.barriers.insert(index, Barriers::default());
            }
            Change::Delete => {
                self.by_id.retain(|_, other| *other != index);
                self.barriers.remove(&index);
            }
            _ => self.barriers.entry(index).or_default().note(change, record),
        }
        (record, freed)
    }

    /// See [`Barriers::gate`].
    pub(super) fn gate(&self, index: ReplicaIndex) -> RecordSeq {
        self.barriers.get(&index).map_or(RecordSeq::NONE, Barriers::gate)
    }

    /// See [`Barriers::last_tag`].
    pub(super) fn last_tag(&mut self, index: ReplicaIndex, regions: Range<u32>) -> RecordSeq {
        let barriers = self.barriers.get_mut(&index);
        barriers.map_or(RecordSeq::NONE, |barriers| barriers.last_tag(regions, self.log.durable()))
    }

    /// See [`Barriers::last_map`].
    pub(super) fn last_map(&mut self, index: ReplicaIndex, pieces: Range<u32>) -> RecordSeq {
        let barriers = self.barriers.get_mut(&index);
        barriers.map_or(RecordSeq::NONE, |barriers| barriers.last_map(pieces, self.log.written()))
    }

    /// Asks for durability of a record.
    pub(super) fn want(&mut self, record: RecordSeq) {
        self.log.want(record);
    }

    pub(super) fn when_written(&mut self, record: RecordSeq, wake: Wake) {
        self.waits.until_written(record, wake);
    }

    /// Does not hurry the record.
    pub(super) fn when_durable(&mut self, record: RecordSeq, wake: Wake) {
        self.waits.until_durable(record, wake);
    }

    /// The next one whose record has got far enough.
    pub(super) fn next_woken(&mut self) -> Option<Wake> {
        self.waits.next(self.log.written(), self.log.durable())
    }

    /// Writes what is due of a checkpoint, and the next group of records.
    #[inline]
    pub(super) fn pump(&mut self, syncs: &mut Syncs, ios: &mut InFlight, out: &mut Vec<Output>) {
        self.checkpointer.pump(&self.log, syncs, ios, out);
        let Some(writes) = self.log.compose() else { return };
        self.log_blocks += writes.blocks;
        let write = if writes.durable { InFlight::write_durably } else { InFlight::write };
        for (offset, data) in writes.to.into_iter().flatten() {
            out.push(write(ios, Io::Log, offset, data));
        }
    }

    /// One of its writes ended well.
    pub(super) fn written(&mut self, io: &Io, ios: &mut InFlight, out: &mut Vec<Output>) {
        match io {
            Io::Log => self.log.group_written(),
            Io::Checkpoint => self.checkpointer.body_written(),
            Io::Superblock => {
                self.checkpointer.superblock_written(&self.state, &mut self.log, ios, out);
            }
            _ => {}
        }
    }

    /// Whether only a sync can make wanted records durable.
    pub(super) fn needs_sync(&self) -> bool {
        self.log.needs_sync()
    }

    pub(super) fn sync_began(&mut self) {
        self.syncing = self.log.written_mark();
    }

    pub(super) fn sync_ended(&mut self) {
        self.log.synced(self.syncing);
    }

    /// The sync that a checkpoint waited for has ended.
    pub(super) fn checkpoint_synced(&mut self, ios: &mut InFlight) -> Output {
        self.checkpointer.body_synced(ios)
    }

    /// No record will get any further (R13): tells administrative operations that wait, and the next start.
    pub(super) fn abandon(&mut self, errno: i32, ios: &mut InFlight, out: &mut Vec<Output>) {
        for wake in self.waits.drain() {
            if let Wake::Waiter(Waiter::Admin(op)) = wake {
                out.push(Output::AdminDone { op, result: Err(StoreError::PoolFailed { errno }) });
            }
        }
        out.extend(self.checkpointer.mark_failed(errno, ios));
    }

    /// `others` with its own numbers.
    pub(super) fn stats(&self, others: PoolStats) -> PoolStats {
        PoolStats {
            pool: self.checkpointer.superblock().pool,
            provisioned: self.state.replicas().map(|(_, replica)| replica.attrs().size).sum(),
            log_blocks: self.log_blocks,
            overlays: self.state.overlays() as u64,
            checkpoints: self.checkpointer.completed(),
            ..others
        }
    }
}

//! Couples the state of an open pool to its log, so that every state change has a log record.
//!
//! All other modules have read-only access to the state.

mod areas;
mod checkpointer;
mod dependencies;
mod log;
mod verify;
mod waits;

use std::collections::BTreeMap;
use std::ops::Range;

use types::plant::{Bug, planted};
use types::{ClusterId, PoolId, ReplicaId};

pub(crate) use self::areas::{Areas, StoredBody};
use self::checkpointer::Checkpointer;
use self::dependencies::Dependencies;
use self::log::Log;
pub(crate) use self::log::RecordSeq;
pub(super) use self::verify::JournalCheck;
pub(crate) use self::waits::Waiter;
use self::waits::Waits;
pub(super) use self::waits::Wake;
use super::io::{InFlight, Io};
use super::sync::Syncs;
use crate::api::{Output, PoolFeature, PoolStats};
use crate::error::StoreError;
use crate::format::layout::{Layout, Lsn, ReplicaIndex};
use crate::format::lost::MarkerSecret;
use crate::format::record::Change;
use crate::format::superblock::{Shutdown, Superblock};
use crate::state::{PoolState, Released};

#[derive(Debug)]
pub(crate) struct Journal {
    state: PoolState,
    by_id: BTreeMap<ReplicaId, ReplicaIndex>,
    unused_index: ReplicaIndex,
    dependencies: BTreeMap<ReplicaIndex, Dependencies>,
    log: Log,
    /// The newest record that removed a version.
    last_removal: RecordSeq,
    /// The log position that the running sync will make durable.
    syncing: (RecordSeq, Lsn),
    log_blocks: u64,
    waits: Waits,
    checkpointer: Checkpointer,
    areas: Areas,
}

impl Journal {
    /// `superblock` must point to a new checkpoint of `state`, whose log starts at `first`.
    pub(crate) fn new(superblock: Superblock, state: PoolState, areas: Areas, first: Lsn) -> Self {
        Self {
            by_id: state.replicas().map(|(index, state)| (state.attrs().replica, index)).collect(),
            unused_index: ReplicaIndex(state.replicas().last().map_or(0, |(index, _)| index.0 + 1)),
            dependencies: state
                .replicas()
                .map(|(index, _)| (index, Dependencies::default()))
                .collect(),
            log: Log::new(superblock.layout, superblock.log_area(first)),
            last_removal: RecordSeq::NONE,
            syncing: Default::default(),
            log_blocks: 0,
            waits: Waits::default(),
            checkpointer: Checkpointer::new(superblock),
            areas,
            state,
        }
    }

    pub(super) fn state(&self) -> &PoolState {
        &self.state
    }

    pub(crate) fn cluster(&self) -> ClusterId {
        self.checkpointer.superblock().cluster
    }

    pub(super) fn pool(&self) -> PoolId {
        self.checkpointer.superblock().pool
    }

    pub(super) fn secret(&self) -> MarkerSecret {
        self.checkpointer.superblock().secret
    }

    /// Updates the superblocks. The state gets the new `layout` once all of them are durable.
    pub(super) fn grow(&mut self, layout: Layout) {
        self.checkpointer.grow(layout);
    }

    /// Sets the flag of `feature`, and answers `op` when it is durable.
    pub(super) fn enable(&mut self, op: u64, feature: PoolFeature, out: &mut Vec<Output>) {
        self.checkpointer.enable(op, feature, out);
    }

    /// Whether the flag of `feature` is durable in all superblocks, so that the feature may be used.
    pub(crate) fn has_feature(&self, feature: PoolFeature) -> bool {
        self.checkpointer.has_feature(feature)
    }

    /// Starts to record the shutdown in the superblocks.
    pub(super) fn shut_down(&mut self, shutdown: Shutdown) {
        self.checkpointer.shut_down(shutdown);
    }

    /// Whether the shutdown is durable.
    pub(crate) fn is_shut_down(&self) -> bool {
        self.checkpointer.is_shut_down()
    }

    pub(crate) fn find(&self, replica: ReplicaId) -> Option<ReplicaIndex> {
        self.by_id.get(&replica).copied()
    }

    /// All replicas, in the order of their ids.
    pub(crate) fn indices(&self) -> impl ExactSizeIterator<Item = ReplicaIndex> {
        self.by_id.values().copied()
    }

    /// The index for the next new replica. It only increases while the pool is open, because
    /// requests of a deleted replica may still be in flight.
    pub(crate) fn unused_index(&self) -> ReplicaIndex {
        self.unused_index
    }

    /// The newest record. A repeated request waits for it, because the record of the original
    /// request may not be durable yet.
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

    /// Applies a change in memory and queues its record. Returns the record and what it releases.
    pub(super) fn commit(&mut self, index: ReplicaIndex, change: &Change) -> (RecordSeq, Released) {
        let mut released = Released::default();
        let applied = self.state.apply_without_cleanup(index, change, &mut released);
        // Recovery would refuse a log with this record, so panic before appending it.
        assert_eq!(applied, Ok(()), "{index:?} {change:?}");
        let record = self.log.append(index, change);
        self.areas.note(index, change);
        if change.removes_version() {
            self.last_removal = record;
        }
        match *change {
            Change::Create { replica, .. } => {
                self.by_id.insert(replica, index);
                self.unused_index = ReplicaIndex(index.0 + 1);
                self.dependencies.insert(index, Dependencies::default());
            }
            Change::Delete => {
                self.by_id.retain(|_, other| *other != index);
                self.dependencies.remove(&index);
            }
            _ => self.dependencies.entry(index).or_default().note(change, record),
        }
        if !planted(Bug::OverwriteBeforeUnshared) {
            for &heir in &released.heirs {
                self.dependencies.entry(heir).or_default().inherit(record);
            }
        }
        (record, released)
    }

    /// See [`PoolState::clean_up`]. Returns what it releases, and the record on which that depends.
    pub(super) fn clean_up(&mut self, work: usize) -> (RecordSeq, Released) {
        let mut released = Released::default();
        self.state.clean_up(work, &mut released);
        (self.last_removal, released)
    }

    /// See [`Dependencies::take_inherited`].
    pub(super) fn take_inherited(&mut self, index: ReplicaIndex) -> bool {
        self.dependencies.get_mut(&index).is_some_and(Dependencies::take_inherited)
    }

    /// See [`Dependencies::gate`].
    pub(super) fn gate(&self, index: ReplicaIndex) -> RecordSeq {
        self.dependencies.get(&index).map_or(RecordSeq::NONE, Dependencies::gate)
    }

    /// See [`Dependencies::last_intent`].
    pub(super) fn last_intent(&mut self, index: ReplicaIndex, regions: Range<u32>) -> RecordSeq {
        let dependencies = self.dependencies.get_mut(&index);
        dependencies.map_or(RecordSeq::NONE, |dependencies| {
            dependencies.last_intent(regions, self.log.durable())
        })
    }

    /// See [`Dependencies::last_map`].
    pub(super) fn last_map(&mut self, index: ReplicaIndex, logical_range: Range<u32>) -> RecordSeq {
        let dependencies = self.dependencies.get_mut(&index);
        dependencies.map_or(RecordSeq::NONE, |dependencies| {
            dependencies.last_map(logical_range, self.log.written())
        })
    }

    /// Requests that a record be made durable soon.
    pub(super) fn request_durable(&mut self, record: RecordSeq) {
        self.log.request_durable(record);
    }

    pub(super) fn when_written(&mut self, record: RecordSeq, wake: Wake) {
        self.waits.until_written(record, wake);
    }

    /// Waits for durability without requesting it.
    pub(super) fn when_durable(&mut self, record: RecordSeq, wake: Wake) {
        self.waits.until_durable(record, wake);
    }

    /// The next waiter whose record is now written or durable, as it required.
    pub(super) fn next_woken(&mut self) -> Option<Wake> {
        self.waits.next(self.log.written(), self.log.durable())
    }

    /// Advances the checkpoint, and writes the next group of records.
    #[inline]
    pub(super) fn pump(&mut self, syncs: &mut Syncs, ios: &mut InFlight, out: &mut Vec<Output>) {
        self.checkpointer.pump(&self.log, &mut self.areas, syncs, ios, out);
        let Some(writes) = self.log.compose() else { return };
        self.log_blocks += writes.blocks;
        let write = if writes.durable { InFlight::write_durably } else { InFlight::write };
        for (offset, data) in writes.to.into_iter().flatten() {
            out.push(write(ios, Io::Log, offset, data));
        }
    }

    /// A write of the log, a checkpoint or a superblock succeeded.
    pub(super) fn written(&mut self, io: &Io, ios: &mut InFlight, out: &mut Vec<Output>) {
        match io {
            Io::Log => self.log.group_written(),
            Io::Checkpoint => self.checkpointer.body_written(),
            Io::Superblock => {
                self.checkpointer.superblock_written(
                    &mut self.state,
                    &mut self.areas,
                    &mut self.log,
                    ios,
                    out,
                );
            }
            _ => {}
        }
    }

    /// See [`Log::needs_sync`].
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

    /// Called when the pool has failed (R13). Fails the waiting administrative operations.
    pub(super) fn abandon(&mut self, errno: i32, out: &mut Vec<Output>) {
        self.checkpointer.abandon(errno, out);
        for wake in self.waits.drain() {
            if let Wake::Waiter(Waiter::Admin(op)) = wake {
                out.push(Output::AdminDone { op, result: Err(StoreError::PoolFailed { errno }) });
            }
        }
    }

    /// Adds the journal's statistics to `others`.
    pub(super) fn stats(&self, others: PoolStats) -> PoolStats {
        PoolStats {
            pool: self.pool(),
            checkpoint_bytes: self.checkpointer.written_bytes(),
            provisioned: self.state.replicas().map(|(_, replica)| replica.attrs().size).sum(),
            log_blocks: self.log_blocks,
            redirect_extents: self.state.redirects() as u64,
            sparse_extents: self.state.sparse() as u64,
            checkpoints: self.checkpointer.completed(),
            ..others
        }
    }
}

//! Appends to the metadata log with group commit, and tracks which records are durable.
//!
//! Records are collected in blocks. One group of blocks is written at a time, and the next group
//! takes everything that has accumulated meanwhile. A record is durable only when its block **and
//! all earlier blocks** are durable, because recovery stops at the first gap. A group is therefore
//! written with RWF_DSYNC only if everything before it is already durable. Otherwise it is written
//! normally, and a sync follows when durability is requested.
//!
//! During a checkpoint, each group goes to both areas. Whichever area the superblock points to
//! after a crash has a complete log.

use std::collections::VecDeque;

use types::{BLOCK, Buf, BufMut};

use crate::format::layout::{Area, Generation, Layout, Lsn, ReplicaIndex};
use crate::format::log_block;
use crate::format::record::{self, Change};
use crate::format::redundancy::{AreaFormat, LogArea};

/// Initial capacity of a block's record buffer, in bytes: enough for about a dozen writes.
const USUAL_RECORDS: usize = 512;
/// A checkpoint starts after at most this many blocks. The rest of the log has to last until it ends.
const CHECKPOINT_AFTER: u64 = 2048;

/// The sequence number of a record. It exists only in memory, and restarts when the pool is opened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RecordSeq(u64);

impl RecordSeq {
    /// Before the first record: nothing to wait for.
    pub(crate) const NONE: Self = Self(0);
}

/// Records for one block that is not yet written.
#[derive(Debug)]
struct Pending {
    records: Vec<u8>,
    last: RecordSeq,
}

#[derive(Debug)]
struct Group {
    last: RecordSeq,
    last_lsn: Lsn,
    writes: u32,
    durable: bool,
}

/// The writes that [`Log::compose`] asks for.
#[derive(Debug)]
pub(super) struct Writes {
    /// Pool offset and data, for one or both areas.
    pub(super) to: [Option<(u64, Buf)>; 2],
    pub(super) durable: bool,
    /// The number of blocks in the group.
    pub(super) blocks: u64,
}

#[derive(Debug)]
pub(super) struct Log {
    layout: Layout,
    active: LogArea,
    /// The area of the checkpoint in progress.
    second: Option<LogArea>,
    /// Records up to this one are contained in that checkpoint, and do not go to its log.
    covered: RecordSeq,
    next: Lsn,
    pending: VecDeque<Pending>,
    group: Option<Group>,
    appended: RecordSeq,
    written: RecordSeq,
    durable: RecordSeq,
    written_lsn: Lsn,
    durable_lsn: Lsn,
    /// The newest record for which durability was requested.
    requested: RecordSeq,
    /// An earlier requested record that is not durable yet. Once it is written, a sync is needed.
    requested_first: Option<RecordSeq>,
}

impl Log {
    /// The empty log that follows a new checkpoint.
    pub(super) fn new(layout: Layout, active: LogArea) -> Self {
        let first = active.first;
        let before = Lsn(first.0 - 1);
        Self {
            layout,
            active,
            second: None,
            covered: RecordSeq::NONE,
            next: first,
            pending: VecDeque::new(),
            group: None,
            appended: RecordSeq::NONE,
            written: RecordSeq::NONE,
            durable: RecordSeq::NONE,
            written_lsn: before,
            durable_lsn: before,
            requested: RecordSeq::NONE,
            requested_first: None,
        }
    }

    /// Queues a record.
    pub(super) fn append(&mut self, index: ReplicaIndex, change: &Change) -> RecordSeq {
        self.appended.0 += 1;
        let fits =
            |block: &Pending| block.records.len() + record::max_len(change) <= log_block::PAYLOAD;
        // A block must not mix records that a checkpoint covers with later ones.
        let open = self.covered.0 + 1 < self.appended.0;
        let block = match self.pending.back_mut() {
            Some(block) if open && fits(block) => block,
            _ => {
                let records = Vec::with_capacity(USUAL_RECORDS);
                self.pending.push_back(Pending { records, last: self.appended });
                let last = self.pending.len() - 1;
                &mut self.pending[last]
            }
        };
        record::encode(index, change, &mut block.records);
        block.last = self.appended;
        self.appended
    }

    /// Requests that a record be made durable soon.
    pub(super) fn request_durable(&mut self, record: RecordSeq) {
        self.requested = self.requested.max(record);
        if record > self.durable {
            self.requested_first =
                Some(self.requested_first.map_or(record, |first| first.min(record)));
        }
    }

    pub(super) fn active(&self) -> LogArea {
        self.active
    }

    pub(super) fn appended(&self) -> RecordSeq {
        self.appended
    }

    /// Records up to this are on the disk or in its cache.
    pub(super) fn written(&self) -> RecordSeq {
        self.written
    }

    /// Records up to this survive a crash.
    pub(super) fn durable(&self) -> RecordSeq {
        self.durable
    }

    /// Whether requested records are written, so that only a sync can make them durable.
    pub(super) fn needs_sync(&self) -> bool {
        self.requested_first.is_some_and(|first| first <= self.written)
    }

    /// A sync succeeded. The argument is the [`Self::written_mark`] from when it started.
    pub(super) fn synced(&mut self, (record, lsn): (RecordSeq, Lsn)) {
        self.durable = self.durable.max(record);
        self.durable_lsn = self.durable_lsn.max(lsn);
        if self.requested_first.is_some_and(|first| first <= self.durable) {
            self.requested_first = Some(self.requested).filter(|newest| *newest > self.durable);
        }
    }

    pub(super) fn written_mark(&self) -> (RecordSeq, Lsn) {
        (self.written, self.written_lsn)
    }

    /// Whether it is time for a checkpoint.
    pub(super) fn needs_checkpoint(&self) -> bool {
        let capacity = self.active.format.log_capacity(&self.layout);
        self.next.0 - self.active.first.0 > (capacity / 2).min(CHECKPOINT_AFTER)
    }

    fn free_blocks(&self, log: &LogArea) -> usize {
        (log.format.log_capacity(&self.layout) - (self.next.0 - log.first.0)) as usize
    }

    /// Builds the next group, if no group is in flight, records are pending and the log has space.
    #[inline]
    pub(super) fn compose(&mut self) -> Option<Writes> {
        if self.group.is_some() || self.pending.is_empty() {
            return None;
        }
        let covered = self.pending.iter().take_while(|block| block.last <= self.covered).count();
        let (second, count) = match self.second {
            _ if covered > 0 => (None, covered),
            Some(second) => (Some(second), self.pending.len().min(self.free_blocks(&second))),
            None => (None, self.pending.len()),
        };
        let count = count.min(self.free_blocks(&self.active));
        let last = self.pending.get(count.checked_sub(1)?)?.last;
        let durable = self.requested > self.written && self.durable == self.written;
        let to = [Some(self.encode(&self.active, count)), second.map(|at| self.encode(&at, count))];
        self.pending.drain(..count);
        self.next.0 += count as u64;
        let writes = 1 + u32::from(second.is_some());
        self.group = Some(Group { last, last_lsn: Lsn(self.next.0 - 1), writes, durable });
        Some(Writes { to, durable, blocks: count as u64 })
    }

    /// Encodes the first `count` pending blocks for one area.
    fn encode(&self, log: &LogArea, count: usize) -> (u64, Buf) {
        let stride = log.format.log_stride() as usize;
        let mut buf = BufMut::with_len(count * stride);
        let out = buf.as_mut_slice().chunks_exact_mut(stride);
        for ((out, Pending { records, .. }), lsn) in out.zip(&self.pending).zip(self.next.0..) {
            let (block, copy) = out.split_at_mut(BLOCK as usize);
            log_block::encode(block, log.generation, Lsn(lsn), self.durable_lsn, records);
            if log.format == AreaFormat::Redundant {
                copy.copy_from_slice(block);
            }
        }
        (log.format.log(&self.layout, log.area, self.next.0 - log.first.0), buf.freeze())
    }

    /// One write of the group succeeded.
    pub(super) fn group_written(&mut self) {
        let Some(group) = self.group.as_mut() else { return };
        group.writes -= 1;
        if group.writes > 0 {
            return;
        }
        self.written = self.written.max(group.last);
        self.written_lsn = self.written_lsn.max(group.last_lsn);
        let durable = group.durable;
        let mark = (group.last, group.last_lsn);
        self.group = None;
        if durable {
            self.synced(mark);
        }
    }

    /// Called before writing a checkpoint of everything appended so far. Later records go to both
    /// areas. Returns the new area with the first LSN of its log.
    pub(super) fn begin_second(
        &mut self,
        area: Area,
        generation: Generation,
        format: AreaFormat,
    ) -> LogArea {
        let first = Lsn(self.next.0 + self.pending.len() as u64);
        let second = LogArea { area, generation, format, first };
        self.second = Some(second);
        self.covered = self.appended;
        second
    }

    /// Called when both superblocks durably point to the second area. All records that its
    /// checkpoint covers are then durable too.
    pub(super) fn switch(&mut self) {
        let Some(second) = self.second.take() else { return };
        while self.pending.front().is_some_and(|block| block.last <= self.covered) {
            self.pending.pop_front();
        }
        self.active = second;
        self.next = self.next.max(second.first);
        self.written = self.written.max(self.covered);
        let before = Lsn(second.first.0 - 1);
        self.written_lsn = self.written_lsn.max(before);
        self.synced((self.covered, before));
    }
}

//! Writes records and data to the disk in an order that is safe against a crash at any moment.
//!
//! [`Pool`] coordinates its parts, each with its own state: the [`journal`] (state, log,
//! checkpoints), [`space`] (allocation), [`checksums`] (the checksum table), [`write_out`] (writing
//! that table to disk), [`redirected`] (redirected blocks in flight), [`reads`], [`growth`],
//! [`scrub`] and [`sync`]. Each method updates all affected parts together, so that, for example,
//! data is never written without updating its checksums and an extent is never reused during a read.
//!
//! The pool knows nothing about sessions and never calls into the service layer. It sees a request
//! only as a [`Key`], which it returns when the request can continue. A *span* is a pool offset and
//! a length, in bytes.

mod bad_sectors;
mod catalog;
mod catch_up;
mod checksums;
mod cleanup;
mod completion;
mod damage;
mod growth;
mod holes;
mod io;
mod journal;
mod pacing;
mod reads;
mod redirected;
mod rereads;
mod scrub;
mod space;
mod suspects;
mod sync;
mod unverified;
mod write_out;
mod writes;

use std::ops::Range;

use types::plant::{Bug, planted};
use types::{BootId, Buf, EraStamp, Instant};

pub(crate) use self::catalog::CatalogWriter;
pub(crate) use self::checksums::ChecksumTable;
use self::checksums::Owner;
pub(crate) use self::completion::{BadBlock, Completion, DiskData, Verdict};
pub(crate) use self::growth::{GrowRequest, Growth};
pub use self::io::is_out_of_space;
pub(crate) use self::io::{FamilyExtent, ReadMode};
use self::io::{InFlight, Io, Outcome, PageRead, Purpose};
use self::journal::Wake;
pub(crate) use self::journal::{Areas, Journal, RecordSeq, StoredBody, Waiter};
use self::reads::Reads;
use self::redirected::RedirectedBlocks;
use self::scrub::Scrub;
use self::space::Space;
pub(crate) use self::space::{Claim, Demand, Grant};
use self::suspects::Suspects;
use self::sync::{SyncWake, Syncs};
pub(crate) use self::unverified::Unverified;
use self::write_out::{Reason, WriteOut};
pub(crate) use self::writes::{DataWrite, Submitted};
use crate::api::{IoId, IoResult, Output, PoolFeature, PoolStats};
use crate::format::checksum_page::known;
use crate::format::crcs::ZEROS_CRC;
use crate::format::layout::{LogicalExtent, Region, ReplicaIndex, Version};
use crate::format::lost::MarkerSecret;
use crate::format::record::Change;
use crate::format::span::Span;
use crate::format::superblock::Shutdown;
use crate::slab::Key;
use crate::state::PoolState;

/// The entries of the maps that one step of the [`cleanup`] visits. Every input is a step, and the caller may
/// batch hundreds.
const CLEANUP_WORK: usize = 256;

#[derive(Debug)]
pub(crate) struct Pool {
    secret: MarkerSecret,
    boot: BootId,
    now: Instant,
    /// Errno that failed the pool (R13).
    failed: Option<i32>,
    journal: Journal,
    space: Space,
    checksums: ChecksumTable,
    unverified: Unverified,
    suspects: Suspects,
    write_out: WriteOut,
    syncs: Syncs,
    redirected: RedirectedBlocks,
    catalog: CatalogWriter,
    reads: Reads,
    growth: Growth,
    scrub: Scrub,
    ios: InFlight,
    /// See [`CLEANUP_WORK`].
    cleanup_work: usize,
    /// See [`crate::state::Released::wasteful`].
    wasteful: Vec<FamilyExtent>,
    /// See [`Self::take_dense`].
    dense: Vec<FamilyExtent>,
    /// See [`Self::expect_merges`].
    expects_merges: bool,
    /// See [`crate::Store::set_write_through`].
    is_write_through: bool,
}

/// Construction and queries.
impl Pool {
    pub(crate) fn new(
        journal: Journal,
        growth: Growth,
        checksums: ChecksumTable,
        unverified: Unverified,
        catalog: CatalogWriter,
        boot: BootId,
        preallocated: bool,
    ) -> Self {
        let state = journal.state();
        let mut syncs = Syncs::default();
        for (index, _) in state.replicas() {
            syncs.add_replica(index);
        }
        Self {
            secret: journal.secret(),
            boot,
            now: Instant::default(),
            failed: None,
            space: Space::new(state, preallocated),
            redirected: RedirectedBlocks::new(state.layout().max_unconfirmed()),
            journal,
            growth,
            scrub: Scrub::default(),
            reads: Reads::default(),
            checksums,
            unverified,
            suspects: Suspects::default(),
            write_out: WriteOut::default(),
            syncs,
            catalog,
            ios: InFlight::default(),
            cleanup_work: CLEANUP_WORK,
            wasteful: Vec::new(),
            dense: Vec::new(),
            expects_merges: false,
            is_write_through: false,
        }
    }

    /// The host's boot id (R9).
    pub(crate) fn boot(&self) -> BootId {
        self.boot
    }

    pub(crate) fn secret(&self) -> MarkerSecret {
        self.secret
    }

    pub(crate) fn now(&self) -> Instant {
        self.now
    }

    pub(crate) fn state(&self) -> &PoolState {
        self.journal.state()
    }

    pub(crate) fn journal(&self) -> &Journal {
        &self.journal
    }

    pub(crate) fn catalog(&self) -> &[u8] {
        self.catalog.bytes()
    }

    pub(crate) fn space(&self) -> &Space {
        &self.space
    }

    /// The errno that failed the pool.
    pub(crate) fn failed(&self) -> Option<i32> {
        self.failed
    }

    /// See [`crate::Store::verifies`].
    pub(crate) fn verifies(&self, offset: u64, read: impl FnMut(u64) -> Option<Buf>) -> bool {
        self.checksums.look_up(Span::block(offset), None, read).iter().all(Option::is_some)
    }

    pub(crate) fn unverified(&self) -> &Unverified {
        &self.unverified
    }

    /// All statistics except the request counters.
    pub(crate) fn stats(&self) -> PoolStats {
        let parts = self.journal.stats(self.space.stats());
        let backing_full = parts.backing_full || self.ios.waits_for_space();
        PoolStats {
            syncs: self.syncs.ended(),
            backing_full,
            checksum_cache: self.checksums.cached_bytes() as u64,
            failed: self.failed.is_some(),
            ..parts
        }
    }
}

/// Records, and waiting for stable storage.
impl Pool {
    /// Applies a change in memory and queues its log record.
    pub(crate) fn commit(&mut self, index: ReplicaIndex, change: &Change) -> RecordSeq {
        let (record, released) = self.journal.commit(index, change);
        match change {
            Change::Create { source, size, .. } => {
                self.syncs.add_replica(index);
                if let Some((source, _)) = source {
                    self.unverified.inherit(index, *size, *source);
                }
            }
            Change::Delete => {
                self.checksums.remove_replica(index);
                self.write_out.end_catch_up(index);
                self.syncs.remove_replica(index);
                self.suspects.remove_replica(index);
                self.unverified.remove_replica(index);
            }
            Change::Snapshot { .. } => self.write_out.end_catch_up(index),
            Change::SnapshotsOnly => self.unverified.remove_replica(index),
            _ => {}
        }
        self.release(record, released);
        record
    }

    /// Replaces or extends the catalog, and answers `op` when that is durable.
    pub(crate) fn write_catalog(
        &mut self,
        op: u64,
        bytes: &[u8],
        append: bool,
        out: &mut Vec<Output>,
    ) {
        out.extend(self.catalog.submit(op, bytes, append, &mut self.ios));
    }

    /// Starts [`crate::Admin::EnableFeature`].
    pub(crate) fn enable(&mut self, op: u64, feature: PoolFeature, out: &mut Vec<Output>) {
        self.journal.enable(op, feature, out);
    }

    /// Starts [`crate::Admin::Grow`].
    pub(crate) fn grow(&mut self, request: GrowRequest) {
        self.growth.enqueue(request);
    }

    /// Marks a replica as in use (R9). Returns the record that must be durable before any of its
    /// data is written.
    pub(crate) fn mark_in_use(&mut self, index: ReplicaIndex) -> RecordSeq {
        let boot = self.boot;
        if self.state()[index].attrs().in_use != Some(boot) && !planted(Bug::NoInUseMark) {
            self.commit(index, &Change::InUse { boot });
        }
        self.journal.gate(index)
    }

    /// Raises the write-intent records of `regions` to `stamp` (R17). Returns the record that must
    /// be durable before data is written to any of them.
    pub(crate) fn record_intent(
        &mut self,
        index: ReplicaIndex,
        regions: Range<u32>,
        stamp: EraStamp,
    ) -> RecordSeq {
        let mut at = regions.start;
        while at < regions.end {
            let state = &self.state()[index];
            let lower = (at..regions.end).take_while(|at| state.intent(Region(*at)) < stamp);
            let count = lower.count() as u32;
            if count > 0 {
                self.commit(index, &Change::Intent { stamp, first: Region(at), count });
            }
            at += count.max(1);
        }
        self.journal.last_intent(index, regions)
    }

    /// The last record that maps one of these logical extents and may not be written yet.
    pub(crate) fn last_map(&mut self, index: ReplicaIndex, logical_range: Range<u32>) -> RecordSeq {
        self.journal.last_map(index, logical_range)
    }

    /// Makes `record` durable soon, without waiting for it.
    pub(crate) fn request_durable(&mut self, record: RecordSeq) {
        self.journal.request_durable(record);
    }

    /// Returns whether `record` is durable. If it is not, requests durability and wakes `waiter`
    /// later.
    pub(crate) fn poll_durable(&mut self, record: RecordSeq, waiter: Waiter) -> bool {
        let durable = self.journal.is_durable(record);
        if !durable {
            self.journal.request_durable(record);
            self.journal.when_durable(record, Wake::Waiter(waiter));
        }
        durable
    }

    /// Wakes `op` when `record` is written. Does nothing if it is already written.
    pub(crate) fn when_written(&mut self, record: RecordSeq, op: Key) {
        if !self.journal.is_written(record) {
            self.journal.when_written(record, Wake::Waiter(Waiter::Op(op)));
        }
    }

    /// A request that changed the replica has finished: its next flush needs a sync (R29).
    pub(crate) fn write_finished(&mut self, index: ReplicaIndex) {
        self.syncs.write_finished(index);
    }

    /// Whether all finished writes of a replica are durable.
    pub(crate) fn is_synced(&self, index: ReplicaIndex) -> bool {
        !self.syncs.is_needed(index)
    }

    /// Like [`Self::is_synced`]. If the result is false, wakes `op` when they are.
    pub(crate) fn poll_synced(&mut self, index: ReplicaIndex, op: Key) -> bool {
        let synced = self.is_synced(index);
        if !synced {
            self.syncs.cover(index, op);
        }
        synced
    }

    /// Wakes `op` after a sync that has not started yet.
    pub(crate) fn after_sync(&mut self, op: Key) {
        self.syncs.wait(SyncWake::Op(op));
    }

    /// Wakes `op` when the data and the checksums of its replica are durable.
    pub(crate) fn after_write_out(&mut self, op: Key) {
        self.write_out.enqueue(Reason::Barrier(op));
    }

    /// Wakes `waiter` when the finished writes of all replicas and all checksums are durable.
    pub(crate) fn write_out_all(&mut self, waiter: Waiter) {
        self.write_out.enqueue(Reason::All(waiter));
    }

    /// Records in the superblocks that no stored checksum is outdated. No data may be written after the
    /// preceding [`Self::write_out_all`] began.
    pub(crate) fn shut_down(&mut self) {
        let clean = self.unverified.is_empty();
        self.journal.shut_down(if clean { Shutdown::Clean } else { Shutdown::CleanWithUnverified });
    }

    /// All blocks of this region have a trusted checksum again, or are known to be damaged.
    pub(crate) fn set_verified(&mut self, index: ReplicaIndex, region: Region) {
        self.unverified.remove(index, region);
    }
}

/// Allocation and data I/O.
impl Pool {
    /// Requests extents. A request that has to wait is later returned by [`Self::next_served`].
    pub(crate) fn claim(&mut self, claim: Claim, out: &mut Vec<Output>) -> Grant {
        self.space.claim(claim, self.journal.state(), self.is_freeing(), self.now, out)
    }

    /// Allocates a physical extent for each of these logical extents that is unmapped or shared.
    /// The extents must have been granted by [`Self::claim`].
    pub(crate) fn allocate(&mut self, index: ReplicaIndex, logical_range: Range<u32>) {
        for logical in logical_range.map(LogicalExtent) {
            let versions = self.state().versions(index);
            if !versions.needs_allocation(logical) {
                continue;
            }
            if versions.physical(logical).is_some() {
                let Some(physical) = self.space.take_for_redirect() else { return };
                self.commit(index, &Change::MapRedirect { logical, physical });
            } else if let Some(physical) = self.space.take() {
                let span = self.state().layout().span(physical);
                self.checksums.set(Owner::Replica(index), span, std::iter::repeat(ZEROS_CRC));
                self.commit(index, &Change::Map { logical, physical });
            } else if let Some(physical) = self.space.take_for_redirect() {
                self.commit(index, &Change::MapSparse { logical, physical });
            }
        }
    }

    /// Reads and verifies `span`, which starts `at` bytes into request `op`.
    pub(crate) fn read(
        &mut self,
        op: Key,
        at: u32,
        span: Span,
        mode: ReadMode,
        out: &mut Vec<Output>,
    ) {
        let purpose = Purpose::Request { op, at, mode };
        self.begin_read(purpose, span, span, out);
    }

    #[inline]
    fn begin_read(&mut self, purpose: Purpose, span: Span, pinned: Span, out: &mut Vec<Output>) {
        let Self { checksums, space, ios, .. } = self;
        let read = reads::prepare(purpose, span, pinned, checksums, space, ios, out);
        self.reads.submit(read, ios, out);
    }

    /// Like [`PoolState::span`], but directs reads of blocks that are still arriving to their
    /// base.
    pub(crate) fn span(
        &self,
        index: ReplicaIndex,
        version: Option<Version>,
        offset: u64,
        len: u64,
    ) -> Option<Span> {
        self.state().span_without(index, version, offset, len, |block| {
            version.is_none() && self.redirected.is_arriving((index, block))
        })
    }
}

/// The stages of a step, in order. `owner` returns the replica of a request, or `None` if the
/// request is gone.
///
/// In most steps most stages have no work, so they are inlined as far as the check for that.
impl Pool {
    /// Advances the clock. An earlier time is ignored.
    pub(crate) fn set_time(&mut self, now: Instant) {
        self.now = self.now.max(now);
        self.ios.set_time(self.now);
    }

    /// Handles a completed disk operation. Reads are then returned by [`Self::next_read`].
    #[inline]
    pub(crate) fn complete(
        &mut self,
        id: IoId,
        result: IoResult,
        out: &mut Vec<Output>,
    ) -> Option<Completion> {
        if self.failed.is_some() {
            return None;
        }
        let (io, done, buf) = match self.ios.end(id, result, out)? {
            Outcome::Ended(io, done, buf) => (io, done, buf),
            Outcome::Fatal(errno) => {
                self.failed = Some(errno);
                return Some(Completion::Failed(errno));
            }
        };
        self.reads.io_ended(&io, self.journal.state().layout());
        match io {
            Io::Write { op, offset, crcs, of: (index, at) } => {
                self.redirected.write_ended(self.blocks(index, at..at + crcs.bytes()));
                let words = crcs.at(offset).map(|(_, crc)| known(crc));
                self.checksums.set(
                    Owner::Replica(index),
                    Span { offset, len: crcs.bytes() },
                    words,
                );
                self.space.unpin(Span { offset, len: crcs.bytes() });
                Some(Completion::Write { op })
            }
            Io::Repair { op, index, offset, crc } => {
                self.checksums.repaired(index, offset, crc);
                self.space.unpin(Span::block(offset));
                Some(Completion::Repair { op })
            }
            Io::Read(read) => {
                self.reads.data_arrived(read, done, buf);
                None
            }
            Io::Reread => {
                self.reads.part_arrived(done, buf, self.now);
                None
            }
            Io::PageRead { page, part } => {
                if matches!(&part, PageRead::Second(first) if first.is_some() != buf.is_some()) {
                    let (_, mut parts) = self.scrub_and_parts();
                    parts.repair_page(page, u32::from(buf.is_none()), out);
                }
                match self.checksums.page_read(page, part, buf, &mut self.ios) {
                    Some(next) => out.push(next),
                    None => self.reads.page_arrived(page),
                }
                None
            }
            Io::GrowthRead | Io::Label => {
                self.growth.io_ended(done.map(|()| buf), &mut self.journal, &mut self.ios, out);
                None
            }
            Io::ScrubRead => {
                let (scrub, mut parts) = self.scrub_and_parts();
                scrub.read_ended(&mut parts, buf.as_ref().map(Buf::as_slice), out);
                None
            }
            Io::MergeWrite { extent, to } => {
                self.space.unpin(self.state().layout().span(to));
                Some(Completion::MergeWrite { extent })
            }
            io => Some(self.complete_own(&io, done, out)),
        }
    }

    /// Handles the completion of one of the pool's own operations.
    fn complete_own(
        &mut self,
        io: &Io,
        done: Result<(), i32>,
        out: &mut Vec<Output>,
    ) -> Completion {
        match *io {
            Io::Zero { first, count } => {
                self.space.zero_ended(first, count, done, self.now, out);
            }
            Io::Probe { op } => {
                self.scrub.probe_ended(done.is_ok());
                out.push(Output::AdminDone { op, result: Ok(()) });
            }
            Io::ScrubWrite => self.scrub.write_ended(),
            Io::Sync => {
                self.syncs.end();
                self.journal.sync_ended();
                self.space.sync_ended();
                self.confirm();
            }
            Io::Catalog { copy } => self.catalog.written(copy, &mut self.ios, out),
            Io::PageWrite { page } => self.write_out.page_written(page, &mut self.checksums),
            _ => self.journal.written(io, &mut self.ios, out),
        }
        Completion::Progress
    }

    /// See [`Reads::next`].
    #[inline]
    pub(crate) fn next_read(
        &mut self,
        owner: impl Fn(Key) -> Option<ReplicaIndex>,
        out: &mut Vec<Output>,
    ) -> Option<Completion> {
        self.reads.next(owner, &mut self.checksums, &mut self.space, &mut self.ios, out)
    }

    /// The next waiter that can continue. Waiters for a sync come before waiters for records.
    pub(crate) fn next_woken(&mut self, out: &mut Vec<Output>) -> Option<Waiter> {
        while let Some(wake) = self.syncs.next_woken() {
            match wake {
                SyncWake::Op(op) => return Some(Waiter::Op(op)),
                SyncWake::WriteOut => {
                    if let Some(waiter) = self.write_out.synced() {
                        return Some(waiter);
                    }
                }
                SyncWake::Checkpoint => out.push(self.journal.checkpoint_synced(&mut self.ios)),
            }
        }
        if let Some(op) = self.redirected.next_woken().or_else(|| self.write_out.next_woken()) {
            return Some(Waiter::Op(op));
        }
        loop {
            match self.journal.next_woken()? {
                Wake::Waiter(waiter) => return Some(waiter),
                Wake::Release(extents) => self.space.unmapped(extents),
            }
        }
    }

    /// The last action of a failed pool; see [`Journal::abandon`].
    pub(crate) fn abandon(&mut self, errno: i32, out: &mut Vec<Output>) {
        self.catalog.abandon(errno, out);
        self.growth.abandon(errno, out);
        self.scrub.abandon(errno, out);
        self.journal.abandon(errno, out);
        self.ios.abandon(errno, out);
    }

    /// See [`InFlight::retry_writes`].
    pub(crate) fn retry_writes(&mut self, out: &mut Vec<Output>) {
        self.ios.retry_writes(out);
    }

    /// See [`InFlight::stalled_for`].
    pub(crate) fn stalled_ms(&self) -> u64 {
        self.ios.stalled_for().as_millis() as u64
    }

    /// Starts [`crate::Admin::Probe`].
    pub(crate) fn probe(&mut self, op: u64) -> Output {
        self.ios.read(Io::Probe { op }, Span::block(0))
    }

    /// Makes freed and added extents available, releases memory, continues a scrub, and ends waits
    /// for a catch-up.
    #[inline]
    pub(crate) fn reclaim(&mut self, out: &mut Vec<Output>) {
        if self.state().needs_cleanup() {
            self.clean_up(out);
        }
        self.space.reclaim(self.now, out);
        if !self.scrub.is_at_label() {
            self.growth.pump(&self.journal, &mut self.space, &mut self.ios, out);
        }
        let (scrub, mut parts) = self.scrub_and_parts();
        scrub.pump(&mut parts, out);
        self.checksums.evict();
        self.write_out.update_catch_ups(&self.checksums, self.now);
    }

    /// See [`Space::next_served`].
    #[inline]
    pub(crate) fn next_served(&mut self, waits: impl Fn(Key) -> bool) -> Option<Key> {
        self.space.next_served(waits)
    }

    /// Replenishes the supply of zeroed extents.
    #[inline]
    pub(crate) fn refill(&mut self, out: &mut Vec<Output>) {
        if self.space.waits_for_records() {
            self.journal.request_durable(self.journal.last());
        }
        self.space.zero_ahead(self.now, &mut self.ios, out);
    }

    /// See [`WriteOut::pump`].
    #[inline]
    pub(crate) fn write_out(
        &mut self,
        owner: impl Fn(Key) -> Option<ReplicaIndex>,
        out: &mut Vec<Output>,
    ) -> Option<Key> {
        self.write_out.pump(owner, &mut self.checksums, &mut self.syncs, &mut self.ios, out)
    }

    /// Writes the pending records as one group, and starts a sync if one is needed.
    #[inline]
    pub(crate) fn persist(&mut self, out: &mut Vec<Output>) {
        self.journal.pump(&mut self.syncs, &mut self.ios, out);
        let needed =
            self.journal.needs_sync() || self.space.needs_sync() || self.redirected.needs_sync();
        if self.syncs.try_begin(needed) {
            self.journal.sync_began();
            self.space.sync_began();
            self.redirected.sync_began();
            out.push(self.ios.sync());
        }
    }
}

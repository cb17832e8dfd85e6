//! The open pool: gets records and data to the disk, in an order that survives a crash at any moment.
//!
//! [`Pool`] is the door to six parts, each with a state of its own: the [`journal`] (state, log, checkpoints), [`space`]
//! (free slots), [`sums`] (checksums), [`settle`] (their way to the disk), [`redirects`] and [`sync`]. Each of its verbs does
//! all that belongs together: data are not written without their checksums, a slot is not reused under a read.
//!
//! It knows no sessions and never calls upwards. A request is a [`Key`] here, handed back when it may go on.
//! An extent is a pool offset and a length, in bytes.

mod io;
mod journal;
mod redirects;
mod rhythm;
mod settle;
mod space;
mod sums;
mod sync;

use std::ops::Range;

use types::plant::{Bug, planted};
use types::{BLOCK, BootId, Buf, Instant, Tag};

use self::io::{DataRead, HeadBlock, InFlight, Io};
pub(crate) use self::io::{EIO, Piece};
use self::journal::{Journal, Wake};
pub(crate) use self::journal::{RecordSeq, Waiter};
use self::redirects::{Redirects, Stage};
use self::settle::Settle;
use self::space::Space;
pub(crate) use self::space::{Claim, Demand, Grant};
pub(crate) use self::sums::Sums;
use self::sync::{SyncWake, Syncs};
use crate::api::{IoId, IoResult, Output, PoolStats};
use crate::format::crcs::BlockCrcs;
use crate::format::layout::{Lsn, Region, ReplicaIndex, Slot, VSlot, Version};
use crate::format::overlay::Fingerprint;
use crate::format::record::Change;
use crate::format::superblock::Superblock;
use crate::slab::Key;
use crate::state::{Overlay, PoolState};

/// What the end of a disk operation means for requests; errors are errno values.
#[derive(Debug)]
pub(crate) enum Completion {
    /// Of one of the writes of [`Pool::write`].
    Write { op: Key, done: Result<(), i32> },
    /// Of [`Pool::read`].
    Read { op: Key, at: u32, verdict: Verdict },
    /// Of [`Pool::read_base`].
    MergeRead { piece: Piece, done: Result<Buf, i32> },
    /// Of [`Pool::fill`].
    MergeWrite { piece: Piece, done: Result<(), i32> },
    /// Records or a sync may have got further: ask [`Pool::next_woken`] until it has nobody.
    Progress,
    /// A sync or a write of metadata failed, and so has the pool (R13): end all requests, then [`Pool::abandon`] it.
    Failed(i32),
}

/// What a read found.
#[derive(Debug)]
pub(crate) enum Verdict {
    /// What was written, as far as can be known, and its CRC32C.
    Good(Buf, u32),
    /// The block so many bytes into it is not what was written.
    Mismatch(usize),
    /// The disk's errno.
    Unreadable(i32),
}

#[derive(Debug)]
pub(crate) struct Pool {
    boot: BootId,
    now: Instant,
    /// Errno that failed the pool (R13).
    failed: Option<i32>,
    journal: Journal,
    space: Space,
    sums: Sums,
    settle: Settle,
    syncs: Syncs,
    redirects: Redirects,
    ios: InFlight,
}

/// What can be seen of it.
impl Pool {
    /// Behind a fresh checkpoint of `state`, which `superblock` names and whose log begins with `first`.
    pub(crate) fn new(
        superblock: Superblock,
        state: PoolState,
        first: Lsn,
        sums: Sums,
        boot: BootId,
        preallocated: bool,
    ) -> Self {
        let mut syncs = Syncs::default();
        state.replicas().for_each(|(index, _)| syncs.add_replica(index));
        Self {
            boot,
            now: Instant::default(),
            failed: (superblock.failed != 0).then_some(superblock.failed),
            space: Space::new(&state, preallocated),
            journal: Journal::new(superblock, state, first),
            sums,
            settle: Settle::default(),
            redirects: Redirects::default(),
            syncs,
            ios: InFlight::default(),
        }
    }

    /// Of the host (R9).
    pub(crate) fn boot(&self) -> BootId {
        self.boot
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

    pub(crate) fn space(&self) -> &Space {
        &self.space
    }

    /// The errno that failed the pool.
    pub(crate) fn failed(&self) -> Option<i32> {
        self.failed
    }

    /// Why a replica, or its pool, is failed for good (R13).
    pub(crate) fn failure(&self, index: ReplicaIndex) -> Option<String> {
        self.failed.or(self.state()[index].attrs().failed).map(failure_text)
    }

    /// Whether the checksum of the block at this pool offset is known.
    pub(crate) fn verifies(&self, offset: u64) -> bool {
        self.sums.knows(offset)
    }

    /// All numbers but those of requests.
    pub(crate) fn stats(&self) -> PoolStats {
        let parts = self.journal.stats(self.space.stats());
        PoolStats { syncs: self.syncs.ended(), failed: self.failed.is_some(), ..parts }
    }
}

/// Records, and waiting for stable storage.
impl Pool {
    /// Changes durable state: in memory now, on the disk by a record.
    pub(crate) fn commit(&mut self, index: ReplicaIndex, change: &Change) -> RecordSeq {
        let (record, freed) = self.journal.commit(index, change);
        match change {
            Change::Create { .. } => {
                self.sums.add_replica(index);
                self.syncs.add_replica(index);
            }
            Change::Delete => {
                self.sums.remove_replica(index);
                self.syncs.remove_replica(index);
            }
            _ => {}
        }
        if planted(Bug::ReuseBeforeUnmapped) {
            for slot in freed {
                self.sums.free(slot);
                self.space.put_back(slot);
            }
        } else if !freed.is_empty() {
            self.space.unmapping(freed.len());
            // Not before: if the record were lost the owner would be back, and needs them.
            self.journal.when_durable(record, Wake::Release(freed));
        }
        record
    }

    /// Marks a replica as in use (R9); returns the record that must be durable before any of its data.
    pub(crate) fn mark_in_use(&mut self, index: ReplicaIndex) -> RecordSeq {
        let boot = self.boot;
        if self.state()[index].attrs().in_use != Some(boot) && !planted(Bug::NoInUseMark) {
            self.commit(index, &Change::InUse { boot });
        }
        self.journal.gate(index)
    }

    /// Tags those of `regions` that have a lower tag (R17); returns the record that must be durable before data is
    /// written to any of them.
    pub(crate) fn tag(&mut self, index: ReplicaIndex, regions: Range<u32>, tag: Tag) -> RecordSeq {
        let mut at = regions.start;
        while at < regions.end {
            let state = &self.state()[index];
            let lower = (at..regions.end).take_while(|at| state.tag(Region(*at)) < tag);
            let count = lower.count() as u32;
            if count > 0 {
                self.commit(index, &Change::Tag { tag, first: Region(at), count });
            }
            at += count.max(1);
        }
        self.journal.last_tag(index, regions)
    }

    /// The last record that maps one of `pieces` and is perhaps not written yet.
    pub(crate) fn last_map(&mut self, index: ReplicaIndex, pieces: Range<u32>) -> RecordSeq {
        self.journal.last_map(index, pieces)
    }

    /// Makes `record` durable soon, though nobody waits for it.
    pub(crate) fn hurry(&mut self, record: RecordSeq) {
        self.journal.want(record);
    }

    /// Whether `record` is durable. If not, it will be soon, and `waiter` is woken then.
    pub(crate) fn poll_durable(&mut self, record: RecordSeq, waiter: Waiter) -> bool {
        let durable = self.journal.is_durable(record);
        if !durable {
            self.journal.want(record);
            self.journal.when_durable(record, Wake::Waiter(waiter));
        }
        durable
    }

    /// Wakes `op` when `record` is written, unless it is already.
    pub(crate) fn when_written(&mut self, record: RecordSeq, op: Key) {
        if !self.journal.is_written(record) {
            self.journal.when_written(record, Wake::Waiter(Waiter::Op(op)));
        }
    }

    /// A request that changed the replica has finished: its next flush needs a sync (R29).
    pub(crate) fn write_finished(&mut self, index: ReplicaIndex) {
        self.syncs.write_finished(index);
    }

    /// Lets the next flush of the replica be foreseen.
    pub(crate) fn flush_arrived(&mut self, index: ReplicaIndex) {
        self.syncs.flush_arrived(index);
    }

    /// Whether all finished writes of a replica are durable.
    pub(crate) fn is_synced(&self, index: ReplicaIndex) -> bool {
        !self.syncs.is_needed(index)
    }

    /// The same; if not, `op` is woken when they are.
    pub(crate) fn poll_synced(&mut self, index: ReplicaIndex, op: Key) -> bool {
        let synced = self.is_synced(index);
        if !synced {
            self.syncs.cover(index, op);
        }
        synced
    }

    /// Wakes `op` when the data and the checksums of its replica are durable.
    pub(crate) fn when_settled(&mut self, op: Key) {
        self.settle.enqueue(op);
    }
}

/// Slots and data.
impl Pool {
    /// Asks for slots; [`Self::next_served`] wakes who has to wait.
    pub(crate) fn claim(&mut self, claim: Claim, out: &mut Vec<Output>) -> Grant {
        self.space.claim(claim, self.journal.state(), self.now, out)
    }

    /// Gives those of `pieces` that have no slot, or a shared one, a slot that was granted.
    pub(crate) fn allocate(&mut self, index: ReplicaIndex, pieces: Range<u32>) {
        for vslot in pieces.map(VSlot) {
            let versions = self.state()[index].versions();
            if !versions.needs_slot(vslot) {
                continue;
            }
            if let Some(base) = versions.slot(vslot) {
                let Some(slot) = self.space.take_for_overlay() else { return };
                self.sums.copy(index, base, slot);
                self.commit(index, &Change::Overlaid { vslot, slot });
            } else {
                let Some(slot) = self.space.take() else { return };
                self.sums.allocate(index, slot);
                self.commit(index, &Change::Map { vslot, slot });
            }
        }
    }

    /// Submits `data` for volume offset `offset`, whose pieces are all allocated; neighbouring slots in one write.
    /// `crcs` are those of `data`. Returns the number of writes.
    pub(crate) fn write(
        &mut self,
        op: Key,
        index: ReplicaIndex,
        offset: u64,
        data: &Buf,
        crcs: &BlockCrcs,
        out: &mut Vec<Output>,
    ) -> u32 {
        self.redirect(index, offset, data, crcs);
        let all = data.len() as u64;
        let (mut done, mut writes) = (0, 0);
        while done < all
            && let Some((at, len)) = self.state().extent(index, None, offset + done, all - done)
        {
            let data = data.slice(done as usize..(done + len) as usize);
            self.space.pin((at, len));
            self.sums.write_begins(at, len);
            let of = (index, offset + done);
            let io = Io::Write { op, offset: at, crcs: crcs.part(done..done + len), of };
            out.push(self.ios.write(io, at, data));
            done += len;
            writes += 1;
        }
        writes
    }

    /// Reads and verifies `extent`, which is `at` bytes into request `op`. What cannot be judged, because a write to the
    /// same block fell into the read, is read again up to `retries` times.
    pub(crate) fn read(&mut self, op: Key, at: u32, extent: (u64, u64), retries: u32) -> Output {
        self.space.pin(extent);
        let read = DataRead { op, at, extent, began: self.sums.clock(), retries };
        self.ios.read(Io::Read(read), extent)
    }

    /// Where to read: see [`PoolState::extent`].
    pub(crate) fn extent(
        &self,
        index: ReplicaIndex,
        version: Option<Version>,
        offset: u64,
        len: u64,
    ) -> Option<(u64, u64)> {
        self.state().extent_without(index, version, (offset, len), |block| {
            version.is_none() && self.redirects.is_arriving((index, block))
        })
    }
}

/// Overlays.
impl Pool {
    fn blocks(
        &self,
        index: ReplicaIndex,
        bytes: Range<u64>,
    ) -> impl Iterator<Item = HeadBlock> + use<> {
        self.state().layout().vblocks(bytes).map(move |block| (index, block))
    }

    /// Whether what was redirected of these bytes of a replica may be written again. If not, `op` is woken later.
    pub(crate) fn poll_confirmed(
        &mut self,
        index: ReplicaIndex,
        bytes: Range<u64>,
        op: Key,
    ) -> bool {
        let last = self.redirects.stages(self.blocks(index, bytes)).try_fold(
            RecordSeq::NONE,
            |last, stage| match stage {
                Stage::Confirmed(record) => Some(last.max(record)),
                _ => None,
            },
        );
        if last.is_none() {
            self.redirects.wait(op);
        }
        last.is_some_and(|record| self.poll_durable(record, Waiter::Op(op)))
    }

    /// Likewise, whether so many more `blocks` may be redirected.
    pub(crate) fn poll_redirects(&mut self, blocks: usize, op: Key) -> bool {
        let room = self.redirects.has_room(blocks);
        if !room {
            self.redirects.wait(op);
        }
        room
    }

    /// Records those blocks of `data`, for volume offset `offset`, that go into holes.
    fn redirect(&mut self, index: ReplicaIndex, offset: u64, data: &Buf, crcs: &BlockCrcs) {
        if self.state().overlays() == 0 {
            return;
        }
        for (bytes, (at, crc)) in data.as_slice().chunks_exact(BLOCK as usize).zip(crcs.at(offset))
        {
            let block = self.state().layout().vblock_at(at);
            if self.state()[index].versions().is_hole(block) {
                let fingerprint = Fingerprint::of(bytes, crc);
                self.commit(index, &Change::Redirected { block, fingerprint });
                self.redirects.begin((index, block));
            }
        }
    }

    /// A sync has ended. These records come before that of any era or snapshot that waited for it.
    fn confirm(&mut self) {
        for (index, block) in self.redirects.sync_ended(|record| self.journal.is_durable(record)) {
            // Its piece may have been discarded, or its replica deleted.
            let replica = self.state().replica(index);
            if replica.is_some_and(|of| of.versions().is_unconfirmed(block)) {
                self.commit(index, &Change::Confirmed { block });
                let versions = self.state()[index].versions();
                if versions.is_confirmed(block.vslot)
                    && let Some(overlay) = versions.head_overlay(block.vslot)
                    && overlay.present.holes(self.state().layout().slot_blocks()).next().is_none()
                {
                    self.commit_merge(index, &overlay);
                }
            }
            self.redirects.confirmed((index, block), self.journal.last());
        }
    }

    /// Whether data are on their way into holes of a piece.
    pub(crate) fn is_arriving(&self, (index, vslot): Piece) -> bool {
        self.redirects.is_arriving_in(index, vslot)
    }

    /// Reads `extent` as it is, for a merge with the base `from`.
    pub(crate) fn read_base(&mut self, piece: Piece, from: Slot, extent: (u64, u64)) -> Output {
        self.space.pin(self.state().layout().extent(from));
        self.ios.read(Io::MergeRead { piece, from, len: extent.1 }, extent)
    }

    /// Fills holes of the overlay `to`, from so many bytes `within` it on.
    pub(crate) fn fill(&mut self, piece: Piece, to: Slot, within: u64, data: Buf) -> Output {
        let extent = self.state().layout().extent(to);
        self.space.pin(extent);
        self.ios.write(Io::MergeWrite { piece, to }, extent.0 + within, data)
    }

    /// Wakes [`Waiter::Merges`] after a sync that begins later.
    pub(crate) fn sync_merges(&mut self) {
        self.syncs.wait(SyncWake::Merges);
    }

    /// All blocks of an overlay are durable.
    pub(crate) fn commit_merge(&mut self, index: ReplicaIndex, overlay: &Overlay) {
        self.sums.inherit(index, overlay);
        self.commit(index, &Change::Merged { vslot: overlay.vslot, born: overlay.born });
    }
}

/// What drives it, in the order of a step. `owner` names the replica of a request that is still there.
///
/// Most steps leave nothing to do for most of these: they are inlined, down to the part that finds that out.
impl Pool {
    /// Time never goes back.
    pub(crate) fn set_time(&mut self, now: Instant) {
        self.now = self.now.max(now);
    }

    /// A disk operation ended. `None` if that concerns no request.
    #[inline]
    pub(crate) fn complete(
        &mut self,
        id: IoId,
        result: IoResult,
        owner: impl Fn(Key) -> Option<ReplicaIndex>,
        out: &mut Vec<Output>,
    ) -> Option<Completion> {
        let (done, buf) = match result {
            IoResult::Read(Ok(buf)) => (Ok(()), Some(buf)),
            IoResult::Read(Err(errno)) => (Err(errno), None),
            IoResult::Done(done) => (done, None),
        };
        match self.ios.end(id)? {
            Io::Write { op, offset, crcs, of: (index, at) } => {
                self.redirects.write_ended(self.blocks(index, at..at + crcs.bytes()));
                self.space.unpin((offset, crcs.bytes()), &mut self.sums);
                if done.is_ok() {
                    self.sums.write_ended(owner(op)?, offset, &crcs);
                }
                Some(Completion::Write { op, done })
            }
            Io::Read(read) => {
                let DataRead { op, at, extent, retries, .. } = read;
                let owner = owner(op);
                if owner.is_some()
                    && retries > 0
                    && buf.as_ref().is_some_and(|buf| self.doubts(&read, buf))
                {
                    let again = DataRead { began: self.sums.clock(), retries: retries - 1, ..read };
                    out.push(self.ios.read(Io::Read(again), extent));
                    return None;
                }
                // Judged first: a slot that was released meanwhile loses its checksums with its last pin.
                let verdict =
                    owner.map(|owner| self.judge(owner, &read, whole(done, buf, extent.1)));
                self.space.unpin(extent, &mut self.sums);
                Some(Completion::Read { op, at, verdict: verdict? })
            }
            Io::MergeRead { piece, from, len } => {
                self.space.unpin(self.state().layout().extent(from), &mut self.sums);
                Some(Completion::MergeRead { piece, done: whole(done, buf, len) })
            }
            Io::MergeWrite { piece, to } => {
                self.space.unpin(self.state().layout().extent(to), &mut self.sums);
                Some(Completion::MergeWrite { piece, done })
            }
            _ if self.failed.is_some() => None,
            io => Some(self.complete_own(&io, done, out)),
        }
    }

    /// An operation ended that the pool did for itself.
    fn complete_own(
        &mut self,
        io: &Io,
        done: Result<(), i32>,
        out: &mut Vec<Output>,
    ) -> Completion {
        match (io, done) {
            (&Io::Zero { first, count, by_write }, _) => {
                self.space.zero_ended(first, count, by_write, done, self.now, out);
            }
            (Io::Sync, Err(_)) if planted(Bug::RetrySync) => out.push(self.ios.sync()),
            (_, Err(errno)) => {
                self.failed = Some(errno);
                return Completion::Failed(errno);
            }
            (Io::Sync, Ok(())) => {
                self.syncs.end();
                self.journal.sync_ended();
                self.space.sync_ended();
                self.confirm();
            }
            (Io::Page, Ok(())) => self.settle.page_written(),
            (_, Ok(())) => self.journal.written(io, &mut self.ios, out),
        }
        Completion::Progress
    }

    fn doubts(&self, read: &DataRead, found: &Buf) -> bool {
        self.sums.doubts(read.extent.0, found.as_slice(), read.began, |at| self.ios.is_writing(at))
    }

    /// Verifies what was read, and learns the checksums that were not known.
    fn judge(&mut self, owner: ReplicaIndex, read: &DataRead, done: Result<Buf, i32>) -> Verdict {
        let buf = match done {
            Ok(buf) => buf,
            Err(errno) => return Verdict::Unreadable(errno),
        };
        let (offset, data) = (read.extent.0, buf.as_slice());
        let crcs = BlockCrcs::of(data);
        match self.sums.verify(offset, data, &crcs, read.began) {
            Ok(true) => {}
            Ok(false) => self.sums.learn(owner, offset, &crcs, read.began),
            Err(within) => return Verdict::Mismatch(within),
        }
        Verdict::Good(buf, crcs.whole())
    }

    /// The next one who need not wait any more: first those who waited for a sync, then those who waited for records.
    pub(crate) fn next_woken(&mut self, out: &mut Vec<Output>) -> Option<Waiter> {
        while let Some(wake) = self.syncs.next_woken() {
            match wake {
                SyncWake::Op(op) => return Some(Waiter::Op(op)),
                SyncWake::Settle => {
                    if let Some(op) = self.settle.synced() {
                        return Some(Waiter::Op(op));
                    }
                }
                SyncWake::Merges => return Some(Waiter::Merges),
                SyncWake::Checkpoint => out.push(self.journal.checkpoint_synced(&mut self.ios)),
            }
        }
        if let Some(op) = self.redirects.next_woken() {
            return Some(Waiter::Op(op));
        }
        loop {
            match self.journal.next_woken()? {
                Wake::Waiter(waiter) => return Some(waiter),
                Wake::Release(slots) => self.space.unmapped(slots),
            }
        }
    }

    /// The last that a failed pool does: see [`Journal::abandon`].
    pub(crate) fn abandon(&mut self, errno: i32, out: &mut Vec<Output>) {
        self.journal.abandon(errno, &mut self.ios, out);
    }

    /// See [`Space::reclaim`].
    #[inline]
    pub(crate) fn reclaim(&mut self, out: &mut Vec<Output>) {
        self.space.reclaim(self.now, &mut self.sums, out);
    }

    /// See [`Space::next_served`].
    #[inline]
    pub(crate) fn next_served(&mut self, waits: impl Fn(Key) -> bool) -> Option<Key> {
        self.space.next_served(waits)
    }

    /// Sees to it that there will be ready slots.
    #[inline]
    pub(crate) fn refill(&mut self, out: &mut Vec<Output>) {
        if self.space.waits_for_records() {
            self.journal.want(self.journal.last());
        }
        self.space.zero_ahead(self.now, &mut self.ios, out);
    }

    /// See [`Settle::pump`].
    #[inline]
    pub(crate) fn settle(
        &mut self,
        owner: impl Fn(Key) -> Option<ReplicaIndex>,
        out: &mut Vec<Output>,
    ) -> Option<Key> {
        self.settle.pump(owner, &mut self.sums, &mut self.syncs, &mut self.ios, out)
    }

    /// Writes the records that wait as one group, and begins a sync if anybody needs one.
    #[inline]
    pub(crate) fn persist(&mut self, out: &mut Vec<Output>) {
        self.journal.pump(&mut self.syncs, &mut self.ios, out);
        let wanted =
            self.journal.needs_sync() || self.space.needs_sync() || self.redirects.needs_sync();
        if self.syncs.try_begin(wanted) {
            self.journal.sync_began();
            self.space.sync_began();
            self.redirects.sync_began();
            out.push(self.ios.sync());
        }
    }
}

/// The `len` bytes of a read. A short or missing buffer breaks the contract of [`IoResult`].
fn whole(done: Result<(), i32>, buf: Option<Buf>, len: u64) -> Result<Buf, i32> {
    done.and_then(|()| buf.filter(|buf| buf.len() as u64 == len).ok_or(EIO))
}

/// A permanent failure in words (R13).
pub(crate) fn failure_text(errno: i32) -> String {
    format!("a write or sync failed with errno {errno}")
}

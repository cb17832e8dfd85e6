//! Merges redirect extents with their bases in the background
//! (docs/internals/decisions/redirect-on-write.md).
//!
//! ```text
//! sleep ──▶ read the bases ──▶ fill the holes ──▶ checksum write-out and sync ──▶ log `Merged`
//! ```
//!
//! Holes are never read, so a merge has no visible effect before its record, and the record does
//! not change any content. A merge therefore needs no write-intent record, session or free extent,
//! and can be aborted at any point.
//!
//! An unreadable block of a base is marked as lost in the redirect extent.
//! Reads of it keep failing until it is rewritten, or repaired from another replica.
//!
//! Merging a sparse extent fills its holes with zeros. That happens only if the pool has too many,
//! or if a writer had to wait in it (docs/internals/decisions/redirect-on-write.md).
//!
//! A *copy-back* is a merge in the other direction (docs/internals/decisions/redirect-on-write.md):
//!
//! ```text
//! wait ──▶ read the extent's blocks ──▶ write them to the base ──▶ write-out and sync ──▶ log `CopiedBack`
//! ```
//!
//! It overwrites only blocks that the redirect extent hides, so it can be aborted at any point too. It first
//! waits until no crash can bring back another user of the base, and until their reads have ended.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

use types::plant::{Bug, planted};
use types::{BLOCK, Buf, BufMut, Instant, REGION};
use wire::{Reply, WireError};

use super::backlog::{Backlog, Direction, Goal, is_too_sparse};
use super::sessions::Sessions;
use crate::api::{Event, Output, PoolStats};
use crate::format::layout::{FamilyIndex, LogicalExtent, MAX_SPARSE, PhysicalExtent, ReplicaIndex};
use crate::format::lost::{mark_lost, relocate};
use crate::format::record::Change;
use crate::format::span::Span;
use crate::pool::{Demand, DiskData, FamilyExtent, Pool, RecordSeq};
use crate::slab::Key;
use crate::state::{Family, RedirectExtent};

/// The longest delay between rounds. It also applies before the first round, since writes may still
/// fill the holes.
const MAX_DELAY: Duration = Duration::from_secs(1);
/// While the pool is in use, the delay is this multiple of the last round's duration.
const DELAY_FACTOR: u32 = 19;
/// The multiple that applies while merges are urgent.
const URGENT_DELAY_FACTOR: u32 = 3;

/// The merge of one redirect extent.
#[derive(Debug)]
struct Merge {
    /// `None` if the merge was aborted, and only waits for its I/O.
    physical: Option<PhysicalExtent>,
    direction: Direction,
    stage: Stage,
    /// The volume offset of the first block that could not be read.
    damage: Option<u64>,
}

impl Merge {
    /// The redirect extent, unless the merge was aborted or has become impossible.
    fn find(&self, pool: &Pool, (index, logical): FamilyExtent) -> Option<RedirectExtent> {
        let family = pool.state().family(index)?;
        let redirect = family.redirect(logical, self.physical?)?;
        (self.direction == Direction::Forward || family.can_copy_back(&redirect))
            .then_some(redirect)
    }
}

/// The progress of a merge. Only a copy-back waits, and the merge of a sparse extent reads nothing.
#[derive(Debug)]
enum Stage {
    /// A copy-back waits for [`Merges::record`] and [`Merges::readers`].
    Waiting,
    Reading,
    /// This many disk writes are in flight.
    Filling {
        writes: u32,
    },
    /// It waits for the rest of the round, with which it shares the sync.
    Filled,
    /// The round's sync is in progress. Afterwards the merge is logged, or is `Filled` again.
    Syncing,
}

/// Whether a round of merges is running, scheduled, or neither.
#[derive(Clone, Copy, Debug, Default)]
enum Pace {
    #[default]
    Idle,
    Sleeping {
        until: Instant,
    },
    Working {
        since: Instant,
    },
}

#[derive(Debug, Default)]
pub(super) struct Merges {
    /// The merges in progress. The next round begins only when all of them have ended.
    round: BTreeMap<FamilyExtent, Merge>,
    pace: Pace,
    /// Data was read or written since the last round ended.
    in_use: bool,
    backlog: Backlog,
    /// The newest record when the round's copy-backs were chosen.
    record: RecordSeq,
    /// The reads and repairs that were in flight then.
    readers: Vec<Key>,
    /// Requests that wait because the pool has reached its limit of redirect or sparse extents.
    over_limit: Vec<Key>,
    /// Requests that wait because holes are being filled.
    blocked: Vec<Key>,
    /// Requests whose wait is over, for [`Self::next_woken`].
    woken: VecDeque<Key>,
    merged: u64,
    copied_back: u64,
}

/// The replica that the records and events of a merge name. If a head can write to the extent, it is
/// that head's, so that its writes into the former holes wait for the record.
fn user(family: &Family, of: &RedirectExtent) -> ReplicaIndex {
    family.user(of.logical, of.physical).unwrap_or_else(|| family.representative())
}

/// The interface to other requests.
impl Merges {
    /// Must be called once, when the pool has been opened.
    pub(super) fn start(&mut self, pool: &Pool) {
        self.backlog = Backlog::of(pool);
    }

    pub(super) fn stats(&self, pool: &Pool, others: PoolStats) -> PoolStats {
        PoolStats {
            merged_extents: self.merged,
            copied_back_extents: self.copied_back,
            merging: !self.round.is_empty() || self.backlog.is_due(pool),
            ..others
        }
    }

    /// Whether merges are about to free extents.
    pub(super) fn is_freeing(&self) -> bool {
        self.backlog.is_wasteful()
    }

    pub(super) fn note_use(&mut self) {
        self.in_use = true;
    }

    /// Merges this extent with priority.
    pub(super) fn prioritize(&mut self, pool: &Pool, extent: FamilyExtent) {
        self.backlog.add_awaited(pool, extent);
    }

    /// Returns whether holes of this extent may be written. They may not while a merge is filling
    /// them, because its old data could land on top of the new data. `op` is then woken later.
    pub(super) fn poll_holes(&mut self, extent: FamilyExtent, op: Key) -> bool {
        let filling =
            matches!(self.round.get(&extent), Some(Merge { stage: Stage::Filling { .. }, .. }));
        if filling {
            self.blocked.push(op);
        }
        !filling
    }

    /// Aborts the merges of extents in `range` that have been discarded. Must be called before the
    /// range is mapped again: it can get the same physical extent as before,
    /// whose merge would then declare the new one's holes filled (R23).
    pub(super) fn abort_discarded(&mut self, pool: &Pool, index: FamilyIndex, range: Range<u32>) {
        let range = (index, LogicalExtent(range.start))..(index, LogicalExtent(range.end));
        for (extent, merge) in self.round.range_mut(range) {
            if merge.find(pool, *extent).is_none() {
                merge.physical = None;
            }
        }
    }

    /// Aborts the copy-backs in the region of volume offset `offset`, where a request may repair a block or
    /// learn its checksum. They could otherwise undo that.
    pub(super) fn abort_copy_backs(&mut self, pool: &Pool, index: FamilyIndex, offset: u64) {
        for (&(family, logical), merge) in &mut self.round {
            let region = u64::from(pool.state().layout().region_of(logical).0);
            if merge.direction == Direction::Back && family == index && region == offset / REGION {
                merge.physical = None;
            }
        }
    }

    /// Returns whether the pool may have the redirect and sparse extents that `demand` adds. If not,
    /// wakes `op` later.
    pub(super) fn poll_limits(&mut self, pool: &Pool, demand: Demand, op: Key) -> bool {
        let state = pool.state();
        let redirects = demand.redirects as usize;
        let sparse = if is_too_sparse(pool) { demand.unmapped as usize } else { 0 };
        let fits = state.redirects() + redirects <= state.layout().max_redirects()
            && state.sparse() + sparse <= MAX_SPARSE;
        // First come, first served. Otherwise small writes would use up what each round frees, and
        // starve a larger write.
        let admitted = fits && (redirects + sparse == 0 || self.over_limit.is_empty());
        if !admitted {
            self.over_limit.push(op);
        }
        admitted
    }

    pub(super) fn next_woken(&mut self) -> Option<Key> {
        self.woken.pop_front()
    }

    /// When the next round is due.
    pub(super) fn timer(&self) -> Option<Instant> {
        if let Pace::Sleeping { until } = self.pace { Some(until) } else { None }
    }
}

/// Running a round.
impl Merges {
    /// Ends the round if all its merges are done.
    #[inline]
    pub(super) fn end_round(&mut self, pool: &Pool, out: &mut Vec<Output>) {
        if let Pace::Working { since } = self.pace
            && self.round.is_empty()
        {
            let was_in_use = std::mem::take(&mut self.in_use);
            // Merges that disturb no request run back to back.
            let times = if !was_in_use {
                0
            } else if self.backlog.is_urgent() {
                URGENT_DELAY_FACTOR
            } else {
                DELAY_FACTOR
            };
            self.sleep(pool, (pool.now().since(since) * times).min(MAX_DELAY), out);
            self.woken.extend(self.over_limit.drain(..));
        } else if !self.over_limit.is_empty()
            && pool.state().redirects() == 0
            && !is_too_sparse(pool)
        {
            // A discard has freed the extents to merge, so no round will wake these requests.
            self.woken.extend(self.over_limit.drain(..));
        }
    }

    fn sleep(&mut self, pool: &Pool, time: Duration, out: &mut Vec<Output>) {
        let until = pool.now().after(time);
        self.pace = Pace::Sleeping { until };
        if !time.is_zero() {
            out.push(Output::Timer(until));
        }
    }

    /// Starts the next round if it is due, or requests the sync of the current one.
    #[inline]
    pub(super) fn pump(&mut self, pool: &mut Pool, sessions: &mut Sessions, out: &mut Vec<Output>) {
        self.backlog.update(pool);
        if self.round.is_empty() {
            self.schedule_round(pool, sessions, out);
        }
        self.sync_if_filled(pool);
    }

    /// Begins a round if a request waits for one or the delay is over. Otherwise starts the delay, if
    /// there is work.
    #[inline]
    fn schedule_round(&mut self, pool: &mut Pool, sessions: &mut Sessions, out: &mut Vec<Output>) {
        let idle = matches!(self.pace, Pace::Idle);
        let has_work = self.backlog.has_background_work(pool);
        let space_is_awaited = self.is_freeing() && pool.space().has_postponed();
        let only_writers_wait = idle && self.backlog.is_awaited() && !has_work;
        let awaited = !self.over_limit.is_empty() || space_is_awaited || only_writers_wait;
        if awaited || self.timer().is_some_and(|at| at <= pool.now()) {
            self.begin_round(pool, sessions, out);
        } else if idle && has_work {
            self.sleep(pool, MAX_DELAY, out);
        }
    }

    /// Requests the round's sync once all its merges have written their data.
    #[inline]
    fn sync_if_filled(&mut self, pool: &mut Pool) {
        // A sync cannot confirm blocks that are still arriving.
        if self.round.keys().any(|extent| !pool.is_arriving(*extent))
            && self.round.values().all(|merge| matches!(merge.stage, Stage::Filled))
        {
            for merge in self.round.values_mut() {
                merge.stage = Stage::Syncing;
            }
            pool.sync_merges();
        }
    }

    /// Chooses the merges of a round and starts them. If there are none, the requests that wait for the
    /// pool's limits are failed.
    fn begin_round(&mut self, pool: &mut Pool, sessions: &mut Sessions, out: &mut Vec<Output>) {
        let layout = *pool.state().layout();
        let others = if self.over_limit.is_empty() { Goal::Needed } else { Goal::All };
        for (extent, (redirect, direction)) in self.backlog.choose(pool, others) {
            let stage = if direction == Direction::Back {
                Stage::Waiting
            } else if let Some(base) = redirect.base {
                pool.read_source(extent, base, layout.span(base), out);
                Stage::Reading
            } else {
                fill(pool, extent, &redirect, &Buf::zeroed(layout.extent_size as usize), out)
            };
            self.round.insert(
                extent,
                Merge { physical: Some(redirect.physical), direction, stage, damage: None },
            );
        }
        if self.round.values().any(|merge| merge.direction == Direction::Back) {
            self.record = pool.journal().last();
            self.readers = sessions.readers();
            pool.request_durable(self.record);
            self.advance_copy_backs(pool, sessions, out);
        }
        self.pace = Pace::Working { since: pool.now() };
        if self.round.is_empty() {
            self.pace = Pace::Idle;
            self.refuse(pool, sessions, &WireError::NoSpace, out);
            if self.backlog.is_awaited() || self.backlog.has_background_work(pool) {
                // The next step examines more of the backlog.
                self.pace = Pace::Sleeping { until: pool.now() };
                out.push(Output::Timer(pool.now()));
            }
        }
    }

    /// Starts the copy-backs whose wait is over, and aborts those whose extent has become writable. It must
    /// be called in every step, because a later snapshot would hide that the extent has changed.
    #[inline]
    pub(super) fn advance_copy_backs(
        &mut self,
        pool: &mut Pool,
        sessions: &Sessions,
        out: &mut Vec<Output>,
    ) {
        if self.round.is_empty() {
            return;
        }
        while self.readers.last().is_some_and(|reader| sessions.op(*reader).is_none()) {
            self.readers.pop();
        }
        let is_durable =
            pool.journal().is_durable(self.record) || planted(Bug::CopyBackBeforeUnshared);
        let may_start = is_durable && self.readers.is_empty();
        self.round.retain(|extent, merge| {
            if merge.direction == Direction::Forward {
                return true;
            }
            let is_waiting = matches!(merge.stage, Stage::Waiting);
            let Some(redirect) = merge.find(pool, *extent) else {
                merge.physical = None;
                // A merge that has begun stays in the round until its I/O has ended.
                return !is_waiting;
            };
            if is_waiting && may_start {
                pool.read_source(*extent, redirect.physical, written_span(pool, &redirect), out);
                merge.stage = Stage::Reading;
            }
            true
        });
    }

    /// Fails the requests that wait for a merge, because none can succeed.
    fn refuse(
        &mut self,
        pool: &mut Pool,
        sessions: &mut Sessions,
        error: &WireError,
        out: &mut Vec<Output>,
    ) {
        for key in self.over_limit.drain(..) {
            if sessions.is_waiting(key) {
                sessions.finish(pool, key, Reply::Failed(error.clone()), out);
            }
        }
    }

    /// Writes the `source` data that a merge has read. A merge that was aborted meanwhile leaves the round.
    pub(super) fn read_ended(
        &mut self,
        pool: &mut Pool,
        extent: FamilyExtent,
        source: DiskData,
        out: &mut Vec<Output>,
    ) {
        let Some(merge) = self.round.remove(&extent) else { return };
        let Some(redirect @ RedirectExtent { base: Some(base), .. }) = merge.find(pool, extent)
        else {
            return;
        };
        let Stage::Reading = merge.stage else { return };
        let layout = *pool.state().layout();
        let start = match merge.direction {
            Direction::Forward => layout.span(base).offset,
            Direction::Back => written_span(pool, &redirect).offset,
        };
        let damage = report_damage(pool, extent, &redirect, &source, start, out);
        // The data is not verified here. The copy inherits the source's checksums, so
        // a later read detects any corruption. As for all data, the exception is a power loss
        // while the region is in an open era (see `ChecksumTable`).
        let data = with_markers(pool, source, start);
        let stage = if merge.direction == Direction::Back {
            copy_back(pool, extent, &redirect, base, data, out)
        } else {
            let to = layout.extent_offset(redirect.physical);
            let data = without_holes(pool, extent.0, &redirect, data);
            let data = relocate(data, pool.secret(), start, to);
            fill(pool, extent, &redirect, &data, out)
        };
        self.round.insert(extent, Merge { stage, damage, ..merge });
    }

    /// A write of a merge ended.
    pub(super) fn write_ended(&mut self, extent: FamilyExtent) {
        let Some(Merge { stage, .. }) = self.round.get_mut(&extent) else { return };
        if let Stage::Filling { writes: writes @ 2.. } = stage {
            *writes -= 1;
        } else {
            *stage = Stage::Filled;
            self.woken.extend(self.blocked.drain(..));
        }
    }

    /// The round's sync has ended. An extent that still has unconfirmed blocks waits for another
    /// sync. This terminates, because each such block uses up a hole.
    pub(super) fn synced(&mut self, pool: &mut Pool) {
        self.round.retain(|extent, merge| {
            let Some(redirect) = merge.find(pool, *extent) else { return false };
            let Some(family) = pool.state().family(extent.0) else { return false };
            let confirmed = family.is_confirmed(&redirect);
            if confirmed {
                let index = user(family, &redirect);
                if merge.direction == Direction::Back {
                    let RedirectExtent { logical, physical, .. } = redirect;
                    pool.commit(index, &Change::CopiedBack { logical, physical });
                    self.copied_back += 1;
                } else {
                    pool.commit_merge(index, &redirect);
                }
                self.merged += 1;
                // A repair before this point could have missed the copy.
                if let Some(offset) = merge.damage {
                    pool.suspect(index, offset);
                }
            }
            merge.stage = Stage::Filled;
            !confirmed
        });
    }
}

/// Reports the first unreadable block of `source`, which was read at pool offset `start`. Returns its
/// volume offset.
fn report_damage(
    pool: &Pool,
    (index, logical): FamilyExtent,
    redirect: &RedirectExtent,
    source: &DiskData,
    start: u64,
    out: &mut Vec<Output>,
) -> Option<u64> {
    let bad = source.unreadable.first()?;
    let family = pool.state().family(index)?;
    let replica = pool.state()[user(family, redirect)].attrs().replica;
    let layout = pool.state().layout();
    let (_, start_in_extent) = layout.physical_at(start);
    let offset = u64::from(logical.0) * layout.extent_size + start_in_extent + bad.within;
    out.push(Output::Event(Event::ReadError { replica, offset, errno: bad.errno }));
    Some(offset)
}

/// The data that were read at pool offset `start`, with the marker of a lost block for each unreadable one.
fn with_markers(pool: &Pool, source: DiskData, start: u64) -> Buf {
    if source.unreadable.is_empty() {
        return source.data;
    }
    let mut data = BufMut::copy_of(source.data.as_slice());
    for bad in &source.unreadable {
        let block = &mut data.as_mut_slice()[bad.within as usize..][..BLOCK as usize];
        mark_lost(block, pool.secret(), start + bad.within);
    }
    data.freeze()
}

/// Returns `base` with zeros in its own holes, where the disk has a previous owner's data (R23).
fn without_holes(pool: &Pool, index: FamilyIndex, of: &RedirectExtent, base: Buf) -> Buf {
    let Some(present) = pool.state().family(index).and_then(|family| family.sparse_base(of)) else {
        return base;
    };
    let mut data = BufMut::copy_of(base.as_slice());
    let block = BLOCK as usize;
    for hole in present.holes(base.len() / block) {
        data.as_mut_slice()[hole * block..][..block].fill(0);
    }
    data.freeze()
}

/// Copies data from `base` into each run of holes that the redirect extent has now.
fn fill(
    pool: &mut Pool,
    extent: FamilyExtent,
    redirect: &RedirectExtent,
    base: &Buf,
    out: &mut Vec<Output>,
) -> Stage {
    write_runs(redirect.present.holes(base.len() / BLOCK as usize), |bytes| {
        out.push(pool.fill(extent, redirect, bytes.start as u64, base.slice(bytes)));
    })
}

/// The pool offset and length of the part of a redirect extent from its first block to its last. It is one
/// block long if a crash has left the extent without any.
fn written_span(pool: &Pool, redirect: &RedirectExtent) -> Span {
    let first = redirect.present.blocks().next().unwrap_or(0) as u64;
    let last = redirect.present.blocks().last().unwrap_or(0) as u64;
    let start = pool.state().layout().extent_offset(redirect.physical);
    Span { offset: start + first * BLOCK, len: (last + 1 - first) * BLOCK }
}

/// Copies each run of the redirect extent's blocks into its `base`. `data` is its [`written_span`].
fn copy_back(
    pool: &mut Pool,
    extent: FamilyExtent,
    redirect: &RedirectExtent,
    base: PhysicalExtent,
    data: Buf,
    out: &mut Vec<Output>,
) -> Stage {
    let layout = *pool.state().layout();
    let from = written_span(pool, redirect).offset;
    let (_, skipped) = layout.physical_at(from);
    let data = relocate(data, pool.secret(), from, layout.extent_offset(base) + skipped);
    write_runs(redirect.present.blocks(), |bytes| {
        let run = data.slice(bytes.start - skipped as usize..bytes.end - skipped as usize);
        out.push(pool.copy_back(extent, redirect.physical, base, bytes.start as u64, run));
    })
}

/// Calls `write` with the byte range of each run of consecutive `blocks`.
fn write_runs(blocks: impl Iterator<Item = usize>, mut write: impl FnMut(Range<usize>)) -> Stage {
    let blocks: Vec<usize> = blocks.collect();
    let mut writes = 0;
    for run in blocks.chunk_by(|a, b| a + 1 == *b) {
        write(run[0] * BLOCK as usize..(run[0] + run.len()) * BLOCK as usize);
        writes += 1;
    }
    if writes == 0 { Stage::Filled } else { Stage::Filling { writes } }
}

//! Merges redirect extents with their bases in the background
//! (docs/decisions/0040-redirect-on-write.md).
//!
//! ```text
//! sleep ──▶ read the bases ──▶ fill the holes ──▶ checksum write-back and sync ──▶ log `Merged`
//! ```
//!
//! Holes are never read, so a merge has no visible effect before its record, and the record does
//! not change any content. A merge therefore needs no write-intent record, session or free extent,
//! and can be aborted at any point.
//!
//! An unreadable block of a base is marked as lost in the redirect extent ([`super::salvage`]).
//! Reads of it keep failing until it is rewritten.
//!
//! Merging a sparse extent fills its holes with zeros. That happens only if the pool has too many,
//! or if a writer had to wait in it (docs/decisions/0070-sparse-extents.md).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use types::{BLOCK, Buf, BufMut, Instant};
use wire::{Reply, WireError};

use super::salvage::Salvage;
use super::sessions::Sessions;
use crate::api::{Event, Output, PoolStats};
use crate::format::layout::{FamilyIndex, LogicalExtent, MAX_SPARSE, PhysicalExtent, ReplicaIndex};
use crate::format::lost::relocate;
use crate::pool::{Demand, EIO, FamilyExtent, Pool};
use crate::slab::Key;
use crate::state::{Family, RedirectExtent};

/// The number of merges in a round. They share one sync.
const ROUND: usize = 8;
/// The longest delay between rounds. It also applies before the first round, since writes may still
/// fill the holes, and after a failed round.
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
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// Reading the base; block by block if it could not be read as a whole.
    Reading(Option<Salvage>),
    Filling {
        writes: u32,
    },
    Filled,
    Syncing,
}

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
    round: BTreeMap<FamilyExtent, Merge>,
    pace: Pace,
    /// Data was read or written since the last round ended.
    in_use: bool,
    /// Extents to merge first.
    urgent: BTreeSet<FamilyExtent>,
    /// Requests that wait because the pool has reached its limit of redirect or sparse extents.
    over_limit: Vec<Key>,
    /// Requests that wait because holes are being filled.
    blocked: Vec<Key>,
    woken: VecDeque<Key>,
    merged: u64,
    /// See [`PoolStats::merge_errno`].
    errno: Option<i32>,
}

/// The redirect extent, unless it was freed or merged.
fn find(
    pool: &Pool,
    (index, logical): FamilyExtent,
    physical: Option<PhysicalExtent>,
) -> Option<RedirectExtent> {
    pool.state().family(index)?.redirect(logical, physical?)
}

/// See [`Family::next_to_merge`].
fn next(pool: &Pool, (index, logical): FamilyExtent) -> Option<RedirectExtent> {
    pool.state().family(index)?.next_to_merge(logical)
}

/// The replica that the records and events of a merge name. If a head can write to the extent, it is
/// that head's, so that its writes into the former holes wait for the record.
fn user(family: &Family, of: &RedirectExtent) -> ReplicaIndex {
    family.user(of.logical, of.physical).unwrap_or_else(|| family.representative())
}

/// Whether the pool is near its limit of sparse extents.
fn is_too_sparse(pool: &Pool) -> bool {
    pool.state().sparse() > MAX_SPARSE / 4 * 3
}

/// Whether there are extents to merge, urgent or not.
fn has_backlog(pool: &Pool) -> bool {
    pool.state().redirects() > 0 || is_too_sparse(pool)
}

/// The interface to other requests.
impl Merges {
    pub(super) fn stats(&self, others: PoolStats) -> PoolStats {
        PoolStats { merged_extents: self.merged, merge_errno: self.errno, ..others }
    }

    pub(super) fn note_use(&mut self) {
        self.in_use = true;
    }

    /// Merges this extent with priority.
    pub(super) fn prioritize(&mut self, pool: &Pool, extent: FamilyExtent) {
        if next(pool, extent).is_some() {
            self.urgent.insert(extent);
        }
    }

    /// Prioritizes the merges of a family that would free extents of deleted versions.
    pub(super) fn reclaim(&mut self, pool: &Pool, index: FamilyIndex) {
        let wasteful = pool.state().family(index).into_iter().flat_map(Family::wasteful);
        self.urgent.extend(wasteful.map(|logical| (index, logical)));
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
            if find(pool, *extent, merge.physical).is_none() {
                merge.physical = None;
            }
        }
    }

    /// Returns whether the pool may have the redirect and sparse extents that `demand` adds. If not,
    /// wakes `op` later.
    pub(super) fn poll_limits(&mut self, pool: &Pool, demand: Demand, op: Key) -> bool {
        let (state, redirects) = (pool.state(), demand.redirects as usize);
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
            let times = if self.urgent.is_empty() { DELAY_FACTOR } else { URGENT_DELAY_FACTOR };
            let times = if std::mem::take(&mut self.in_use) { times } else { 0 };
            self.sleep(pool, (pool.now().since(since) * times).min(MAX_DELAY), out);
            self.woken.extend(self.over_limit.drain(..));
        } else if !self.over_limit.is_empty() && !has_backlog(pool) {
            // A discard has freed the extents to merge, so no round will wake these requests.
            self.woken.extend(self.over_limit.drain(..));
        }
    }

    fn sleep(&mut self, pool: &Pool, time: Duration, out: &mut Vec<Output>) {
        let until = pool.now().after(time);
        self.pace = Pace::Sleeping { until };
        out.extend((!time.is_zero()).then_some(Output::Timer(until)));
    }

    /// Starts the next round if it is due, or requests the sync of the current one.
    #[inline]
    pub(super) fn pump(&mut self, pool: &mut Pool, sessions: &mut Sessions, out: &mut Vec<Output>) {
        self.urgent.extend(pool.take_wasteful());
        if self.round.is_empty() {
            let idle = matches!(self.pace, Pace::Idle);
            // Without a backlog, the urgent extents are sparse ones in which a writer waits.
            let awaited = !self.over_limit.is_empty()
                || idle && !self.urgent.is_empty() && !has_backlog(pool);
            if awaited || self.timer().is_some_and(|at| at <= pool.now()) {
                self.begin_round(pool, sessions, out);
            } else if idle && has_backlog(pool) {
                self.sleep(pool, MAX_DELAY, out);
            }
        }
        // A sync cannot confirm blocks that are still arriving.
        if self.round.keys().any(|extent| !pool.is_arriving(*extent))
            && self.round.values().all(|merge| matches!(merge.stage, Stage::Filled))
        {
            self.round.values_mut().for_each(|merge| merge.stage = Stage::Syncing);
            pool.sync_merges();
        }
    }

    fn begin_round(&mut self, pool: &mut Pool, sessions: &mut Sessions, out: &mut Vec<Output>) {
        let layout = *pool.state().layout();
        for (extent, redirect) in self.choose(pool) {
            let stage = if let Some(base) = redirect.base {
                pool.read_base(extent, base, layout.span(base), out);
                Stage::Reading(None)
            } else {
                fill(pool, extent, &redirect, &Buf::zeroed(layout.extent_size as usize), out)
            };
            self.round.insert(extent, Merge { physical: Some(redirect.physical), stage });
        }
        self.pace = Pace::Working { since: pool.now() };
        if self.round.is_empty() {
            self.pace = Pace::Idle;
            self.refuse(pool, sessions, &WireError::NoSpace, out);
        }
    }

    fn choose(&mut self, pool: &Pool) -> BTreeMap<FamilyExtent, RedirectExtent> {
        let mut chosen = BTreeMap::new();
        while chosen.len() < ROUND
            && let Some(extent) = self.urgent.pop_first()
        {
            chosen.extend(next(pool, extent).map(|redirect| (extent, redirect)));
        }
        // These logical extents may have further redirect extents.
        self.urgent.extend(chosen.keys());
        if is_too_sparse(pool) {
            let all = pool.state().families().flat_map(|(index, family)| {
                family.sparse().map(move |sparse| ((index, sparse.logical), sparse))
            });
            chosen.extend(all.take(if pool.state().redirects() == 0 { ROUND } else { ROUND / 2 }));
        }
        for (index, family) in pool.state().families() {
            let mut redirects = family.redirected().filter_map(|at| family.next_to_merge(at));
            while chosen.len() < ROUND
                && let Some(redirect) = redirects.next()
            {
                chosen.entry((index, redirect.logical)).or_insert(redirect);
            }
        }
        chosen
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

    /// A read of a base ended.
    pub(super) fn read_ended(
        &mut self,
        pool: &mut Pool,
        sessions: &mut Sessions,
        extent: FamilyExtent,
        done: Result<Buf, i32>,
        out: &mut Vec<Output>,
    ) {
        let Some(Merge { physical, stage: Stage::Reading(salvage) }) = self.round.remove(&extent)
        else {
            return;
        };
        let Some(redirect @ RedirectExtent { base: Some(from), .. }) = find(pool, extent, physical)
        else {
            return;
        };
        let (base, extent_size) = pool.state().layout().span(from);
        let whole = match (salvage, done) {
            // The data is not verified here. The redirect extent inherits the base's checksums, so
            // a later read detects any corruption. As for all data, the exception is a power loss
            // while the region is in an open era (see `ChecksumTable`).
            (None, Ok(data)) => Ok(data),
            (None, Err(_)) => Err(Salvage::new(base, extent_size)),
            (Some(mut salvage), done) => match salvage.read(done) {
                Ok(false) => Err(salvage),
                Ok(true) => {
                    let (data, lost) = salvage.finish(pool.secret());
                    if let (Some(within), Some(family)) = (lost, pool.state().family(extent.0)) {
                        let replica = pool.state()[user(family, &redirect)].attrs().replica;
                        let offset = u64::from(extent.1.0) * extent_size + within;
                        out.push(Output::Event(Event::ReadError { replica, offset, errno: EIO }));
                    }
                    Ok(data)
                }
                // The whole disk is unreadable at the moment. That is not a failed write (R13), so
                // waiting requests may be retried.
                Err(errno) => {
                    self.errno = Some(errno);
                    let reason = format!("cannot read snapshot data for a merge: errno {errno}");
                    self.refuse(pool, sessions, &WireError::Refused { reason }, out);
                    if self.round.is_empty() {
                        self.sleep(pool, MAX_DELAY, out);
                    }
                    return;
                }
            },
        };
        let stage = match whole {
            Ok(data) => {
                let to = pool.state().layout().extent_offset(redirect.physical);
                let data = without_holes(pool, extent.0, &redirect, data);
                let data = relocate(data, pool.secret(), base, to);
                fill(pool, extent, &redirect, &data, out)
            }
            Err(salvage) => {
                pool.read_base(extent, from, (salvage.next(), BLOCK), out);
                Stage::Reading(Some(salvage))
            }
        };
        self.round.insert(extent, Merge { physical, stage });
    }

    /// A write into holes ended.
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
            let Some(redirect) = find(pool, *extent, merge.physical) else { return false };
            let Some(family) = pool.state().family(extent.0) else { return false };
            let confirmed = family.is_confirmed(&redirect);
            if confirmed {
                pool.commit_merge(user(family, &redirect), &redirect);
                self.merged += 1;
                self.errno = None;
            }
            merge.stage = Stage::Filled;
            !confirmed
        });
    }
}

/// Returns `base` with zeros in its own holes, where the disk has a previous owner's data (R23).
fn without_holes(pool: &Pool, index: FamilyIndex, of: &RedirectExtent, base: Buf) -> Buf {
    let Some(present) = pool.state().family(index).and_then(|family| family.sparse_base(of)) else {
        return base;
    };
    let (mut data, block) = (BufMut::copy_of(base.as_slice()), BLOCK as usize);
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
    let block = BLOCK as usize;
    let holes: Vec<usize> = redirect.present.holes(base.len() / block).collect();
    let mut writes = 0;
    for run in holes.chunk_by(|a, b| a + 1 == *b) {
        let bytes = run[0] * block..(run[0] + run.len()) * block;
        out.push(pool.fill(extent, redirect, bytes.start as u64, base.slice(bytes)));
        writes += 1;
    }
    if writes == 0 { Stage::Filled } else { Stage::Filling { writes } }
}

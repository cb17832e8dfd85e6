//! Merges redirect extents with their bases in the background
//! (docs/decisions/0040-redirect-on-write.md).
//!
//! ```text
//! sleep ──▶ read the bases ──▶ fill the holes ──▶ sync ──▶ log `Merged` ──▶ sleep
//! ```
//!
//! Holes are never read, so a merge has no visible effect before its record, and the record does
//! not change any content. A merge therefore needs no write-intent record, session or free extent,
//! and can be aborted at any point.
//!
//! An unreadable block of a base is marked as lost in the redirect extent ([`super::salvage`]).
//! Reads of it keep failing until it is rewritten.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use types::{BLOCK, Buf, Instant};
use wire::{Reply, WireError};

use super::salvage::Salvage;
use super::sessions::Sessions;
use crate::api::{Event, Output};
use crate::format::layout::{ReplicaIndex, Version};
use crate::format::lost::relocate;
use crate::pool::{EIO, HeadExtent, Pool};
use crate::slab::Key;
use crate::state::RedirectExtent;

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
    born: Version,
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
    round: BTreeMap<HeadExtent, Merge>,
    pace: Pace,
    /// Data was read or written since the last round ended.
    in_use: bool,
    /// Extents to merge first.
    urgent: BTreeSet<HeadExtent>,
    /// Requests that wait because the pool has reached its limit of redirect extents.
    over_limit: Vec<Key>,
    /// Requests that wait because holes are being filled.
    blocked: Vec<Key>,
    woken: VecDeque<Key>,
}

/// The redirect extent, unless it was freed or merged.
fn find(pool: &Pool, (index, logical): HeadExtent, born: Version) -> Option<RedirectExtent> {
    pool.state().replica(index)?.versions().redirect(logical, born)
}

/// Like [`find`], for the oldest redirect extent of a logical extent.
fn oldest(pool: &Pool, extent: HeadExtent) -> Option<RedirectExtent> {
    let first = pool.state().replica(extent.0)?.versions().oldest_redirect(extent.1)?;
    find(pool, extent, first.born)
}

/// The interface to other requests.
impl Merges {
    pub(super) fn note_use(&mut self) {
        self.in_use = true;
    }

    /// Merges this extent with priority.
    pub(super) fn prioritize(&mut self, pool: &Pool, extent: HeadExtent) {
        if oldest(pool, extent).is_some() {
            self.urgent.insert(extent);
        }
    }

    /// Prioritizes the merges of a replica that would free extents of deleted snapshots.
    pub(super) fn reclaim(&mut self, pool: &Pool, index: ReplicaIndex) {
        self.urgent
            .extend(pool.state()[index].versions().wasteful().map(|logical| (index, logical)));
    }

    /// Returns whether holes of this extent may be written. They may not while a merge is filling
    /// them, because its old data could land on top of the new data. `op` is then woken later.
    pub(super) fn poll_holes(&mut self, extent: HeadExtent, op: Key) -> bool {
        let filling =
            matches!(self.round.get(&extent), Some(Merge { stage: Stage::Filling { .. }, .. }));
        if filling {
            self.blocked.push(op);
        }
        !filling
    }

    /// Returns whether the pool may have `more` additional redirect extents. If not, wakes `op`
    /// later.
    pub(super) fn poll_redirect_limit(&mut self, pool: &Pool, more: usize, op: Key) -> bool {
        let fits = pool.state().redirects() + more <= pool.state().layout().max_redirects();
        // First come, first served. Otherwise small writes would use up what each round frees, and
        // starve a larger write.
        let admitted = fits && (more == 0 || self.over_limit.is_empty());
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
        } else if !self.over_limit.is_empty() && pool.state().redirects() == 0 {
            // A discard has freed all redirect extents, so no round will wake these requests.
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
        if !self.round.is_empty() {
            // A sync cannot confirm blocks that are still arriving.
            if self.round.values().all(|merge| matches!(merge.stage, Stage::Filled))
                && !self.round.keys().all(|extent| pool.is_arriving(*extent))
            {
                self.round.values_mut().for_each(|merge| merge.stage = Stage::Syncing);
                pool.sync_merges();
            }
        } else if !self.over_limit.is_empty() || self.timer().is_some_and(|at| at <= pool.now()) {
            self.begin_round(pool, sessions, out);
        } else if matches!(self.pace, Pace::Idle) && pool.state().redirects() > 0 {
            self.sleep(pool, MAX_DELAY, out);
        }
    }

    fn begin_round(&mut self, pool: &mut Pool, sessions: &mut Sessions, out: &mut Vec<Output>) {
        for (extent, RedirectExtent { born, base, .. }) in self.choose(pool) {
            self.round.insert(extent, Merge { born, stage: Stage::Reading(None) });
            out.push(pool.read_base(extent, base, pool.state().layout().span(base)));
        }
        self.pace = Pace::Working { since: pool.now() };
        if self.round.is_empty() {
            self.pace = Pace::Idle;
            self.refuse(pool, sessions, &WireError::NoSpace, out);
        }
    }

    fn choose(&mut self, pool: &Pool) -> BTreeMap<HeadExtent, RedirectExtent> {
        let mut chosen = BTreeMap::new();
        while chosen.len() < ROUND
            && let Some(extent) = self.urgent.pop_first()
        {
            chosen.extend(oldest(pool, extent).map(|redirect| (extent, redirect)));
        }
        // These logical extents may have further redirect extents.
        self.urgent.extend(chosen.keys());
        for (index, replica) in pool.state().replicas() {
            let mut redirects = replica.versions().redirects();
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
        extent: HeadExtent,
        done: Result<Buf, i32>,
        out: &mut Vec<Output>,
    ) {
        let Some(Merge { born, stage: Stage::Reading(salvage) }) = self.round.remove(&extent)
        else {
            return;
        };
        let Some(redirect) = find(pool, extent, born) else { return };
        let (base, extent_size) = pool.state().layout().span(redirect.base);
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
                    if let Some(within) = lost {
                        let replica = pool.state()[extent.0].attrs().replica;
                        let offset = u64::from(extent.1.0) * extent_size + within;
                        out.push(Output::Event(Event::ReadError { replica, offset, errno: EIO }));
                    }
                    Ok(data)
                }
                // The whole disk is unreadable at the moment. That is not a failed write (R13), so
                // waiting requests may be retried.
                Err(errno) => {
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
                let data = relocate(data, pool.secret(), base, to);
                fill(pool, extent, &redirect, &data, out)
            }
            Err(salvage) => {
                out.push(pool.read_base(extent, redirect.base, (salvage.next(), BLOCK)));
                Stage::Reading(Some(salvage))
            }
        };
        self.round.insert(extent, Merge { born, stage });
    }

    /// A write into holes ended.
    pub(super) fn write_ended(&mut self, extent: HeadExtent) {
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
            let Some(redirect) = find(pool, *extent, merge.born) else { return false };
            let confirmed = pool.state()[extent.0].versions().is_confirmed(extent.1);
            if confirmed {
                pool.commit_merge(extent.0, &redirect);
            }
            merge.stage = Stage::Filled;
            !confirmed
        });
    }
}

/// Copies data from `base` into each run of holes that the redirect extent has now.
fn fill(
    pool: &mut Pool,
    extent: HeadExtent,
    redirect: &RedirectExtent,
    base: &Buf,
    out: &mut Vec<Output>,
) -> Stage {
    let block = BLOCK as usize;
    let holes: Vec<usize> = redirect.present.holes(base.len() / block).collect();
    let mut writes = 0;
    for run in holes.chunk_by(|a, b| a + 1 == *b) {
        let bytes = run[0] * block..(run[0] + run.len()) * block;
        out.push(pool.fill(extent, redirect.physical, bytes.start as u64, base.slice(bytes)));
        writes += 1;
    }
    if writes == 0 { Stage::Filled } else { Stage::Filling { writes } }
}

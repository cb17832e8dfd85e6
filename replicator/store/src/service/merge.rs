//! Merging overlays with their bases, in the background (decision 40).
//!
//! ```text
//! rest ──▶ read the bases ──▶ fill the holes ──▶ sync ──▶ records: these are whole slots ──▶ rest
//! ```
//!
//! Nobody reads a hole, so a merge changes nothing before its record, and no contents with it. It needs no tag, no
//! session and no free slot, and may be given up at any point.
//!
//! What the disk cannot read of a base is marked as lost in the overlay ([`super::salvage`]): an error there, as before,
//! until it is written.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use types::plant::{Bug, planted};
use types::{BLOCK, Buf, Instant};
use wire::{Reply, WireError};

use super::fail;
use super::salvage::Salvage;
use super::sessions::Sessions;
use crate::api::{Event, Output};
use crate::format::layout::{ReplicaIndex, Version};
use crate::pool::{EIO, Piece, Pool};
use crate::slab::Key;
use crate::state::Overlay;

/// Merges of one round, which share a sync.
const ROUND: usize = 8;
/// The rest before the first round, since writes may yet fill the holes, and after a failed one; none is longer.
const PAUSE: Duration = Duration::from_secs(1);
/// A pool that is in use rests so many times as long as a round took…
const REST: u32 = 19;
/// …or so many while merges are urgent.
const URGENT_REST: u32 = 3;

/// Of one overlay.
#[derive(Debug)]
struct Merge {
    born: Version,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    /// Block by block, if the base could not be read at once.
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
    Resting {
        until: Instant,
    },
    Working {
        since: Instant,
    },
}

#[derive(Debug, Default)]
pub(super) struct Merges {
    round: BTreeMap<Piece, Merge>,
    pace: Pace,
    /// Data were read or written since the last round ended.
    in_use: bool,
    /// Pieces that go first.
    urgent: BTreeSet<Piece>,
    /// Requests that wait because the pool has as many overlays as it can describe.
    crowded: Vec<Key>,
    /// Requests that wait because holes are being filled.
    blocked: Vec<Key>,
    woken: VecDeque<Key>,
}

/// The overlay, unless it is gone, merged or of a failed replica (R13).
fn find(pool: &Pool, (index, vslot): Piece, born: Version) -> Option<Overlay> {
    let overlay = pool.state().replica(index)?.versions().overlay(vslot, born);
    overlay.filter(|_| pool.failure(index).is_none())
}

/// Likewise the oldest one of a piece.
fn oldest(pool: &Pool, piece: Piece) -> Option<Overlay> {
    let first = pool.state().replica(piece.0)?.versions().oldest_overlay(piece.1)?;
    find(pool, piece, first.born)
}

/// What others ask and tell.
impl Merges {
    pub(super) fn note_use(&mut self) {
        self.in_use = true;
    }

    /// Lets a piece go first.
    pub(super) fn hurry(&mut self, pool: &Pool, piece: Piece) {
        if oldest(pool, piece).is_some() {
            self.urgent.insert(piece);
        }
    }

    /// Lets the pieces of a replica go first that keep slots of dropped snapshots.
    pub(super) fn reclaim(&mut self, pool: &Pool, index: ReplicaIndex) {
        self.urgent.extend(pool.state()[index].versions().wasteful().map(|vslot| (index, vslot)));
    }

    /// Whether holes of a piece may be written: the old data of a merge must not land on new ones. If not, `op` is
    /// woken later.
    pub(super) fn poll_holes(&mut self, piece: Piece, op: Key) -> bool {
        let filling =
            matches!(self.round.get(&piece), Some(Merge { stage: Stage::Filling { .. }, .. }));
        if filling {
            self.blocked.push(op);
        }
        !filling
    }

    /// Likewise, whether the pool may have so many `more` overlays.
    pub(super) fn poll_room(&mut self, pool: &Pool, more: usize, op: Key) -> bool {
        let fits = pool.state().overlays() + more <= pool.state().layout().max_overlays();
        // In turn: small writes would take all that a round frees from one that needs more than that.
        let room = fits && (more == 0 || self.crowded.is_empty());
        if !room {
            self.crowded.push(op);
        }
        room
    }

    pub(super) fn next_woken(&mut self) -> Option<Key> {
        self.woken.pop_front()
    }

    /// When the rest ends.
    pub(super) fn timer(&self) -> Option<Instant> {
        if let Pace::Resting { until } = self.pace { Some(until) } else { None }
    }
}

/// A round.
impl Merges {
    /// Ends the round if nothing is left of it.
    #[inline]
    pub(super) fn end_round(&mut self, pool: &Pool, out: &mut Vec<Output>) {
        if let Pace::Working { since } = self.pace
            && self.round.is_empty()
        {
            let times = if self.urgent.is_empty() { REST } else { URGENT_REST };
            let times = if std::mem::take(&mut self.in_use) { times } else { 0 };
            self.rest(pool, (pool.now().since(since) * times).min(PAUSE), out);
            self.woken.extend(self.crowded.drain(..));
        } else if !self.crowded.is_empty() && pool.state().overlays() == 0 {
            // A discard has made the room, and left nothing for a round.
            self.woken.extend(self.crowded.drain(..));
        }
    }

    fn rest(&mut self, pool: &Pool, time: Duration, out: &mut Vec<Output>) {
        let until = pool.now().after(time);
        self.pace = Pace::Resting { until };
        out.extend((!time.is_zero()).then_some(Output::Timer(until)));
    }

    /// Begins a round if it is time, or its sync.
    #[inline]
    pub(super) fn pump(&mut self, pool: &mut Pool, sessions: &mut Sessions, out: &mut Vec<Output>) {
        if !self.round.is_empty() {
            // A sync confirms no block that is still arriving.
            if self.round.values().all(|merge| matches!(merge.stage, Stage::Filled))
                && !self.round.keys().all(|piece| pool.is_arriving(*piece))
            {
                self.round.values_mut().for_each(|merge| merge.stage = Stage::Syncing);
                pool.sync_merges();
            }
        } else if !self.crowded.is_empty() || self.timer().is_some_and(|at| at <= pool.now()) {
            self.begin_round(pool, sessions, out);
        } else if matches!(self.pace, Pace::Idle) && pool.state().overlays() > 0 {
            self.rest(pool, PAUSE, out);
        }
    }

    fn begin_round(&mut self, pool: &mut Pool, sessions: &mut Sessions, out: &mut Vec<Output>) {
        for (piece, Overlay { born, base, .. }) in self.choose(pool) {
            self.round.insert(piece, Merge { born, stage: Stage::Reading(None) });
            out.push(pool.read_base(piece, base, pool.state().layout().extent(base)));
        }
        self.pace = Pace::Working { since: pool.now() };
        if self.round.is_empty() {
            // What there is belongs to failed replicas, and goes with them.
            self.pace = Pace::Idle;
            self.refuse(pool, sessions, &WireError::NoSpace, out);
        }
    }

    fn choose(&mut self, pool: &Pool) -> BTreeMap<Piece, Overlay> {
        let mut chosen = BTreeMap::new();
        while chosen.len() < ROUND
            && let Some(piece) = self.urgent.pop_first()
        {
            chosen.extend(oldest(pool, piece).map(|overlay| (piece, overlay)));
        }
        // They may have more than one.
        self.urgent.extend(chosen.keys());
        for (index, replica) in
            pool.state().replicas().filter(|(_, of)| of.attrs().failed.is_none())
        {
            let mut overlays = replica.versions().overlays();
            while chosen.len() < ROUND
                && let Some(overlay) = overlays.next()
            {
                chosen.entry((index, overlay.vslot)).or_insert(overlay);
            }
        }
        chosen
    }

    /// No merge makes room for those who wait for it.
    fn refuse(
        &mut self,
        pool: &mut Pool,
        sessions: &mut Sessions,
        error: &WireError,
        out: &mut Vec<Output>,
    ) {
        for key in self.crowded.drain(..) {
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
        piece: Piece,
        done: Result<Buf, i32>,
        out: &mut Vec<Output>,
    ) {
        let Some(Merge { born, stage: Stage::Reading(salvage) }) = self.round.remove(&piece) else {
            return;
        };
        let Some(overlay) = find(pool, piece, born) else { return };
        let (base, slot_size) = pool.state().layout().extent(overlay.base);
        let whole = match (salvage, done) {
            // Not verified here: what is wrong in it is wrong in the overlay too, and noticed when read, like anything
            // else that the region holds: unless it has an unsealed tag and power is lost (see `Sums`).
            (None, Ok(data)) => Ok(data),
            (None, Err(errno)) if planted(Bug::FailByRead) => {
                return fail::replica(pool, sessions, piece.0, errno, out);
            }
            (None, Err(_)) => Err(Salvage::new(base, slot_size)),
            (Some(mut salvage), done) => match salvage.read(done) {
                Ok(false) => Err(salvage),
                Ok(true) => {
                    let (data, lost) = salvage.finish();
                    if let Some(within) = lost {
                        let replica = pool.state()[piece.0].attrs().replica;
                        let offset = u64::from(piece.1.0) * slot_size + within;
                        out.push(Output::Event(Event::ReadError { replica, offset, errno: EIO }));
                    }
                    Ok(data)
                }
                // The disk reads nothing now: that is no failed write (R13), and whoever waits may try again.
                Err(errno) => {
                    let reason =
                        format!("what a snapshot uses cannot be read to be merged: errno {errno}");
                    self.refuse(pool, sessions, &WireError::Refused { reason }, out);
                    if self.round.is_empty() {
                        self.rest(pool, PAUSE, out);
                    }
                    return;
                }
            },
        };
        let stage = match whole {
            Ok(data) => fill(pool, piece, &overlay, &data, out),
            Err(salvage) => {
                out.push(pool.read_base(piece, overlay.base, (salvage.next(), BLOCK)));
                Stage::Reading(Some(salvage))
            }
        };
        self.round.insert(piece, Merge { born, stage });
    }

    /// A write into holes ended.
    pub(super) fn write_ended(
        &mut self,
        pool: &mut Pool,
        sessions: &mut Sessions,
        piece: Piece,
        done: Result<(), i32>,
        out: &mut Vec<Output>,
    ) {
        if let Err(errno) = done {
            fail::replica(pool, sessions, piece.0, errno, out);
        }
        let Some(Merge { stage, .. }) = self.round.get_mut(&piece) else { return };
        if let Stage::Filling { writes: writes @ 2.. } = stage {
            *writes -= 1;
        } else {
            *stage = Stage::Filled;
            self.woken.extend(self.blocked.drain(..));
        }
    }

    /// The sync of the round ended. A piece with blocks that it came too early for takes another one; each of them was a
    /// hole, so that has an end.
    pub(super) fn synced(&mut self, pool: &mut Pool) {
        self.round.retain(|piece, merge| {
            let Some(overlay) = find(pool, *piece, merge.born) else { return false };
            let confirmed = pool.state()[piece.0].versions().is_confirmed(piece.1);
            if confirmed {
                pool.commit_merge(piece.0, &overlay);
            }
            merge.stage = Stage::Filled;
            !confirmed
        });
    }
}

/// Writes what its `base` holds into each run of holes that an overlay has now.
fn fill(
    pool: &mut Pool,
    piece: Piece,
    overlay: &Overlay,
    base: &Buf,
    out: &mut Vec<Output>,
) -> Stage {
    let block = BLOCK as usize;
    let holes: Vec<usize> = overlay.present.holes(base.len() / block).collect();
    let mut writes = 0;
    for run in holes.chunk_by(|a, b| a + 1 == *b) {
        let bytes = run[0] * block..(run[0] + run.len()) * block;
        out.push(pool.fill(piece, overlay.slot, bytes.start as u64, base.slice(bytes)));
        writes += 1;
    }
    if writes == 0 { Stage::Filled } else { Stage::Filling { writes } }
}

//! Who gets a slot and when: free ones are kept zeroed ahead of need ([`alloc`]), requests queue for them, and the last
//! ones are shared ([`reserve`]).

mod alloc;
mod reserve;
mod slot_set;

use std::collections::VecDeque;

use types::plant::{Bug, planted};
use types::{Buf, Instant};

use self::alloc::Alloc;
use self::reserve::Reserve;
use super::io::{InFlight, Io};
use super::sums::Sums;
use crate::api::{Event, Output, PoolStats};
use crate::format::layout::{Layout, ReplicaIndex, Slot};
use crate::slab::Key;
use crate::state::PoolState;

/// The device cannot zero a range by itself.
const EOPNOTSUPP: i32 = 95;

/// Slots that one step gives back: a large volume has millions, and everybody else waits meanwhile.
const RELEASED: usize = 128;

/// The slots that a request needs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Demand {
    /// For pieces that have none.
    pub(crate) pieces: u32,
    /// For pieces that snapshots use.
    pub(crate) overlays: u32,
}

impl Demand {
    pub(crate) fn total(self) -> u32 {
        self.pieces + self.overlays
    }
}

/// A request asks for slots.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claim {
    pub(crate) op: Key,
    pub(crate) replica: ReplicaIndex,
    pub(crate) slots: Demand,
    /// It was told to wait before, and need not let others go first again.
    pub(crate) queued: bool,
}

/// The answer to a [`Claim`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Grant {
    /// It may take them now.
    Now,
    /// It waits for zeroed ones.
    Queued,
    /// There are none left for it.
    Refused,
}

#[derive(Debug)]
pub(crate) struct Space {
    layout: Layout,
    alloc: Alloc,
    reserve: Reserve,
    /// Requests that wait for ready slots, with what they need.
    queue: VecDeque<(Key, Demand)>,
    /// Slots whose release is durable, to be given back.
    unmapped: VecDeque<Slot>,
    full_told: bool,
    zero_unsupported: bool,
}

impl Space {
    pub(super) fn new(state: &PoolState, preallocated: bool) -> Self {
        Self {
            layout: *state.layout(),
            alloc: Alloc::new(state.layout(), preallocated, |slot| state.is_used(slot)),
            reserve: Reserve::default(),
            queue: VecDeque::new(),
            unmapped: VecDeque::new(),
            full_told: false,
            zero_unsupported: false,
        }
    }

    pub(super) fn claim(
        &mut self,
        claim: Claim,
        state: &PoolState,
        now: Instant,
        out: &mut Vec<Output>,
    ) -> Grant {
        let Claim { op, replica, slots, queued } = claim;
        // What woke it need not have been its turn: then it has a place there still.
        let place = self.queue.iter().position(|(other, _)| queued && *other == op);
        if !self.reserve.admits(state, replica, (slots.total(), self.alloc.free()), now) {
            place.map(|place| self.queue.remove(place));
            if !std::mem::replace(&mut self.full_told, true) {
                out.push(Output::Event(Event::PoolFull));
            }
            return Grant::Refused;
        }
        if self.has(slots) && (queued || self.queue.is_empty()) {
            place.map(|place| self.queue.remove(place));
            return Grant::Now;
        }
        // Once for all that wait together.
        if self.queue.is_empty() {
            self.alloc.starved();
        }
        match place {
            Some(place) => self.queue[place].1 = slots,
            None => self.queue.push_back((op, slots)),
        }
        Grant::Queued
    }

    /// Whether these slots can be taken now.
    fn has(&self, slots: Demand) -> bool {
        self.alloc.ready() >= slots.pieces + slots.overlays.saturating_sub(self.alloc.backed())
    }

    /// The first in the queue that still `waits`, if there are enough slots for it or never will be. It has to claim
    /// anew: somebody else may have made the same piece.
    #[inline]
    pub(super) fn next_served(&mut self, waits: impl Fn(Key) -> bool) -> Option<Key> {
        loop {
            let (key, slots) = *self.queue.front()?;
            let waits = waits(key);
            if waits && !self.has(slots) && self.alloc.free() >= slots.total() {
                return None;
            }
            self.queue.pop_front();
            if waits {
                return Some(key);
            }
        }
    }

    /// One of the slots that were granted for overlays. It may hold anything.
    pub(super) fn take_for_overlay(&mut self) -> Option<Slot> {
        self.alloc.take_dirty().or_else(|| self.take())
    }

    /// One of those for pieces. It holds zeros.
    pub(super) fn take(&mut self) -> Option<Slot> {
        self.alloc.take()
    }

    /// Gives back at once a slot that was taken and that no record names.
    pub(super) fn put_back(&mut self, slot: Slot) {
        self.alloc.releasing_more(1);
        self.alloc.release(slot);
    }

    /// A record took so many slots from their owner…
    pub(super) fn unmapping(&mut self, count: usize) {
        self.alloc.releasing_more(count);
    }

    /// …and is durable now.
    pub(super) fn unmapped(&mut self, slots: Vec<Slot>) {
        self.unmapped.extend(slots);
    }

    /// Whether somebody waits for slots that only a durable record sets free.
    pub(super) fn waits_for_records(&self) -> bool {
        !self.queue.is_empty() && self.alloc.releasing() > 0
    }

    /// First and last slot of `len` bytes at pool offset `offset`.
    fn slots_of(&self, (offset, len): (u64, u64)) -> (Slot, Slot) {
        (self.layout.slot_at(offset).0, self.layout.slot_at(offset + len - 1).0)
    }

    /// I/O on an extent begins: its slots get no new owner before it ends.
    pub(super) fn pin(&mut self, extent: (u64, u64)) {
        let (first, last) = self.slots_of(extent);
        self.alloc.pin(first, last);
    }

    /// I/O on an extent ended.
    pub(super) fn unpin(&mut self, extent: (u64, u64), sums: &mut Sums) {
        let (first, last) = self.slots_of(extent);
        for slot in self.alloc.unpin(first, last) {
            sums.free(slot);
        }
    }

    /// Makes slots free again that were unmapped, or could not be zeroed a while ago.
    #[inline]
    pub(super) fn reclaim(&mut self, now: Instant, sums: &mut Sums, out: &mut Vec<Output>) {
        self.alloc.pass(now);
        if self.unmapped.is_empty() {
            return;
        }
        self.full_told = false;
        for slot in self.unmapped.drain(..self.unmapped.len().min(RELEASED)) {
            // A read that is under way there is still to be judged.
            if self.alloc.release(slot) {
                sums.free(slot);
            }
        }
        if !self.unmapped.is_empty() {
            out.push(Output::Timer(now));
        }
    }

    /// Zeroes free slots, if too few are ready.
    #[inline]
    pub(super) fn zero_ahead(&mut self, now: Instant, ios: &mut InFlight, out: &mut Vec<Output>) {
        while let Some((first, count)) = self.alloc.next_zero(now) {
            if planted(Bug::ServeDirtySlots) {
                self.alloc.zero_ended(first, count);
                continue;
            }
            let (offset, len) = (self.layout.slot(first), u64::from(count) * self.layout.slot_size);
            let by_write = self.zero_unsupported;
            let io = Io::Zero { first, count, by_write };
            out.push(if by_write {
                ios.write(io, offset, Buf::zeroed(len as usize))
            } else {
                ios.zero(io, offset, len)
            });
        }
    }

    pub(super) fn zero_ended(
        &mut self,
        first: Slot,
        count: u32,
        by_write: bool,
        done: Result<(), i32>,
        now: Instant,
        out: &mut Vec<Output>,
    ) {
        if done == Err(EOPNOTSUPP) && !by_write {
            self.zero_unsupported = true;
            self.alloc.single_slots();
            self.alloc.zero_undone(first, count);
        } else if done.is_err() {
            self.alloc.zero_failed(first, count, now);
            out.extend(self.alloc.retry().map(Output::Timer));
        } else if self.alloc.zero_ended(first, count) {
            self.full_told = false;
        }
    }

    /// When slots that could not be zeroed are to be tried again.
    pub(crate) fn retry(&self) -> Option<Instant> {
        self.alloc.retry()
    }

    /// Whether zeroed slots should be made ready by a sync now.
    pub(super) fn needs_sync(&self) -> bool {
        self.alloc.needs_sync(!self.queue.is_empty())
    }

    pub(super) fn sync_began(&mut self) {
        self.alloc.sync_began();
    }

    pub(super) fn sync_ended(&mut self) {
        self.alloc.sync_ended();
    }

    /// Bytes that a replica can count on.
    pub(crate) fn room(&self, state: &PoolState, index: ReplicaIndex) -> u64 {
        self.reserve.room(state, index, self.alloc.free()) * self.layout.slot_size
    }

    /// Its own numbers; the others are zero.
    pub(super) fn stats(&self) -> PoolStats {
        let layout = &self.layout;
        PoolStats {
            capacity: u64::from(layout.slots) * layout.slot_size,
            free: u64::from(self.alloc.free()) * layout.slot_size,
            reserve: u64::from(reserve::size(layout)) * layout.slot_size,
            slot_size: layout.slot_size,
            ready_slots: self.alloc.ready().into(),
            retired_slots: self.alloc.retired().into(),
            ..PoolStats::default()
        }
    }
}

//! Free slots, and why a new owner never sees what an earlier one wrote (R23).
//!
//! ```text
//!        zeroing           sync               first write
//! dirty ────────▶ zeroed ────────▶ ready ──────────────────▶ used
//!   ▲                                                          │ unmapped
//!   └──────────── record durable, no I/O on it ◀── releasing ◀─┘
//! ```
//!
//! A piece gets a slot only when that is known to be zeros on stable storage. So after a crash a
//! map record without its data shows zeros, and data without its record lies in a free slot, which
//! is zeroed before a piece gets it. That is why a first write needs no sync between record and
//! data. The knowledge is in memory only: after opening, every free slot is dirty.
//!
//! Zeroing may fail for a while: the pool may be a sparse file whose filesystem is full. Then it is tried again
//! after a pause, and meanwhile nobody waits for it. Only a slot that keeps failing while others do not is given up.
//!
//! Of an overlay nothing is read that was not written, so it takes a dirty slot (decision 45), if that is *backed*: known to have
//! its room in the file. Otherwise a full filesystem would fail a write, and with it the replica.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use types::Instant;

use super::slot_set::SlotSet;
use crate::format::layout::{Layout, Slot};

/// Ready slots kept at first. Every time that writers had to wait, or took a quarter within [`HASTE`], it doubles…
const READY: u32 = 256;
/// …up to this.
const MAX_READY: u32 = 4096;
/// Each refill ends with a sync, which holds up everybody.
const HASTE: Duration = Duration::from_millis(100);
/// Bytes zeroed by one operation.
const ZERO_RUN: u64 = 16 << 20;
/// Zeroing operations in flight.
const ZERO_OPS: u32 = 4;
/// What could not be zeroed is tried again after this.
const PAUSE: Duration = Duration::from_secs(5);
/// Failures in a row after which nothing is zeroed before that.
const MAX_FAILURES: u32 = 8;
/// Failures of a slot, while others could be zeroed, after which it is never used again.
const MAX_SLOT_FAILURES: u32 = 3;

#[derive(Debug)]
pub(super) struct Alloc {
    run: u32,
    /// Free and not known to be zeros.
    dirty: SlotSet,
    /// Those of them that are backed.
    backed: SlotSet,
    cursor: u32,
    zero_ops: u32,
    zeroing: u32,
    zeroed: Vec<Slot>,
    /// Zeroed before the running sync began.
    syncing: Vec<Slot>,
    ready: VecDeque<Slot>,
    target: u32,
    filling: bool,
    /// When the last refill began.
    refilled: Option<Instant>,
    releasing: u32,
    retired: u32,
    /// Slots that could not be zeroed; they are dirty again at the time `retry`.
    failed: Vec<Slot>,
    retry: Option<Instant>,
    /// Failures since something was zeroed.
    failures: u32,
    /// Zeroed one by one since a run with them failed; with the failures of each while others worked.
    suspects: BTreeMap<u32, u32>,
    /// I/O in flight on each slot.
    pins: Vec<u32>,
    /// Released, but pinned.
    pinned: BTreeSet<Slot>,
}

impl Alloc {
    /// Every slot that is not `used` is dirty, and in a pool that is `preallocated` backed.
    pub(super) fn new(layout: &Layout, preallocated: bool, used: impl Fn(Slot) -> bool) -> Self {
        let slots = layout.slots;
        let mut alloc = Self {
            run: (ZERO_RUN / layout.slot_size) as u32,
            dirty: SlotSet::new(slots),
            backed: SlotSet::new(slots),
            cursor: 0,
            zero_ops: 0,
            zeroing: 0,
            zeroed: Vec::new(),
            syncing: Vec::new(),
            ready: VecDeque::new(),
            target: READY,
            filling: true,
            refilled: None,
            releasing: 0,
            retired: 0,
            failed: Vec::new(),
            retry: None,
            failures: 0,
            suspects: BTreeMap::new(),
            pins: vec![0; slots as usize],
            pinned: BTreeSet::new(),
        };
        for slot in (0..slots).map(Slot).filter(|slot| !used(*slot)) {
            alloc.dirty.insert(slot);
            if preallocated {
                alloc.backed.insert(slot);
            }
        }
        alloc
    }

    pub(super) fn backed(&self) -> u32 {
        self.backed.len()
    }

    pub(super) fn ready(&self) -> u32 {
        self.ready.len() as u32
    }

    /// Slots that cannot be used, now or ever.
    pub(super) fn retired(&self) -> u32 {
        self.retired + self.failed.len() as u32
    }

    /// When slots that could not be zeroed are to be tried again.
    pub(super) fn retry(&self) -> Option<Instant> {
        self.retry
    }

    /// Lets them be tried again, if it is time.
    #[inline]
    pub(super) fn pass(&mut self, now: Instant) {
        if self.retry.is_some_and(|at| at <= now) {
            self.retry = None;
            for slot in std::mem::take(&mut self.failed) {
                self.dirty.insert(slot);
            }
        }
    }

    fn is_stuck(&self) -> bool {
        self.failures >= MAX_FAILURES && self.retry.is_some()
    }

    pub(super) fn releasing(&self) -> u32 {
        self.releasing
    }

    /// Slots that are free or will be without anybody's help.
    pub(super) fn free(&self) -> u32 {
        let zeroed = self.zeroed.len() + self.syncing.len();
        let dirty = if self.is_stuck() { 0 } else { self.dirty.len() };
        dirty + self.zeroing + zeroed as u32 + self.ready() + self.releasing
    }

    /// A ready slot.
    pub(super) fn take(&mut self) -> Option<Slot> {
        self.ready.pop_front()
    }

    /// A dirty slot that is backed. The lowest: a filesystem writes faster where it has written before.
    pub(super) fn take_dirty(&mut self) -> Option<Slot> {
        let slot = self.backed.first()?;
        self.backed.remove(slot);
        self.dirty.remove(slot);
        Some(slot)
    }

    /// Too few ready slots were kept: keep more from now on.
    pub(super) fn starved(&mut self) {
        self.target = (self.target * 2).min(MAX_READY);
        self.filling = true;
    }

    /// The next run of slots to zero, if some are wanted.
    #[inline]
    pub(super) fn next_zero(&mut self, now: Instant) -> Option<(Slot, u32)> {
        let ahead = self.ready() + self.zeroing + (self.zeroed.len() + self.syncing.len()) as u32;
        if ahead * 4 < self.target * 3 {
            if !self.filling && self.refilled.replace(now).is_some_and(|at| now.since(at) < HASTE) {
                self.starved();
            }
            self.filling = true;
        } else if ahead >= self.target {
            self.filling = false;
        }
        if !self.filling || self.dirty.len() == 0 || self.zero_ops >= ZERO_OPS || self.is_stuck() {
            return None;
        }
        let first = self.dirty.first_from(Slot(self.cursor)).or_else(|| self.dirty.first())?.0;
        let suspect = |slot| self.suspects.contains_key(&slot);
        let run = if suspect(first) { 1 } else { self.run };
        let most = run.min(self.target - ahead.min(self.target)).max(1);
        let mut count = 0;
        while count < most && self.dirty.contains(Slot(first + count)) {
            let slot = first + count;
            if count > 0 && suspect(slot) {
                break;
            }
            self.dirty.remove(Slot(slot));
            self.backed.remove(Slot(slot));
            count += 1;
        }
        self.cursor = first + count;
        self.zeroing += count;
        self.zero_ops += 1;
        Some((Slot(first), count))
    }

    /// A run was zeroed. Returns whether that had failed before.
    pub(super) fn zero_ended(&mut self, first: Slot, count: u32) -> bool {
        self.zero_ops -= 1;
        self.zeroing -= count;
        for slot in first.0..first.0 + count {
            self.suspects.remove(&slot);
            self.zeroed.push(Slot(slot));
        }
        std::mem::take(&mut self.failures) > 0
    }

    /// A run could not be zeroed: each of its slots is tried by itself, and one that fails then after a pause.
    pub(super) fn zero_failed(&mut self, first: Slot, count: u32, now: Instant) {
        self.zero_ops -= 1;
        self.zeroing -= count;
        let others_work = self.failures == 0;
        self.failures += 1;
        self.retry.get_or_insert(now.after(PAUSE));
        if count > 1 {
            for slot in first.0..first.0 + count {
                self.suspects.entry(slot).or_default();
                self.dirty.insert(Slot(slot));
            }
            return;
        }
        let failures = self.suspects.entry(first.0).or_default();
        *failures += u32::from(others_work);
        if *failures < MAX_SLOT_FAILURES {
            self.failed.push(first);
        } else {
            self.retired += 1;
        }
    }

    /// Zeroing in this form is not possible here: the run is dirty again.
    pub(super) fn zero_undone(&mut self, first: Slot, count: u32) {
        self.zero_ops -= 1;
        self.zeroing -= count;
        for slot in first.0..first.0 + count {
            self.dirty.insert(Slot(slot));
        }
        self.cursor = self.cursor.min(first.0);
    }

    /// From now on a run is one slot.
    pub(super) fn single_slots(&mut self) {
        self.run = 1;
    }

    /// Whether slots wait for a sync, and somebody waits for them or no more are about to join them.
    pub(super) fn needs_sync(&self, urgent: bool) -> bool {
        !self.zeroed.is_empty() && (urgent || self.zero_ops == 0)
    }

    /// A sync begins.
    pub(super) fn sync_began(&mut self) {
        self.syncing.append(&mut self.zeroed);
    }

    /// The running sync ended well.
    pub(super) fn sync_ended(&mut self) {
        self.ready.extend(self.syncing.drain(..));
    }

    /// Slots lost their owner; see [`Self::release`].
    pub(super) fn releasing_more(&mut self, count: usize) {
        self.releasing += count as u32;
    }

    /// The record that unmapped the slot is durable. Whether it is given back now, and not when I/O on it has ended.
    pub(super) fn release(&mut self, slot: Slot) -> bool {
        let now = self.pins[slot.0 as usize] == 0;
        if now {
            self.releasing -= 1;
            self.dirty.insert(slot);
            self.backed.insert(slot);
        } else {
            self.pinned.insert(slot);
        }
        now
    }

    /// I/O on slots `first..=last` begins.
    pub(super) fn pin(&mut self, first: Slot, last: Slot) {
        for pins in &mut self.pins[first.0 as usize..=last.0 as usize] {
            *pins += 1;
        }
    }

    /// I/O on slots `first..=last` ended. Those that are given back now.
    pub(super) fn unpin(&mut self, first: Slot, last: Slot) -> Vec<Slot> {
        let mut released = Vec::new();
        for slot in first.0..=last.0 {
            self.pins[slot as usize] -= 1;
            if self.pins[slot as usize] == 0 && self.pinned.remove(&Slot(slot)) {
                self.release(Slot(slot));
                released.push(Slot(slot));
            }
        }
        released
    }
}

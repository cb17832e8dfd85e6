//! Allocates physical extents, and ensures that a new owner never sees a previous owner's data
//! (R23).
//!
//! ```text
//!           zeroing           sync               first write
//! unzeroed ────────▶ zeroed ────────▶ ready ──────────────────▶ used
//!   ▲                                                             │ unmapped
//!   └─────────────── record durable, no I/O on it ◀── releasing ◀─┘
//! ```
//!
//! A ready extent is known to be zeros on stable storage. After a crash, a map
//! record without its data therefore reads as zeros, and data without its map record lies in a free
//! extent that is zeroed again before reuse. For this reason a first write needs no sync between
//! the record and the data. The allocator's state is not persistent: after the pool is opened,
//! every free extent counts as unzeroed.
//!
//! Zeroing can fail temporarily, for example if the pool is a sparse file on a full filesystem. It
//! is then retried after a delay, and requests do not wait for it meanwhile. An extent is marked
//! bad only if it keeps failing while others succeed.
//!
//! A redirect extent is never read where it has not been written, so it can use an unzeroed extent
//! (docs/internals/decisions/redirect-on-write.md). That extent must be *backed*, meaning that its
//! space in the underlying file is known to be allocated. Otherwise a full filesystem would stall a
//! data write, which can no longer be refused by then.
//!
//! Zeros are never written ahead. If the disk cannot zero a range by itself, all free extents count
//! as backed, and first writes use them as sparse extents
//! (docs/internals/decisions/redirect-on-write.md).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use types::{FixedMap, Instant};

use super::extent_set::ExtentSet;
use crate::format::layout::{Layout, PhysicalExtent};

/// The initial target for ready extents. It doubles whenever writers have to wait, or use up a
/// quarter of it within [`MIN_REFILL_INTERVAL`].
const READY: u32 = 256;
/// Upper bound of the target for ready extents.
const MAX_READY: u32 = 4096;
/// Refills closer together than this are too frequent, because each ends with a sync that stalls
/// all I/O.
const MIN_REFILL_INTERVAL: Duration = Duration::from_millis(100);
/// Bytes zeroed by one operation.
const ZERO_RUN: u64 = 16 << 20;
/// Maximum number of zeroing operations in flight.
const ZERO_OPS: u32 = 4;
/// The delay before failed zeroing is retried.
const RETRY_BACKOFF: Duration = Duration::from_secs(5);
/// After this many consecutive failures, all zeroing stops until the retry.
const MAX_FAILURES: u32 = 8;
/// An extent is permanently bad after failing this many times while others succeeded.
const MAX_EXTENT_FAILURES: u32 = 3;

#[derive(Debug)]
pub(super) struct Alloc {
    run: u32,
    /// A run must not cross a multiple of this, because metadata lies between the groups.
    group: u32,
    /// The device has not refused to zero a range.
    can_zero: bool,
    /// Free and not known to be zeros.
    unzeroed: ExtentSet,
    /// The unzeroed extents that are backed.
    backed: ExtentSet,
    cursor: u32,
    zero_ops: u32,
    zeroing: u32,
    zeroed: Vec<PhysicalExtent>,
    /// Zeroed before the running sync began.
    syncing: Vec<PhysicalExtent>,
    ready: VecDeque<PhysicalExtent>,
    target: u32,
    filling: bool,
    /// When the last refill began.
    refilled: Option<Instant>,
    releasing: u32,
    bad: u32,
    /// Extents that could not be zeroed. They return to the unzeroed set at `retry`.
    failed: Vec<PhysicalExtent>,
    retry: Option<Instant>,
    /// Failures since the last successful zeroing.
    failures: u32,
    /// Extents from a failed run, which are zeroed individually. The value counts the extent's
    /// failures while others succeeded.
    suspects: BTreeMap<u32, u32>,
    /// The number of I/Os in flight on each extent that has any.
    pins: FixedMap<u32, u32>,
    /// Released, but pinned.
    pinned: BTreeSet<PhysicalExtent>,
}

impl Alloc {
    /// Every extent that is not `used` starts unzeroed. In a `preallocated` pool it is also backed.
    pub(super) fn new(
        layout: &Layout,
        preallocated: bool,
        used: impl Fn(PhysicalExtent) -> bool,
    ) -> Self {
        let mut alloc = Self {
            run: (ZERO_RUN / layout.extent_size) as u32,
            unzeroed: ExtentSet::default(),
            backed: ExtentSet::default(),
            group: layout.group_extents,
            can_zero: true,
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
            bad: 0,
            failed: Vec::new(),
            retry: None,
            failures: 0,
            suspects: BTreeMap::new(),
            pins: FixedMap::default(),
            pinned: BTreeSet::new(),
        };
        alloc.add(0..layout.extents, preallocated, used);
        alloc
    }

    /// Adds extents at the end of the pool; see [`Self::new`].
    pub(super) fn add(
        &mut self,
        extents: Range<u32>,
        preallocated: bool,
        used: impl Fn(PhysicalExtent) -> bool,
    ) {
        self.unzeroed.grow(extents.end);
        self.backed.grow(extents.end);
        for physical in extents.map(PhysicalExtent).filter(|physical| !used(*physical)) {
            self.unzeroed.insert(physical);
            if preallocated {
                self.backed.insert(physical);
            }
        }
    }

    pub(super) fn backed(&self) -> u32 {
        if self.can_zero { self.backed.len() } else { self.unzeroed.len() }
    }

    pub(super) fn ready(&self) -> u32 {
        self.ready.len() as u32
    }

    /// The number of extents that are temporarily or permanently unusable.
    pub(super) fn bad(&self) -> u32 {
        self.bad + self.failed.len() as u32
    }

    /// When failed zeroing will be retried.
    pub(super) fn retry(&self) -> Option<Instant> {
        self.retry
    }

    /// Makes failed extents eligible for zeroing again, if the backoff has elapsed.
    #[inline]
    pub(super) fn retry_failed(&mut self, now: Instant) {
        if self.retry.is_some_and(|at| at <= now) {
            self.retry = None;
            for physical in std::mem::take(&mut self.failed) {
                self.unzeroed.insert(physical);
            }
        }
    }

    fn is_stuck(&self) -> bool {
        self.can_zero && self.failures >= MAX_FAILURES && self.retry.is_some()
    }

    pub(super) fn releasing(&self) -> u32 {
        self.releasing
    }

    /// The number of extents that are free, or will become free without further action.
    pub(super) fn free(&self) -> u32 {
        let zeroed = self.zeroed.len() + self.syncing.len();
        let unzeroed = if self.is_stuck() { 0 } else { self.unzeroed.len() };
        unzeroed + self.zeroing + zeroed as u32 + self.ready() + self.releasing
    }

    /// Takes a ready extent.
    pub(super) fn take(&mut self) -> Option<PhysicalExtent> {
        self.ready.pop_front()
    }

    /// Takes an unzeroed, backed extent. It picks the lowest, because a filesystem writes faster to
    /// blocks that it has written before.
    pub(super) fn take_unzeroed(&mut self) -> Option<PhysicalExtent> {
        let physical = if self.can_zero { self.backed.first() } else { self.unzeroed.first() }?;
        self.backed.remove(physical);
        self.unzeroed.remove(physical);
        Some(physical)
    }

    /// Doubles the target, because there were too few ready extents.
    pub(super) fn starved(&mut self) {
        self.target = (self.target * 2).min(MAX_READY);
        self.filling = true;
    }

    /// The next run of extents to zero, if more are needed.
    #[inline]
    pub(super) fn next_zero(&mut self, now: Instant) -> Option<(PhysicalExtent, u32)> {
        if !self.can_zero {
            return None;
        }
        let ahead = self.ready() + self.zeroing + (self.zeroed.len() + self.syncing.len()) as u32;
        if ahead * 4 < self.target * 3 {
            if !self.filling {
                let previous = self.refilled.replace(now);
                if previous.is_some_and(|at| now.since(at) < MIN_REFILL_INTERVAL) {
                    self.starved();
                }
            }
            self.filling = true;
        } else if ahead >= self.target {
            self.filling = false;
        }
        if !self.filling || self.unzeroed.len() == 0 || self.zero_ops >= ZERO_OPS || self.is_stuck()
        {
            return None;
        }
        let first = self
            .unzeroed
            .first_from(PhysicalExtent(self.cursor))
            .or_else(|| self.unzeroed.first())?
            .0;
        let suspect = |physical| self.suspects.contains_key(&physical);
        let run = if suspect(first) { 1 } else { self.run.min(self.group - first % self.group) };
        let most = run.min(self.target - ahead.min(self.target)).max(1);
        let mut count = 0;
        while count < most && self.unzeroed.contains(PhysicalExtent(first + count)) {
            let physical = first + count;
            if count > 0 && suspect(physical) {
                break;
            }
            self.unzeroed.remove(PhysicalExtent(physical));
            self.backed.remove(PhysicalExtent(physical));
            count += 1;
        }
        self.cursor = first + count;
        self.zeroing += count;
        self.zero_ops += 1;
        Some((PhysicalExtent(first), count))
    }

    /// A run was zeroed. Returns whether zeroing had been failing until now.
    pub(super) fn zero_ended(&mut self, first: PhysicalExtent, count: u32) -> bool {
        self.zero_ops -= 1;
        self.zeroing -= count;
        for physical in first.0..first.0 + count {
            self.suspects.remove(&physical);
            self.zeroed.push(PhysicalExtent(physical));
        }
        std::mem::take(&mut self.failures) > 0
    }

    /// A run could not be zeroed. Each of its extents is retried individually, and one that fails
    /// on its own is retried after the backoff. If the storage below is `full`, the extent is not
    /// at fault.
    pub(super) fn zero_failed(
        &mut self,
        first: PhysicalExtent,
        count: u32,
        full: bool,
        now: Instant,
    ) {
        self.zero_ops -= 1;
        self.zeroing -= count;
        let others_work = self.failures == 0 && !full;
        self.failures += 1;
        self.retry.get_or_insert(now.after(RETRY_BACKOFF));
        if count > 1 {
            for physical in first.0..first.0 + count {
                self.suspects.entry(physical).or_default();
                self.unzeroed.insert(PhysicalExtent(physical));
            }
            return;
        }
        let failures = self.suspects.entry(first.0).or_default();
        *failures += u32::from(others_work);
        if *failures < MAX_EXTENT_FAILURES {
            self.failed.push(first);
        } else {
            self.bad += 1;
        }
    }

    /// The device cannot zero, so the run returns to the unzeroed set and no other one starts.
    pub(super) fn zero_unsupported(&mut self, first: PhysicalExtent, count: u32) {
        self.zero_ops -= 1;
        self.zeroing -= count;
        for physical in first.0..first.0 + count {
            self.unzeroed.insert(PhysicalExtent(physical));
        }
        self.can_zero = false;
    }

    pub(super) fn can_zero(&self) -> bool {
        self.can_zero
    }

    /// Whether zeroed extents need a sync now: a request waits for them (`urgent`), or no more
    /// zeroing is in flight.
    pub(super) fn needs_sync(&self, urgent: bool) -> bool {
        !self.zeroed.is_empty() && (urgent || self.zero_ops == 0)
    }

    /// A sync begins.
    pub(super) fn sync_began(&mut self) {
        self.syncing.append(&mut self.zeroed);
    }

    /// The running sync succeeded.
    pub(super) fn sync_ended(&mut self) {
        self.ready.extend(self.syncing.drain(..));
    }

    /// Counts extents that were unmapped; see [`Self::release`].
    pub(super) fn releasing_more(&mut self, count: usize) {
        self.releasing += count as u32;
    }

    /// Called when the record that unmapped the extent is durable. It is freed once it has no I/O.
    pub(super) fn release(&mut self, physical: PhysicalExtent) {
        if self.pins.contains_key(&physical.0) {
            self.pinned.insert(physical);
        } else {
            self.releasing -= 1;
            self.unzeroed.insert(physical);
            self.backed.insert(physical);
        }
    }

    /// I/O on the extents `first..=last` begins.
    pub(super) fn pin(&mut self, first: PhysicalExtent, last: PhysicalExtent) {
        for physical in first.0..=last.0 {
            *self.pins.entry(physical).or_default() += 1;
        }
    }

    /// I/O on the extents `first..=last` has ended.
    pub(super) fn unpin(&mut self, first: PhysicalExtent, last: PhysicalExtent) {
        for physical in first.0..=last.0 {
            if let Some(pins @ 2..) = self.pins.remove(&physical) {
                self.pins.insert(physical, pins - 1);
            } else if self.pinned.remove(&PhysicalExtent(physical)) {
                self.release(PhysicalExtent(physical));
            }
        }
    }
}

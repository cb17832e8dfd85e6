//! Grants physical extents to requests. Free extents are zeroed in advance if the disk can do that
//! ([`alloc`]), requests queue for them, and the last ones are shared fairly ([`reserve`]).

mod alloc;
mod extent_set;
mod reserve;

use std::collections::VecDeque;

use types::Instant;
use types::plant::{Bug, planted};

use self::alloc::Alloc;
use self::reserve::Reserve;
use super::io::{EOPNOTSUPP, InFlight, Io, is_out_of_space};
use crate::api::{Event, Output, PoolStats};
use crate::format::layout::{Layout, PhysicalExtent, ReplicaIndex};
use crate::format::span::Span;
use crate::slab::Key;
use crate::state::PoolState;

/// Maximum number of extents freed per step. A large volume has millions, and all other I/O waits
/// during a step.
const MAX_FREED_PER_STEP: usize = 128;

/// The number of extents that a request needs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Demand {
    /// For unmapped logical extents.
    pub(crate) unmapped: u32,
    /// For logical extents that snapshots share.
    pub(crate) redirects: u32,
}

impl Demand {
    pub(crate) fn total(self) -> u32 {
        self.unmapped + self.redirects
    }
}

/// A request for extents.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claim {
    pub(crate) op: Key,
    pub(crate) replica: ReplicaIndex,
    pub(crate) extents: Demand,
    /// The request has already waited in the queue, so it does not yield to others again.
    pub(crate) queued: bool,
}

/// The answer to a [`Claim`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Grant {
    /// The request may take the extents now.
    Now,
    /// The request waits for extents to be freed or zeroed.
    Queued,
    /// The pool has no space for the request.
    Refused,
}

#[derive(Debug)]
pub(crate) struct Space {
    layout: Layout,
    alloc: Alloc,
    reserve: Reserve,
    /// Requests that wait for ready extents.
    queue: VecDeque<(Key, Demand)>,
    /// Requests that would be refused, if a cleanup or merges were not still freeing extents.
    postponed: Vec<Key>,
    /// Postponed requests that are about to claim again.
    retries: VecDeque<Key>,
    /// Extents whose unmapping is durable, and which are about to be freed.
    unmapped: VecDeque<PhysicalExtent>,
    full_reported: bool,
    /// The last zeroing found no space below the pool.
    backing_full: bool,
}

impl Space {
    pub(super) fn new(state: &PoolState, preallocated: bool) -> Self {
        Self {
            layout: *state.layout(),
            alloc: Alloc::new(state.layout(), preallocated, |physical| state.is_used(physical)),
            reserve: Reserve::default(),
            queue: VecDeque::new(),
            postponed: Vec::new(),
            retries: VecDeque::new(),
            unmapped: VecDeque::new(),
            full_reported: false,
            backing_full: false,
        }
    }

    /// The pool has grown to `layout`.
    pub(super) fn grow(&mut self, layout: Layout, preallocated: bool) {
        self.alloc.add(self.layout.extents..layout.extents, preallocated, |_| false);
        self.layout = layout;
        self.full_reported = false;
    }

    pub(super) fn claim(
        &mut self,
        claim: Claim,
        state: &PoolState,
        is_freeing: bool,
        now: Instant,
        out: &mut Vec<Output>,
    ) -> Grant {
        let Claim { op, replica, extents, queued } = claim;
        // The request may have been woken for another reason, in which case it is still in the
        // queue.
        let position = self.queue.iter().position(|(other, _)| queued && *other == op);
        if !self.reserve.admits(state, replica, extents.total(), self.alloc.free(), now) {
            if let Some(position) = position {
                self.queue.remove(position);
            }
            if is_freeing {
                self.postponed.push(op);
                return Grant::Queued;
            }
            if !self.full_reported {
                self.full_reported = true;
                out.push(Output::Event(Event::PoolFull));
            }
            return Grant::Refused;
        }
        if self.has(extents) && (queued || self.queue.is_empty()) {
            if let Some(position) = position {
                self.queue.remove(position);
            }
            return Grant::Now;
        }
        // Raise the target only once for requests that wait together.
        if self.queue.is_empty() {
            self.alloc.starved();
        }
        match position {
            Some(position) => self.queue[position].1 = extents,
            None => self.queue.push_back((op, extents)),
        }
        Grant::Queued
    }

    /// Whether the demand can be met now.
    fn has(&self, extents: Demand) -> bool {
        let zeroed = if self.can_zero() { extents.unmapped } else { 0 };
        self.alloc.ready() >= zeroed.max(extents.total().saturating_sub(self.alloc.backed()))
    }

    /// Whether the disk zeroes extents by itself. If not, first writes go to sparse extents.
    pub(crate) fn can_zero(&self) -> bool {
        self.alloc.can_zero()
    }

    /// Dequeues the first request that still `waits`, if its demand can be met now or never will
    /// be. The request must claim again, because another request may have allocated the same
    /// logical extent meanwhile.
    #[inline]
    pub(super) fn next_served(&mut self, waits: impl Fn(Key) -> bool) -> Option<Key> {
        while let Some(key) = self.retries.pop_front() {
            if waits(key) {
                return Some(key);
            }
        }
        loop {
            let (key, extents) = *self.queue.front()?;
            let waits = waits(key);
            if waits && !self.has(extents) && self.alloc.free() >= extents.total() {
                return None;
            }
            self.queue.pop_front();
            if waits {
                return Some(key);
            }
        }
    }

    /// Takes an extent that was granted as a redirect or sparse extent. Its content is arbitrary.
    pub(super) fn take_for_redirect(&mut self) -> Option<PhysicalExtent> {
        self.alloc.take_unzeroed().or_else(|| self.take())
    }

    /// Takes a zeroed extent that was granted.
    pub(super) fn take(&mut self) -> Option<PhysicalExtent> {
        self.alloc.take()
    }

    pub(crate) fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }

    /// Lets the postponed requests claim again.
    pub(super) fn retry_postponed(&mut self) {
        self.retries.extend(self.postponed.drain(..));
    }

    /// A record has unmapped `count` extents, but is not durable yet.
    pub(super) fn unmapping(&mut self, count: usize) {
        self.alloc.releasing_more(count);
        self.retry_postponed();
    }

    /// The record that unmapped these extents is durable.
    pub(super) fn unmapped(&mut self, extents: Vec<PhysicalExtent>) {
        self.unmapped.extend(extents);
    }

    /// Whether [`Self::reclaim`] has extents to free.
    pub(super) fn is_reclaiming(&self) -> bool {
        !self.unmapped.is_empty()
    }

    /// Whether requests are queued while extents wait for a durable record to be freed.
    pub(super) fn waits_for_records(&self) -> bool {
        !self.queue.is_empty() && self.alloc.releasing() > 0
    }

    /// The first and last physical extent of a span.
    fn extents_of(&self, Span { offset, len }: Span) -> (PhysicalExtent, PhysicalExtent) {
        (self.layout.physical_at(offset).0, self.layout.physical_at(offset + len - 1).0)
    }

    /// I/O on a span begins. Its extents are not reused until it ends.
    pub(super) fn pin(&mut self, span: Span) {
        let (first, last) = self.extents_of(span);
        self.alloc.pin(first, last);
    }

    /// I/O on a span has ended.
    pub(super) fn unpin(&mut self, span: Span) {
        let (first, last) = self.extents_of(span);
        self.alloc.unpin(first, last);
    }

    /// Frees unmapped extents, and those whose zeroing backoff has elapsed.
    #[inline]
    pub(super) fn reclaim(&mut self, now: Instant, out: &mut Vec<Output>) {
        self.alloc.retry_failed(now);
        if self.unmapped.is_empty() {
            return;
        }
        self.full_reported = false;
        for physical in self.unmapped.drain(..self.unmapped.len().min(MAX_FREED_PER_STEP)) {
            self.alloc.release(physical);
        }
        if self.unmapped.is_empty() {
            self.unmapped.shrink_to(MAX_FREED_PER_STEP);
        } else {
            out.push(Output::Timer(now));
        }
    }

    /// Zeroes free extents if too few are ready.
    #[inline]
    pub(super) fn zero_ahead(&mut self, now: Instant, ios: &mut InFlight, out: &mut Vec<Output>) {
        while let Some((first, count)) = self.alloc.next_zero(now) {
            if planted(Bug::ServeUnzeroedExtents) {
                self.alloc.zero_ended(first, count);
                continue;
            }
            let offset = self.layout.extent_offset(first);
            let len = u64::from(count) * self.layout.extent_size;
            out.push(ios.zero(Io::Zero { first, count }, offset, len));
        }
    }

    pub(super) fn zero_ended(
        &mut self,
        first: PhysicalExtent,
        count: u32,
        done: Result<(), i32>,
        now: Instant,
        out: &mut Vec<Output>,
    ) {
        self.backing_full = done.is_err_and(is_out_of_space);
        if done == Err(EOPNOTSUPP) {
            self.alloc.zero_unsupported(first, count);
        } else if done.is_err() {
            self.alloc.zero_failed(first, count, self.backing_full, now);
            if let Some(at) = self.alloc.retry() {
                out.push(Output::Timer(at));
            }
        } else if self.alloc.zero_ended(first, count) {
            self.full_reported = false;
        }
    }

    /// When failed zeroing will be retried.
    pub(crate) fn retry(&self) -> Option<Instant> {
        self.alloc.retry()
    }

    /// Whether a sync should start now to make zeroed extents ready.
    pub(super) fn needs_sync(&self) -> bool {
        self.alloc.needs_sync(!self.queue.is_empty())
    }

    pub(super) fn sync_began(&mut self) {
        self.alloc.sync_began();
    }

    pub(super) fn sync_ended(&mut self) {
        self.alloc.sync_ended();
    }

    pub(crate) fn free_extents(&self) -> u32 {
        self.alloc.free()
    }

    /// Bytes that a replica can still allocate; see [`Reserve::available`].
    pub(crate) fn available(&self, state: &PoolState, index: ReplicaIndex) -> u64 {
        self.reserve.available(state, index, self.alloc.free()) * self.layout.extent_size
    }

    /// The space statistics. All other fields are zero.
    pub(super) fn stats(&self) -> PoolStats {
        let layout = &self.layout;
        PoolStats {
            size: layout.size,
            capacity: layout.capacity(),
            free: u64::from(self.alloc.free()) * layout.extent_size,
            reserve: u64::from(reserve::size(layout)) * layout.extent_size,
            extent_size: layout.extent_size,
            ready_extents: self.alloc.ready().into(),
            bad_extents: self.alloc.bad().into(),
            backing_full: self.backing_full,
            ..PoolStats::default()
        }
    }
}

//! Classifies requests, queues them fairly, and limits how many bytes of them are unanswered.
//!
//! Reordering is safe because the store executes reads and writes concurrently anyway. The engine
//! orders them by waiting for replies: under its range lock (R16), and before a plain flush (R29) or a
//! sync point (R19). Any request that is not known to be independent of order is a barrier.

use crate::queue::{Class, FairQueue, Lane};
use core::time::Duration;
use std::collections::BTreeMap;
use types::plant::{Bug, planted};
use types::{FixedMap, Instant};
use wire::{Durability, Request};

/// The longest request in the small lane, in bytes.
const SMALL: u64 = 64 << 10;
/// A link with this many unanswered small requests is after throughput rather than latency. For a read only
/// other reads count, because the writes may be the kernel's writeback, which its reader does not wait for.
const SMALL_DEPTH: u32 = 8;
/// A link whose small writes since its last flush exceed this cost is after throughput, too.
const SMALL_UNFLUSHED: u64 = 1 << 20;
/// The least cost of a read or write. A request otherwise costs its length in bytes.
const MIN_COST: u64 = 16 << 10;
/// If no large request is answered for this long, each link may have one beyond the limit. Writes
/// that wait for space, or reads of a bad sector, then do not block the other volumes.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// A link's reads count as interactive once it has read nothing in bulk for this long.
const BULK_MEMORY: Duration = Duration::from_secs(1);

/// A request on its way to a store.
#[derive(Debug)]
pub struct Submission {
    pub link: u64,
    pub seq: u64,
    pub request: Request,
    /// It belongs to a resync or scrub.
    pub background: bool,
}

/// Small I/O that an application waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Interaction {
    /// Small writes and their flush.
    Commit,
    Read,
}

/// What a gate knows about a request that has been answered.
#[derive(Debug)]
pub struct Answered {
    pub class: Class,
    pub(crate) cost: u64,
    /// The unanswered cost that shared its limit when it passed the gate, including its own.
    pub(crate) in_flight: u64,
    /// The time since it passed the gate.
    pub(crate) took: Duration,
    /// The interaction that it completes, with the latency of the whole.
    pub(crate) interaction: Option<(Interaction, Duration)>,
}

impl Answered {
    /// Whether it completes a commit of an application that does no bulk work, or a small read of one that
    /// reads nothing in bulk.
    #[must_use]
    pub fn is_interactive(&self) -> bool {
        self.interaction.is_some()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Read,
    Write,
    /// A write that stands for the flush of its commit, too.
    Commit,
    Flush,
    Other,
}

/// How a request was classified when it arrived.
#[derive(Clone, Copy)]
struct Label {
    class: Class,
    kind: Kind,
    cost: u64,
    /// It counts in [`Link::small`].
    small: bool,
    /// It passed beyond the limit, so its reply does not end a stall.
    excess: bool,
}

impl Label {
    /// The label of a request that counts against no limit.
    const fn free(class: Class, kind: Kind) -> Self {
        Self { class, kind, cost: 0, small: false, excess: false }
    }

    fn background_cost(self) -> u64 {
        if self.class == Class::Queued(Lane::Background) { self.cost } else { 0 }
    }
}

/// A request that has passed the gate and is unanswered.
struct Passed {
    label: Label,
    at: Instant,
    /// See [`Answered::in_flight`].
    in_flight: u64,
}

/// The cost of unanswered requests. The small lane has one limit, and the other two share another.
#[derive(Default)]
struct InFlight {
    small: u64,
    large: u64,
}

impl InFlight {
    /// The cost that shares its limit with requests in `lane`.
    fn of(&self, lane: Lane) -> u64 {
        if lane == Lane::Small { self.small } else { self.large }
    }

    /// The cost to which a request of `class` adds.
    fn of_class(&mut self, class: Class) -> &mut u64 {
        if class == Class::Queued(Lane::Small) { &mut self.small } else { &mut self.large }
    }
}

#[derive(Default)]
struct Link {
    /// By sequence number.
    passed: FixedMap<u64, Passed>,
    /// The cost of `passed`.
    in_flight: InFlight,
    /// Unanswered foreground requests of at most [`SMALL`] bytes, in any lane.
    small: u32,
    /// The reads among them.
    small_reads: u32,
    /// The cost of the small writes since the last flush.
    unflushed: u64,
    /// The latency of the slowest write in the small lane since the last flush.
    slowest_write: Option<Duration>,
    last_bulk: Option<Instant>,
    last_bulk_read: Option<Instant>,
    last_flush: Instant,
}

impl Link {
    /// Classifies a request that has just arrived.
    fn label(&mut self, request: &Request, background: bool) -> Label {
        let (kind, len) = match request {
            Request::Ping { .. } => return Label::free(Class::Urgent, Kind::Other),
            Request::Flush => {
                self.unflushed = 0;
                return Label::free(Class::Immediate, Kind::Flush);
            }
            Request::OrderedFlush if planted(Bug::UnorderedFlush) => {
                return Label::free(Class::Immediate, Kind::Flush);
            }
            // It covers acknowledged writes (R29), and those are never background work. A commit
            // would otherwise wait for a scrub or a move that is being paced for its sake.
            Request::OrderedFlush => {
                self.unflushed = 0;
                return Label::free(Class::ForegroundBarrier, Kind::Flush);
            }
            Request::SyncPoint { .. }
            | Request::PrepareSnapshot
            | Request::OpeningMark
            | Request::AnnounceTransfer { .. }
            | Request::Snapshots
            | Request::MarkIntent { .. }
            | Request::Changed { .. }
            | Request::Differences { .. }
            | Request::Allocated { .. }
            | Request::Close { clean: false } => return Label::free(Class::Immediate, Kind::Other),
            Request::Write { data, durability: Durability::Commit, .. } => {
                let label = self.label_io(Kind::Write, data.len() as u64, background);
                self.unflushed = 0;
                return Label { kind: Kind::Commit, ..label };
            }
            Request::Write { data, .. } => (Kind::Write, data.len() as u64),
            // These mostly change metadata, whatever their length.
            Request::Discard { len, .. } | Request::WriteZeroes { len, .. } => {
                (Kind::Write, (*len).min(2 * SMALL))
            }
            Request::Repair { .. } | Request::RepairChecksum { .. } | Request::MarkLost { .. } => {
                (Kind::Write, types::BLOCK)
            }
            Request::Read { len, .. }
            | Request::ReadSnapshot { len, .. }
            | Request::Check { len, .. } => (Kind::Read, u64::from(*len).min(types::MAX_IO)),
            Request::Hash { len, .. } | Request::HashSnapshot { len, .. } => {
                (Kind::Read, (*len).min(types::MAX_IO))
            }
            _ => return Label::free(Class::Barrier, Kind::Other),
        };
        self.label_io(kind, len, background)
    }

    /// Chooses the lane of a read or write of `len` bytes, and counts it if it is small.
    fn label_io(&mut self, kind: Kind, len: u64, background: bool) -> Label {
        let cost = len.max(MIN_COST);
        let small = len <= SMALL && !background;
        self.small += u32::from(small);
        self.small_reads += u32::from(small && kind == Kind::Read);
        let depth = if kind == Kind::Read { self.small_reads } else { self.small };
        if small && kind == Kind::Write {
            self.unflushed += cost;
        }
        let streaming = kind == Kind::Write && self.unflushed > SMALL_UNFLUSHED;
        let lane = if small && depth <= SMALL_DEPTH && !streaming {
            Lane::Small
        } else if background {
            Lane::Background
        } else {
            Lane::Bulk
        };
        Label { class: Class::Queued(lane), kind, cost, small, excess: false }
    }

    /// Notes a reply that `took` this long, and returns the interaction that it completes with its
    /// latency. The latency of a commit is that of its slowest write plus that of its flush.
    fn interaction(
        &mut self,
        now: Instant,
        label: Label,
        took: Duration,
    ) -> Option<(Interaction, Duration)> {
        match (label.class, label.kind) {
            (Class::Queued(Lane::Small), Kind::Commit) => {
                self.slowest_write.get_or_insert_default();
                return self.flushed(now, took);
            }
            (Class::Queued(Lane::Bulk), Kind::Commit) => {
                self.last_bulk = Some(now);
                return self.flushed(now, took);
            }
            (Class::Queued(Lane::Bulk), Kind::Read) => {
                self.last_bulk = Some(now);
                self.last_bulk_read = Some(now);
            }
            (Class::Queued(Lane::Bulk), _) => self.last_bulk = Some(now),
            (Class::Queued(Lane::Small), Kind::Write) => {
                self.slowest_write = self.slowest_write.max(Some(took));
            }
            (Class::Queued(Lane::Small), _) => {
                let calm = self.last_bulk_read.is_none_or(|at| now.since(at) > BULK_MEMORY);
                return calm.then_some((Interaction::Read, took));
            }
            (_, Kind::Flush) => return self.flushed(now, took),
            _ => {}
        }
        None
    }

    /// Notes the end of a flush that `took` this long, and returns the commit that it completes.
    fn flushed(&mut self, now: Instant, took: Duration) -> Option<(Interaction, Duration)> {
        let previous = core::mem::replace(&mut self.last_flush, now);
        let write = self.slowest_write.take()?;
        let calm = self.last_bulk.is_none_or(|at| at < previous);
        calm.then_some((Interaction::Commit, write + took))
    }
}

/// The requests of many links to one store.
#[derive(Default)]
pub struct Gate {
    queue: FairQueue<(Submission, Label)>,
    links: BTreeMap<u64, Link>,
    /// The sum over all links.
    in_flight: InFlight,
    /// The part of `in_flight` that is background work.
    background: u64,
    /// When a large request was last answered, or was the only one to have passed.
    progress: Instant,
}

impl Gate {
    pub fn push(&mut self, submission: Submission) {
        let link = self.links.entry(submission.link).or_default();
        let label = link.label(&submission.request, submission.background);
        self.queue.push(submission.link, label.class, (submission, label));
    }

    /// Takes the next request that may pass while `limit` bytes may be unanswered.
    #[inline]
    pub fn pop(&mut self, now: Instant, limit: u64) -> Option<(Submission, Class)> {
        if self.is_empty() {
            return None;
        }
        self.pop_from(now, limit, |_| true).map(|(submission, class, _)| (submission, class))
    }

    /// Whether no request waits to pass.
    #[inline]
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Like [`Self::pop`], for the lanes that are `open`. Also returns the request's cost.
    pub(crate) fn pop_from(
        &mut self,
        now: Instant,
        limit: u64,
        open: impl Fn(Lane) -> bool,
    ) -> Option<(Submission, Class, u64)> {
        let (submission, label) = match self.queue.pop_ready() {
            Some((_, ready)) => ready,
            None => self.pop_queued(now, limit, open)?,
        };
        if !self.is_busy() {
            self.progress = now;
        }
        // A peer that repeats a sequence number must not leak the window.
        if self.links.get(&submission.link)?.passed.contains_key(&submission.seq) {
            self.answered(now, submission.link, submission.seq);
        }
        let link = self.links.get_mut(&submission.link)?;
        *link.in_flight.of_class(label.class) += label.cost;
        let in_flight = self.in_flight.of_class(label.class);
        *in_flight += label.cost;
        self.background += label.background_cost();
        link.passed.insert(submission.seq, Passed { label, at: now, in_flight: *in_flight });
        Some((submission, label.class, label.cost))
    }

    /// Takes the request whose turn it is, from the lanes that are `open` and below `limit`. During a
    /// [stall](STALL_TIMEOUT), a link with nothing in flight may exceed the limit.
    fn pop_queued(
        &mut self,
        now: Instant,
        limit: u64,
        open: impl Fn(Lane) -> bool,
    ) -> Option<(Submission, Label)> {
        let stalled = now >= self.progress.after(STALL_TIMEOUT);
        let (lane, id, (_, label)) = self.queue.turn(
            |lane| open(lane) && (self.in_flight.of(lane) < limit || stalled),
            |lane, id| self.in_flight.of(lane) < limit || self.links[&id].in_flight.of(lane) == 0,
        )?;
        label.excess = self.in_flight.of(lane) >= limit;
        let cost = label.cost;
        // A gate does not cut requests.
        let finished = true;
        self.queue.served(lane, id, cost, finished)
    }

    /// Records a reply. Returns `None` if it answers no request that has passed.
    pub fn answered(&mut self, now: Instant, link: u64, seq: u64) -> Option<Answered> {
        let link = self.links.get_mut(&link)?;
        let Passed { label, at, in_flight } = link.passed.remove(&seq)?;
        let Label { class, cost, .. } = label;
        let took = now.since(at);
        link.small -= u32::from(label.small);
        link.small_reads -= u32::from(label.small && label.kind == Kind::Read);
        *link.in_flight.of_class(class) -= cost;
        *self.in_flight.of_class(class) -= cost;
        self.background -= label.background_cost();
        if matches!(class, Class::Queued(Lane::Bulk | Lane::Background)) && !label.excess {
            self.progress = now;
        }
        Some(Answered {
            class,
            cost,
            in_flight,
            took,
            interaction: link.interaction(now, label, took),
        })
    }

    /// Drops the requests of a link that has closed, as a broken connection would.
    pub fn remove(&mut self, link: u64) {
        self.queue.remove(link);
        let Some(link) = self.links.remove(&link) else { return };
        self.in_flight.small -= link.in_flight.small;
        self.in_flight.large -= link.in_flight.large;
        for passed in link.passed.values() {
            self.background -= passed.label.background_cost();
        }
    }

    /// The cost of the background requests that have passed and are unanswered.
    pub(crate) fn background(&self) -> u64 {
        self.background
    }

    /// Whether bulk or background requests have passed and are unanswered.
    pub(crate) fn is_busy(&self) -> bool {
        self.in_flight.large > 0
    }

    pub(crate) fn is_waiting(&self, lane: Lane) -> bool {
        self.queue.is_waiting(lane)
    }
}

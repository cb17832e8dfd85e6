//! The foreground's state, apart from its entries in the in-flight table.

use super::space_wait::SpaceWait;
use super::split::Splits;
use crate::api::{ResyncWindow, Waiting};
use std::collections::VecDeque;
use types::Instant;

#[derive(Default)]
pub struct Foreground {
    pub(super) reads: Reads,
    pub(super) writes: Writes,
    pub(super) space_wait: SpaceWait,
    pub(super) splits: Splits,
    pub resync_window: ResyncWindow,
}

#[derive(Default)]
pub(super) struct Reads {
    /// Reads that wait for a lease, a link, or a member that has an acknowledged write. They are
    /// relaunched after each reply, once all leases are held (R8).
    pub parked: Vec<u64>,
    /// Reads that have failed on all members, in the order of their next attempts.
    pub deferred: VecDeque<DeferredRead>,
    pub done: u64,
}

/// A read that is in flight but not launched.
pub(super) struct DeferredRead {
    pub seq: u64,
    pub retry: Instant,
}

#[derive(Default)]
pub(super) struct Writes {
    /// Writes that hold their range lock and wait for a snapshot to end.
    pub held: Vec<u64>,
    /// Flushes that may be waiting for replies to durable writes.
    pub postponed_flushes: Vec<u64>,
    /// Bytes of acknowledged writes that are still outstanding at resync targets.
    pub backlog: u64,
    pub done: u64,
    pub flushes_done: u64,
}

/// The numbers of successful requests.
pub struct Completed {
    pub reads: u64,
    pub writes: u64,
    pub flushes: u64,
}

impl Foreground {
    /// Whether any read is waiting for a lease or a link.
    pub fn has_parked_reads(&self) -> bool {
        !self.reads.parked.is_empty()
    }

    /// Clears the parked reads after the engine has ended and completed them.
    pub fn forget_parked_reads(&mut self) {
        self.reads.parked.clear();
        self.reads.deferred.clear();
    }

    pub fn completed(&self) -> Completed {
        Completed {
            reads: self.reads.done,
            writes: self.writes.done,
            flushes: self.writes.flushes_done,
        }
    }

    pub fn waiting_for_space(&self) -> Option<Waiting> {
        self.space_wait.waiting()
    }
}

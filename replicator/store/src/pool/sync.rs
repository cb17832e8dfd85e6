//! Syncs (R29): one at a time for the whole pool, shared by everybody who waits for one.
//!
//! A sync covers what completed before it began, so a flush is answered by one that began after it
//! arrived; all that arrive while one runs share the next. A replica to which nothing was written
//! since the last good sync needs none.

use std::collections::{BTreeMap, VecDeque};

use types::plant::{Bug, planted};

use crate::format::layout::ReplicaIndex;
use crate::slab::Key;

/// Who waits for a sync.
#[derive(Clone, Copy, Debug)]
pub(super) enum SyncWake {
    Op(Key),
    Settle,
    Checkpoint,
    Merges,
}

#[derive(Debug, Default)]
pub(super) struct Syncs {
    /// Syncs begun since the pool was opened.
    started: u64,
    running: bool,
    /// For each replica, the number of the sync that covers all its finished writes.
    needed: BTreeMap<ReplicaIndex, u64>,
    /// Waiting for the next one to begin and end.
    next: Vec<SyncWake>,
    /// Waiting for the one that began last.
    current: VecDeque<SyncWake>,
}

impl Syncs {
    pub(super) fn add_replica(&mut self, index: ReplicaIndex) {
        self.needed.insert(index, 0);
    }

    pub(super) fn remove_replica(&mut self, index: ReplicaIndex) {
        self.needed.remove(&index);
    }

    /// The number of the last sync that ended well.
    pub(super) fn ended(&self) -> u64 {
        self.started - u64::from(self.running)
    }

    /// A write of the replica has finished: only a sync that begins later covers it.
    pub(super) fn write_finished(&mut self, index: ReplicaIndex) {
        if let Some(needed) = self.needed.get_mut(&index) {
            *needed = self.started + 1;
        }
    }

    /// Whether a replica has finished writes that no ended sync covers.
    pub(super) fn is_needed(&self, index: ReplicaIndex) -> bool {
        self.needed.get(&index).is_some_and(|needed| *needed > self.ended())
    }

    /// Calls for a sync that begins after this.
    pub(super) fn wait(&mut self, wake: SyncWake) {
        if self.running && planted(Bug::SyncSharesPast) {
            return self.current.push_back(wake);
        }
        self.next.push(wake);
    }

    /// Whether one begins now: none runs, and somebody waits for one or it is `wanted` otherwise.
    pub(super) fn try_begin(&mut self, wanted: bool) -> bool {
        if self.running || (self.next.is_empty() && !wanted) {
            return false;
        }
        self.running = true;
        self.started += 1;
        self.current.extend(self.next.drain(..));
        true
    }

    /// The running one ended well.
    pub(super) fn end(&mut self) {
        self.running = false;
    }

    /// The next one whose sync has ended.
    pub(super) fn next_woken(&mut self) -> Option<SyncWake> {
        if self.running { None } else { self.current.pop_front() }
    }
}

//! Schedules device syncs (R29). One runs at a time for the whole pool, and all waiters share it.
//!
//! A sync covers only the writes that completed before it started. A flush is therefore answered by
//! a sync that started after the replica's last write finished. That can be a completed sync, the
//! running one, or the next one.

use std::collections::{BTreeMap, VecDeque};

use types::plant::{Bug, planted};

use crate::format::layout::ReplicaIndex;
use crate::slab::Key;

/// A waiter for a sync.
#[derive(Clone, Copy, Debug)]
pub(super) enum SyncWake {
    Op(Key),
    WriteOut,
    Checkpoint,
}

#[derive(Debug, Default)]
pub(super) struct Syncs {
    /// Syncs begun since the pool was opened.
    started: u64,
    running: bool,
    /// For each replica, the number of the sync that covers all its finished writes.
    needed: BTreeMap<ReplicaIndex, u64>,
    /// The next sync is wanted, although nothing waits for it yet.
    wanted: bool,
    /// Waiters for the next sync.
    next: Vec<SyncWake>,
    /// Waiters for the most recently started sync.
    current: VecDeque<SyncWake>,
}

impl Syncs {
    pub(super) fn add_replica(&mut self, index: ReplicaIndex) {
        self.needed.insert(index, 0);
    }

    pub(super) fn remove_replica(&mut self, index: ReplicaIndex) {
        self.needed.remove(&index);
    }

    /// The number of the last sync that succeeded.
    pub(super) fn ended(&self) -> u64 {
        self.started - u64::from(self.running)
    }

    /// A write of the replica has finished: only a sync that begins later covers it.
    pub(super) fn write_finished(&mut self, index: ReplicaIndex) {
        if let Some(needed) = self.needed.get_mut(&index) {
            *needed = self.started + 1;
        }
    }

    /// Whether a replica has finished writes that no completed sync covers.
    pub(super) fn is_needed(&self, index: ReplicaIndex) -> bool {
        self.needed.get(&index).is_some_and(|needed| *needed > self.ended())
    }

    /// Wakes `op` after the first sync that covers the finished writes of a replica for which one
    /// [is needed](Self::is_needed).
    pub(super) fn cover(&mut self, index: ReplicaIndex, op: Key) {
        if self.running && self.needed.get(&index) == Some(&self.started) {
            self.current.push_back(SyncWake::Op(op));
        } else {
            self.wait(SyncWake::Op(op));
        }
    }

    /// Waits for a sync that starts after this call.
    pub(super) fn wait(&mut self, wake: SyncWake) {
        if self.running && planted(Bug::SyncSharesPast) {
            return self.current.push_back(wake);
        }
        self.next.push(wake);
    }

    /// Asks for a sync that starts after this call, without waiting for it.
    pub(super) fn want(&mut self) {
        self.wanted = true;
    }

    /// Returns whether a sync should start now: none is running, and one is awaited, wanted or
    /// `requested`.
    pub(super) fn try_begin(&mut self, requested: bool) -> bool {
        if self.running || (self.next.is_empty() && !requested && !self.wanted) {
            return false;
        }
        self.running = true;
        self.wanted = false;
        self.started += 1;
        self.current.extend(self.next.drain(..));
        true
    }

    /// The running sync succeeded.
    pub(super) fn end(&mut self) {
        self.running = false;
    }

    /// The next waiter whose sync has completed.
    pub(super) fn next_woken(&mut self) -> Option<SyncWake> {
        if self.running { None } else { self.current.pop_front() }
    }
}

//! Schedules device syncs (R29). One runs at a time for the whole pool, and all waiters share it.
//!
//! A sync covers only the writes that completed before it started. A flush is therefore answered by
//! a sync that started after the replica's last write finished. That can be a completed sync, the
//! running one, or the next one.

use std::collections::{BTreeMap, VecDeque};

use types::plant::{Bug, planted};

use super::flush_predictor::FlushPredictor;
use crate::format::layout::ReplicaIndex;
use crate::slab::Key;

/// A waiter for a sync.
#[derive(Clone, Copy, Debug)]
pub(super) enum SyncWake {
    Op(Key),
    WriteOut,
    Checkpoint,
}

/// The finished writes of one replica.
#[derive(Debug, Default)]
struct Writes {
    /// The number of the sync that covers them all.
    needed: u64,
    flush_predictor: FlushPredictor,
}

#[derive(Debug, Default)]
pub(super) struct Syncs {
    /// Syncs begun since the pool was opened.
    started: u64,
    running: bool,
    replicas: BTreeMap<ReplicaIndex, Writes>,
    /// The next sync is wanted, although nothing waits for it yet.
    wanted: bool,
    /// Waiters for the next sync.
    next: Vec<SyncWake>,
    /// Waiters for the most recently started sync.
    current: VecDeque<SyncWake>,
}

impl Syncs {
    pub(super) fn add_replica(&mut self, index: ReplicaIndex) {
        self.replicas.insert(index, Writes::default());
    }

    pub(super) fn remove_replica(&mut self, index: ReplicaIndex) {
        self.replicas.remove(&index);
    }

    /// The number of the last sync that succeeded.
    pub(super) fn ended(&self) -> u64 {
        self.started - u64::from(self.running)
    }

    /// A write of the replica has finished: only a sync that begins later covers it.
    pub(super) fn write_finished(&mut self, index: ReplicaIndex) {
        if let Some(writes) = self.replicas.get_mut(&index) {
            writes.needed = self.started + 1;
            self.wanted |= writes.flush_predictor.written();
        }
    }

    pub(super) fn flush_arrived(&mut self, index: ReplicaIndex) {
        if let Some(writes) = self.replicas.get_mut(&index) {
            writes.flush_predictor.flushed();
        }
    }

    /// Whether a replica has finished writes that no completed sync covers.
    pub(super) fn is_needed(&self, index: ReplicaIndex) -> bool {
        self.replicas.get(&index).is_some_and(|writes| writes.needed > self.ended())
    }

    /// Wakes `op` after the first sync that covers the finished writes of a replica for which one
    /// [is needed](Self::is_needed).
    pub(super) fn cover(&mut self, index: ReplicaIndex, op: Key) {
        if self.running
            && self.replicas.get(&index).is_some_and(|writes| writes.needed == self.started)
        {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::slab::Slab;

    const REPLICA: ReplicaIndex = ReplicaIndex(0);

    #[test]
    fn speculative_sync_answers_a_flush_unless_a_write_finished_since() {
        let mut syncs = Syncs::default();
        let flush = Slab::default().insert(());
        syncs.add_replica(REPLICA);
        for round in 0..6 {
            syncs.write_finished(REPLICA);
            let ahead = syncs.try_begin(false);
            let late = round == 5;
            assert_eq!(ahead, round >= 4);
            if late {
                syncs.write_finished(REPLICA);
            }
            syncs.flush_arrived(REPLICA);
            syncs.cover(REPLICA, flush);
            assert_eq!(syncs.try_begin(false), !ahead);
            assert!(syncs.next_woken().is_none());
            syncs.end();
            assert_eq!(syncs.next_woken().is_some(), !late);
            assert_eq!(syncs.try_begin(false), late);
        }
        syncs.end();
        assert!(syncs.next_woken().is_some() && !syncs.is_needed(REPLICA));
    }
}

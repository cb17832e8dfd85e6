//! Queues of waiters for log records.

use std::collections::VecDeque;

use super::log::RecordSeq;
use crate::format::layout::{PhysicalExtent, ReplicaIndex};
use crate::slab::Key;

/// A waiter in the service layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Waiter {
    /// The shutdown of the pool.
    Shutdown,
    Op(Key),
    Admin(u64),
    Seal(ReplicaIndex),
    Merges,
}

/// The action to take when a record is written or durable.
#[derive(Debug)]
pub(in crate::pool) enum Wake {
    Waiter(Waiter),
    /// Release the extents that the record freed.
    Release(Vec<PhysicalExtent>),
}

/// Ordered by record, then by arrival.
#[derive(Debug, Default)]
struct Queue(VecDeque<(RecordSeq, Wake)>);

impl Queue {
    fn insert(&mut self, record: RecordSeq, wake: Wake) {
        self.0.insert(self.0.partition_point(|(other, _)| *other <= record), (record, wake));
    }

    fn pop(&mut self, reached: RecordSeq) -> Option<Wake> {
        let (record, _) = self.0.front()?;
        if *record > reached {
            return None;
        }
        self.0.pop_front().map(|(_, wake)| wake)
    }
}

#[derive(Debug, Default)]
pub(super) struct Waits {
    written: Queue,
    durable: Queue,
    woken: VecDeque<Wake>,
}

impl Waits {
    pub(super) fn until_written(&mut self, record: RecordSeq, wake: Wake) {
        self.written.insert(record, wake);
    }

    pub(super) fn until_durable(&mut self, record: RecordSeq, wake: Wake) {
        self.durable.insert(record, wake);
    }

    /// The next waiter whose condition is met.
    pub(super) fn next(&mut self, written: RecordSeq, durable: RecordSeq) -> Option<Wake> {
        if self.woken.is_empty() {
            for (queue, reached) in [(&mut self.durable, durable), (&mut self.written, written)] {
                while let Some(wake) = queue.pop(reached) {
                    self.woken.push_back(wake);
                }
            }
        }
        self.woken.pop_front()
    }

    /// Removes all waiters, because the log will make no more progress.
    pub(super) fn drain(&mut self) -> Vec<Wake> {
        let waiting = self.durable.0.drain(..).chain(self.written.0.drain(..));
        self.woken.drain(..).chain(waiting.map(|(_, wake)| wake)).collect()
    }
}

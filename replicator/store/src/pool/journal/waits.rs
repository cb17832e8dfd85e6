//! Who waits for which record.

use std::collections::VecDeque;

use super::log::RecordSeq;
use crate::format::layout::{ReplicaIndex, Slot};
use crate::slab::Key;

/// Somebody above the pool who waits for it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Waiter {
    Op(Key),
    Admin(u64),
    Seal(ReplicaIndex),
    Merges,
}

/// What to do when a record got far enough.
#[derive(Debug)]
pub(in crate::pool) enum Wake {
    Waiter(Waiter),
    /// Give back the slots that it freed.
    Release(Vec<Slot>),
}

/// In order of the records, then of arrival.
#[derive(Debug, Default)]
struct Queue(VecDeque<(RecordSeq, Wake)>);

impl Queue {
    fn insert(&mut self, record: RecordSeq, wake: Wake) {
        self.0.insert(self.0.partition_point(|(other, _)| *other <= record), (record, wake));
    }

    fn pop(&mut self, reached: RecordSeq) -> Option<Wake> {
        self.0.front().filter(|(record, _)| *record <= reached)?;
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

    /// The next one that need not wait any more.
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

    /// Everybody, when nothing will get any further.
    pub(super) fn drain(&mut self) -> Vec<Wake> {
        let waiting = self.durable.0.drain(..).chain(self.written.0.drain(..));
        self.woken.drain(..).chain(waiting.map(|(_, wake)| wake)).collect()
    }
}

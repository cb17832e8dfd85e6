//! Who waits for which record.

use std::collections::{BTreeMap, VecDeque};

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
pub(super) struct Waits {
    written: BTreeMap<RecordSeq, Vec<Wake>>,
    durable: BTreeMap<RecordSeq, Vec<Wake>>,
    woken: VecDeque<Wake>,
}

impl Waits {
    pub(super) fn until_written(&mut self, record: RecordSeq, wake: Wake) {
        self.written.entry(record).or_default().push(wake);
    }

    pub(super) fn until_durable(&mut self, record: RecordSeq, wake: Wake) {
        self.durable.entry(record).or_default().push(wake);
    }

    /// The next one that need not wait any more.
    pub(super) fn next(&mut self, written: RecordSeq, durable: RecordSeq) -> Option<Wake> {
        if self.woken.is_empty() {
            for (map, reached) in [(&mut self.durable, durable), (&mut self.written, written)] {
                while let Some(entry) = map.first_entry().filter(|entry| *entry.key() <= reached) {
                    self.woken.extend(entry.remove());
                }
            }
        }
        self.woken.pop_front()
    }

    /// Everybody, when nothing will get any further.
    pub(super) fn drain(&mut self) -> Vec<Wake> {
        let mut all: Vec<Wake> = self.woken.drain(..).collect();
        for map in [&mut self.durable, &mut self.written] {
            all.extend(std::mem::take(map).into_values().flatten());
        }
        all
    }
}

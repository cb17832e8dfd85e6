//! Keeps a head from overwriting an extent that its former users are still reading (R23).
//!
//! A read of a clone may be in flight when the clone stops sharing the extent, for example because a
//! merge ends. The remaining user must not write there yet, or the clone would get its data. A repair
//! counts as a read here: its write would land on top of the new data.

use std::collections::BTreeMap;

use crate::format::layout::ReplicaIndex;
use crate::slab::Key;

#[derive(Debug, Default)]
pub(super) struct OwnershipTransfers {
    /// The reads that each replica's writes wait for.
    reads: BTreeMap<ReplicaIndex, Vec<Key>>,
    writes: Vec<(ReplicaIndex, Key)>,
}

impl OwnershipTransfers {
    /// Replica `heir` has become the only user of extents, which `reads` may be reading.
    pub(super) fn begin(&mut self, heir: ReplicaIndex, reads: Vec<Key>) {
        if !reads.is_empty() {
            self.reads.insert(heir, reads);
        }
    }

    /// Returns whether the replica may be written. If not, `write` is woken later.
    pub(super) fn poll(&mut self, index: ReplicaIndex, write: Key) -> bool {
        let waits = self.reads.contains_key(&index);
        if waits {
            self.writes.push((index, write));
        }
        !waits
    }

    /// The writes that no longer have to wait.
    #[inline]
    pub(super) fn woken(&mut self, in_flight: impl Fn(Key) -> bool) -> Vec<Key> {
        if self.reads.is_empty() {
            return Vec::new();
        }
        self.reads.retain(|_, reads| reads.iter().any(|read| in_flight(*read)));
        let woken = self.writes.extract_if(.., |(index, _)| !self.reads.contains_key(index));
        woken.map(|(_, write)| write).collect()
    }
}

//! Keeps a write from overtaking the repair of the same block.
//!
//! The engine's range lock is not enough, because it is released when a check is aborted. The repair's old
//! data could then land on top of the new data.

use std::ops::Range;

use types::BLOCK;

use crate::format::layout::ReplicaIndex;
use crate::slab::Key;

#[derive(Debug)]
struct Running {
    repair: Key,
    replica: ReplicaIndex,
    offset: u64,
    /// The writes that wait for it.
    writes: Vec<Key>,
}

impl Running {
    /// Whether the block is in one of these byte ranges of `replica`.
    fn overlaps(&self, replica: ReplicaIndex, parts: &[Range<u64>]) -> bool {
        self.replica == replica
            && parts.iter().any(|part| part.start < self.offset + BLOCK && self.offset < part.end)
    }
}

#[derive(Debug, Default)]
pub(super) struct Repairs(Vec<Running>);

impl Repairs {
    /// `offset` is that of the block in the replica's head.
    pub(super) fn begin(&mut self, repair: Key, replica: ReplicaIndex, offset: u64) {
        self.0.push(Running { repair, replica, offset, writes: Vec::new() });
    }

    /// Returns whether the byte ranges `parts` may be written. If not, `write` is woken later.
    pub(super) fn poll(&mut self, replica: ReplicaIndex, parts: &[Range<u64>], write: Key) -> bool {
        let Some(running) = self.0.iter_mut().find(|running| running.overlaps(replica, parts))
        else {
            return true;
        };
        running.writes.push(write);
        false
    }

    /// Forgets the repairs that have ended, and returns the writes that waited for them.
    #[inline]
    pub(super) fn woken(&mut self, is_pending: impl Fn(Key) -> bool) -> impl Iterator<Item = Key> {
        self.0
            .extract_if(.., move |running| !is_pending(running.repair))
            .flat_map(|running| running.writes)
    }
}

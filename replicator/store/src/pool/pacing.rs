//! Makes writes wait for the checksum write-out: for its memory, or while it [catches up](super::catch_up).

use std::ops::Range;

use super::Pool;
use crate::format::layout::{LogicalExtent, ReplicaIndex};
use crate::slab::Key;

impl Pool {
    /// Returns whether the write-out can take the checksums of a write to the byte ranges `parts`. If
    /// not, wakes `op` later.
    pub(crate) fn poll_write_out(
        &mut self,
        index: ReplicaIndex,
        parts: &[Range<u64>],
        op: Key,
    ) -> bool {
        if !self.write_out.poll_memory(&self.checksums, op) {
            return false;
        }
        if !self.write_out.is_catching_up(index) {
            return true;
        }
        let pages = self.newly_modified_pages(index, parts);
        self.write_out.poll_catch_up(&self.checksums, index, op, pages)
    }

    /// An upper bound of the checksum pages that a write to `parts` adds to the replica's write-out.
    fn newly_modified_pages(&self, index: ReplicaIndex, parts: &[Range<u64>]) -> usize {
        let layout = self.state().layout();
        let extents = parts.iter().flat_map(|part| layout.logical_range(part.start, part.end));
        extents
            .filter(|logical| !self.writes_to_modified_page(index, LogicalExtent(*logical)))
            .count()
    }

    /// Whether the checksums of a write to this extent go to a page that the replica has modified already.
    /// The page is not known yet if the write needs a new extent.
    fn writes_to_modified_page(&self, index: ReplicaIndex, logical: LogicalExtent) -> bool {
        let versions = self.state().versions(index);
        !versions.is_shared(logical)
            && versions.physical(logical).is_some_and(|at| self.checksums.is_modified(index, at))
    }

    /// Starts [`wire::Request::PrepareSnapshot`]. [`Self::next_caught_up`] returns `op` when it is done.
    pub(crate) fn begin_catch_up(&mut self, index: ReplicaIndex, op: Key) {
        self.write_out.begin_catch_up(index, op, self.now);
    }

    /// The next request that has waited for a catch-up and can continue.
    #[inline]
    pub(crate) fn next_caught_up(&mut self) -> Option<Key> {
        self.write_out.next_caught_up()
    }
}

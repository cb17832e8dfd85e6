//! Makes writes wait for the checksum write-out: for its memory, or while it [catches up](super::catch_up).

use super::Pool;
use crate::format::layout::{LogicalExtent, ReplicaIndex};
use crate::slab::Key;

impl Pool {
    /// Returns whether the write-out can take the checksums of a write to the byte ranges `parts`. If
    /// not, wakes `op` later.
    pub(crate) fn poll_write_out(
        &mut self,
        index: ReplicaIndex,
        parts: &[(u64, u64)],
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
    fn newly_modified_pages(&self, index: ReplicaIndex, parts: &[(u64, u64)]) -> usize {
        let layout = self.state().layout();
        let versions = self.state().versions(index);
        let is_modified = |logical| {
            !versions.is_shared(logical)
                && versions
                    .physical(logical)
                    .is_some_and(|at| self.checksums.is_modified(index, at))
        };
        let extents = parts.iter().flat_map(|&(from, to)| layout.logical_range(from, to));
        extents.filter(|logical| !is_modified(LogicalExtent(*logical))).count()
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

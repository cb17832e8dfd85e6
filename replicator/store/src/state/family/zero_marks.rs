//! Zeroes blocks of a shared extent in one head, without a new extent
//! (docs/internals/decisions/extent-maps.md).
//!
//! A mark lies above the head's extent and all its bases, so merges and copy-backs ignore it. It changes
//! neither who maps an extent nor any count of extents.
//!
//! A marked block is written like a hole. Its mark stays until the write is confirmed, because a crash before
//! then must not bring back the discarded data that the extent still holds.

use super::{Family, Released};
use crate::format::layout::{LogicalBlock, PhysicalExtent, ReplicaIndex};

impl Family {
    /// An upper bound of the zero marks. The sweep of an emptied head may divide a marked run, for which it has
    /// reserved two splits.
    pub(in crate::state) fn marks(&self) -> usize {
        self.runs.marks() + self.runs.marks().min(self.reserved_splits.div_ceil(2))
    }

    /// Marks `count` blocks from `first` on as zeros in a head. Returns false unless it shares their extent.
    pub(in crate::state) fn mark_zeros(
        &mut self,
        index: ReplicaIndex,
        first: LogicalBlock,
        count: usize,
        out: &mut Released,
    ) -> bool {
        let head = self.head(index);
        let logical = first.logical;
        let mut entry = self.runs.entry(head, logical);
        if !entry.mapping.get().is_some_and(|physical| self.is_shared(logical, physical)) {
            return false;
        }
        for block in first.onwards().take(count) {
            entry.zeros.set(block.within, true);
        }
        self.sweep_ahead(logical, out);
        self.runs.set(head, logical, entry);
        true
    }

    /// The extent of a head, if this block is marked as zeros there.
    pub(super) fn marked_extent(
        &self,
        index: ReplicaIndex,
        block: LogicalBlock,
    ) -> Option<PhysicalExtent> {
        let head = self.head(index);
        let is_marked = self.runs.zeros(head, block.logical).has(block.within);
        if is_marked { self.runs.get(head, block.logical) } else { None }
    }

    /// Removes the mark of a block that the head has written, if it has one. Only that head maps the extent,
    /// so no run is divided.
    pub(super) fn unmark(&mut self, index: ReplicaIndex, block: LogicalBlock, out: &mut Released) {
        if self.marked_extent(index, block).is_none() {
            return;
        }
        self.sweep_ahead(block.logical, out);
        let head = self.head(index);
        let mut entry = self.runs.entry(head, block.logical);
        entry.zeros.set(block.within, false);
        self.runs.set(head, block.logical, entry);
    }
}

//! The dirty bitmap: the chunks of each replica that changed since all replicas were last known to
//! be identical (R19, docs/internals/decisions/resync.md).
//!
//! It is kept only in memory. Without it, a resync finds the same differences from write-intent
//! records and hashes, more slowly.

use std::collections::{BTreeMap, btree_map};
use std::ops::Range;

use types::dirty_chunks;
use wire::{MAX_DIRTY, Reply, SyncPoint};

use super::write::regions;
use crate::format::layout::ReplicaIndex;
use crate::state::PoolState;

/// The entries of cleared bitmaps that are freed in one step. A rebuild leaves millions.
const FREED_PER_STEP: usize = 4096;
/// The regions in one page of a list. The largest reply would hold up the pool for 20 ms.
const LISTED_PER_STEP: usize = MAX_DIRTY / 8;

/// The changed chunks of each region. Bit 0 is the region's first chunk.
type Chunks = BTreeMap<u32, u64>;

#[derive(Debug, Default)]
struct DirtyBitmap {
    /// The changes between the last two sync points.
    before: Chunks,
    /// The changes since the last one.
    after: Chunks,
    last: Option<SyncPoint>,
    /// The previous sync point was also received, so the bitmap includes every change that was in
    /// flight at the last one.
    complete: bool,
}

impl DirtyBitmap {
    /// The regions from `first` on with all their changed chunks, ascending.
    fn regions(&self, first: u32) -> impl Iterator<Item = (u32, u64)> {
        let mut both = [&self.before, &self.after].map(|chunks| chunks.range(first..).peekable());
        std::iter::from_fn(move || {
            let region = both.iter_mut().filter_map(|rest| Some(*rest.peek()?.0)).min()?;
            let mut chunks = 0;
            for rest in &mut both {
                if let Some((_, more)) = rest.next_if(|(next, _)| **next == region) {
                    chunks |= more;
                }
            }
            Some((region, chunks))
        })
    }

    fn add(&mut self, bytes: Range<u64>) {
        for region in regions(bytes.start, bytes.end) {
            *self.after.entry(region).or_default() |= dirty_chunks(region, &bytes);
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct DirtyBitmaps {
    replicas: BTreeMap<ReplicaIndex, DirtyBitmap>,
    /// What [`Self::free_some`] has yet to free.
    cleared: Vec<btree_map::IntoIter<u32, u64>>,
}

impl DirtyBitmaps {
    /// Called before these bytes are written.
    pub(super) fn written(&mut self, index: ReplicaIndex, bytes: Range<u64>) {
        self.replicas.entry(index).or_default().add(bytes);
    }

    /// Called before these bytes are discarded or zeroed. Unallocated extents do not change and are
    /// skipped; they are most of a typical trim.
    pub(super) fn zeroed(&mut self, state: &PoolState, index: ReplicaIndex, bytes: Range<u64>) {
        let map = self.replicas.entry(index).or_default();
        let layout = state.layout();
        let logical_range = layout.logical_range(bytes.start, bytes.end);
        for (logical, _) in state.versions(index).mapped(None, logical_range) {
            let start = u64::from(logical.0) * layout.extent_size;
            map.add(bytes.start.max(start)..bytes.end.min(start + layout.extent_size));
        }
    }

    /// Called before the write-intent records of these regions are set. A replica that is resynced
    /// from this one needs those records too (docs/internals/decisions/resync.md), and
    /// one dirty chunk is enough to get a region listed.
    pub(super) fn marked(&mut self, index: ReplicaIndex, bytes: Range<u64>) {
        let map = self.replicas.entry(index).or_default();
        for region in regions(bytes.start, bytes.end) {
            *map.after.entry(region).or_default() |= 1;
        }
    }

    /// Clears the changes from before the previous sync point.
    pub(super) fn advance(&mut self, index: ReplicaIndex, point: SyncPoint) {
        let map = self.replicas.entry(index).or_default();
        map.complete = map.last.is_some_and(|last| point.follows(last));
        map.last = Some(point);
        let cleared = std::mem::replace(&mut map.before, std::mem::take(&mut map.after));
        self.cleared.push(cleared.into_iter());
    }

    /// Lists a page of the dirty regions from `first` on.
    pub(super) fn list(&mut self, index: ReplicaIndex, first: u32) -> Reply {
        let map = self.replicas.entry(index).or_default();
        let mut all = map.regions(first);
        let regions = all.by_ref().take(LISTED_PER_STEP).collect();
        let since = if map.complete { map.last } else { None };
        let next = all.next();
        Reply::Dirty { since, regions, next: next.map(|(region, _)| region) }
    }

    pub(super) fn remove_replica(&mut self, index: ReplicaIndex) {
        if let Some(map) = self.replicas.remove(&index) {
            self.cleared.extend([map.before.into_iter(), map.after.into_iter()]);
        }
    }

    /// Frees some memory of cleared bitmaps. Returns whether there is more.
    #[inline]
    pub(super) fn free_some(&mut self) -> bool {
        while let Some(entries) = self.cleared.last_mut() {
            if entries.nth(FREED_PER_STEP - 1).is_some() {
                return true;
            }
            self.cleared.pop();
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::REGION;

    #[test]
    fn a_large_bitmap_is_cleared_at_once_and_freed_in_steps() {
        let mut maps = DirtyBitmaps::default();
        let index = ReplicaIndex(0);
        maps.written(index, 0..3 * FREED_PER_STEP as u64 * REGION);
        for number in [1, 2] {
            maps.advance(index, SyncPoint { epoch: types::Epoch(1), number });
        }
        assert!(matches!(maps.list(index, 0), Reply::Dirty { regions, .. } if regions.is_empty()));
        assert_eq!([(); 4].map(|()| maps.free_some()), [true, true, true, false]);
    }

    #[test]
    fn long_list_continues_where_the_first_page_ended() {
        let mut maps = DirtyBitmaps::default();
        let index = ReplicaIndex(0);
        let page = LISTED_PER_STEP as u64;
        maps.written(index, REGION..(page + 3) * REGION);
        let mut listed = Vec::new();
        let mut pages = 0;
        let mut first = Some(0);
        while let Some(Reply::Dirty { regions, next, .. }) = first.map(|at| maps.list(index, at)) {
            listed.extend(regions.iter().map(|(region, _)| u64::from(*region)));
            pages += 1;
            first = next;
        }
        assert!(pages == 2 && listed.into_iter().eq(1..page + 3));
    }
}

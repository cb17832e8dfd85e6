//! The dirty bitmap: the chunks of each replica that changed since all replicas were last known to
//! be identical (R19, docs/decisions/tuning.md).
//!
//! It is kept only in memory. Without it, a resync finds the same differences from write-intent
//! records and hashes, more slowly.

use std::collections::BTreeMap;
use std::ops::Range;

use types::dirty_chunks;
use wire::{MAX_DIRTY, Reply, SyncPoint};

use super::write::regions;
use crate::format::layout::ReplicaIndex;
use crate::state::PoolState;

/// The chunks of a region that changed before and after the last sync point. Bit 0 is the region's
/// first chunk.
#[derive(Clone, Copy, Debug, Default)]
struct Chunks {
    before: u64,
    after: u64,
}

#[derive(Debug, Default)]
struct DirtyBitmap {
    /// By region.
    regions: BTreeMap<u32, Chunks>,
    last: Option<SyncPoint>,
    /// The previous sync point was also received, so the bitmap includes every change that was in
    /// flight at the last one.
    complete: bool,
}

impl DirtyBitmap {
    fn add(&mut self, bytes: Range<u64>) {
        for region in regions(bytes.start, bytes.end) {
            self.regions.entry(region).or_default().after |= dirty_chunks(region, &bytes);
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct DirtyBitmaps(BTreeMap<ReplicaIndex, DirtyBitmap>);

impl DirtyBitmaps {
    /// Called before these bytes are written.
    pub(super) fn written(&mut self, index: ReplicaIndex, bytes: Range<u64>) {
        self.0.entry(index).or_default().add(bytes);
    }

    /// Called before these bytes are discarded or zeroed. Unallocated extents do not change and are
    /// skipped; they are most of a typical trim.
    pub(super) fn zeroed(&mut self, state: &PoolState, index: ReplicaIndex, bytes: Range<u64>) {
        let (map, layout) = (self.0.entry(index).or_default(), state.layout());
        let logical_range = layout.logical_range(bytes.start, bytes.end);
        for (logical, _) in state.versions(index).mapped(None, logical_range) {
            let start = u64::from(logical.0) * layout.extent_size;
            map.add(bytes.start.max(start)..bytes.end.min(start + layout.extent_size));
        }
    }

    /// Called before the write-intent records of these regions are set. A replica that is resynced
    /// from this one needs those records too (docs/decisions/0007-resync-by-write-intent.md), and
    /// one dirty chunk is enough to get a region listed.
    pub(super) fn marked(&mut self, index: ReplicaIndex, bytes: Range<u64>) {
        let map = self.0.entry(index).or_default();
        for region in regions(bytes.start, bytes.end) {
            map.regions.entry(region).or_default().after |= 1;
        }
    }

    /// Clears the changes from before the previous sync point.
    pub(super) fn advance(&mut self, index: ReplicaIndex, point: SyncPoint) {
        let map = self.0.entry(index).or_default();
        map.complete = map.last.replace(point).is_some_and(|last| point.follows(last));
        map.regions.retain(|_, chunks| {
            *chunks = Chunks { before: chunks.after, after: 0 };
            chunks.before != 0
        });
    }

    /// Lists the dirty regions from `first` on, as many as fit in a reply.
    pub(super) fn list(&mut self, index: ReplicaIndex, first: u32) -> Reply {
        let map = self.0.entry(index).or_default();
        let mut all =
            map.regions.range(first..).map(|(region, of)| (*region, of.before | of.after));
        let regions = all.by_ref().take(MAX_DIRTY).collect();
        let (since, next) = (map.last.filter(|_| map.complete), all.next());
        Reply::Dirty { since, regions, next: next.map(|(region, _)| region) }
    }

    pub(super) fn remove_replica(&mut self, index: ReplicaIndex) {
        self.0.remove(&index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::REGION;

    #[test]
    fn long_list_continues_where_the_first_page_ended() {
        let (mut maps, index, page) = (DirtyBitmaps::default(), ReplicaIndex(0), MAX_DIRTY as u64);
        maps.written(index, REGION..(page + 3) * REGION);
        let (mut listed, mut pages, mut first) = (Vec::new(), 0, Some(0));
        while let Some(Reply::Dirty { regions, next, .. }) = first.map(|at| maps.list(index, at)) {
            listed.extend(regions.iter().map(|(region, _)| u64::from(*region)));
            (pages, first) = (pages + 1, next);
        }
        assert!(pages == 2 && listed.into_iter().eq(1..page + 3));
    }
}

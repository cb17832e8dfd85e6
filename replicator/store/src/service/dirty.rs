//! What has changed in each replica since all copies were last known to be equal (R19, decision 47).
//!
//! Only in memory: without it, tags and hashes find the same.

use std::collections::BTreeMap;
use std::ops::Range;

use types::dirty_pieces;
use wire::{MAX_DIRTY, Reply, SyncPoint};

use super::write::regions;
use crate::format::layout::ReplicaIndex;
use crate::state::PoolState;

/// The pieces of a region that changed on either side of the last sync point; bit 0 is its first piece.
#[derive(Clone, Copy, Debug, Default)]
struct Pieces {
    before: u64,
    after: u64,
}

#[derive(Debug, Default)]
struct DirtyMap {
    /// By region.
    regions: BTreeMap<u32, Pieces>,
    last: Option<SyncPoint>,
    /// The point before the last one came here, too, so that nothing is missing that was under way at the last one.
    complete: bool,
}

impl DirtyMap {
    fn add(&mut self, bytes: Range<u64>) {
        for region in regions(bytes.start, bytes.end) {
            self.regions.entry(region).or_default().after |= dirty_pieces(region, &bytes);
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct DirtyMaps(BTreeMap<ReplicaIndex, DirtyMap>);

impl DirtyMaps {
    /// Before these bytes are written.
    pub(super) fn written(&mut self, index: ReplicaIndex, bytes: Range<u64>) {
        self.0.entry(index).or_default().add(bytes);
    }

    /// Before they are discarded or zeroed. What was never allocated does not change, and most of what is trimmed is that.
    pub(super) fn zeroed(&mut self, state: &PoolState, index: ReplicaIndex, bytes: Range<u64>) {
        let (map, layout) = (self.0.entry(index).or_default(), state.layout());
        let pieces = layout.pieces(bytes.start, bytes.end);
        for (vslot, _) in state[index].versions().mapped(pieces.start, pieces.end) {
            let start = u64::from(vslot.0) * layout.slot_size;
            map.add(bytes.start.max(start)..bytes.end.min(start + layout.slot_size));
        }
    }

    /// Before their regions are tagged. Who is resynced from here needs those tags, too (decision 7): one piece has a region listed.
    pub(super) fn marked(&mut self, index: ReplicaIndex, bytes: Range<u64>) {
        let map = self.0.entry(index).or_default();
        for region in regions(bytes.start, bytes.end) {
            map.regions.entry(region).or_default().after |= 1;
        }
    }

    /// Forgets what changed before the last point.
    pub(super) fn advance(&mut self, index: ReplicaIndex, point: SyncPoint) {
        let map = self.0.entry(index).or_default();
        map.complete = map.last.replace(point).is_some_and(|last| point.follows(last));
        map.regions.retain(|_, pieces| {
            *pieces = Pieces { before: pieces.after, after: 0 };
            pieces.before != 0
        });
    }

    /// The regions from `first` on, as many as an answer holds.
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
    fn a_long_list_goes_on_where_its_first_page_has_ended() {
        let (mut maps, index, page) = (DirtyMaps::default(), ReplicaIndex(0), MAX_DIRTY as u64);
        maps.written(index, REGION..(page + 3) * REGION);
        let (mut listed, mut pages, mut first) = (Vec::new(), 0, Some(0));
        while let Some(Reply::Dirty { regions, next, .. }) = first.map(|at| maps.list(index, at)) {
            listed.extend(regions.iter().map(|(region, _)| u64::from(*region)));
            (pages, first) = (pages + 1, next);
        }
        assert!(pages == 2 && listed.into_iter().eq(1..page + 3));
    }
}

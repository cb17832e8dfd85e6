//! Combines the dirty bitmaps of the source and the target, which list the chunks changed since a
//! sync point, into the steps of a resync (R19, `docs/internals/decisions/resync.md`).

use super::what_to_copy::{self, CopyStep, Span};
use core::ops::Range;
use std::collections::BTreeMap;
use types::plant::{Bug, planted};
use types::{DIRTY_CHUNK as CHUNK, REGION};
use wire::SyncPoint;

/// If the target has more dirty chunks than this in a region, the region is compared by hashes. The
/// target then probably has the same data already, from its last writes or an earlier resync. Up to
/// this many chunks are quicker to copy than to hash.
const MAX_BLIND_CHUNKS: u32 = 16;

/// The dirty chunks of one region on each side. Bit 0 is the first chunk.
#[derive(Clone, Copy, Default)]
struct Changed {
    source: u64,
    target: u64,
}

/// Which side sent a page of its bitmap.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Source,
    Target,
}

#[derive(Default)]
pub(super) struct Dirty {
    regions: BTreeMap<u32, Changed>,
    /// The sync point since which the source's bitmap is complete.
    source_since: Option<SyncPoint>,
    /// The sync point since which the target's bitmap is complete.
    target_since: Option<SyncPoint>,
}

impl Dirty {
    /// Adds one page of a bitmap. No sync point is sent during a resync, so all pages of a side
    /// name the same one.
    pub fn add(&mut self, side: Side, since: Option<SyncPoint>, regions: Vec<(u32, u64)>) {
        match side {
            Side::Source => self.source_since = since,
            Side::Target => self.target_since = since,
        }
        for (region, chunks) in regions {
            match side {
                Side::Source => self.regions.entry(region).or_default().source = chunks,
                Side::Target if planted(Bug::SourceBitmapOnly) => {}
                Side::Target => self.regions.entry(region).or_default().target = chunks,
            }
        }
    }

    /// Adds chunks that were written on the source but deferred for the target.
    pub fn add_deferred(&mut self, region: u32, chunks: u64) {
        if !planted(Bug::DeferredForgotten) {
            self.regions.entry(region).or_default().source |= chunks;
        }
    }

    /// Whether the bitmaps cover every difference between the two sides.
    pub fn is_complete(&self) -> bool {
        match (self.source_since, self.target_since) {
            // `sync_points.rs` explains why adjacent points are as good as equal ones.
            (Some(source), Some(target)) => {
                source == target || source.follows(target) || target.follows(source)
            }
            (source, _) => source.is_some() && planted(Bug::TrustIncompleteBitmap),
        }
    }

    pub fn may_differ(&self, region: u32) -> bool {
        !self.is_complete() || self.regions.contains_key(&region)
    }

    /// Plans the next step for `rest`, the remainder of a region that [may
    /// differ](Self::may_differ). The step copies at most `most` bytes, a multiple of 64 KiB.
    pub fn step(&self, rest: &Range<u64>, most: u64) -> CopyStep {
        let region = (rest.start / REGION) as u32;
        let Changed { source, target } = self.regions.get(&region).copied().unwrap_or_default();
        let done = rest.start % REGION / CHUNK;
        let len = rest.end - rest.start;
        if !self.is_complete() || target.count_ones() > MAX_BLIND_CHUNKS {
            // Hashes would save nothing where only the source has written, and has written every chunk.
            let missed = (source & !target) >> done;
            let len = len.min(most);
            let is_all_missed = u64::from(missed.trailing_ones()) * CHUNK >= len;
            let known = is_all_missed.then(|| vec![Span { offset: rest.start, len }]);
            return CopyStep { len, known };
        }
        let step = what_to_copy::step(source | target, rest, most);
        if step.has_nothing_to_copy() { CopyStep { len: step.len, known: None } } else { step }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{BLOCK, Epoch};

    fn point(epoch: u64, number: u32) -> Option<SyncPoint> {
        Some(SyncPoint { epoch: Epoch(epoch), number })
    }

    /// Bitmaps with these chunks of region 0. The source is at sync point 5 of epoch 1.
    fn of(source: u64, target: u64, since: Option<SyncPoint>) -> Dirty {
        let mut dirty = Dirty::default();
        dirty.add(Side::Source, point(1, 5), vec![(0, source)]);
        dirty.add(Side::Target, since, vec![(0, target)]);
        dirty
    }

    /// A step of `len` bytes that copies these offsets and lengths.
    fn copies(len: u64, spans: &[(u64, u64)]) -> CopyStep {
        let spans = spans.iter().map(|&(offset, len)| Span { offset, len });
        CopyStep { len, known: Some(spans.collect()) }
    }

    fn hashes(len: u64) -> CopyStep {
        CopyStep { len, known: None }
    }

    #[test]
    fn bitmaps_are_complete_only_for_adjacent_sync_points_of_one_epoch() {
        let points =
            [point(1, 3), point(1, 4), point(1, 5), point(1, 6), point(1, 7), point(2, 5), None];
        let compared = points.map(|since| of(1, 0, since).may_differ(1));
        assert_eq!(compared, [true, false, false, false, true, true, true]);
    }

    #[test]
    fn step_ends_at_its_byte_limit_or_at_the_end_of_the_region() {
        let dirty = of(0b111 << 1, 0b111 << 10, point(1, 5));
        let first = copies(11 * CHUNK, &[(CHUNK, 3 * CHUNK), (10 * CHUNK, CHUNK)]);
        assert_eq!(dirty.step(&(0..REGION), 4 * CHUNK), first);
        let second = copies(53 * CHUNK, &[(11 * CHUNK, 2 * CHUNK)]);
        assert_eq!(dirty.step(&(11 * CHUNK..REGION), 4 * CHUNK), second);
    }

    #[test]
    fn nothing_is_copied_beyond_the_end_of_the_volume() {
        let end = CHUNK + BLOCK;
        let step = |chunks| of(0, chunks, point(1, 5)).step(&(0..end), REGION);
        assert_eq!(step(0b1010), copies(end, &[(CHUNK, BLOCK)]));
        assert_eq!(step(0b1000), hashes(end));
    }

    #[test]
    fn hashing_is_skipped_for_a_range_that_only_the_source_fully_rewrote() {
        let half = REGION / 2;
        for dirty in [of(u64::MAX >> 1, 0, None), of(u64::MAX, u64::MAX << 32, point(1, 5))] {
            assert_eq!(dirty.step(&(0..REGION), half), copies(half, &[(0, half)]));
            assert_eq!(dirty.step(&(half..REGION), half), hashes(half));
        }
    }
}

//! What source and target say has changed on them since a sync point (R19, decision 47), and the steps that follow from it.

use core::ops::Range;
use std::collections::BTreeMap;
use types::plant::{Bug, planted};
use types::{DIRTY_PIECE as PIECE, REGION};
use wire::SyncPoint;

/// A region of which the target has changed more pieces is compared: it was probably given what the source has, by the
/// last writes before it left or by an earlier resync. Fewer are quicker copied than hashed.
const FEW: u32 = 16;

/// The pieces of a region that have changed; bit 0 is its first one.
#[derive(Clone, Copy, Default)]
struct Changed {
    source: u64,
    target: u64,
}

/// Who sent a page.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Source,
    Target,
}

#[derive(Default)]
pub(super) struct Dirty {
    regions: BTreeMap<u32, Changed>,
    /// Since when the source and the target have noted everything.
    since: [Option<SyncPoint>; 2],
}

impl Dirty {
    /// Takes a page of a list. No point is sent while a copy is resynced, so all of its pages name the same one.
    pub fn add(&mut self, side: Side, since: Option<SyncPoint>, regions: Vec<(u32, u64)>) {
        self.since[side as usize] = since;
        for (region, pieces) in regions {
            match side {
                Side::Source => self.regions.entry(region).or_default().source = pieces,
                Side::Target if planted(Bug::SourceDirtOnly) => {}
                Side::Target => self.regions.entry(region).or_default().target = pieces,
            }
        }
    }

    /// The source has written these pieces since, and the target has not.
    pub fn add_deferred(&mut self, region: u32, pieces: u64) {
        if !planted(Bug::DeferredForgotten) {
            self.regions.entry(region).or_default().source |= pieces;
        }
    }

    /// Whether they differ only in what was listed.
    fn is_complete(&self) -> bool {
        match self.since {
            [Some(a), Some(b)] => a == b || a.follows(b) || b.follows(a),
            [source, _] => source.is_some() && planted(Bug::DirtWithoutPoint),
        }
    }

    pub fn may_differ(&self, region: u32) -> bool {
        !self.is_complete() || self.regions.contains_key(&region)
    }

    /// A step that copies at most `most` bytes, a multiple of 64 KiB, of `rest`, which is the end of a region that
    /// [may differ](Self::may_differ): its length, and what to copy of it (offsets and lengths) unless it is to be compared.
    pub fn step(&self, rest: &Range<u64>, most: u64) -> (u64, Option<Vec<(u64, u64)>>) {
        let region = (rest.start / REGION) as u32;
        let Changed { source, target } = self.regions.get(&region).copied().unwrap_or_default();
        let (done, len) = (rest.start % REGION / PIECE, rest.end - rest.start);
        if !self.is_complete() || target.count_ones() > FEW {
            let (missed, len) = ((source & !target) >> done, len.min(most));
            let whole = u64::from(missed.trailing_ones()) * PIECE >= len;
            return (len, whole.then(|| vec![(rest.start, len)]));
        }
        // The target may be larger already (R25), and a list comes from another process.
        let mut bits =
            (source | target) >> done & !u64::MAX.unbounded_shl(len.div_ceil(PIECE) as u32);
        if bits == 0 {
            return (len, None);
        }
        let (mut extents, mut room, mut end) = (Vec::new(), (most / PIECE) as u32, 0);
        while bits != 0 && room > 0 {
            let first = bits.trailing_zeros();
            let count = (bits >> first).trailing_ones().min(room);
            (bits, room) = (bits & u64::MAX.unbounded_shl(first + count), room - count);
            let start = u64::from(first) * PIECE;
            end = len.min(start + u64::from(count) * PIECE);
            extents.push((rest.start + start, end - start));
        }
        // No step is left without anything to copy.
        (if bits == 0 { len } else { end }, Some(extents))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{BLOCK, Epoch};

    fn point(epoch: u64, number: u32) -> Option<SyncPoint> {
        Some(SyncPoint { epoch: Epoch(epoch), number })
    }

    /// With these pieces of region 0, and the source at point 5 of epoch 1.
    fn of(source: u64, target: u64, since: Option<SyncPoint>) -> Dirty {
        let mut dirty = Dirty::default();
        dirty.add(Side::Source, point(1, 5), vec![(0, source)]);
        dirty.add(Side::Target, since, vec![(0, target)]);
        dirty
    }

    #[test]
    fn only_neighbouring_points_of_one_engine_vouch_for_what_is_not_listed() {
        let points =
            [point(1, 3), point(1, 4), point(1, 5), point(1, 6), point(1, 7), point(2, 5), None];
        let compared = points.map(|since| of(1, 0, since).may_differ(1));
        assert_eq!(compared, [true, false, false, false, true, true, true]);
    }

    #[test]
    fn a_step_ends_behind_as_much_as_it_may_copy_or_with_the_region() {
        let dirty = of(0b111 << 1, 0b111 << 10, point(1, 5));
        let first = vec![(PIECE, 3 * PIECE), (10 * PIECE, PIECE)];
        assert_eq!(dirty.step(&(0..REGION), 4 * PIECE), (11 * PIECE, Some(first)));
        let second = (53 * PIECE, Some(vec![(11 * PIECE, 2 * PIECE)]));
        assert_eq!(dirty.step(&(11 * PIECE..REGION), 4 * PIECE), second);
    }

    #[test]
    fn nothing_is_copied_beyond_the_end_of_the_volume() {
        let end = PIECE + BLOCK;
        let step = |pieces| of(0, pieces, point(1, 5)).step(&(0..end), REGION);
        assert_eq!((step(0b1010), step(0b1000)), ((end, Some(vec![(PIECE, BLOCK)])), (end, None)));
    }

    #[test]
    fn in_doubt_only_what_the_source_alone_has_written_whole_is_not_compared() {
        let half = REGION / 2;
        for dirty in [of(u64::MAX >> 1, 0, None), of(u64::MAX, u64::MAX << 32, point(1, 5))] {
            assert_eq!(dirty.step(&(0..REGION), half), (half, Some(vec![(0, half)])));
            assert_eq!(dirty.step(&(half..REGION), half), (half, None));
        }
    }
}

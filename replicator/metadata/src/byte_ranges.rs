//! A set of byte offsets in a volume, which can be kept small at the cost of precision.

use core::cmp::Reverse;
use core::ops::Range;
use serde::{Deserialize, Serialize};
use types::{BLOCK, LostBlocks};

/// Ascending ranges of bytes that do not touch each other, each as its start and its end.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ByteRanges(Vec<(u64, u64)>);

impl ByteRanges {
    /// The bytes of `runs`, in whichever version of the volume they are.
    pub fn of<'r>(runs: impl IntoIterator<Item = &'r LostBlocks>) -> Self {
        let bytes =
            |run: &LostBlocks| run.offset..run.offset.saturating_add(u64::from(run.blocks) * BLOCK);
        runs.into_iter().map(bytes).collect()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = Range<u64>> + use<'_> {
        self.0.iter().map(|&(start, end)| start..end)
    }

    #[must_use]
    pub fn contains(&self, offset: u64) -> bool {
        self.iter().any(|range| range.contains(&offset))
    }

    /// Whether all bytes of `run` are in the set.
    #[must_use]
    pub fn covers(&self, run: &LostBlocks) -> bool {
        Self::of([run]).without(self).is_empty()
    }

    #[must_use]
    pub fn with(&self, other: &Self) -> Self {
        self.iter().chain(other.iter()).collect()
    }

    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        let mut rest = Vec::new();
        for Range { mut start, end } in self.iter() {
            for hole in other.iter() {
                if hole.start < end && hole.end > start {
                    rest.push(start..hole.start);
                    start = hole.end;
                }
            }
            rest.push(start..end);
        }
        rest.into_iter().collect()
    }

    /// The part of the set that lies in a volume of `size` bytes.
    #[must_use]
    pub fn below(&self, size: u64) -> Self {
        self.without(&Self::from(size..u64::MAX))
    }

    /// A superset of at most `limit` ranges, and at least one, in which the smallest gaps are filled.
    #[must_use]
    pub fn coarsened(&self, limit: usize) -> Self {
        let mut gaps: Vec<Range<u64>> = self.0.windows(2).map(|two| two[0].1..two[1].0).collect();
        gaps.sort_by_key(|gap| Reverse(gap.end.saturating_sub(gap.start)));
        self.iter().chain(gaps.into_iter().skip(limit.saturating_sub(1))).collect()
    }
}

impl From<Range<u64>> for ByteRanges {
    fn from(range: Range<u64>) -> Self {
        core::iter::once(range).collect()
    }
}

impl FromIterator<Range<u64>> for ByteRanges {
    fn from_iter<I: IntoIterator<Item = Range<u64>>>(ranges: I) -> Self {
        let mut sorted = Vec::from_iter(ranges.into_iter().filter(|range| !range.is_empty()));
        sorted.sort_by_key(|range| range.start);
        let mut merged: Vec<(u64, u64)> = Vec::new();
        for range in sorted {
            match merged.last_mut() {
                Some((_, end)) if range.start <= *end => *end = range.end.max(*end),
                _ => merged.push((range.start, range.end)),
            }
        }
        Self(merged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Byte N is in the set if bit N is.
    fn set(bits: u8) -> ByteRanges {
        (0..8).filter(|bit| bits >> bit & 1 == 1).map(|bit| bit..bit + 1).collect()
    }

    #[test]
    fn union_and_difference_agree_with_bit_sets() {
        for left in 0..=u8::MAX {
            for right in 0..=u8::MAX {
                assert_eq!(set(left).with(&set(right)), set(left | right));
                assert_eq!(set(left).without(&set(right)), set(left & !right));
            }
        }
    }

    #[test]
    fn coarsening_fills_the_smallest_gaps() {
        assert_eq!(set(0b1000_1101).coarsened(3), set(0b1000_1101));
        assert_eq!(set(0b1000_1101).coarsened(2), set(0b1000_1111));
        assert_eq!(set(0b1000_1101).coarsened(0), set(0b1111_1111));
    }
}

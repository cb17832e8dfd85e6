//! What this engine has written without a member (R19, decision 44). Only in memory: without it, tags and hashes find the same.

use core::ops::Range;
use std::collections::BTreeMap;
use types::REGION;
use wire::Request;

/// Bytes that one bit stands for.
const PIECE: u64 = REGION / u64::BITS as u64;
/// Regions of which a record knows, at most: about 5 MiB of memory.
const MAX_REGIONS: u64 = 1 << 18;

/// The pieces that were written while a member got no writes.
#[derive(Debug, Default)]
pub struct Missed {
    /// By region; bit 0 is its first piece.
    pieces: BTreeMap<u32, u64>,
    complete: bool,
}

impl Missed {
    /// Of a member that is like the others now, but for these requests.
    pub(super) fn only<'a>(under_way: impl Iterator<Item = &'a Request>) -> Self {
        let mut missed = Self { complete: true, ..Self::default() };
        under_way.for_each(|request| missed.add(request));
        missed
    }

    /// Notes what `request` changes, if anything.
    pub(super) fn add(&mut self, request: &Request) {
        let (offset, len) = match *request {
            Request::Write { offset, ref data, .. } => (offset, data.len() as u64),
            Request::Discard { offset, len, .. } | Request::WriteZeroes { offset, len, .. } => {
                (offset, len)
            }
            _ => return,
        };
        if self.pieces.len() as u64 + len / REGION >= MAX_REGIONS {
            return self.doubt();
        }
        let end = offset + len;
        for region in offset / REGION..end.div_ceil(REGION) {
            let start = region * REGION;
            let first = offset.saturating_sub(start) / PIECE;
            let last = (end.min(start + REGION) - start - 1) / PIECE;
            let bits = (u64::MAX << first) & (u64::MAX >> (63 - last));
            *self.pieces.entry(region as u32).or_default() |= bits;
        }
    }

    /// The member may differ elsewhere, too.
    pub(super) fn doubt(&mut self) {
        self.complete = false;
    }

    /// The regions in which the member differs, if it surely differs nowhere else.
    pub fn regions(&self) -> Option<impl Iterator<Item = u32>> {
        self.complete.then(|| self.pieces.keys().copied())
    }

    /// A step that copies at most `most` bytes, a multiple of 64 KiB, of `rest`, which is the end of a region: its length,
    /// and what may differ in it (offsets and lengths) unless only a comparison can tell.
    pub fn step(&self, rest: &Range<u64>, most: u64) -> (u64, Option<Vec<(u64, u64)>>) {
        let bits = self.pieces.get(&((rest.start / REGION) as u32)).copied().unwrap_or_default();
        let (mut bits, len) = (bits >> (rest.start % REGION / PIECE), rest.end - rest.start);
        if !self.complete {
            let len = len.min(most);
            let whole = u64::from(bits.trailing_ones()) * PIECE >= len;
            return (len, whole.then(|| vec![(rest.start, len)]));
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
    use types::{BLOCK, Era};

    fn of(ranges: &[(u64, u64)]) -> Missed {
        let discard = |&(offset, len)| Request::Discard { offset, len, era: Era(0) };
        Missed::only(ranges.iter().map(discard).collect::<Vec<_>>().iter())
    }

    #[test]
    fn what_was_written_is_rounded_to_pieces_and_cut_at_regions_and_the_end() {
        let missed = of(&[(PIECE - BLOCK, 2 * BLOCK), (REGION - BLOCK, REGION + 2 * BLOCK)]);
        assert_eq!(missed.regions().map(Vec::from_iter), Some(vec![0, 1, 2]));
        let last = (REGION - PIECE, PIECE);
        assert_eq!(missed.step(&(0..REGION), REGION), (REGION, Some(vec![(0, 2 * PIECE), last])));
        let end = 2 * REGION..2 * REGION + 2 * BLOCK;
        assert_eq!(missed.step(&end, REGION), (2 * BLOCK, Some(vec![(end.start, 2 * BLOCK)])));
    }

    #[test]
    fn a_step_ends_behind_as_much_as_it_may_copy_or_with_the_region() {
        let missed = of(&[(PIECE, 3 * PIECE), (10 * PIECE, 3 * PIECE)]);
        let first = vec![(PIECE, 3 * PIECE), (10 * PIECE, PIECE)];
        assert_eq!(missed.step(&(0..REGION), 4 * PIECE), (11 * PIECE, Some(first)));
        let second = (53 * PIECE, Some(vec![(11 * PIECE, 2 * PIECE)]));
        assert_eq!(missed.step(&(11 * PIECE..REGION), 4 * PIECE), second);
    }

    #[test]
    fn a_record_that_would_be_too_long_spares_only_hashes_of_what_was_written_whole() {
        let half = REGION / 2;
        let missed = of(&[(0, half + BLOCK), (0, MAX_REGIONS * REGION)]);
        assert!(missed.regions().is_none());
        assert_eq!(missed.step(&(0..REGION), half), (half, Some(vec![(0, half)])));
        assert_eq!(missed.step(&(half..REGION), half), (half, None));
    }
}

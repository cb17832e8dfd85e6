//! Writes that a resync target is not sent, because its resync has yet to come to their region (R21, decision 47).

use std::collections::BTreeMap;
use types::{REGION, dirty_pieces};
use wire::Request;

#[derive(Debug, Default)]
pub struct Deferred {
    /// Those that the resync has not taken up, last first.
    regions: Vec<u32>,
    /// Where they end, in bytes: the volume may grow meanwhile.
    size: u64,
    /// What was written in them, by region.
    pieces: BTreeMap<u32, u64>,
}

impl Deferred {
    pub(super) fn new(regions: Vec<u32>, size: u64) -> Self {
        Self { regions, size, pieces: BTreeMap::new() }
    }

    /// Whether `request` is left to the resync.
    pub(super) fn defers(&mut self, request: &Request) -> bool {
        let Request::Write { offset, ref data, .. } = *request else { return false };
        let (region, end) = ((offset / REGION) as u32, offset + data.len() as u64);
        let ahead = end <= self.size.min((u64::from(region) + 1) * REGION)
            && self.regions.binary_search_by(|other| region.cmp(other)).is_ok();
        if ahead {
            *self.pieces.entry(region).or_default() |= dirty_pieces(region, &(offset..end));
        }
        ahead
    }

    /// The resync has come to `region`: returns the pieces that were left to it there. No more are.
    pub(super) fn reach(&mut self, region: u32) -> u64 {
        self.regions.pop_if(|next| *next == region);
        self.pieces.remove(&region).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{BLOCK, Buf, DIRTY_PIECE, Era};

    #[test]
    fn only_what_lies_within_a_region_that_is_still_to_come_is_deferred() {
        let size = 5 * REGION + DIRTY_PIECE;
        let mut deferred = Deferred::new(vec![5, 3, 2, 0], size);
        assert_eq!(deferred.reach(0), 0);
        let mut defers = |offset| {
            let data = Buf::zeroed(2 * BLOCK as usize);
            deferred.defers(&Request::Write { offset, data, crc: 0, era: Era(1) })
        };
        assert!(!defers(0), "reached");
        assert!(!defers(REGION), "equal");
        assert!(!defers(3 * REGION - BLOCK), "in two regions");
        assert!(!defers(size - BLOCK), "where the volume has grown");
        assert!(defers(2 * REGION + DIRTY_PIECE - BLOCK) && defers(5 * REGION));
        assert_eq!([2, 2, 3, 5].map(|region| deferred.reach(region)), [0b11, 0, 0, 1]);
    }
}

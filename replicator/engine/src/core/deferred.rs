//! Tracks the writes that are not sent to a resync target because its resync has yet to reach their
//! region. The resync copies them when it gets there (R21, `docs/internals/decisions/resync.md`).

use std::collections::BTreeMap;
use types::{REGION, dirty_chunks};
use wire::Request;

#[derive(Debug, Default)]
pub struct Deferred {
    /// The regions that the resync has not reached yet, in descending order.
    regions: Vec<u32>,
    /// The volume's size in bytes when the regions were listed. It may have been expanded since.
    size: u64,
    /// For each region, a bitmap of the chunks that deferred writes have changed.
    chunks: BTreeMap<u32, u64>,
}

impl Deferred {
    pub(super) fn new(regions: Vec<u32>, size: u64) -> Self {
        Self { regions, size, chunks: BTreeMap::new() }
    }

    /// Returns whether `request` is left to the resync, and records it if so.
    pub(super) fn defers(&mut self, request: &Request) -> bool {
        let Request::Write { offset, ref data, .. } = *request else { return false };
        let region = (offset / REGION) as u32;
        let end = offset + data.len() as u64;
        let ahead = end <= self.size.min((u64::from(region) + 1) * REGION)
            && self.regions.binary_search_by(|other| region.cmp(other)).is_ok();
        if ahead {
            *self.chunks.entry(region).or_default() |= dirty_chunks(region, &(offset..end));
        }
        ahead
    }

    /// Stops deferring writes to `region`, and returns the chunks that were deferred there.
    pub(super) fn reach(&mut self, region: u32) -> u64 {
        if self.regions.last() == Some(&region) {
            self.regions.pop();
        }
        self.chunks.remove(&region).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use types::{BLOCK, Buf, DIRTY_CHUNK, Era};

    #[test]
    fn only_writes_within_one_pending_region_are_deferred() {
        let size = 5 * REGION + DIRTY_CHUNK;
        let mut deferred = Deferred::new(vec![5, 3, 2, 0], size);
        assert_eq!(deferred.reach(0), 0);
        let mut defers = |offset| {
            let data = Buf::zeroed(2 * BLOCK as usize);
            deferred.defers(&Request::write(offset, data, 0, Era(1)))
        };
        assert!(!defers(0), "reached");
        assert!(!defers(REGION), "not part of the resync");
        assert!(!defers(3 * REGION - BLOCK), "in two regions");
        assert!(!defers(size - BLOCK), "beyond the size before an expansion");
        assert!(defers(2 * REGION + DIRTY_CHUNK - BLOCK) && defers(5 * REGION));
        assert_eq!([2, 2, 3, 5].map(|region| deferred.reach(region)), [0b11, 0, 0, 1]);
    }
}

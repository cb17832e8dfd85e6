//! The regions in which a member has blocks without a trusted checksum. It may return wrong data there.

use core::ops::Range;
use std::collections::BTreeSet;
use types::REGION;

#[derive(Debug)]
pub enum Unverified {
    /// There are some, and the member has not listed them yet.
    Unlisted,
    Regions(BTreeSet<u32>),
}

impl Default for Unverified {
    fn default() -> Self {
        Self::Regions(BTreeSet::new())
    }
}

impl Unverified {
    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Regions(regions) if regions.is_empty())
    }

    /// Whether any of these bytes may be unverified.
    pub fn overlaps(&self, bytes: &Range<u64>) -> bool {
        let first = self.first_from((bytes.start / REGION) as u32);
        matches!(self, Self::Unlisted)
            || first.is_some_and(|region| u64::from(region) * REGION < bytes.end)
    }

    /// The first listed region from `from` on.
    pub fn first_from(&self, from: u32) -> Option<u32> {
        match self {
            Self::Unlisted => None,
            Self::Regions(regions) => regions.range(from..).next().copied(),
        }
    }

    pub(super) fn remove(&mut self, region: u32) {
        if let Self::Regions(regions) = self {
            regions.remove(&region);
        }
    }
}

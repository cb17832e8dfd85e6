//! Decides what a resync copies, from coarse to fine: the next snapshot (R26), its regions (R19),
//! the 64 KiB blocks of a region, and which of those are sent as data or as zeros. This module
//! sends no requests.

use super::hashes::Difference;
use crate::core::Core;
use core::ops::Range;
use std::collections::BTreeSet;
use types::plant::{Bug, planted};
use types::{Buf, Era, EraStamp, HASH_BLOCK, MAX_IO, REGION, is_zeros};
use wire::StoredSnapshot;

/// The oldest snapshot that the target is missing.
pub(super) fn snapshot(
    of_source: &[StoredSnapshot],
    of_target: &[StoredSnapshot],
) -> Option<StoredSnapshot> {
    let lacks =
        |held: &&StoredSnapshot| of_target.iter().all(|other| other.snapshot != held.snapshot);
    of_source.iter().find(lacks).copied()
}

/// What this resync has already made identical.
#[derive(Default)]
pub(super) struct Baseline {
    /// The target equals the source as it was at this stamp, so only regions that the source has
    /// written since can differ.
    pub equal: Option<EraStamp>,
    /// Further regions that differ, because they had not been copied when their snapshot was deleted,
    /// or when a new one was taken.
    pub left: BTreeSet<u32>,
}

impl Baseline {
    /// Returns a stamp and a list of members. A region may differ if its write-intent record on any
    /// of these members is above the stamp.
    pub fn intents(
        &self,
        core: &Core,
        source: usize,
        target: usize,
    ) -> Option<(EraStamp, Vec<usize>)> {
        let closed = |index: usize| core.member(index).info.map(|info| info.last_closed);
        // An era that only one side has closed was still flushed on both (R18). Using the lower
        // stamp is a second line of defence, at the cost of some needless comparisons.
        let mut above = closed(source)?.min(closed(target)?);
        if planted(Bug::DirtySinceAttach) {
            above = EraStamp { epoch: core.config().epoch, era: Era(0) };
        }
        Some(match self.equal {
            Some(equal) => (equal, vec![source]),
            None => (above, vec![source, target]),
        })
    }

    /// The regions to compare, in descending order: those `listed` or left over that lie within
    /// `size` bytes.
    pub fn regions(&self, listed: &BTreeSet<u32>, size: u64) -> Vec<u32> {
        let all = listed.union(&self.left).copied();
        let mut regions: Vec<u32> = all.filter(|region| is_within(*region, size)).collect();
        regions.reverse();
        if planted(Bug::JoinBeforeCopied) {
            regions.clear();
        }
        regions
    }
}

/// Whether a volume of `size` bytes has this region.
pub(super) fn is_within(region: u32, size: u64) -> bool {
    u64::from(region) * REGION < size
}

/// The offsets and lengths to read from the region of `len` bytes at `offset`: the blocks whose
/// hashes differ, or all blocks if the target could not read the region.
pub(super) fn extents(offset: u64, len: u64, difference: Difference) -> Vec<(u64, u64)> {
    let Difference { mut blocks, unreadable } = difference;
    if !unreadable.is_empty() {
        blocks = (0..len.div_ceil(HASH_BLOCK)).collect();
    }
    let end = offset + len;
    let mut extents: Vec<(u64, u64)> = Vec::new();
    for block in blocks {
        let start = offset + block * HASH_BLOCK;
        let len = HASH_BLOCK.min(end - start);
        match extents.last_mut() {
            Some((s, l)) if *s + *l == start && *l + len <= MAX_IO => *l += len,
            _ => extents.push((start, len)),
        }
    }
    extents
}

/// Splits `data` into runs of whole hash blocks. The flag is true for a run of all-zero blocks.
pub(super) fn runs(data: &Buf) -> Vec<(Range<usize>, bool)> {
    let mut runs: Vec<(Range<usize>, bool)> = Vec::new();
    let mut start = 0;
    for block in data.as_slice().chunks(HASH_BLOCK as usize) {
        let (end, zeros) = (start + block.len(), is_zeros(block));
        match runs.last_mut() {
            Some((run, kind)) if *kind == zeros => run.end = end,
            _ => runs.push((start..end, zeros)),
        }
        start = end;
    }
    runs
}

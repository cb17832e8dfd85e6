//! Decides what a resync copies, from coarse to fine: the next snapshot (R26), its regions (R19),
//! the 64 KiB blocks of a region, and which of those are sent as data or as zeros. This module
//! sends no requests.

use crate::core::Core;
use core::ops::Range;
use std::collections::BTreeSet;
use types::plant::{Bug, planted};
use types::{
    Buf, DIRTY_CHUNK as CHUNK, Epoch, Era, EraStamp, HASH_BLOCK, MAX_IO, REGION, SnapshotId,
    is_zeros,
};
use wire::StoredSnapshot;

/// The oldest snapshot that the target is missing.
pub(super) fn snapshot(
    of_source: &[StoredSnapshot],
    of_target: &[StoredSnapshot],
) -> Option<StoredSnapshot> {
    of_source.iter().find(|held| !contains(of_target, held.snapshot)).copied()
}

pub(super) fn contains(list: &[StoredSnapshot], snapshot: SnapshotId) -> bool {
    list.iter().any(|held| held.snapshot == snapshot)
}

/// What this resync has already made identical.
#[derive(Default)]
pub(super) struct Baseline {
    /// The target equals the source as it was at this stamp, so only regions that the source has
    /// written since can differ.
    pub equal: Option<EraStamp>,
    /// Further regions that may differ: those that a pass has not reached, and those in which the last
    /// snapshot that was transferred differs from the head.
    pub left: BTreeSet<u32>,
}

impl Baseline {
    /// Returns a stamp and a list of members. A region may differ if its write-intent record on any
    /// of these members is above the stamp.
    pub fn intents(&self, core: &Core, source: usize, target: usize) -> (EraStamp, Vec<usize>) {
        if let Some(equal) = self.equal {
            return (equal, vec![source]);
        }
        let closed = |index: usize| core.member(index).info.map(|info| info.last_closed);
        // An era that only one side has closed was still flushed on both (R18). Using the lower
        // stamp is a second line of defence, at the cost of some needless comparisons.
        let mut above = closed(source).min(closed(target)).unwrap_or_default();
        // A clone starts with a closed era of epoch 0. Outside the ISR, it may be a clone of anything.
        if above.epoch == Epoch(0) && !core.is_attaching() {
            above = EraStamp::default();
        }
        if planted(Bug::DirtySinceAttach) {
            above = EraStamp { epoch: core.config().epoch, era: Era(0) };
        }
        (above, vec![source, target])
    }
}

/// Plans the next step for `rest`, the remainder of a region of which these `chunks` differ. The step
/// copies at most `most` bytes. Returns its length, and the offsets and lengths to copy.
pub(super) fn step(chunks: u64, rest: &Range<u64>, most: u64) -> (u64, Vec<(u64, u64)>) {
    let done = rest.start % REGION / CHUNK;
    let len = rest.end - rest.start;
    // Ignore bits beyond the end: the target may already be expanded (R25), and its bitmap is
    // untrusted input.
    let mut bits = chunks >> done & !u64::MAX.unbounded_shl(len.div_ceil(CHUNK) as u32);
    let mut extents = Vec::new();
    let mut budget = (most / CHUNK) as u32;
    let mut end = 0;
    while bits != 0 && budget > 0 {
        let first = bits.trailing_zeros();
        let count = (bits >> first).trailing_ones().min(budget);
        bits &= u64::MAX.unbounded_shl(first + count);
        budget -= count;
        let start = u64::from(first) * CHUNK;
        end = len.min(start + u64::from(count) * CHUNK);
        extents.push((rest.start + start, end - start));
    }
    // The last chunk ends the region, so that no step is left with nothing to copy.
    (if bits == 0 { len } else { end }, extents)
}

/// Whether a volume of `size` bytes has this region.
pub(super) fn is_within(region: u32, size: u64) -> bool {
    u64::from(region) * REGION < size
}

/// The offsets and lengths to read from the region of `len` bytes at `offset`, for the hash `blocks` that
/// differ.
pub(super) fn extents(offset: u64, len: u64, blocks: Vec<u64>) -> Vec<(u64, u64)> {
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
        let end = start + block.len();
        let zeros = is_zeros(block);
        match runs.last_mut() {
            Some((run, kind)) if *kind == zeros => run.end = end,
            _ => runs.push((start..end, zeros)),
        }
        start = end;
    }
    runs
}

//! The regions that a resync has yet to process. They are handed out in steps, and their
//! write-intent records on the target are set ahead of those steps.

use core::ops::Range;
use types::REGION;

/// How many regions are marked at once, so that they share one sync.
const AHEAD: usize = 128;
/// The next batch is marked when at most this many marked regions are left.
const NEAR: usize = 32;

pub(super) struct Queue {
    /// In descending order.
    regions: Vec<u32>,
    /// How many of `regions`, counted from the front, are not marked yet.
    unmarked: usize,
    /// The bytes of the next region that have been handed out.
    begun: u64,
    /// The size in bytes of the volume or snapshot being copied.
    size: u64,
}

impl Queue {
    /// `regions` must be in descending order and begin below `size`.
    pub fn new(regions: Vec<u32>, size: u64) -> Self {
        Self { unmarked: regions.len(), regions, begun: 0, size }
    }

    /// The total size of the queued regions, in bytes.
    pub fn bytes(&self) -> u64 {
        self.regions.iter().map(|region| self.bytes_of(*region)).map(|of| of.end - of.start).sum()
    }

    /// The byte ranges whose write-intent records should be set now.
    pub fn mark_ahead(&mut self) -> Vec<Range<u64>> {
        let mut runs: Vec<Range<u64>> = Vec::new();
        if self.regions.len() - self.unmarked <= NEAR {
            let rest = self.unmarked.saturating_sub(AHEAD);
            for region in self.regions[rest..self.unmarked].iter().rev() {
                let bytes = self.bytes_of(*region);
                match runs.last_mut() {
                    Some(run) if run.end == bytes.start => run.end = bytes.end,
                    _ => runs.push(bytes),
                }
            }
            self.unmarked = rest;
        }
        runs
    }

    /// The part of the next region that has not been handed out.
    pub fn next(&self) -> Option<Range<u64>> {
        let bytes = self.bytes_of(*self.regions.last()?);
        Some(bytes.start + self.begun..bytes.end)
    }

    /// Hands out the first `len` bytes of [`Self::next`].
    pub fn take(&mut self, len: u64) {
        self.begun += len;
        if self.next().is_some_and(|rest| rest.is_empty()) {
            self.regions.pop();
            self.begun = 0;
        }
    }

    /// Empties the queue, and returns the regions that were not handed out completely.
    pub fn abort(&mut self) -> Vec<u32> {
        self.unmarked = 0;
        self.begun = 0;
        core::mem::take(&mut self.regions)
    }

    fn bytes_of(&self, region: u32) -> Range<u64> {
        let start = u64::from(region) * REGION;
        start..self.size.min(start + REGION)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_is_handed_out_once_and_marked_before_in_few_runs() {
        let size = 300 * REGION + 4096;
        let mut queue = Queue::new((0..=300).rev().filter(|region| *region != 7).collect(), size);
        let mut marked = Vec::new();
        let mut left = queue.bytes();
        assert_eq!(left, size - REGION);
        while let Some(rest) = queue.next() {
            marked.extend(queue.mark_ahead());
            assert!(marked.iter().any(|run| run.start <= rest.start && rest.end <= run.end));
            let len = (rest.end - rest.start).min(REGION * 3 / 8);
            queue.take(len);
            left -= len;
        }
        let [a, b, c, d] = [7, 8, 129, 257].map(|region| region * REGION);
        assert_eq!((left, marked), (0, vec![0..a, b..c, c..d, d..size]));
    }
}

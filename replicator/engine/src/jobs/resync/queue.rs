//! The regions that a resync has yet to take up: handed out in steps, and tagged on the target ahead of those.

use core::ops::Range;
use types::REGION;

/// Regions that are tagged at once, and share a sync…
const AHEAD: usize = 128;
/// …when no more than so many tagged ones are left.
const NEAR: usize = 32;

pub(super) struct Queue {
    /// Last first.
    regions: Vec<u32>,
    /// So many, from the first of `regions`, are not tagged.
    untagged: usize,
    /// Bytes of the next region that were handed out.
    begun: u64,
    /// Of what is being brought, in bytes.
    size: u64,
}

impl Queue {
    /// `regions` are last first, and begin within `size` bytes.
    pub fn new(regions: Vec<u32>, size: u64) -> Self {
        Self { untagged: regions.len(), regions, begun: 0, size }
    }

    /// Of all its regions.
    pub fn bytes(&self) -> u64 {
        self.regions.iter().map(|region| self.bytes_of(*region)).map(|of| of.end - of.start).sum()
    }

    /// The ranges of bytes that are to be tagged now.
    pub fn tag_ahead(&mut self) -> Vec<Range<u64>> {
        let mut runs: Vec<Range<u64>> = Vec::new();
        if self.regions.len() - self.untagged <= NEAR {
            let rest = self.untagged.saturating_sub(AHEAD);
            for region in self.regions[rest..self.untagged].iter().rev() {
                let bytes = self.bytes_of(*region);
                match runs.last_mut() {
                    Some(run) if run.end == bytes.start => run.end = bytes.end,
                    _ => runs.push(bytes),
                }
            }
            self.untagged = rest;
        }
        runs
    }

    /// The bytes of the next region that were not handed out.
    pub fn next(&self) -> Option<Range<u64>> {
        let bytes = self.bytes_of(*self.regions.last()?);
        Some(bytes.start + self.begun..bytes.end)
    }

    /// Hands out the first `len` of those.
    pub fn take(&mut self, len: u64) {
        self.begun += len;
        if self.next().is_some_and(|rest| rest.is_empty()) {
            self.regions.pop();
            self.begun = 0;
        }
    }

    /// Empties it; returns the regions of which anything was left.
    pub fn give_up(&mut self) -> Vec<u32> {
        (self.untagged, self.begun) = (0, 0);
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
    fn every_byte_is_handed_out_once_and_tagged_before_in_few_runs() {
        let size = 300 * REGION + 4096;
        let mut queue = Queue::new((0..=300).rev().filter(|region| *region != 7).collect(), size);
        let (mut tagged, mut left) = (Vec::new(), queue.bytes());
        assert_eq!(left, size - REGION);
        while let Some(rest) = queue.next() {
            tagged.extend(queue.tag_ahead());
            assert!(tagged.iter().any(|run| run.start <= rest.start && rest.end <= run.end));
            let len = (rest.end - rest.start).min(REGION * 3 / 8);
            queue.take(len);
            left -= len;
        }
        let [a, b, c, d] = [7, 8, 129, 257].map(|region| region * REGION);
        assert_eq!((left, tagged), (0, vec![0..a, b..c, c..d, d..size]));
    }
}

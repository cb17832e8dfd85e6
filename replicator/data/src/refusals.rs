//! A bound on how often people are told that the data port has refused somebody.

use core::time::Duration;
use std::collections::BTreeMap;
use types::Instant;

/// Each kind is told once in this time.
const QUIET: Duration = Duration::from_secs(60);

/// Counted apart, so that a flood of strangers does not hide a node that oversteps.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Refusal {
    Stranger,
    Crowd,
    Certificate,
    Epoch,
}

/// Of each kind: until when nothing is told, and how many were not.
#[derive(Default)]
pub(super) struct Refusals(BTreeMap<Refusal, (Instant, u64)>);

impl Refusals {
    /// Counts one. If it is to be told: how many of its kind were not since the last that was.
    pub(super) fn count(&mut self, kind: Refusal, now: Instant) -> Option<u64> {
        let (quiet_until, untold) = self.0.entry(kind).or_insert((now, 0));
        if now < *quiet_until {
            *untold += 1;
            return None;
        }
        *quiet_until = now.after(QUIET);
        Some(core::mem::take(untold))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_told_once_a_minute_with_its_size_and_hides_nothing_else() {
        let (mut refusals, now) = (Refusals::default(), Instant(1));
        assert_eq!((0..1000).filter_map(|_| refusals.count(Refusal::Stranger, now)).count(), 1);
        assert_eq!(refusals.count(Refusal::Epoch, now), Some(0));
        assert_eq!(refusals.count(Refusal::Stranger, now.after(QUIET)), Some(999));
    }
}

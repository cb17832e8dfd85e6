//! Limits the rate at which refusals of the data port are reported.

use core::time::Duration;
use std::collections::BTreeMap;
use types::Instant;

/// Each kind of refusal is reported at most once in this time.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// Kinds are limited separately, so that a flood of unauthenticated peers cannot hide a misbehaving
/// node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Refusal {
    Tls,
    ConnectionLimit,
    Certificate,
    Epoch,
}

/// The time after a report in which refusals of the same kind are only counted.
struct QuietPeriod {
    until: Instant,
    suppressed: u64,
}

#[derive(Default)]
pub(super) struct Refusals(BTreeMap<Refusal, QuietPeriod>);

impl Refusals {
    /// Counts one refusal. If it should be reported, returns how many of its kind were suppressed
    /// since the last report.
    pub(super) fn count(&mut self, kind: Refusal, now: Instant) -> Option<u64> {
        let quiet = self.0.entry(kind).or_insert(QuietPeriod { until: now, suppressed: 0 });
        if now < quiet.until {
            quiet.suppressed += 1;
            return None;
        }
        quiet.until = now.after(REPORT_INTERVAL);
        Some(core::mem::take(&mut quiet.suppressed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_is_reported_once_a_minute_and_hides_no_other_kind() {
        let mut refusals = Refusals::default();
        let now = Instant(1);
        assert_eq!((0..1000).filter_map(|_| refusals.count(Refusal::Tls, now)).count(), 1);
        assert_eq!(refusals.count(Refusal::Epoch, now), Some(0));
        assert_eq!(refusals.count(Refusal::Tls, now.after(REPORT_INTERVAL)), Some(999));
    }
}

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

/// For each kind: until when reports are suppressed, and how many were.
#[derive(Default)]
pub(super) struct Refusals(BTreeMap<Refusal, (Instant, u64)>);

impl Refusals {
    /// Counts one refusal. If it should be reported, returns how many of its kind were suppressed
    /// since the last report.
    pub(super) fn count(&mut self, kind: Refusal, now: Instant) -> Option<u64> {
        let (quiet_until, suppressed) = self.0.entry(kind).or_insert((now, 0));
        if now < *quiet_until {
            *suppressed += 1;
            return None;
        }
        *quiet_until = now.after(REPORT_INTERVAL);
        Some(core::mem::take(suppressed))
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

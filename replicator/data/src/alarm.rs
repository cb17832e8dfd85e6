//! One timer that covers the deadlines of all volumes, connections and front-ends.
//!
//! A write takes several loop iterations. Checking every deadline in each iteration made a write
//! 25% more expensive on a node with 50 volumes.

use types::Instant;

/// Fires no later than the earliest deadline, and possibly earlier. Code that moves a deadline
/// forward must call [`Self::set`].
#[derive(Debug, Default)]
pub(super) struct Alarm(Option<Instant>);

impl Alarm {
    /// Makes the alarm fire at `deadline` at the latest.
    pub(super) fn set(&mut self, deadline: Option<Instant>) {
        self.0 = self.0.into_iter().chain(deadline).min();
    }

    /// Makes the alarm fire at once. For rare events after which any deadline may have changed.
    pub(super) fn trigger(&mut self) {
        self.0 = Some(Instant(0));
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.0
    }

    /// Returns whether the alarm fires. If so, the caller must set it again from all deadlines.
    pub(super) fn take(&mut self, now: Instant) -> bool {
        self.0.take_if(|at| *at <= now).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarm_fires_once_at_the_earliest_deadline() {
        let mut alarm = Alarm::default();
        for deadline in [Some(7), None, Some(5), Some(9)] {
            alarm.set(deadline.map(Instant));
        }
        assert_eq!([4, 5, 9].map(|now| alarm.take(Instant(now))), [false, true, false]);
        alarm.trigger();
        alarm.set(Some(Instant(20)));
        assert!(alarm.take(Instant(10)));
    }
}

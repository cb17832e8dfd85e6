//! When the thread has to look at its volumes, connections and front-ends again.
//!
//! A write takes several turns of the loop. To look at all of them in each made it a quarter dearer on a node with 50 volumes.

use types::Instant;

/// Never later than the earliest of their deadlines: whoever brings one forward [sets](Self::set) it. It may be early.
#[derive(Debug, Default)]
pub(super) struct Alarm(Option<Instant>);

impl Alarm {
    /// It goes off at `deadline` at the latest.
    pub(super) fn set(&mut self, deadline: Option<Instant>) {
        self.0 = self.0.into_iter().chain(deadline).min();
    }

    /// Any deadline may have changed: it goes off at once. For what is rare.
    pub(super) fn trigger(&mut self) {
        self.0 = Some(Instant(0));
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        self.0
    }

    /// Whether it goes off. Then it is to be set anew, from all deadlines.
    pub(super) fn take(&mut self, now: Instant) -> bool {
        self.0.take_if(|at| *at <= now).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_goes_off_once_at_the_earliest_deadline() {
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

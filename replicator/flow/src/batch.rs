//! Holds bulk work that has exceeded its rate until the next commit ends, and starts it as a batch.
//!
//! Evenly spaced requests are the worst case for a hard disk. Each first write needs a journal
//! record, and so two seeks, whereas the writes of a batch share one journal write.

use core::time::Duration;
use types::Instant;

#[derive(Default)]
pub(crate) struct Batches {
    /// Since when work is being held.
    held: Option<Instant>,
    /// The expected time between two batches; zero while work is not batched.
    interval: Duration,
}

impl Batches {
    pub(crate) fn interval(&self) -> Duration {
        self.interval
    }

    /// The earliest time for more bulk work, unless a commit ends first.
    pub(crate) fn opens(&self) -> Instant {
        self.held.map_or(Instant(0), |since| since.after(2 * self.interval))
    }

    /// Work has to wait for its rate.
    pub(crate) fn hold(&mut self, now: Instant) {
        self.held.get_or_insert(now);
    }

    /// A commit has ended, or bulk work has started.
    pub(crate) fn release(&mut self) {
        self.held = None;
    }

    pub(crate) fn stop(&mut self) {
        self.interval = Duration::ZERO;
    }

    /// Adapts to commits that should take `goal`, with this `pause` before each.
    pub(crate) fn adapt(&mut self, goal: Duration, pause: Duration) {
        // A batch that is large enough to fill a pause could just as well run into a commit.
        self.interval = if pause < goal / 2 { pause + goal } else { Duration::ZERO };
    }
}

//! Schedules the requests of all sessions of one pool, before the store turns them into disk I/O.
//!
//! A request that waits here has not been admitted by the store. For a seal (R3) it is the same as
//! one that is still in the network: the seal closes its session, and it is dropped.

use crate::duty_cycle::DutyCycle;
use crate::gate::{Answered, Gate, Interaction, Submission};
use crate::pacer::{MEMORY, Pacer};
use crate::queue::{Class, Lane};
use crate::window::{Target, Window};
use core::time::Duration;
use types::Instant;

const FIRST_WINDOW: u64 = 4 << 20;
/// Long enough for many requests to share the syncs that they wait for, and short enough for a
/// seal or the Raft log to get through.
const TARGET: Target =
    Target { delay: Duration::from_millis(100), gain: 0.5, range: 1 << 20..=32 << 20 };

/// The queue in front of a store.
pub struct PoolScheduler {
    gate: Gate,
    window: Window,
    pacer: Pacer,
    background: DutyCycle,
    /// The link of the last interaction, and when that link last changed.
    interactive: Option<(u64, Instant)>,
}

impl Default for PoolScheduler {
    fn default() -> Self {
        Self {
            gate: Gate::default(),
            window: Window(FIRST_WINDOW),
            pacer: Pacer::default(),
            background: DutyCycle::default(),
            interactive: None,
        }
    }
}

impl PoolScheduler {
    pub fn push(&mut self, submission: Submission) {
        self.gate.push(submission);
    }

    /// Takes the next request that the store may start. Call it until it returns `None` after every
    /// other call, and at [`Self::deadline`].
    #[inline]
    pub fn pop(&mut self, now: Instant) -> Option<Submission> {
        if self.gate.is_empty() { None } else { self.pop_waiting(now) }
    }

    fn pop_waiting(&mut self, now: Instant) -> Option<Submission> {
        let opens = self.opens();
        let admits_background = self.background.admits(now, self.gate.background());
        let is_open =
            |lane| opens[lane as usize] <= now && (lane != Lane::Background || admits_background);
        let next = self.gate.pop_from(now, self.window.0, is_open);
        let Some((submission, class, cost)) = next else {
            let waiting =
                self.gate.is_waiting(Lane::Bulk) || self.gate.is_waiting(Lane::Background);
            if waiting && self.pacer.opens() > now {
                self.pacer.delayed(now);
            }
            return None;
        };
        match class {
            // A volume is not slowed down for its own sake.
            Class::Queued(Lane::Bulk) if !self.is_only_interactive(now, submission.link) => {
                self.pacer.started(now, cost);
            }
            Class::Queued(Lane::Background) => {
                self.pacer.started(now, cost);
                self.background.started(now);
            }
            _ => {}
        }
        Some(submission)
    }

    /// The earliest time for the next request of each lane.
    fn opens(&self) -> [Instant; 3] {
        [Instant(0), self.pacer.opens(), self.pacer.opens().max(self.background.opens())]
    }

    fn is_only_interactive(&self, now: Instant, link: u64) -> bool {
        self.interactive.is_some_and(|(last, since)| last == link && now.since(since) > MEMORY)
    }

    /// Records a reply of the store. Returns `None` if it answers no request that has started.
    pub fn answered(&mut self, now: Instant, link: u64, seq: u64) -> Option<Answered> {
        if self.gate.is_busy() {
            self.pacer.disturbed(now);
        }
        let answered = self.gate.answered(now, link, seq)?;
        if answered.cost > 0 {
            self.window.delivered(answered.cost, answered.in_flight, answered.took, &TARGET);
        }
        if let Some((kind, latency)) = answered.interaction {
            self.pacer.sample(now, kind, latency);
            if kind == Interaction::Commit {
                self.background.committed(now);
            }
            if self.interactive.is_none_or(|(last, _)| last != link) {
                self.interactive = Some((link, now));
            }
        }
        Some(answered)
    }

    /// Drops the requests of a session that has closed.
    pub fn remove(&mut self, link: u64) {
        self.gate.remove(link);
    }

    /// When a request that is being paced may start, if that is after `now`.
    #[must_use]
    pub fn deadline(&self, now: Instant) -> Option<Instant> {
        if self.gate.is_empty() {
            return None;
        }
        let waiting =
            [Lane::Bulk, Lane::Background].into_iter().filter(|lane| self.gate.is_waiting(*lane));
        waiting.map(|lane| self.opens()[lane as usize]).filter(|at| *at > now).min()
    }
}

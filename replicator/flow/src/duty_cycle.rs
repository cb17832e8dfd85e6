//! Pauses resyncs and scrubs just often enough for frequent commits to keep most of their rate.
//!
//! Such commits also compete with a resync for CPU time, outside the store, so their latency at
//! the pool does not show what they lose. Their rate does. Background work therefore alternates
//! between a *run* and a short *pause*, and the commits of both are counted. If the rates are
//! similar, there is time to spare, and pauses become rare.
//!
//! The length of a run follows from the two rates alone. No application can therefore starve a
//! resync, and the pools of a source and a target do not multiply their limits: each one counts the
//! other's pauses as a part of its own runs.

use core::time::Duration;
use types::Instant;

/// The fraction of their undisturbed rate that commits keep. Background work runs for at least
/// the remaining fraction of the time.
const KEPT: f64 = 2.0 / 3.0;
/// Long enough for several commits. A write to a range that a resync has locked may wait this long.
const PAUSE: Duration = Duration::from_millis(40);
const LONGEST_RUN: Duration = Duration::from_secs(2);
/// Fewer commits per second leave the CPU mostly idle, and their counts differ by chance. If they
/// are few because the disk is slow, the pacer protects them.
const MIN_COMMIT_RATE: f64 = 100.0;
/// The weight that earlier counts retain at the end of each cycle.
const DECAY: f64 = 0.875;
/// The bytes in flight while commits suffer. More would fill the disk's queue, and take much of
/// each pause to drain.
const CONTENDED_WINDOW: u64 = 1 << 20;

/// Commits in an amount of time, with more weight on recent ones.
#[derive(Default)]
struct Tally {
    commits: f64,
    seconds: f64,
}

impl Tally {
    /// Adds a period, and returns the commits per second.
    fn add(&mut self, commits: u32, time: Duration) -> f64 {
        self.commits = self.commits * DECAY + f64::from(commits);
        self.seconds = self.seconds * DECAY + time.as_secs_f64();
        self.commits / self.seconds
    }
}

/// A pause, and the run after it.
struct Cycle {
    pause_ends: Instant,
    run: Duration,
    commits_in_pause: u32,
    commits_in_run: u32,
}

#[derive(Default)]
pub(crate) struct DutyCycle {
    cycle: Option<Cycle>,
    pauses: Tally,
    runs: Tally,
    /// Whether commits have kept less than [`KEPT`] in recent runs.
    is_contended: bool,
    last_work: Option<Instant>,
}

impl DutyCycle {
    /// The earliest time for more background work.
    pub(crate) fn opens(&self) -> Instant {
        self.cycle.as_ref().map_or(Instant(0), |cycle| cycle.pause_ends)
    }

    /// Whether more background work may start beside this many bytes of it `in_flight`.
    pub(crate) fn admits(&self, now: Instant, in_flight: u64) -> bool {
        let is_contended = self.is_contended && now.since(self.opens()) < LONGEST_RUN;
        !is_contended || in_flight < CONTENDED_WINDOW
    }

    /// Records that a background request has started.
    pub(crate) fn started(&mut self, now: Instant) {
        self.last_work = Some(now);
    }

    /// Records a commit. Nothing else begins a pause.
    pub(crate) fn committed(&mut self, now: Instant) {
        if self.last_work.is_none_or(|at| now.since(at) > LONGEST_RUN) {
            *self = Self::default();
            return;
        }
        let Some(cycle) = &mut self.cycle else {
            return self.begin(now, PAUSE);
        };
        if now < cycle.pause_ends {
            cycle.commits_in_pause += 1;
            return;
        }
        cycle.commits_in_run += 1;
        let ran = now.since(cycle.pause_ends);
        if ran < cycle.run {
            return;
        }

        let undisturbed = self.pauses.add(cycle.commits_in_pause, PAUSE);
        // A run that ends very late was prolonged by an application that had nothing to commit.
        let disturbed = self.runs.add(cycle.commits_in_run, ran.min(2 * cycle.run));
        let ratio = if undisturbed > MIN_COMMIT_RATE { disturbed / undisturbed } else { 1.0 };
        self.is_contended = ratio < KEPT;
        // One pause in which the application happened to be idle must not cause a long run.
        let mut run = (2 * cycle.run).min(LONGEST_RUN).as_secs_f64();
        if self.is_contended {
            // This solves: pause + ratio * run = KEPT * (pause + run).
            run = run.min(PAUSE.as_secs_f64() * (1.0 - KEPT) / (KEPT - ratio));
        }
        self.begin(now, Duration::from_secs_f64(run));
    }

    fn begin(&mut self, now: Instant, run: Duration) {
        let pause_ends = now.after(PAUSE);
        self.cycle = Some(Cycle { pause_ends, run, commits_in_pause: 0, commits_in_run: 0 });
    }
}

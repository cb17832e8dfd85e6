//! Limits the rate of bulk work on a disk, so that commits beside it stay fast.
//!
//! A window cannot do that. A disk acknowledges writes from its cache, and the next flush pays for
//! all of them. If bulk work takes a share *u* of the disk's time, back-to-back commits take
//! 1 / (1 − *u*) times as long as alone. The pacer therefore steers the rate until commits take
//! [`SLOWDOWN`] times their undisturbed latency, which needs no knowledge of the disk's speed.
//!
//! The undisturbed latency is the *baseline*. If bulk work leaves no gap in which to measure it, the
//! pacer makes a *pause*. Outside pauses, latencies are averaged over a *step*, after which the rate
//! is adjusted.

use crate::batch::Batches;
use crate::gate::Interaction;
use core::time::Duration;
use std::collections::VecDeque;
use types::Instant;

/// How many times their undisturbed latency commits may take beside bulk work.
const SLOWDOWN: f64 = 3.8;
/// Pauses between commits leave time for bulk work, and lower the goal down to this factor.
const MIN_SLOWDOWN: f64 = 2.6;
/// Commits that are faster than this never slow bulk work down.
const MIN_COMMIT_GOAL: Duration = Duration::from_millis(5);
/// Reads that are faster than this never slow bulk work down.
const MIN_READ_GOAL: Duration = Duration::from_millis(20);
/// The undisturbed latency that is assumed until it has been measured.
const DEFAULT_BASELINE: Duration = Duration::from_millis(10);
/// The baseline is the median of this many undisturbed latencies.
const BASELINE_SAMPLES: usize = 5;
/// A disk has written back its cache after this long without bulk work.
const CACHE_DRAIN: Duration = Duration::from_millis(500);
/// Bulk work is paused this often to measure the baseline, and for at most [`MAX_PAUSE`].
const PAUSE_INTERVAL: Duration = Duration::from_secs(10);
const MAX_PAUSE: Duration = Duration::from_millis(500);
/// Pacing ends this long after the last interaction, or after bulk work last had to wait.
pub(crate) const MEMORY: Duration = Duration::from_secs(2);
/// The rate is adjusted at most this often.
const STEP_INTERVAL: Duration = Duration::from_millis(10);
/// How strongly the rate reacts to the latency's distance from its goal.
const DISTANCE_GAIN: f64 = 0.12;
/// How strongly the rate reacts to a change of the latency.
const RISE_GAIN: f64 = 0.35;
/// The first limit is this fraction of the rate that bulk work had without one.
const FIRST_RATE_FACTOR: f64 = 0.7;
/// The disk is overloaded if two steps in a row have this many times the latency of the goal.
const OVERLOAD: f64 = 1.9;
/// An overload cuts the rate to this fraction of what bulk work achieved.
const OVERLOAD_RATE_FACTOR: f64 = 0.85;
/// The lowest rate to which bulk work is limited, in bytes per second.
const MIN_RATE: f64 = 2e6;
/// A token bucket catches up this much after a late timer.
const BURST: Duration = Duration::from_millis(4);

/// A token bucket, represented by the time at which all work so far is paid for.
#[derive(Default)]
struct Bucket(Instant);

impl Bucket {
    fn opens(&self) -> Instant {
        self.0
    }

    /// `rate` is in bytes per second. Unused time is `saved` up to this long.
    fn charge(&mut self, now: Instant, bytes: u64, rate: f64, saved: Duration) {
        let earliest = Instant(now.0.saturating_sub(saved.max(BURST).as_nanos() as u64));
        self.0 = self.0.max(earliest).after(Duration::from_secs_f64(bytes as f64 / rate));
    }
}

/// What has happened since the rate was last adjusted.
#[derive(Default)]
struct Step {
    began: Instant,
    bytes: u64,
    /// When the first of these bytes started.
    bulk_began: Option<Instant>,
    latency: Duration,
    samples: u32,
}

/// A pause of bulk work, in which the baseline is measured.
#[derive(Clone, Copy)]
struct Pause {
    /// When it ends at the latest.
    until: Instant,
    /// It ends sooner after this many more undisturbed latencies.
    samples_left: usize,
}

/// The circumstances of the last measurement of the baseline.
#[derive(Clone, Copy)]
struct Measured {
    at: Instant,
    /// [`Pacer::rate`] at that time.
    rate: Option<f64>,
}

#[derive(Default)]
pub(crate) struct Pacer {
    /// In bytes per second; `None` while bulk work is not limited.
    rate: Option<f64>,
    bucket: Bucket,
    batches: Batches,
    step: Step,
    /// The mean latency of the previous step, in seconds.
    previous_latency: f64,
    /// Consecutive steps in which bulk work waited although the latency was far below its goal.
    calm_steps: u32,
    /// Undisturbed latencies, newest first; indexed by [`Interaction`].
    baselines: [VecDeque<Duration>; 2],
    measured: Option<Measured>,
    pause: Option<Pause>,
    last_commit: Option<Instant>,
    /// When the previous interaction began.
    last_began: Instant,
    /// When the previous interaction ended.
    last_ended: Instant,
    /// When the disk was last seen with bulk work.
    last_bulk: Option<Instant>,
    /// When bulk work last had to wait, or the rate was last set.
    last_wait: Instant,
}

impl Pacer {
    /// The earliest time for more bulk work.
    pub(crate) fn opens(&self) -> Instant {
        self.bucket
            .opens()
            .max(self.batches.opens())
            .max(self.pause.map_or(Instant(0), |pause| pause.until))
    }

    /// Records that bulk work is waiting for [`Self::opens`].
    pub(crate) fn delayed(&mut self, now: Instant) {
        self.last_wait = now;
        self.batches.hold(now);
    }

    /// Records that bulk work of this cost has started.
    pub(crate) fn started(&mut self, now: Instant, cost: u64) {
        self.step.bytes += cost;
        self.step.bulk_began.get_or_insert(now);
        self.batches.release();
        if now.since(self.last_ended) > 3 * self.batches.interval() {
            self.batches.stop();
        }
        if now.since(self.last_ended.min(self.last_wait)) > MEMORY {
            self.rate = None;
        }
        if let Some(rate) = self.rate {
            self.bucket.charge(now, cost, rate, self.batches.interval());
        }
    }

    /// Records that the disk has bulk work now.
    pub(crate) fn disturbed(&mut self, now: Instant) {
        self.last_bulk = Some(now);
    }

    /// Whether commits are running, and are too fast for the pacer to protect.
    fn has_fast_commits(&self, now: Instant) -> bool {
        self.has_commits(now) && self.baseline(Interaction::Commit) < MIN_COMMIT_GOAL / 2
    }

    fn has_commits(&self, now: Instant) -> bool {
        self.last_commit.is_some_and(|at| now.since(at) < MEMORY)
    }

    fn baseline(&self, kind: Interaction) -> Duration {
        let mut sorted = Vec::from_iter(self.baselines[kind as usize].iter().copied());
        sorted.sort_unstable();
        sorted.get(sorted.len() / 2).copied().unwrap_or(DEFAULT_BASELINE)
    }

    /// Records an interaction that has just ended.
    pub(crate) fn sample(&mut self, now: Instant, kind: Interaction, latency: Duration) {
        match kind {
            Interaction::Commit => self.last_commit = Some(now),
            // A commit waits for all that a read does, and more.
            Interaction::Read if self.has_commits(now) => return,
            Interaction::Read => {}
        }
        self.batches.release();
        let began = Instant(now.0.saturating_sub(latency.as_nanos() as u64));
        let previous_began = core::mem::replace(&mut self.last_began, began);
        let previous_ended = core::mem::replace(&mut self.last_ended, now);
        if self.pause.is_some_and(|pause| pause.until <= now) {
            self.pause = None;
        }
        // An interaction that began after the last bulk work has waited for the rest of it.
        let drained =
            |at| (at < previous_began && previous_ended <= began) || began.since(at) > CACHE_DRAIN;
        if self.last_bulk.is_none_or(drained) {
            self.record_baseline(now, kind, latency);
        }
        if self.pause.is_some() || now.since(previous_ended) > MEMORY {
            self.step = Step { began: now, ..Step::default() };
            return;
        }
        self.step.latency += latency;
        self.step.samples += 1;
        if now.since(self.step.began) >= STEP_INTERVAL {
            let step = core::mem::replace(&mut self.step, Step { began: now, ..Step::default() });
            self.adjust(now, kind, &step);
            if step.bytes > 0
                && began.since(previous_ended) < MAX_PAUSE / 3
                && self.is_baseline_stale(now)
            {
                // This many new samples decide the median.
                let samples_left = BASELINE_SAMPLES / 2 + 1;
                self.pause = Some(Pause { until: now.after(MAX_PAUSE), samples_left });
                self.measured = Some(Measured { at: now, rate: self.rate });
            }
        }
    }

    fn record_baseline(&mut self, now: Instant, kind: Interaction, latency: Duration) {
        let baseline = &mut self.baselines[kind as usize];
        baseline.truncate(BASELINE_SAMPLES - 1);
        baseline.push_front(latency);
        self.measured = Some(Measured { at: now, rate: self.rate });
        if let Some(Pause { samples_left, .. }) = &mut self.pause {
            *samples_left -= 1;
            if *samples_left == 0 {
                self.pause = None;
            }
        }
    }

    /// A rate that keeps falling suggests that the disk has become slower for another reason.
    fn is_baseline_stale(&self, now: Instant) -> bool {
        self.measured.is_none_or(|Measured { at, rate: then }| {
            let halved = self.rate.is_some_and(|rate| then.is_none_or(|then| rate < then / 2.0));
            now.since(at) > if halved { MEMORY } else { PAUSE_INTERVAL }
        })
    }

    /// The latency to steer towards, if interactions are `idle` apart. Both are in seconds.
    fn goal(&self, kind: Interaction, idle: f64) -> f64 {
        let baseline = self.baseline(kind).as_secs_f64();
        let least = match kind {
            Interaction::Commit => MIN_COMMIT_GOAL,
            Interaction::Read => MIN_READ_GOAL,
        };
        (baseline * SLOWDOWN - idle).max(baseline * MIN_SLOWDOWN).max(least.as_secs_f64())
    }

    /// Begins to limit the rate, if bulk work has run in `step`.
    fn begin_pacing(&mut self, now: Instant, step: &Step) {
        let Some(bulk_began) = step.bulk_began else { return };
        // Between rare commits, bulk work may have run for only a small part of the step.
        let active = now.since(bulk_began).max(STEP_INTERVAL).as_secs_f64();
        self.set_rate(now, FIRST_RATE_FACTOR * step.bytes as f64 / active);
    }

    fn set_rate(&mut self, now: Instant, rate: f64) {
        self.rate = Some(rate.max(MIN_RATE));
        self.last_wait = now;
    }

    /// Adjusts the rate at the end of `step`. All times in here are in seconds.
    fn adjust(&mut self, now: Instant, kind: Interaction, step: &Step) {
        let elapsed = now.since(step.began).as_secs_f64();
        let idle = (elapsed - step.latency.as_secs_f64()).max(0.0) / f64::from(step.samples);
        let goal = self.goal(kind, idle);
        // One stall must not count for more than a slow commit.
        let latency = (step.latency / step.samples).as_secs_f64().min(2.0 * goal);
        let overloaded = latency.min(self.previous_latency) > OVERLOAD * goal;
        let rise = latency - self.previous_latency;
        self.previous_latency = latency;
        let waited = self.last_wait > step.began;
        if kind == Interaction::Commit && !self.has_fast_commits(now) {
            self.batches.adapt(Duration::from_secs_f64(goal), Duration::from_secs_f64(idle));
        } else {
            self.batches.stop();
        }
        let Some(rate) = self.rate else {
            if latency > goal {
                self.begin_pacing(now, step);
            }
            return;
        };
        self.calm_steps = if waited && latency < goal / 2.0 { self.calm_steps + 1 } else { 0 };
        if overloaded && step.bytes > 0 {
            // The disk's cache may be full, in which case the latency no longer shows the excess.
            let achieved = step.bytes as f64 / elapsed;
            self.set_rate(now, OVERLOAD_RATE_FACTOR * achieved.clamp(rate / 2.0, rate));
        } else if waited || (latency > goal && step.bytes > 0) {
            // An excess rate adds to the disk's backlog for as long as a step lasts.
            let change = (DISTANCE_GAIN * (goal - latency) - RISE_GAIN * rise)
                / elapsed.clamp(goal, 8.0 * goal);
            // After eight calm steps, each further one adds 1 % to the growth per step, up to 20 %.
            let recovery = 0.01 * f64::from(self.calm_steps.saturating_sub(8).min(20));
            self.set_rate(now, rate * (change + recovery).exp());
        }
    }
}

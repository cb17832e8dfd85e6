//! Throttles resync according to the tail latency of foreground I/O (R21). The *window* is the
//! number of bytes that a resync may have in progress.

use core::mem::take;
use core::time::Duration;
use std::collections::VecDeque;
use types::{Instant, REGION};

/// The largest window, in bytes.
const MAX_WINDOW: u64 = 8 * REGION;
/// The initial window on an idle volume.
const FIRST_WINDOW: u64 = 2 * REGION;
/// The smallest window. A database commit queues behind it several times, at the disk and at the
/// data thread.
const MIN_WINDOW: u64 = REGION / 8;
/// Below this rate in bytes per second, the window may grow to one region regardless of foreground
/// latency. Small steps over a high-latency link or on a rotating disk could otherwise leave a
/// large volume degraded for days.
const MIN_RATE: f64 = (64 << 20) as f64;
/// The copy rate in bytes per second while even the smallest window hurts the foreground, which
/// slows down in proportion to it. This is about the capacity of a gigabit link.
const THROTTLED_RATE: f64 = (105 << 20) as f64;
/// The tick interval while a resync is pausing to keep to that rate.
pub const PACING_INTERVAL: Duration = Duration::from_millis(20);
/// The window is adjusted once per period, based on the 90th percentile of the latencies. The
/// maximum would mostly reflect random disk stalls, and would hide a tenfold slowdown of every
/// commit.
const PERIOD: Duration = Duration::from_millis(100);
/// Only this many of the most recent latencies in a period are used.
const SAMPLES: usize = 256;
/// The baseline latency is the median over this many periods without a resync. A mean would be
/// dominated by the last burst.
const REMEMBERED: usize = 32;
/// The foreground latency that a resync may always add.
const ALLOWANCE: Duration = Duration::from_micros(100);

/// A resync step that takes longer than this is queued behind others, possibly of other volumes.
/// The window then shrinks, before the watchdog aborts a step for holding its range too long.
const SLOW: Duration = Duration::from_millis(300);

/// Controls the window by additive increase and multiplicative decrease; below one region it
/// doubles instead. If the smallest window is still too much, the resync also pauses
/// (`docs/decisions/tuning.md`).
#[derive(Debug)]
pub struct Pace {
    window: u64,
    /// While limited to [`THROTTLED_RATE`]: when the next step may start.
    throttled: Option<Instant>,
    /// The tail latencies of the last periods without a resync, newest first.
    quiet: VecDeque<Duration>,
    latencies: VecDeque<Duration>,
    /// The longest resync step in this period.
    slowest: Duration,
    /// The bytes resynced in this period, whether copied or found equal.
    advanced: u64,
    since: Instant,
}

impl Default for Pace {
    fn default() -> Self {
        Self {
            window: FIRST_WINDOW,
            throttled: None,
            quiet: VecDeque::new(),
            latencies: VecDeque::new(),
            slowest: Duration::ZERO,
            advanced: 0,
            since: Instant(0),
        }
    }
}

impl Pace {
    /// Records the latency of one foreground write or flush.
    pub fn sample(&mut self, latency: Duration) {
        self.latencies.truncate(SAMPLES - 1);
        self.latencies.push_front(latency);
    }

    /// Takes the tail latency of the period that is ending; zero if there was no I/O.
    fn take_tail(&mut self) -> Duration {
        let tail = percentile(&self.latencies, 90);
        self.latencies.clear();
        tail
    }

    /// Records that a resync step finished or was aborted after `time`.
    pub fn step(&mut self, time: Duration) {
        self.slowest = self.slowest.max(time);
    }

    /// Records that this many more bytes are identical on both sides.
    pub(super) fn advanced(&mut self, bytes: u64) {
        self.advanced += bytes;
    }

    /// Records that a target has written this many more bytes.
    pub(super) fn copied(&mut self, now: Instant, bytes: u64) {
        if let Some(until) = &mut self.throttled {
            // Catch up after a pause that lasted too long, but not after time lost to a slow disk.
            let earliest = Instant(now.0.saturating_sub(2 * PACING_INTERVAL.as_nanos() as u64));
            *until =
                earliest.max(*until).after(Duration::from_secs_f64(bytes as f64 / THROTTLED_RATE));
        }
    }

    /// Whether the resync must pause now.
    pub(super) fn pauses(&self, now: Instant) -> bool {
        self.throttled.is_some_and(|until| until > now)
    }

    /// The current window in bytes: a number of whole regions, or a half, quarter or eighth of one.
    pub(super) fn window(&mut self, now: Instant, resyncing: bool) -> u64 {
        let period = now.since(self.since);
        if period < PERIOD {
            return self.window;
        }
        let (tail, slow) = (self.take_tail(), take(&mut self.slowest) > SLOW);
        let least = self.least(period);
        (self.since, self.advanced) = (now, 0);
        let hurts = tail > percentile(&self.quiet, 50) * 5 / 4 + ALLOWANCE;
        self.window = if !resyncing && tail.is_zero() {
            FIRST_WINDOW
        } else if !resyncing {
            self.quiet.truncate(REMEMBERED - 1);
            self.quiet.push_front(tail);
            MIN_WINDOW
        } else if !slow && !hurts {
            // Stop pausing before widening the window.
            let more = if self.throttled.is_some() { 0 } else { self.window.min(REGION) };
            (self.window + more).clamp(least, MAX_WINDOW)
        } else if self.window > REGION {
            self.window / 2 / REGION * REGION
        } else {
            (self.window / 2).max(least)
        };
        // Pause only at the smallest window. With a wider one, pauses would look like a slow disk
        // and keep it wide.
        let throttled = self.window == MIN_WINDOW && (hurts || !resyncing);
        self.throttled = throttled.then(|| self.throttled.unwrap_or(now));
        self.window
    }

    /// The smallest window that would reach [`MIN_RATE`], given the progress in the last `period`.
    fn least(&self, period: Duration) -> u64 {
        if self.quiet.is_empty() {
            // Without a baseline, it is unknown whether a smaller window would help the foreground.
            return REGION;
        }
        let due = (MIN_RATE * period.as_secs_f64()) as u64;
        let needed = self.window.saturating_mul(due).checked_div(self.advanced).unwrap_or_default();
        needed.clamp(MIN_WINDOW, REGION).next_power_of_two()
    }
}

/// The given percentile of `times`, or zero if it is empty.
fn percentile(times: &VecDeque<Duration>, percent: usize) -> Duration {
    let mut sorted: Vec<Duration> = times.iter().copied().collect();
    sorted.sort_unstable();
    sorted.get(sorted.len() * percent / 100).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The bytes that a fast disk resyncs in one period.
    const QUICK: u64 = 32 << 20;

    #[test]
    fn a_slow_foreground_narrows_the_window_and_a_fast_one_widens_it() {
        let mut pace = Pace::default();
        let mut now = Instant(0);
        let mut run = |pace: &mut Pace, latency, resyncing| {
            let mut window = 0;
            for _ in 0..20 {
                now = now.after(PERIOD);
                pace.sample(Duration::from_millis(latency));
                pace.advanced(QUICK);
                window = pace.window(now, resyncing);
            }
            window
        };
        run(&mut pace, 1, false);
        assert_eq!(run(&mut pace, 1, true), MAX_WINDOW);
        pace.sample(Duration::from_millis(30));
        assert_eq!(pace.window(Instant(3600 * 1_000_000_000), true), MAX_WINDOW / 2, "by halves");
        pace.since = Instant(0);
        assert_eq!(run(&mut pace, 30, true), MIN_WINDOW);
        assert_eq!(run(&mut pace, 1, true), MAX_WINDOW);
        // Latency a quarter above the baseline is tolerated.
        run(&mut pace, 16, false);
        assert_eq!((run(&mut pace, 20, true), run(&mut pace, 21, true)), (MAX_WINDOW, MIN_WINDOW));
    }

    #[test]
    fn rare_disk_stalls_do_not_affect_the_window() {
        let (mut pace, mut now) = (Pace::default(), Instant(0));
        let mut run = |microseconds, resyncing| {
            for _ in 0..20 {
                now = now.after(PERIOD);
                (0..1000).for_each(|_| pace.sample(Duration::from_micros(microseconds)));
                pace.sample(Duration::from_millis(20));
                pace.advanced(QUICK);
                pace.window(now, resyncing);
            }
            pace.window
        };
        run(300, false);
        assert_eq!((run(450, true), run(2000, true)), (MAX_WINDOW, MIN_WINDOW));
    }

    #[test]
    fn burst_just_before_a_resync_does_not_become_the_baseline() {
        let (mut pace, mut now) = (Pace::default(), Instant(0));
        for (periods, latency, resyncing) in [(30, 1, false), (8, 10, false), (20, 3, true)] {
            for _ in 0..periods {
                now = now.after(PERIOD);
                pace.sample(Duration::from_millis(latency));
                pace.advanced(QUICK);
                pace.window(now, resyncing);
            }
        }
        assert_eq!(pace.window, MIN_WINDOW);
    }

    #[test]
    fn window_stays_one_region_if_progress_is_slow_or_there_is_no_baseline() {
        for (quiet, bytes, expected) in
            [(1, QUICK, MIN_WINDOW), (1, MIN_WINDOW, REGION), (0, QUICK, REGION)]
        {
            let (mut pace, mut now) = (Pace::default(), Instant(0).after(PERIOD));
            pace.sample(Duration::from_millis(quiet));
            pace.window(now, false);
            for _ in 0..10 {
                now = now.after(PERIOD);
                pace.sample(Duration::from_millis(30));
                pace.advanced(bytes);
                pace.window(now, true);
            }
            assert_eq!(pace.window, expected, "{quiet} ms, {bytes} bytes");
        }
    }

    #[test]
    fn a_resync_that_waits_behind_others_narrows_its_window() {
        let mut pace = Pace::default();
        let mut window = |step| {
            pace.step(step);
            pace.since = Instant(0);
            pace.window(Instant(3600 * 1_000_000_000), true)
        };
        assert_eq!(
            [window(SLOW), window(SLOW), window(SLOW * 2), window(SLOW * 2)],
            [3, 4, 2, 1].map(|regions| regions * REGION)
        );
    }
}

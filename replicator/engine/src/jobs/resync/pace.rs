//! How much resync may run at once: steered by the foreground's tail latency (R21).

use core::mem::take;
use core::time::Duration;
use std::collections::VecDeque;
use types::{Instant, REGION};

/// Bytes in work at once, at most…
const MAX_WINDOW: u64 = 8 * REGION;
/// …at first, on an idle volume…
const FIRST_WINDOW: u64 = 2 * REGION;
/// …and at least: a commit waits behind them several times, for the disk and for the data thread.
const MIN_WINDOW: u64 = REGION / 8;
/// Bytes a second for which a resync may have up to a region in work, whatever the foreground feels: small steps over a
/// long cable or on a disk that seeks would leave a large volume with one copy for days.
const MIN_RATE: f64 = (64 << 20) as f64;
/// Bytes a second that are copied while even the narrowest window is too much for the foreground, which loses in proportion.
/// About what a gigabit link carries.
const GENTLE_RATE: f64 = (105 << 20) as f64;
/// How often a resync that pauses for that is looked after.
pub const PAUSE: Duration = Duration::from_millis(20);
/// Latencies are judged once in this time, by their 90th percentile. Their maximum is a disk's mood: twice that leaves
/// room for making every commit ten times as slow.
const PERIOD: Duration = Duration::from_millis(100);
/// Of each period, the last so many count.
const SAMPLES: usize = 256;
/// What is usual is the median of so many periods without a resync. A mean would be that of the last burst.
const REMEMBERED: usize = 32;
/// Foreground latency that resync may add in any case.
const ALLOWANCE: Duration = Duration::from_micros(100);

/// A step of a resync that takes longer has others before it, perhaps of other volumes: it would be given up
/// for holding its range too long.
const SLOW: Duration = Duration::from_millis(300);

/// Additive increase, multiplicative decrease of the resync window; below one region it doubles. Below the narrowest one
/// the resync pauses now and then (decision 48).
#[derive(Debug)]
pub struct Pace {
    window: u64,
    /// While it keeps to [`GENTLE_RATE`]: until when what was copied lasts at that rate.
    gentle: Option<Instant>,
    /// Tail latencies of the last periods in which nothing was resynced, newest first.
    quiet: VecDeque<Duration>,
    latencies: VecDeque<Duration>,
    /// The longest step of a resync since then.
    slowest: Duration,
    /// Bytes that became equal since then.
    advanced: u64,
    since: Instant,
}

impl Default for Pace {
    fn default() -> Self {
        Self {
            window: FIRST_WINDOW,
            gentle: None,
            quiet: VecDeque::new(),
            latencies: VecDeque::new(),
            slowest: Duration::ZERO,
            advanced: 0,
            since: Instant(0),
        }
    }
}

impl Pace {
    /// One foreground write or flush took `latency`.
    pub fn sample(&mut self, latency: Duration) {
        self.latencies.truncate(SAMPLES - 1);
        self.latencies.push_front(latency);
    }

    /// Of the period that ends; zero without any I/O.
    fn take_tail(&mut self) -> Duration {
        let tail = percentile(&self.latencies, 90);
        self.latencies.clear();
        tail
    }

    /// One step of a resync took `time`, or was given up after it.
    pub fn step(&mut self, time: Duration) {
        self.slowest = self.slowest.max(time);
    }

    /// So many more bytes are equal.
    pub(super) fn advanced(&mut self, bytes: u64) {
        self.advanced += bytes;
    }

    /// A target has written so many more bytes.
    pub(super) fn copied(&mut self, now: Instant, bytes: u64) {
        if let Some(until) = &mut self.gentle {
            // What a pause was longer than it had to be is made up for; what a slow disk has lost is not.
            let earliest = Instant(now.0.saturating_sub(2 * PAUSE.as_nanos() as u64));
            *until =
                earliest.max(*until).after(Duration::from_secs_f64(bytes as f64 / GENTLE_RATE));
        }
    }

    /// Whether no step may begin now.
    pub(super) fn pauses(&self, now: Instant) -> bool {
        self.gentle.is_some_and(|until| until > now)
    }

    /// Bytes that may be in work now: whole regions, or a half, a quarter or an eighth of one.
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
            // First the pauses go.
            let more = if self.gentle.is_some() { 0 } else { self.window.min(REGION) };
            (self.window + more).clamp(least, MAX_WINDOW)
        } else if self.window > REGION {
            self.window / 2 / REGION * REGION
        } else {
            (self.window / 2).max(least)
        };
        // With a wider window, pauses would pass for a slow disk, and keep it wide.
        let gentle = self.window == MIN_WINDOW && (hurts || !resyncing);
        self.gentle = gentle.then(|| self.gentle.unwrap_or(now));
        self.window
    }

    /// The narrowest window that is allowed after such a `period`.
    fn least(&self, period: Duration) -> u64 {
        if self.quiet.is_empty() {
            // Nobody knows what the foreground would gain.
            return REGION;
        }
        let due = (MIN_RATE * period.as_secs_f64()) as u64;
        let needed = self.window.saturating_mul(due).checked_div(self.advanced).unwrap_or_default();
        needed.clamp(MIN_WINDOW, REGION).next_power_of_two()
    }
}

/// Zero of none.
fn percentile(times: &VecDeque<Duration>, percent: usize) -> Duration {
    let mut sorted: Vec<Duration> = times.iter().copied().collect();
    sorted.sort_unstable();
    sorted.get(sorted.len() * percent / 100).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Bytes of a period, on a quick disk.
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
        // A quarter more than is usual is not too much.
        run(&mut pace, 16, false);
        assert_eq!((run(&mut pace, 20, true), run(&mut pace, 21, true)), (MAX_WINDOW, MIN_WINDOW));
    }

    #[test]
    fn rare_stalls_of_the_disk_neither_excuse_a_resync_nor_hold_it_back() {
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
    fn a_burst_just_before_a_resync_is_not_taken_for_what_is_usual() {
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
    fn a_resync_that_hardly_advances_or_knows_nothing_better_keeps_a_whole_region() {
        for (quiet, bytes, wanted) in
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
            assert_eq!(pace.window, wanted, "{quiet} ms, {bytes} bytes");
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

//! How much resync may run at once: steered by the foreground's tail latency (R21).

use core::time::Duration;
use std::collections::VecDeque;
use types::Instant;

/// Regions in work at once, at most.
const MAX_WINDOW: u32 = 8;
/// Latencies are judged once in this time, by their 90th percentile. Their maximum is a disk's mood: twice that leaves
/// room for making every commit ten times as slow.
const PERIOD: Duration = Duration::from_millis(100);
/// Of each period, the last so many count.
const SAMPLES: usize = 256;
/// Foreground latency that resync may add in any case.
const ALLOWANCE: Duration = Duration::from_micros(200);

/// A step of a resync that takes longer has others before it, perhaps of other volumes: it would be given up
/// for holding its range too long.
const SLOW: Duration = Duration::from_millis(300);

/// Additive increase, multiplicative decrease of the resync window.
#[derive(Debug)]
pub struct Pace {
    window: u32,
    /// Mean of the periods' tail latencies while nothing was resynced.
    quiet: Duration,
    latencies: VecDeque<Duration>,
    /// The longest step of a resync since then.
    slowest: Duration,
    since: Instant,
}

impl Default for Pace {
    fn default() -> Self {
        Self {
            window: 2,
            quiet: Duration::ZERO,
            latencies: VecDeque::new(),
            slowest: Duration::ZERO,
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
        let latencies = self.latencies.make_contiguous();
        latencies.sort_unstable();
        let tail = latencies.get(latencies.len() * 9 / 10).copied().unwrap_or_default();
        self.latencies.clear();
        tail
    }

    /// One step of a resync took `time`, or was given up after it.
    pub fn step(&mut self, time: Duration) {
        self.slowest = self.slowest.max(time);
    }

    /// Regions that may be in work now.
    pub(super) fn window(&mut self, now: Instant, resyncing: bool) -> u32 {
        if now.since(self.since) >= PERIOD {
            let tail = self.take_tail();
            let slow = core::mem::take(&mut self.slowest) > SLOW;
            self.since = now;
            if !resyncing {
                if tail.is_zero() {
                    return self.window;
                }
                self.quiet = (self.quiet * 7 + tail) / 8;
            } else if slow || tail > self.quiet * 3 / 2 + ALLOWANCE {
                self.window = (self.window / 2).max(1);
            } else {
                self.window = (self.window + 1).min(MAX_WINDOW);
            }
        }
        self.window
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_foreground_narrows_the_window_and_a_fast_one_widens_it() {
        let mut pace = Pace::default();
        let mut now = Instant(0);
        let mut run = |pace: &mut Pace, latency, resyncing| {
            let mut window = 0;
            for _ in 0..20 {
                now = now.after(PERIOD);
                pace.sample(Duration::from_millis(latency));
                window = pace.window(now, resyncing);
            }
            window
        };
        run(&mut pace, 1, false);
        assert_eq!(run(&mut pace, 1, true), MAX_WINDOW);
        pace.sample(Duration::from_millis(30));
        assert_eq!(pace.window(Instant(3600 * 1_000_000_000), true), MAX_WINDOW / 2, "by halves");
        pace.since = Instant(0);
        assert_eq!(run(&mut pace, 30, true), 1);
        assert_eq!(run(&mut pace, 1, true), MAX_WINDOW);
        // Half as much again as is usual is not too much.
        run(&mut pace, 16, false);
        pace.quiet = Duration::from_millis(16);
        assert_eq!((run(&mut pace, 24, true), run(&mut pace, 25, true)), (MAX_WINDOW, 1));
    }

    #[test]
    fn rare_stalls_of_the_disk_neither_excuse_a_resync_nor_hold_it_back() {
        let (mut pace, mut now) = (Pace::default(), Instant(0));
        let mut run = |microseconds, resyncing| {
            for _ in 0..20 {
                now = now.after(PERIOD);
                (0..1000).for_each(|_| pace.sample(Duration::from_micros(microseconds)));
                pace.sample(Duration::from_millis(20));
                pace.window(now, resyncing);
            }
            pace.window
        };
        run(300, false);
        assert_eq!((run(500, true), run(2000, true)), (MAX_WINDOW, 1));
    }

    #[test]
    fn a_resync_that_waits_behind_others_narrows_its_window() {
        let mut pace = Pace::default();
        let mut window = |step| {
            pace.step(step);
            pace.since = Instant(0);
            pace.window(Instant(3600 * 1_000_000_000), true)
        };
        assert_eq!([window(SLOW), window(SLOW), window(SLOW * 2), window(SLOW * 2)], [3, 4, 2, 1]);
    }
}

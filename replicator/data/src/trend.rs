//! Tells a disk that is slow from one that is merely busy, or merely a hard disk.
//!
//! A queue prolongs each request, but not the time that the disk is busy for it. So a window of a few
//! seconds is slow if the disk was busy for longer than its requests could take on any working disk.

use core::time::Duration;
use types::Instant;

/// A window ends with the first request that completes this long after its start.
const WINDOW: Duration = Duration::from_secs(3);
/// A disk is slow after this many slow windows in a row.
const CONFIRMATIONS: u32 = 3;
/// What a request may take: several times a seek and a flush of a hard disk, and its bytes at 5 MB/s.
const REQUEST_ALLOWANCE: Duration = Duration::from_millis(100);
const NANOSECONDS_PER_BYTE: u64 = 200;
/// A slow disk that serves many requests at once keeps within the allowance, but not below this mean latency.
const RECOVERED_LATENCY: Duration = Duration::from_millis(250);
/// A disk that completes no request for this long may have cost a replica its place in the ISR: the least `disk` timeout.
const STALL: Duration = Duration::from_secs(4);
/// How long the last window and the last stall are reported.
const RECENT_FOR: Duration = Duration::from_secs(60);
const STALL_SHOWN_FOR: Duration = Duration::from_secs(600);

/// How long the requests to a disk or volume have taken lately.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Latency {
    /// The mean of the last window.
    pub recent: Option<Duration>,
    /// A moving average of the windows that were not slow.
    pub usual: Option<Duration>,
    pub is_slow: bool,
    /// The time that the last stalled request took.
    pub stall: Option<Duration>,
    /// The time since any request completed.
    pub silence: Duration,
}

#[derive(Debug, Default)]
struct Window {
    start: Instant,
    requests: u32,
    bytes: u64,
    /// The sum of the latencies.
    waited: Duration,
    /// The time during which any request was in flight.
    busy: Duration,
}

impl Window {
    fn is_slow(&self) -> bool {
        let transfer = Duration::from_nanos(self.bytes.saturating_mul(NANOSECONDS_PER_BYTE));
        self.busy > REQUEST_ALLOWANCE * self.requests + transfer
    }
}

/// A request during which the disk completed no other for [`STALL`].
#[derive(Clone, Copy, Debug)]
struct Stall {
    ended: Instant,
    took: Duration,
}

/// The history of one disk or volume. It needs no timer.
#[derive(Debug, Default)]
pub(crate) struct Trend {
    window: Window,
    last_completion: Instant,
    /// The mean latency of the last window, which ended at `window.start`.
    recent: Option<Duration>,
    usual: Option<Duration>,
    slow_windows: u32,
    last_stall: Option<Stall>,
}

impl Trend {
    /// Records a request of `bytes` that completes `now`.
    pub(crate) fn record(&mut self, now: Instant, took: Duration, bytes: u64) {
        let window = &mut self.window;
        window.requests += 1;
        window.bytes = window.bytes.saturating_add(bytes);
        window.waited += took;
        let busy = took.min(now.since(self.last_completion));
        window.busy += busy;
        self.last_completion = now;
        if busy >= STALL {
            self.last_stall = Some(Stall { ended: now, took });
        }
        if now.since(window.start) >= WINDOW {
            self.close_window(now);
        }
    }

    #[cold]
    fn close_window(&mut self, now: Instant) {
        let window =
            core::mem::replace(&mut self.window, Window { start: now, ..Window::default() });
        let mean = window.waited / window.requests;
        self.recent = Some(mean);
        if window.is_slow() {
            self.slow_windows = CONFIRMATIONS.min(self.slow_windows + 1);
        } else if mean < RECOVERED_LATENCY {
            self.slow_windows = 0;
            self.usual = Some(self.usual.map_or(mean, |usual| (usual * 7 + mean) / 8));
        }
    }

    pub(crate) fn read(&self, now: Instant) -> Latency {
        let stall = self.last_stall.filter(|stall| now.since(stall.ended) < STALL_SHOWN_FOR);
        Latency {
            recent: self.recent.filter(|_| now.since(self.window.start) < RECENT_FOR),
            usual: self.usual,
            is_slow: self.slow_windows == CONFIRMATIONS,
            stall: stall.map(|stall| stall.took),
            silence: now.since(self.last_completion),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Requests of `bytes` that take `took_ms` each, of which one completes every `interval_ms`.
    #[derive(Clone, Copy)]
    struct Load {
        took_ms: u64,
        interval_ms: u64,
        bytes: u64,
    }

    const fn small(took_ms: u64, interval_ms: u64) -> Load {
        Load { took_ms, interval_ms, bytes: 4096 }
    }

    /// Loads, each with the seconds for which it runs.
    type Phases = [(Load, u64)];

    fn after(loads: &Phases) -> Latency {
        let mut trend = Trend::default();
        let mut now = Instant(0);
        for (load, seconds) in loads {
            for _ in 0..seconds * 1000 / load.interval_ms {
                now = now.after(Duration::from_millis(load.interval_ms));
                trend.record(now, Duration::from_millis(load.took_ms), load.bytes);
            }
        }
        trend.read(now)
    }

    #[test]
    fn only_a_disk_that_keeps_taking_long_for_little_work_is_slow() {
        let ssd = small(1, 1);
        let failing = small(700, 700);
        let zeroing = Load { took_ms: 500, interval_ms: 500, bytes: 64 << 20 };
        let rows: &[(&str, &Phases, bool)] = &[
            ("700 ms for each request", &[(ssd, 10), (failing, 15)], true),
            ("the same while idle", &[(small(700, 10_000), 30)], true),
            ("then with many requests at once", &[(failing, 15), (small(700, 20), 30)], true),
            ("repaired", &[(failing, 15), (ssd, 8)], false),
            ("a hard disk that commits", &[(small(25, 25), 60)], false),
            ("a hard disk with a queue of 128", &[(small(1024, 8), 60)], false),
            ("a hard disk that writes zeros", &[(zeroing, 60)], false),
            ("one stall", &[(ssd, 10), (small(20_000, 20_000), 20)], false),
        ];
        for (what, loads, is_slow) in rows {
            assert_eq!(after(loads).is_slow, *is_slow, "{what}");
        }
    }

    #[test]
    fn long_queue_is_no_stall() {
        assert_eq!(after(&[(small(1, 1), 1), (small(5000, 10), 20)]).stall, None);
    }

    #[test]
    fn slow_windows_do_not_become_the_usual_latency() {
        let latency = after(&[(small(2, 2), 9), (small(700, 700), 600), (small(5000, 5000), 5)]);
        assert_eq!(latency.usual, Some(Duration::from_millis(2)));
        assert!(latency.recent >= Some(Duration::from_millis(700)));
        assert_eq!(latency.stall, Some(Duration::from_secs(5)));
    }
}

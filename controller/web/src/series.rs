//! The last hours of one volume's statistics, derived from monotonic counters. An interval that was
//! not measured is a gap, never a zero.

use client::api::{OperationStatistics, Statistics, VolumeStatistics};
use serde::Serialize;
use std::collections::VecDeque;

/// How long samples are kept, in milliseconds.
const KEPT_MS: u64 = 4 * 3600 * 1000;

/// Means over an interval: bytes and requests per second, and seconds per request if there were
/// any.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
struct Means {
    read_bytes: f32,
    write_bytes: f32,
    reads: f32,
    writes: f32,
    read_seconds: Option<f32>,
    write_seconds: Option<f32>,
    flush_seconds: Option<f32>,
}

/// An interval, in Unix milliseconds, and its means.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Sample {
    from_ms: u64,
    until_ms: u64,
    #[serde(flatten)]
    means: Means,
}

#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    count: u64,
    bytes: u64,
    seconds: f64,
}

impl Totals {
    fn of(counted: Option<&OperationStatistics>) -> Self {
        counted
            .map(|c| Self { count: c.count, bytes: c.bytes, seconds: c.seconds })
            .unwrap_or_default()
    }

    fn since(self, before: Self) -> Self {
        Self {
            count: self.count.saturating_sub(before.count),
            bytes: self.bytes.saturating_sub(before.bytes),
            seconds: self.seconds - before.seconds,
        }
    }

    fn latency(self) -> Option<f32> {
        (self.count > 0).then(|| (self.seconds / self.count as f64) as f32)
    }
}

/// A volume's counters at one moment.
#[derive(Debug, Default)]
pub struct Reading {
    unix_ms: u64,
    /// The node's own clock, from which rates are computed.
    boottime_ns: u64,
    /// Counters restart at 0 with each epoch and each start of the daemon.
    epoch: u64,
    process_instance: String,
    /// Reads, writes, flushes.
    totals: [Totals; 3],
}

impl Reading {
    /// The counters of `volume` that `node` reported at `unix_ms`, or `None` if it serves no I/O
    /// there.
    pub fn of(node: &Statistics, volume: &VolumeStatistics, unix_ms: u64) -> Option<Self> {
        let io = volume.io.as_ref().filter(|_| !volume.failed)?;
        Some(Self {
            unix_ms,
            boottime_ns: node.boottime_ns,
            epoch: volume.epoch,
            process_instance: node.process_instance.clone(),
            totals: [&io.read, &io.write, &io.flush].map(|counted| Totals::of(counted.as_ref())),
        })
    }

    fn since(&self, before: &Self) -> Sample {
        let seconds = (self.boottime_ns - before.boottime_ns) as f32 / 1e9;
        let [read, write, flush] = [0, 1, 2].map(|i| self.totals[i].since(before.totals[i]));
        let means = Means {
            read_bytes: read.bytes as f32 / seconds,
            write_bytes: write.bytes as f32 / seconds,
            reads: read.count as f32 / seconds,
            writes: write.count as f32 / seconds,
            read_seconds: read.latency(),
            write_seconds: write.latency(),
            flush_seconds: flush.latency(),
        };
        Sample { from_ms: before.unix_ms, until_ms: self.unix_ms, means }
    }
}

#[derive(Debug, Default)]
pub struct Series {
    last: Reading,
    samples: VecDeque<Sample>,
}

impl Series {
    pub fn record(&mut self, reading: Reading) {
        let last = &self.last;
        let goes_on =
            (reading.epoch, &reading.process_instance) == (last.epoch, &last.process_instance);
        // Ignore readings from a node that does not know yet that it is fenced, and readings that
        // arrive out of order.
        if reading.epoch < last.epoch || (goes_on && reading.boottime_ns <= last.boottime_ns) {
            return;
        }
        if goes_on {
            let sample = reading.since(last);
            match self.samples.back_mut() {
                // Equal samples are merged, so an idle volume uses no additional memory.
                Some(back) if (back.until_ms, back.means) == (sample.from_ms, sample.means) => {
                    back.until_ms = sample.until_ms
                }
                _ => self.samples.push_back(sample),
            }
        }
        self.last = reading;
    }

    /// Drops the samples that are too old at `unix_ms`. Returns whether the series is still needed.
    pub fn expire(&mut self, unix_ms: u64) -> bool {
        let oldest = unix_ms.saturating_sub(KEPT_MS);
        while self.samples.pop_front_if(|sample| sample.until_ms < oldest).is_some() {}
        self.last.unix_ms >= oldest
    }

    /// Time of the last reading, in Unix milliseconds.
    pub const fn read_ms(&self) -> u64 {
        self.last.unix_ms
    }

    /// The samples that end after `unix_ms`, the oldest first.
    pub fn after(&self, unix_ms: u64) -> Vec<Sample> {
        let first = self.samples.partition_point(|sample| sample.until_ms <= unix_ms);
        self.samples.range(first..).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each row is (second, epoch, process instance, writes so far). Each write has 4 KiB and takes
    /// 2 ms.
    fn series(rows: &[(u64, u64, &str, u64)]) -> Series {
        let mut series = Series::default();
        for &(second, epoch, run, count) in rows {
            let writes = Totals { count, bytes: count * 4096, seconds: count as f64 * 0.002 };
            series.record(Reading {
                unix_ms: second * 1000,
                boottime_ns: second * 1_000_000_000,
                epoch,
                process_instance: run.into(),
                totals: [Totals::default(), writes, Totals::default()],
            });
        }
        series
    }

    fn writes(series: &Series) -> Vec<(u64, u64, f32)> {
        series
            .after(0)
            .iter()
            .map(|s| (s.from_ms / 1000, s.until_ms / 1000, s.means.writes))
            .collect()
    }

    #[test]
    fn a_sample_is_the_difference_of_two_readings() {
        let means = Means {
            write_bytes: 40960.0,
            writes: 10.0,
            write_seconds: Some(0.002),
            ..Means::default()
        };
        let series = series(&[(10, 1, "a", 500), (20, 1, "a", 600)]);
        assert_eq!(series.after(19_999), [Sample { from_ms: 10_000, until_ms: 20_000, means }]);
        assert_eq!(series.after(20_000), []);
    }

    #[test]
    fn failovers_and_restarts_are_gaps_and_late_answers_do_not_count() {
        let series = series(&[
            (10, 1, "a", 0),
            (20, 1, "a", 100),
            (19, 1, "a", 90),
            (30, 3, "b", 500),
            (31, 1, "a", 100),
            (40, 3, "b", 600),
            (50, 3, "c", 0),
            (60, 3, "c", 30),
        ]);
        assert_eq!(writes(&series), [(10, 20, 10.0), (30, 40, 10.0), (50, 60, 3.0)]);
    }

    #[test]
    fn idle_time_is_one_sample_and_old_samples_expire() {
        let mut series =
            series(&[(10, 1, "a", 0), (20, 1, "a", 50), (30, 1, "a", 50), (40, 1, "a", 50)]);
        assert!(series.expire(KEPT_MS + 25_000));
        assert_eq!(writes(&series), [(20, 40, 0.0)]);
        assert!(!series.expire(KEPT_MS + 41_000));
    }
}

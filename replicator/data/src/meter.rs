//! Request counters and latency histograms, for front-end requests to a volume and for the store's
//! requests to its disk.
//!
//! The meter is on the path of every I/O. It takes no lock, uses the loop's time instead of reading
//! a clock, and allocates only when more requests are in flight than ever before. No decision may
//! depend on its counts.

use crate::trend::{Latency, Trend};
use core::time::Duration;
use hostio::tcp_info::TcpInfo;
use types::{BlockOp, FixedMap, Instant, NodeId, VolumeId};

/// Upper bounds, inclusive, of the buckets of [`Counts::buckets`]: from an NVMe disk to an engine's timeout.
pub const LATENCY_BOUNDS: [Duration; 14] = [
    Duration::from_micros(100),
    Duration::from_micros(250),
    Duration::from_micros(500),
    Duration::from_millis(1),
    Duration::from_micros(2500),
    Duration::from_millis(5),
    Duration::from_millis(10),
    Duration::from_millis(25),
    Duration::from_millis(50),
    Duration::from_millis(100),
    Duration::from_millis(250),
    Duration::from_secs(1),
    Duration::from_millis(2500),
    Duration::from_secs(10),
];

/// The completed requests of one kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// A non-cumulative latency histogram over [`LATENCY_BOUNDS`], including failed requests. The
    /// last bucket has no upper bound.
    pub buckets: [u64; LATENCY_BOUNDS.len() + 1],
    /// The sum of all latencies.
    pub time: Duration,
    pub errors: u64,
    /// Bytes of the successful requests.
    pub bytes: u64,
}

/// The requests to one volume or disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IoStatistics {
    pub read: Counts,
    /// Writes that carry data.
    pub write: Counts,
    pub flush: Counts,
    /// Discards and write-zeroes requests.
    pub discard: Counts,
    pub in_flight: u64,
    /// The age of the oldest request in flight. A hung request appears in no histogram.
    pub oldest: Duration,
    pub latency: Latency,
}

/// The data thread's counters at one moment.
#[derive(Clone, Debug)]
pub struct Statistics {
    pub pool: store::PoolStats,
    /// Requests to the pool's disk since the thread started.
    pub disk: IoStatistics,
    /// Disk reads that did not match their checksum.
    pub checksum_errors: u64,
    /// Each volume with an engine on this node, with its front-end requests since the engine
    /// started.
    pub volumes: Vec<(VolumeId, engine::Status, IoStatistics)>,
    /// Each connection with another node.
    pub connections: Vec<(NodeId, TcpInfo)>,
}

/// The kind of a request and its length in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Operation {
    Read(u64),
    Write(u64),
    Flush,
    Discard(u64),
}

impl From<&BlockOp> for Operation {
    fn from(op: &BlockOp) -> Self {
        match op {
            BlockOp::Read { len, .. } => Self::Read((*len).into()),
            BlockOp::Write { data, .. } => Self::Write(data.len() as u64),
            BlockOp::Allocation { .. } => Self::Read(0),
            BlockOp::Flush => Self::Flush,
            BlockOp::Discard { len, .. } | BlockOp::WriteZeroes { len, .. } => Self::Discard(*len),
        }
    }
}

#[derive(Debug)]
struct InFlight {
    operation: Operation,
    begun: Instant,
}

/// Counts the requests to one volume or disk. Requests in flight must have distinct ids.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    in_flight: FixedMap<u64, InFlight>,
    ended: IoStatistics,
    trend: Trend,
}

impl Meter {
    pub(crate) fn begin(&mut self, now: Instant, id: u64, operation: Operation) {
        self.in_flight.insert(id, InFlight { operation, begun: now });
    }

    /// Whether a request is in flight.
    pub(crate) fn is_busy(&self) -> bool {
        !self.in_flight.is_empty()
    }

    pub(crate) fn end(&mut self, now: Instant, id: u64, succeeded: bool) {
        let Some(InFlight { operation, begun }) = self.in_flight.remove(&id) else { return };
        let (counts, bytes) = match operation {
            Operation::Read(bytes) => (&mut self.ended.read, bytes),
            Operation::Write(bytes) => (&mut self.ended.write, bytes),
            Operation::Flush => (&mut self.ended.flush, 0),
            Operation::Discard(bytes) => (&mut self.ended.discard, bytes),
        };
        let took = now.since(begun);
        counts.buckets[LATENCY_BOUNDS.iter().take_while(|bound| **bound < took).count()] += 1;
        counts.time += took;
        self.trend.record(now, took, bytes);
        if succeeded {
            // Discards of a whole volume are cheap and can add up to any number. An overflow panic
            // would kill the thread.
            counts.bytes = counts.bytes.wrapping_add(bytes);
        } else {
            counts.errors += 1;
        }
    }

    pub(crate) fn read(&self, now: Instant) -> IoStatistics {
        let oldest = self.in_flight.values().map(|request| now.since(request.begun)).max();
        let in_flight = self.in_flight.len() as u64;
        let latency = self.trend.read(now);
        IoStatistics { in_flight, oldest: oldest.unwrap_or_default(), latency, ..self.ended }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_is_counted_in_first_bucket_that_covers_it() {
        for (nanoseconds, bucket) in [(0, 0), (100_000, 0), (100_001, 1), (10_000_000_001, 14)] {
            let mut meter = Meter::default();
            meter.begin(Instant(5), 1, Operation::Read(512));
            meter.end(Instant(5 + nanoseconds), 1, true);
            let time = Duration::from_nanos(nanoseconds);
            let mut read = Counts { time, bytes: 512, ..Counts::default() };
            read.buckets[bucket] = 1;
            let found = IoStatistics { latency: Latency::default(), ..meter.read(Instant(0)) };
            assert_eq!(found, IoStatistics { read, ..IoStatistics::default() });
        }
    }

    #[test]
    fn failed_request_counts_no_bytes_and_hung_request_ages() {
        let mut meter = Meter::default();
        for id in 1..=3 {
            meter.begin(Instant(id * 10), id, Operation::Write(4096));
        }
        meter.end(Instant(50), 1, false);
        let found = meter.read(Instant(100));
        assert_eq!((found.write.buckets[0], found.write.errors, found.write.bytes), (1, 1, 0));
        assert_eq!((found.in_flight, found.oldest), (2, Duration::from_nanos(80)));
    }
}

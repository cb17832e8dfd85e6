//! Counts of requests and of how long they took: those of front-ends to a volume, those of the store to its disk.
//!
//! It is on the path of every I/O, so it takes no lock, reads no clock (the loop's own time will do), and allocates only when
//! more is in flight than ever before. Nothing may depend on what it counts.

use core::time::Duration;
use std::collections::HashMap;
use types::{BlockOp, Instant, VolumeId};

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

/// The requests of one kind that have ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// How many took longer than the bound before and no longer than their own; the last has no bound. Failed ones, too.
    pub buckets: [u64; LATENCY_BOUNDS.len() + 1],
    /// How long they took together.
    pub time: Duration,
    /// How many failed.
    pub errors: u64,
    /// Bytes of those that did not.
    pub bytes: u64,
}

/// The requests to one volume or disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IoStatistics {
    /// Reads.
    pub read: Counts,
    /// Writes of data.
    pub write: Counts,
    /// Flushes.
    pub flush: Counts,
    /// Discards and writes of zeroes: they carry no data.
    pub discard: Counts,
    /// Begun and not ended.
    pub in_flight: u64,
    /// Age of the oldest of these. A request that hangs is in no histogram.
    pub oldest: Duration,
}

/// What the data thread has counted, at one moment.
#[derive(Clone, Debug)]
pub struct Statistics {
    /// The pool.
    pub pool: store::PoolStats,
    /// Requests to its disk since the thread began.
    pub disk: IoStatistics,
    /// Reads of it that did not match their checksum.
    pub checksum_errors: u64,
    /// The volumes that have an engine here, each with the requests of its front-ends since that began.
    pub volumes: Vec<(VolumeId, engine::Status, IoStatistics)>,
}

/// What a request does, to how many bytes.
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
            BlockOp::Flush => Self::Flush,
            BlockOp::Discard { len, .. } | BlockOp::WriteZeroes { len, .. } => Self::Discard(*len),
        }
    }
}

/// Counts the requests to one volume or disk; their ids differ while they are in flight.
#[derive(Debug, Default)]
pub(crate) struct Meter {
    /// The ids are our own, so a quick hash will do.
    in_flight: HashMap<u64, (Operation, Instant), foldhash::fast::FixedState>,
    ended: IoStatistics,
}

impl Meter {
    pub(crate) fn begin(&mut self, now: Instant, id: u64, operation: Operation) {
        self.in_flight.insert(id, (operation, now));
    }

    /// Whether a request has begun and not ended.
    pub(crate) fn is_busy(&self) -> bool {
        !self.in_flight.is_empty()
    }

    pub(crate) fn end(&mut self, now: Instant, id: u64, succeeded: bool) {
        let Some((operation, begun)) = self.in_flight.remove(&id) else { return };
        let (counts, bytes) = match operation {
            Operation::Read(bytes) => (&mut self.ended.read, bytes),
            Operation::Write(bytes) => (&mut self.ended.write, bytes),
            Operation::Flush => (&mut self.ended.flush, 0),
            Operation::Discard(bytes) => (&mut self.ended.discard, bytes),
        };
        let took = now.since(begun);
        counts.buckets[LATENCY_BOUNDS.partition_point(|bound| *bound < took)] += 1;
        counts.time += took;
        if succeeded {
            // Discards of a whole volume cost nothing and can add up to any number; an overflow would end the thread.
            counts.bytes = counts.bytes.wrapping_add(bytes);
        } else {
            counts.errors += 1;
        }
    }

    pub(crate) fn read(&self, now: Instant) -> IoStatistics {
        let oldest = self.in_flight.values().map(|(_, begun)| now.since(*begun)).max();
        let in_flight = self.in_flight.len() as u64;
        IoStatistics { in_flight, oldest: oldest.unwrap_or_default(), ..self.ended }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_is_in_the_first_bucket_that_holds_it() {
        for (nanoseconds, bucket) in [(0, 0), (100_000, 0), (100_001, 1), (10_000_000_001, 14)] {
            let mut meter = Meter::default();
            meter.begin(Instant(5), 1, Operation::Read(512));
            meter.end(Instant(5 + nanoseconds), 1, true);
            let time = Duration::from_nanos(nanoseconds);
            let mut read = Counts { time, bytes: 512, ..Counts::default() };
            read.buckets[bucket] = 1;
            assert_eq!(meter.read(Instant(0)), IoStatistics { read, ..IoStatistics::default() });
        }
    }

    #[test]
    fn what_fails_moves_no_bytes_and_what_hangs_grows_old() {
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

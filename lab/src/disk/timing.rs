//! When a disk of a given speed completes each request.
//!
//! The medium serves one request at a time, in order of arrival. A write completes as soon as it
//! fits into the cache; reads and flushes wait for all earlier work.

use serde::{Deserialize, Serialize};
use std::time::Duration;
use types::{BlockOp, Instant};

/// A jump of more bytes than this is a seek.
const TRACK: u64 = 2 << 20;

/// The speed and the features of a disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// Time added to each request. Concurrent requests spend it in parallel.
    pub latency: Duration,
    /// Time of a jump of more than 2 MiB.
    pub seek: Duration,
    /// Time of a flush, if anything was written since the last one.
    pub flush: Duration,
    /// Bandwidth for reads and writes together, in MB/s; `None` for no limit.
    pub mb_per_second: Option<u32>,
    /// How much of the medium's work the write cache holds.
    pub cache: Duration,
    /// Whether WRITE ZEROES and discard work. After one refusal, a loop device never sends them
    /// again, and Linux writes zeros instead.
    pub write_zeroes: bool,
}

impl Profile {
    /// As fast as the host allows. Every disk starts like this.
    pub const INSTANT: Self = Self {
        latency: Duration::ZERO,
        seek: Duration::ZERO,
        flush: Duration::ZERO,
        mb_per_second: None,
        cache: Duration::ZERO,
        write_zeroes: true,
    };
    /// A consumer NVMe SSD, without power-loss protection.
    pub const NVME: Self = Self {
        flush: Duration::from_millis(8),
        mb_per_second: Some(500),
        cache: Duration::from_millis(20),
        ..Self::INSTANT
    };
    /// A consumer SATA SSD.
    pub const SATA_SSD: Self = Self { mb_per_second: Some(400), write_zeroes: false, ..Self::NVME };
    /// A SATA hard disk.
    pub const HARD_DISK: Self = Self {
        seek: Duration::from_millis(6),
        mb_per_second: Some(150),
        cache: Duration::from_millis(200),
        ..Self::SATA_SSD
    };
    /// A SATA SSD that is worn or full.
    pub const WORN_SSD: Self = Self { mb_per_second: Some(30), ..Self::SATA_SSD };
}

/// The work that the medium has accepted.
#[derive(Debug)]
pub(super) struct Schedule {
    busy_until: Instant,
    /// The partition and the offset at which the last transfer ended.
    head: (usize, u64),
    dirty: bool,
}

impl Schedule {
    pub(super) const IDLE: Self = Self { busy_until: Instant(0), head: (0, 0), dirty: false };

    /// Adds a request that arrives `now`, and returns how long it takes.
    pub(super) fn add(
        &mut self,
        profile: &Profile,
        now: Instant,
        partition: usize,
        op: &BlockOp,
    ) -> Duration {
        let (work, cached) = match op {
            BlockOp::Read { offset, len } => {
                (self.transfer(profile, partition, *offset, u64::from(*len)), Duration::ZERO)
            }
            BlockOp::Write { offset, data, .. } => {
                self.dirty = true;
                (self.transfer(profile, partition, *offset, data.len() as u64), profile.cache)
            }
            BlockOp::Flush => {
                (profile.flush * u32::from(std::mem::take(&mut self.dirty)), Duration::ZERO)
            }
            BlockOp::Discard { .. } | BlockOp::WriteZeroes { .. } | BlockOp::Allocation { .. } => {
                self.dirty = true;
                return profile.latency;
            }
        };
        self.busy_until = self.busy_until.max(now).after(work);
        self.busy_until.since(now).saturating_sub(cached) + profile.latency
    }

    /// Keeps the medium busy for `time` after the last request.
    pub(super) fn occupy(&mut self, time: Duration) {
        self.busy_until = self.busy_until.after(time);
    }

    fn transfer(&mut self, profile: &Profile, partition: usize, offset: u64, len: u64) -> Duration {
        let seeks = self.head.0 != partition || self.head.1.abs_diff(offset) > TRACK;
        self.head = (partition, offset + len);
        let nanos = profile.mb_per_second.and_then(|rate| (len * 1000).checked_div(rate.into()));
        profile.seek * u32::from(seeks) + Duration::from_nanos(nanos.unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_queue_for_the_medium_and_the_cache_hides_writes() {
        let ms = Duration::from_millis;
        let profile =
            Profile { latency: ms(1), mb_per_second: Some(1), cache: ms(15), ..Profile::HARD_DISK };
        // Each transfer takes 10 ms.
        let read = |offset| BlockOp::Read { offset, len: 10_000 };
        let data = types::Buf::copy_of(&[0; 10_000]);
        let write = |offset| BlockOp::Write { offset, data: data.clone(), fua: false };
        let mut schedule = Schedule::IDLE;
        for (what, at, partition, op, takes) in [
            ("a write fits into the cache", 0, 0, write(0), 1),
            ("the next one does not", 0, 0, write(10_000), 6),
            ("a flush waits for both", 0, 0, BlockOp::Flush, 29),
            ("a clean cache needs no flush", 100, 0, BlockOp::Flush, 1),
            ("a read nearby", 200, 0, read(0), 11),
            ("a read far away", 300, 0, read(1 << 30), 17),
            ("another partition shares the medium", 300, 1, read(1 << 30), 33),
        ] {
            let now = Instant(0).after(ms(at));
            assert_eq!(schedule.add(&profile, now, partition, &op), ms(takes), "{what}");
        }
    }
}

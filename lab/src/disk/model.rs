//! The state of an emulated disk: its settings, its contents and the requests in progress.

use super::bad_sector::BadSector;
use super::cache::{Cache, Loss, Mode};
use super::timing::{Profile, Schedule};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::fs::File;
use types::{BlockOp, BlockResult, Instant, IoError, IoId};

/// Size of the write cache in blocks: 64 MiB, as on a large disk.
const CACHE_BLOCKS: usize = 16_384;
/// The pool's partition. Errors, power cuts and counters apply only to it: the filesystem on the
/// other one belongs to the host's kernel, which does not restart with the node.
const POOL: usize = 0;

/// The pool's requests that the disk has executed. A transfer counts once per 512 KiB or less.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counters {
    pub reads: u64,
    pub bytes_read: u64,
    /// Reads that have met a bad sector.
    #[serde(default)]
    pub failed_reads: u64,
    pub writes: u64,
    pub bytes_written: u64,
    /// Flushes of a cache that was not empty. A write with FUA counts as a write and a flush.
    pub flushes: u64,
    /// Bytes of WRITE ZEROES and discards.
    pub bytes_zeroed: u64,
}

/// The disk's reply to every control request. The benchmarks also read that of the last release, which lacks
/// the fields that have a default.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Status {
    pub mode: Mode,
    pub profile: Profile,
    pub counters: Counters,
    /// What the last power cut did.
    pub loss: Loss,
    /// The byte offsets of the pool's unreadable blocks.
    #[serde(default)]
    pub bad_sectors: Vec<u64>,
    /// The byte offset of the latest write to the pool.
    #[serde(default)]
    pub last_written: u64,
    /// What a power cut makes of one of the blocks that it tears, unless all stay readable.
    pub torn_sector: Option<BadSector>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Request {
    Status,
    Mode(Mode),
    Profile(Profile),
    /// A power cut with this seed.
    Cut(u64),
    /// The block at this byte offset of the pool becomes unreadable.
    BadSector(u64, BadSector),
    TornSector(Option<BadSector>),
}

/// A request that was executed, and whose reply is held back until `due`.
#[derive(Debug)]
pub(super) struct Reply {
    due: Instant,
    pub(super) partition: usize,
    pub(super) id: IoId,
    pub(super) result: BlockResult,
}

#[derive(Debug)]
pub(super) struct Disk {
    partitions: Vec<Cache>,
    status: Status,
    /// Whether the pool has changed since its last flush.
    unflushed: bool,
    schedule: Schedule,
    waiting: VecDeque<(usize, IoId, BlockOp)>,
    replies: Vec<Reply>,
}

impl Disk {
    /// A healthy disk with one partition on each file. The first is the pool's.
    pub(super) fn new(media: Vec<File>) -> Self {
        Self {
            partitions: media.into_iter().map(|file| Cache::new(file, CACHE_BLOCKS)).collect(),
            status: Status {
                mode: Mode::Healthy,
                profile: Profile::INSTANT,
                counters: Counters::default(),
                loss: Loss::default(),
                bad_sectors: Vec::new(),
                last_written: 0,
                torn_sector: None,
            },
            unflushed: false,
            schedule: Schedule::IDLE,
            waiting: VecDeque::new(),
            replies: Vec::new(),
        }
    }

    pub(super) fn control(&mut self, request: Request) -> std::io::Result<Status> {
        match request {
            Request::Status => {}
            Request::Mode(mode) => self.status.mode = mode,
            Request::Profile(profile) => self.status.profile = profile,
            Request::BadSector(offset, sector) => {
                self.partitions[POOL].add_bad_sector(offset, sector)
            }
            Request::TornSector(sector) => self.status.torn_sector = sector,
            Request::Cut(seed) => {
                self.status.mode = Mode::Errors;
                self.status.loss =
                    self.partitions[POOL].lose_power(seed, self.status.torn_sector)?;
                // The disk stops retrying its bad sectors.
                self.schedule = Schedule::IDLE;
                for reply in self.replies.iter_mut().filter(|reply| reply.partition == POOL) {
                    reply.result = Err(IoError::Io);
                    reply.due = Instant(0);
                }
            }
        }
        self.status.bad_sectors = self.partitions[POOL].bad_sectors();
        Ok(self.status.clone())
    }

    pub(super) fn can_zero(&self) -> bool {
        self.status.profile.write_zeroes
    }

    pub(super) fn enqueue(&mut self, partition: usize, id: IoId, op: BlockOp) {
        self.waiting.push_back((partition, id, op));
    }

    /// Executes the waiting requests. Returns the replies that are due, and when the next one is.
    pub(super) fn advance(&mut self, now: Instant) -> (Vec<Reply>, Option<Instant>) {
        if self.status.mode == Mode::Hangs {
            return (Vec::new(), None);
        }
        while let Some((partition, id, op)) = self.waiting.pop_front() {
            let mut due = now.after(self.schedule.add(&self.status.profile, now, partition, &op));
            if self.status.mode == Mode::Healthy
                && let Some(sector) = self.partitions[partition].bad_sector_in(&op)
            {
                self.status.counters.failed_reads += 1;
                due = due.after(sector.delay);
                if sector.stalls_disk {
                    self.schedule.occupy(sector.delay);
                }
            }
            let result = self.execute(partition, op);
            self.replies.push(Reply { due, partition, id, result });
        }
        let due = self.replies.extract_if(.., |reply| reply.due <= now).collect();
        (due, self.replies.iter().map(|reply| reply.due).min())
    }

    fn execute(&mut self, partition: usize, op: BlockOp) -> BlockResult {
        if partition == POOL {
            if self.status.mode == Mode::Errors {
                return Err(IoError::Io);
            }
            self.count(&op);
        }
        self.partitions[partition].execute(op)
    }

    fn count(&mut self, op: &BlockOp) {
        let counters = &mut self.status.counters;
        match op {
            BlockOp::Read { len, .. } => {
                counters.reads += 1;
                counters.bytes_read += u64::from(*len);
            }
            BlockOp::Write { offset, data, .. } => {
                self.status.last_written = *offset;
                counters.writes += 1;
                counters.bytes_written += data.len() as u64;
                self.unflushed = true;
            }
            BlockOp::Discard { len, .. } | BlockOp::WriteZeroes { len, .. } => {
                counters.bytes_zeroed += len;
                self.unflushed = true;
            }
            BlockOp::Flush => counters.flushes += u64::from(std::mem::take(&mut self.unflushed)),
            BlockOp::Allocation { .. } => {}
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::time::Duration;

    #[test]
    fn read_of_a_bad_sector_fails_late_and_may_stall_the_disk() {
        let later = Instant(0).after(Duration::from_secs(7));
        for (stalls_disk, served_at_once) in [(true, 0), (false, 1)] {
            let medium = tempfile::tempfile().unwrap();
            medium.set_len(1 << 20).unwrap();
            let mut disk = Disk::new(vec![medium]);
            let sector = BadSector { stalls_disk, ..BadSector::failing_after(7) };
            disk.control(Request::BadSector(0, sector)).unwrap();
            disk.enqueue(POOL, IoId(1), BlockOp::Read { offset: 0, len: 4096 });
            disk.enqueue(POOL, IoId(2), BlockOp::Read { offset: 8192, len: 4096 });

            let (replies, next) = disk.advance(Instant(0));
            assert_eq!((replies.len(), next), (served_at_once, Some(later)));
            let (replies, _) = disk.advance(later);
            assert_eq!(replies.len(), 2 - served_at_once);
            assert!(replies.iter().all(|reply| reply.result.is_err() == (reply.id == IoId(1))));
        }
    }
}

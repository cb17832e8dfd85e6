//! The state of an emulated disk: its settings, its contents and the requests in progress.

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
    pub writes: u64,
    pub bytes_written: u64,
    /// Flushes of a cache that was not empty. A write with FUA counts as a write and a flush.
    pub flushes: u64,
    /// Bytes of WRITE ZEROES and discards.
    pub bytes_zeroed: u64,
}

/// The disk's reply to every control request.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Status {
    pub mode: Mode,
    pub profile: Profile,
    pub counters: Counters,
    /// What the last power cut did.
    pub loss: Loss,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Request {
    Status,
    Mode(Mode),
    Profile(Profile),
    /// A power cut with this seed.
    Cut(u64),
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
            Request::Cut(seed) => {
                self.status.mode = Mode::Errors;
                self.status.loss = self.partitions[POOL].lose_power(seed)?;
                for reply in self.replies.iter_mut().filter(|reply| reply.partition == POOL) {
                    reply.result = Err(IoError::Io);
                }
            }
        }
        Ok(self.status)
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
            let due = now.after(self.schedule.add(&self.status.profile, now, partition, &op));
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
            BlockOp::Write { data, .. } => {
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

//! The fake disk of `kit`, with latencies and faults. An operation takes effect when it completes,
//! which may be in any order.

use core::time::Duration;
use kit::Rng;
use kit::disk::{Disk, fill};
use std::collections::BTreeMap;
use store::{Input, IoId, IoResult, PoolDisk};
use types::{Buf, BufMut, Instant};

const EIO: i32 = 5;

/// How long each disk operation of a step takes.
#[derive(Clone, Copy, Default)]
pub(in crate::tests) struct Latency {
    pub least: Duration,
    pub most: Duration,
}

pub(super) enum Operation {
    Read { offset: u64, len: u64 },
    Write { offset: u64, data: Buf, durable: bool },
    Zero { offset: u64, len: u64 },
    Sync { mark: u64 },
}

struct InFlight {
    id: IoId,
    operation: Operation,
}

pub(in crate::tests) struct Drive {
    pub(super) disk: Disk,
    rng: Rng,
    /// By the time of completion, and then in the order of submission.
    in_flight: BTreeMap<(Instant, u64), InFlight>,
    submitted: u64,
    /// No operation begins before this time.
    busy_until: Instant,
    /// The disk completes nothing before this time.
    pub stuck_until: Instant,
    /// If non-zero, the disk serves operations one at a time, taking this long for each.
    pub service: Duration,
    /// How long the read of a bad sector takes to fail (docs/internals/decisions/repair.md).
    pub error_delay: Duration,
    /// Whether the disk begins nothing else while it retries a bad sector.
    pub stalls_on_errors: bool,
    pub write_errors: bool,
    /// The chance in percent that a block in the cache survives a power cut.
    pub survival: u64,
}

impl Drive {
    pub(super) fn new(disk: Disk, rng: Rng) -> Self {
        Self {
            disk,
            rng,
            in_flight: BTreeMap::new(),
            submitted: 0,
            busy_until: Instant(0),
            stuck_until: Instant(0),
            service: Duration::ZERO,
            error_delay: Duration::ZERO,
            stalls_on_errors: false,
            write_errors: false,
            survival: 0,
        }
    }

    pub(super) fn submit(
        &mut self,
        now: Instant,
        id: IoId,
        operation: Operation,
        latency: Latency,
    ) {
        self.busy_until = self.busy_until.max(now).after(self.service);
        let mut due = self.busy_until;
        if let Operation::Read { offset, len } = operation
            && !self.disk.is_readable(offset, len)
        {
            due = due.after(self.error_delay);
            if self.stalls_on_errors {
                self.busy_until = due;
            }
        }
        let nanos =
            self.rng.between(latency.least.as_nanos() as u64, latency.most.as_nanos() as u64);
        due = due.after(Duration::from_nanos(nanos));
        self.submitted += 1;
        self.in_flight.insert((due, self.submitted), InFlight { id, operation });
    }

    pub(super) fn next_due(&self) -> Option<Instant> {
        let ((due, _), _) = self.in_flight.first_key_value()?;
        Some(self.stuck_until.max(*due))
    }

    /// Completes the operation that is due first, and returns its result for the store.
    pub(super) fn complete_next(&mut self) -> Option<Input> {
        let (_, InFlight { id, operation }) = self.in_flight.pop_first()?;
        Some(Input::Io { id, result: self.execute(operation) })
    }

    fn execute(&mut self, operation: Operation) -> IoResult {
        match operation {
            Operation::Read { offset, len } if self.disk.is_readable(offset, len) => {
                return IoResult::Read(Ok(self.disk.read(offset, len)));
            }
            Operation::Read { .. } => return IoResult::Read(Err(EIO)),
            Operation::Write { .. } if self.write_errors => return IoResult::Done(Err(EIO)),
            Operation::Write { offset, data, durable } => {
                self.disk.write(offset, data.len() as u64, Some(&data), durable);
            }
            Operation::Zero { offset, len } => self.disk.write(offset, len, None, false),
            Operation::Sync { mark } => self.disk.synced(mark),
        }
        IoResult::Done(Ok(()))
    }

    /// The process has ended. Each of its operations in flight either completes or is dropped.
    pub(super) fn abandon_operations(&mut self) {
        for InFlight { operation, .. } in core::mem::take(&mut self.in_flight).into_values() {
            if self.rng.chance(50) {
                self.execute(operation);
            }
        }
    }

    /// Cuts the power: each block in the cache is lost, or keeps one of its versions.
    /// Unlike [`Disk::power_loss`] it tears no block, because a torn block has a value that no write had.
    pub(super) fn lose_cache(&mut self) {
        for (block, mut versions) in core::mem::take(&mut self.disk.pending) {
            if self.rng.chance(self.survival) {
                let kept = self.rng.index(versions.len());
                self.disk.media[block as usize] = versions.swap_remove(kept).content;
            }
        }
    }
}

impl PoolDisk for Drive {
    fn size(&self) -> u64 {
        self.disk.size()
    }

    fn read_at(&mut self, offset: u64, buf: &mut BufMut) -> Result<(), i32> {
        if !self.disk.is_readable(offset, buf.len() as u64) {
            return Err(EIO);
        }
        fill(buf, offset, |block| self.disk.block(block));
        Ok(())
    }

    fn write_at(&mut self, offset: u64, data: &Buf) -> Result<(), i32> {
        self.disk.write(offset, data.len() as u64, Some(data), false);
        Ok(())
    }

    fn sync(&mut self) -> Result<(), i32> {
        self.disk.synced(self.disk.mark());
        Ok(())
    }
}

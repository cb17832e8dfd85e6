//! Generates direct I/O at a fixed queue depth. Holdfast's image does not include fio.

use anyhow::{Context as _, Result, ensure};
use hostio::{Fd, Op, Ring as _, Token, Uring};
use std::io;
use std::time::{Duration, Instant};
use types::{BLOCK, Buf, BufMut, MAX_IO};

/// What each operation does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A write followed by an fdatasync.
    Commit,
    Write,
    Read,
    /// 7 reads to 3 writes.
    Mixed,
}

/// One workload, which becomes one row of the report.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    pub title: &'static str,
    pub kind: Kind,
    pub bytes: u64,
    pub depth: u32,
}

/// The workloads. The first one is a database commit, which the summary is based on.
pub const WORKLOADS: [Workload; 7] = [
    Workload { title: "4 KiB write + fdatasync", kind: Kind::Commit, bytes: BLOCK, depth: 1 },
    Workload { title: "4 KiB write, depth 1", kind: Kind::Write, bytes: BLOCK, depth: 1 },
    Workload { title: "4 KiB write, depth 32", kind: Kind::Write, bytes: BLOCK, depth: 32 },
    Workload { title: "4 KiB read, depth 1", kind: Kind::Read, bytes: BLOCK, depth: 1 },
    Workload { title: "4 KiB read, depth 32", kind: Kind::Read, bytes: BLOCK, depth: 32 },
    Workload { title: "4 KiB 70/30, depth 32", kind: Kind::Mixed, bytes: BLOCK, depth: 32 },
    Workload { title: "1 MiB write, depth 8", kind: Kind::Write, bytes: MAX_IO, depth: 8 },
];

/// A device or file filled with one repeated MiB of random data, so that every read can be
/// verified.
pub struct Disk {
    fd: Fd,
    size: u64,
    pattern: Buf,
}

/// The [`Token::owner`] of a write that must be followed by a sync.
const BEFORE_SYNC: u32 = 1;

impl Disk {
    /// Overwrites the first `size` bytes (a multiple of 1 MiB) of `fd`, which is open for direct
    /// I/O.
    pub fn fill(fd: Fd, size: u64) -> Result<Self> {
        let mut pattern = BufMut::with_len(MAX_IO as usize);
        fastrand::fill(pattern.as_mut_slice());
        let disk = Self { fd, size, pattern: pattern.freeze() };
        let work = Workload { title: "filling", kind: Kind::Commit, bytes: MAX_IO, depth: 8 };
        disk.drive(work, 0..size / MAX_IO)?;
        Ok(disk)
    }

    /// Runs `work` at scattered offsets for about `time`. Returns the number of operations and the
    /// elapsed seconds.
    pub fn measure(&self, work: Workload, time: Duration) -> Result<(f64, f64)> {
        // A prime larger than any block count, so the walk visits every block.
        const STRIDE: u64 = 2_654_435_761;
        let places = self.size / work.bytes;
        let begun = Instant::now();
        let first = fastrand::u64(0..places);
        let next = |place: &u64| (begun.elapsed() < time).then_some((place + STRIDE) % places);
        let count = self.drive(work, std::iter::successors(Some(first), next))?;
        Ok((count as f64, begun.elapsed().as_secs_f64()))
    }

    fn drive(&self, work: Workload, mut places: impl Iterator<Item = u64>) -> Result<u64> {
        let mut ring = Uring::new(2 * work.depth).context("io_uring")?;
        let mut count = 0;
        let mut completions = Vec::new();
        let expected = |within: u32| {
            self.pattern.slice(within as usize..within as usize + work.bytes as usize)
        };
        loop {
            for place in places.by_ref().take(work.depth as usize - ring.in_flight()) {
                let fd = Fd::clone(&self.fd);
                let offset = place * work.bytes;
                let owner = if work.kind == Kind::Commit { BEFORE_SYNC } else { 0 };
                let token = Token { owner, op: (offset % MAX_IO) as u32 };
                let op = if work.kind == Kind::Read || work.kind == Kind::Mixed && count % 10 < 7 {
                    Op::ReadAt { fd, offset, buf: BufMut::with_len(work.bytes as usize) }
                } else {
                    Op::WriteAt { fd, offset, data: expected(token.op), dsync: false }
                };
                ring.submit(token, op);
                count += 1;
            }
            if ring.in_flight() == 0 {
                return Ok(count);
            }
            ring.wait(None, &mut completions)?;
            for done in completions.drain(..) {
                done.result.map_err(io::Error::from_raw_os_error).context(work.title)?;
                let right = |read: BufMut| read.as_slice() == expected(done.token.op).as_slice();
                ensure!(done.buf.is_none_or(right), "{}: a read returned wrong data", work.title);
                if done.token.owner == BEFORE_SYNC {
                    ring.submit(Token { owner: 0, op: 0 }, Op::Sync { fd: Fd::clone(&self.fd) });
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::os::unix::fs::FileExt as _;

    #[test]
    fn wrong_data_fails_the_measurement() {
        let file = tempfile::tempfile().unwrap();
        let disk = Disk::fill(Fd::new(file.try_clone().unwrap().into()), 2 * MAX_IO).unwrap();
        for work in WORKLOADS {
            assert!(disk.measure(work, Duration::from_millis(5)).unwrap().0 >= 1.0);
        }
        file.write_all_at(&vec![1; 2 * MAX_IO as usize], 0).unwrap();
        let error = disk.measure(WORKLOADS[3], Duration::ZERO).unwrap_err();
        assert!(error.to_string().contains("wrong data"), "{error}");
    }
}

//! The load inside the machine: direct I/O on 32 MiB of written space. It replaces fio, whose own work
//! would be counted.
//!
//! Each written block begins and ends with a serial number. A measured read checks only those numbers,
//! which takes a few instructions. After the last round, every byte is read and compared.

use crate::case::Workload;
use crate::error::{self, Error};
use crate::round::{ROUNDS, Round};
use clap::ValueEnum as _;
use hostio::aio::{Aio, Direction, Request};
use nix::libc::O_DIRECT;
use std::fs::File;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::Instant;
use types::BufMut;

const BLOCK: usize = 4096;
const MIB: usize = 1 << 20;
const SIZE: usize = 32 * MIB;
const DEPTH: usize = 32;
/// An odd number of blocks, so that small requests visit every block before they repeat one.
const STRIDE: usize = 3001 * BLOCK;
const SERIAL_BYTES: usize = size_of::<u64>();
/// The CPU time of all tasks, in nanoseconds. `init` mounts it.
const CPU_USAGE: &str = "/run/cpuacct/cpuacct.usage";

/// Overwrites `device`, measures all workloads, and prints their rounds.
pub fn run(device: &Path) -> Result<(), Error> {
    let file = File::options().read(true).write(true).custom_flags(O_DIRECT).open(device);
    let mut load = Load::fill(file.map_err(Error::io("opening the device"))?)?;
    let mut rounds = Vec::new();
    for &workload in Workload::value_variants() {
        // The first round lets the system adapt to the workload.
        load.run(workload)?;
        for _ in 0..ROUNDS {
            rounds.push(measure(&mut load, workload)?);
        }
    }
    load.verify_all()?;
    // Printed last, because the console's interrupts would be counted in a later round.
    for round in rounds {
        println!("{round}");
    }
    Ok(())
}

fn measure(load: &mut Load, workload: Workload) -> Result<Round, Error> {
    let busy_before = busy_time()?;
    let started = Instant::now();
    load.run(workload)?;
    let elapsed = started.elapsed().as_nanos() as u64;
    let busy = busy_time()? - busy_before;
    Ok(Round { workload, requests: requests_per_round(workload) as u64, elapsed, busy })
}

fn busy_time() -> Result<u64, Error> {
    // Reading its own clock makes the kernel account for this task's current time slice.
    let _ = hostio::clock::cpu_time();
    let line = error::read(Path::new(CPU_USAGE))?;
    line.trim().parse().map_err(|_| Error::Malformed { line, expected: "nanoseconds" })
}

/// Rounds are short, so that most of them include no periodic work.
fn requests_per_round(workload: Workload) -> usize {
    match workload {
        Workload::Commit | Workload::Write1 | Workload::Read1 => 64,
        Workload::Write32 | Workload::Read32 => 12 * DEPTH,
        Workload::LargeWrite => 2,
    }
}

/// A buffer whose blocks all have the same bytes, none of them zero.
fn patterned(len: usize) -> BufMut {
    let mut buf = BufMut::with_len(len);
    for (index, byte) in buf.as_mut_slice().iter_mut().enumerate() {
        *byte = (index % BLOCK % 251 + 1) as u8;
    }
    buf
}

fn set_serial(block: &mut [u8], serial: u64) {
    block[..SERIAL_BYTES].copy_from_slice(&serial.to_le_bytes());
    block[BLOCK - SERIAL_BYTES..].copy_from_slice(&serial.to_le_bytes());
}

/// What the device must contain, and where the next requests go.
struct Contents {
    /// The serial number of the last write to each block.
    serials: Vec<u64>,
    last_serial: u64,
    small_offset: usize,
    large_offset: usize,
}

impl Contents {
    /// Creates the next request. A write gets new serial numbers.
    fn request(&mut self, direction: Direction, mut buf: BufMut) -> Request {
        let offset = if buf.len() == BLOCK {
            self.small_offset = (self.small_offset + STRIDE) % SIZE;
            self.small_offset
        } else {
            self.large_offset = (self.large_offset + buf.len()) % SIZE;
            self.large_offset
        };
        if direction == Direction::Write {
            for (index, block) in buf.as_mut_slice().chunks_exact_mut(BLOCK).enumerate() {
                self.last_serial += 1;
                self.serials[offset / BLOCK + index] = self.last_serial;
                set_serial(block, self.last_serial);
            }
        }
        Request { direction, offset: offset as u64, buf }
    }

    /// Checks the serial numbers of a completed read of one block.
    fn check(&self, read: &Request) -> Result<(), Error> {
        let serial = self.serials[read.offset as usize / BLOCK].to_le_bytes();
        let block = read.buf.as_slice();
        if !block.starts_with(&serial) || !block.ends_with(&serial) {
            return Err(Error::WrongData { offset: read.offset });
        }
        Ok(())
    }
}

struct Load {
    file: File,
    queue: Aio,
    contents: Contents,
    /// Buffers of one block that are not in flight.
    small_buffers: Vec<BufMut>,
    large_buffers: Vec<BufMut>,
}

impl Load {
    /// Writes every block, so that no measured write allocates space.
    fn fill(file: File) -> Result<Self, Error> {
        let serials = vec![0; SIZE / BLOCK];
        let mut load = Self {
            file,
            queue: Aio::new(DEPTH).map_err(Error::io("creating a queue for asynchronous I/O"))?,
            contents: Contents { serials, last_serial: 0, small_offset: 0, large_offset: 0 },
            small_buffers: (0..DEPTH).map(|_| patterned(BLOCK)).collect(),
            large_buffers: vec![patterned(MIB)],
        };
        for _ in 0..SIZE / MIB {
            load.transfer(Direction::Write, MIB)?;
        }
        load.sync()?;
        Ok(load)
    }

    /// Runs one round. Writes end with a sync, because work that write-back has deferred belongs to them.
    fn run(&mut self, workload: Workload) -> Result<(), Error> {
        let requests = requests_per_round(workload);
        match workload {
            Workload::Commit => {
                for _ in 0..requests {
                    self.transfer(Direction::Write, BLOCK)?;
                    self.sync()?;
                }
            }
            Workload::Write1 | Workload::LargeWrite => {
                let len = if workload == Workload::LargeWrite { MIB } else { BLOCK };
                for _ in 0..requests {
                    self.transfer(Direction::Write, len)?;
                }
                self.sync()?;
            }
            Workload::Write32 => {
                self.keep_queue_full(Direction::Write, requests)?;
                self.sync()?;
            }
            Workload::Read1 => {
                for _ in 0..requests {
                    self.transfer(Direction::Read, BLOCK)?;
                }
            }
            Workload::Read32 => self.keep_queue_full(Direction::Read, requests)?,
        }
        Ok(())
    }

    fn sync(&self) -> Result<(), Error> {
        self.file.sync_data().map_err(Error::io("flushing the device"))
    }

    /// One blocking request of `len` bytes, which is a block or a MiB.
    fn transfer(&mut self, direction: Direction, len: usize) -> Result<(), Error> {
        let buffers = if len == BLOCK { &mut self.small_buffers } else { &mut self.large_buffers };
        let buf = buffers.pop().unwrap_or_else(|| patterned(len));
        let mut request = self.contents.request(direction, buf);
        match direction {
            Direction::Write => {
                let written = self.file.write_all_at(request.buf.as_slice(), request.offset);
                written.map_err(Error::io("writing to the device"))?;
            }
            Direction::Read => {
                let read = self.file.read_exact_at(request.buf.as_mut_slice(), request.offset);
                read.map_err(Error::io("reading from the device"))?;
                self.contents.check(&request)?;
            }
        }
        buffers.push(request.buf);
        Ok(())
    }

    fn keep_queue_full(&mut self, direction: Direction, requests: usize) -> Result<(), Error> {
        let mut unsent = requests;
        let mut batch = Vec::with_capacity(DEPTH);
        while unsent > 0 || self.queue.in_flight() > 0 {
            while unsent > 0
                && let Some(buf) = self.small_buffers.pop()
            {
                batch.push(self.contents.request(direction, buf));
                unsent -= 1;
            }
            if !batch.is_empty() {
                let submitted = self.queue.submit(&self.file, &mut batch);
                submitted.map_err(Error::io("submitting requests"))?;
            }
            self.queue.wait(&mut batch).map_err(Error::io("completing requests"))?;
            for request in batch.drain(..) {
                if direction == Direction::Read {
                    self.contents.check(&request)?;
                }
                self.small_buffers.push(request.buf);
            }
        }
        Ok(())
    }

    fn verify_all(&self) -> Result<(), Error> {
        let mut expected = patterned(BLOCK);
        let mut found = BufMut::zeroed(MIB);
        for start in (0..SIZE).step_by(MIB) {
            let read = self.file.read_exact_at(found.as_mut_slice(), start as u64);
            read.map_err(Error::io("reading from the device"))?;
            for (index, block) in found.as_slice().chunks_exact(BLOCK).enumerate() {
                set_serial(expected.as_mut_slice(), self.contents.serials[start / BLOCK + index]);
                if block != expected.as_slice() {
                    return Err(Error::WrongData { offset: (start + index * BLOCK) as u64 });
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn one_wrong_byte_is_found_after_the_workloads() {
        let mut load = Load::fill(tempfile::tempfile().unwrap()).unwrap();
        for &workload in Workload::value_variants() {
            load.run(workload).unwrap();
        }
        load.verify_all().unwrap();
        load.file.write_all_at(&[0], 5000).unwrap();
        assert!(matches!(load.verify_all(), Err(Error::WrongData { offset: 4096 })));
    }

    #[test]
    fn reads_notice_lost_writes_at_both_depths() {
        for workload in [Workload::Read1, Workload::Read32] {
            let mut load = Load::fill(tempfile::tempfile().unwrap()).unwrap();
            for _ in 0..SIZE / MIB {
                let _never_sent = load.contents.request(Direction::Write, BufMut::with_len(MIB));
            }
            assert!(matches!(load.run(workload), Err(Error::WrongData { .. })), "{workload}");
        }
    }
}

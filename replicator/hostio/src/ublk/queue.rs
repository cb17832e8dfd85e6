//! A device's single request queue, used by the thread that serves it.
//!
//! Each tag either belongs to the kernel (a fetch for it is in the ring) or holds a request.
//! Payloads are copied by a system call (UBLK_F_USER_COPY), so idle tags need no buffers and the
//! kernel keeps no pointer into this process.

use super::abi::{self, IoCommand, IoDescriptor, op};
use crate::ring::{Fd, Op, UblkCommand};
use nix::errno::Errno;
use nix::sys::mman::{MapFlags, ProtFlags, mmap, munmap};
use nix::sys::uio::{pread, pwrite};
use std::fs::File;
use std::io;
use std::num::NonZeroUsize;
use std::path::Path;
use std::ptr::NonNull;
use types::SECTOR;

/// What a request asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// The server supplies the data with [`Queue::copy_in`] before it replies.
    Read,
    /// The server gets the payload with [`Queue::copy_out`].
    Write,
    /// Has no range.
    Flush,
    /// The contents of the range are no longer needed.
    Discard,
    /// The range must read as zeros.
    WriteZeroes {
        /// Whether the range may be deallocated.
        unmap: bool,
    },
    /// An operation that the device does not advertise.
    Other,
}

/// A block request from the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    pub operation: Operation,
    /// Offset in bytes.
    pub offset: u64,
    /// Length in bytes.
    pub len: u64,
    /// Force unit access: durable before it is answered.
    pub fua: bool,
}

/// The character device, and the descriptors of its requests. All its operations must be submitted by one thread.
#[derive(Debug)]
pub struct Queue {
    fd: Fd,
    /// An array of `depth` descriptors, mapped read-only.
    descriptors: NonNull<IoDescriptor>,
    depth: u16,
}

// SAFETY: the mapping belongs to this value alone, and to no thread.
unsafe impl Send for Queue {}

impl Queue {
    pub(super) fn open(path: &Path, depth: u16) -> io::Result<Self> {
        let file = File::options().read(true).write(true).open(path)?;
        let len = NonZeroUsize::new(mapped(depth)).ok_or(Errno::EINVAL)?;
        let flags = MapFlags::MAP_SHARED | MapFlags::MAP_POPULATE;
        // SAFETY: the kernel picks an unused address for the new mapping, so no memory in use
        // changes.
        let descriptors = unsafe { mmap(None, len, ProtFlags::PROT_READ, flags, &file, 0) }?;
        Ok(Self { fd: Fd::new(file.into()), descriptors: descriptors.cast(), depth })
    }

    /// The number of tags.
    #[must_use]
    pub fn depth(&self) -> u16 {
        self.depth
    }

    /// The first operation for `tag`. It completes when the tag has a request, or with ENODEV when
    /// the device is deleted.
    #[must_use]
    pub fn fetch(&self, tag: u16) -> Op {
        self.command(abi::FETCH_REQ, tag, 0)
    }

    /// Completes the request of `tag` with its payload length or a positive errno, then continues
    /// like [`Self::fetch`].
    #[must_use]
    pub fn commit_and_fetch(&self, tag: u16, result: Result<u32, i32>) -> Op {
        let result = result.map_or_else(|errno| -errno, u32::cast_signed);
        self.command(abi::COMMIT_AND_FETCH_REQ, tag, result)
    }

    fn command(&self, code: u32, tag: u16, result: i32) -> Op {
        let bytes = bytemuck::cast(IoCommand { q_id: 0, tag, result, addr: 0 });
        Op::Ublk(UblkCommand { fd: Fd::clone(&self.fd), code, bytes })
    }

    /// The request that `tag` has fetched.
    ///
    /// # Panics
    /// If `tag` is not below [`Self::depth`].
    #[must_use]
    pub fn request(&self, tag: u16) -> Request {
        assert!(tag < self.depth, "tag {tag} in a queue of {}", self.depth);
        // SAFETY: within the mapping, aligned, and integers only. Volatile, because the kernel writes it between requests.
        let descriptor = unsafe { self.descriptors.add(tag.into()).read_volatile() };
        let IoDescriptor { op_flags, nr_sectors, start_sector, .. } = descriptor;
        let operation = match op_flags & op::MASK {
            op::READ => Operation::Read,
            op::WRITE => Operation::Write,
            op::FLUSH => Operation::Flush,
            op::DISCARD => Operation::Discard,
            op::WRITE_ZEROES => Operation::WriteZeroes { unmap: op_flags & op::NOUNMAP == 0 },
            _ => Operation::Other,
        };
        Request {
            operation,
            // The sector of a flush is all ones.
            offset: start_sector.saturating_mul(SECTOR),
            len: u64::from(nr_sectors) * SECTOR,
            fua: op_flags & op::FUA != 0,
        }
    }

    /// Copies the data of the write request `tag` into `payload`.
    ///
    /// # Errors
    /// A positive errno; EIO if the request is shorter than `payload`.
    pub fn copy_out(&self, tag: u16, payload: &mut [u8]) -> Result<(), i32> {
        whole(pread(&self.fd, payload, position(tag)), payload.len())
    }

    /// Copies `payload` into the read request `tag`.
    ///
    /// # Errors
    /// A positive errno; EIO if the request is shorter than `payload`.
    pub fn copy_in(&self, tag: u16, payload: &[u8]) -> Result<(), i32> {
        whole(pwrite(&self.fd, payload, position(tag)), payload.len())
    }
}

impl Drop for Queue {
    fn drop(&mut self) {
        // SAFETY: mapped by `open` with this length; no reference into it was ever made.
        let _ = unsafe { munmap(self.descriptors.cast(), mapped(self.depth)) };
    }
}

fn mapped(depth: u16) -> usize {
    usize::from(depth) * size_of::<IoDescriptor>()
}

fn position(tag: u16) -> i64 {
    abi::IO_BUF_OFFSET + (i64::from(tag) << abi::TAG_SHIFT)
}

fn whole(copied: nix::Result<usize>, len: usize) -> Result<(), i32> {
    match copied {
        Ok(copied) if copied == len => Ok(()),
        Ok(_) => Err(Errno::EIO as i32),
        Err(errno) => Err(errno as i32),
    }
}

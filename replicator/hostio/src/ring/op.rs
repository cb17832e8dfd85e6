//! The operations that a ring performs, and their completions.

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use types::{Buf, BufMut};

/// A file description that stays open while an operation on it is in flight. The pool's lock relies
/// on this, because it belongs to the description that writes go through (R12).
pub type Fd = Arc<OwnedFd>;

/// Identifies an operation to its submitter; the ring never interprets it. Concurrent operations
/// should have different tokens, because [`crate::Ring::cancel`] cancels all that match.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token {
    /// Which part of the thread it belongs to (a connection, the pool, a front-end).
    pub owner: u32,
    /// Which of the owner's operations.
    pub op: u32,
}

/// A ublk I/O command. Only a [`crate::ublk::Queue`] creates one, and it never contains a memory
/// address.
#[derive(Debug)]
pub struct UblkCommand {
    pub(crate) fd: Fd,
    pub(crate) code: u32,
    pub(crate) bytes: [u8; 16],
}

/// One operation. It owns its buffers and a reference to its descriptor until it has completed.
///
/// Sockets must be in blocking mode ([`crate::net::into_ring`]): the ring does the waiting.
#[derive(Debug)]
pub enum Op {
    /// Fills `buf` from `offset` (bytes). Completes with the bytes read; fewer than asked only at
    /// the end of the file.
    ReadAt {
        /// File or device.
        fd: Fd,
        /// Offset in bytes.
        offset: u64,
        /// Returned in [`Completion::buf`].
        buf: BufMut,
    },
    /// Writes all of `data` at `offset` (bytes); completes with its length, never with less.
    WriteAt {
        /// File or device.
        fd: Fd,
        /// Offset in bytes.
        offset: u64,
        data: Buf,
        /// RWF_DSYNC: durable when it completes.
        dsync: bool,
    },
    /// fdatasync: covers every write that completed before it was submitted.
    Sync {
        /// File or device.
        fd: Fd,
    },
    /// Zeroes a range without changing the file size. Tries FALLOC_FL_ZERO_RANGE, then
    /// FALLOC_FL_PUNCH_HOLE. Fails with EOPNOTSUPP if neither is supported; the caller must then
    /// write zeros.
    Zero {
        /// File or device.
        fd: Fd,
        /// Offset in bytes.
        offset: u64,
        /// Length in bytes.
        len: u64,
    },
    /// Waits for a request of a ublk device. It cannot be cancelled: it ends when the device is deleted or the thread exits.
    Ublk(UblkCommand),
    /// Does nothing, and completes.
    Nop,
    /// Accepts one connection; it is returned, close-on-exec, in [`Completion::fd`].
    Accept {
        /// A listening socket.
        fd: Fd,
    },
    /// Connects a socket created by [`crate::net::tcp_socket`].
    Connect { fd: Fd, addr: SocketAddr },
    /// One recv into `buf[start..]`. Completes with the bytes received; 0 is the end of the stream.
    Recv {
        /// A connected socket.
        fd: Fd,
        /// Filled from `start`; returned in [`Completion::buf`].
        buf: BufMut,
        /// Offset into `buf`, in bytes.
        start: usize,
        /// MSG_WAITALL: completes when the rest of `buf` is full, or short at the end of the stream.
        all: bool,
    },
    /// Sends every byte of `bufs` in order, and completes with their total length, never with less.
    /// The caller must have at most one `Send` in flight per socket, because two may interleave.
    Send {
        /// A connected socket.
        fd: Fd,
        bufs: Vec<Buf>,
    },
    /// Completes with the poll events once the descriptor is readable, hung up or in error.
    PollIn {
        /// Anything that can be polled.
        fd: Fd,
    },
}

/// The result of an operation. Every submitted operation completes exactly once.
#[derive(Debug)]
pub struct Completion {
    pub token: Token,
    /// Bytes (or poll events), or a positive errno; ECANCELED after [`crate::Ring::cancel`].
    pub result: Result<u32, i32>,
    /// The buffer of a `ReadAt` or `Recv`, also after an error.
    pub buf: Option<BufMut>,
    /// The connection of a successful `Accept`.
    pub fd: Option<OwnedFd>,
}

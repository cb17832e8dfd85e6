//! The state of one in-flight operation. A slot keeps all memory that the kernel may access alive
//! and at a fixed address.

use crate::ring::{Completion, Fd, Op, Token};
use io_uring::{opcode, squeue, types as ring};
use nix::libc;
use nix::sys::socket::{SockaddrLike, SockaddrStorage};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use types::BufMut;

/// Longest single request to the kernel, in bytes; longer operations are resumed.
const CHUNK: usize = 1 << 30;
/// Buffers per sendmsg (the kernel's UIO_MAXIOV); more are resumed.
const MAX_IOV: usize = 1024;
/// `IORING_RECVSEND_POLL_FIRST`: wait for data without trying to receive first.
const POLL_FIRST: u16 = 1;

pub(super) enum Work {
    /// An operation submitted by the ring's user.
    User(Token, Op),
    /// The ring's own read of its waker's counter.
    Wake(Fd, BufMut),
}

/// What a kernel completion means for the slot.
pub(super) enum Step {
    /// There is more to do: submit the slot's entry again.
    Again,
    /// The waker's counter was read.
    Woken,
    /// The operation has finished.
    Done(Completion),
}

/// Lives in a `Box` that is neither moved nor freed before the kernel's completion: the pointers in
/// its submission entry lead into it and into the buffers of its `work`.
pub(super) struct Slot {
    /// Incremented on each reuse, so that a late completion is not attributed to a later operation.
    pub(super) generation: u32,
    /// `None` while the slot is free.
    pub(super) work: Option<Work>,
    /// Set by a cancel. A short transfer is then not resumed.
    pub(super) cancelled: bool,
    done: usize,
    punch: bool,
    /// Set after EAGAIN: the retry runs on a kernel worker, which may block.
    may_block: bool,
    iov: Vec<libc::iovec>,
    msg: libc::msghdr,
    addr: Option<SockaddrStorage>,
}

impl Slot {
    pub(super) fn new() -> Box<Self> {
        Box::new(Self {
            generation: 0,
            work: None,
            cancelled: false,
            done: 0,
            punch: false,
            may_block: false,
            iov: Vec::new(),
            // SAFETY: msghdr is integers and pointers, for which all-zero is a valid value.
            msg: unsafe { std::mem::zeroed() },
            addr: None,
        })
    }

    /// Whether a dropped ring must wait for this slot. A ublk command cannot be cancelled, and
    /// lends no memory to the kernel.
    pub(super) fn is_awaited(&self) -> bool {
        !matches!(self.work, None | Some(Work::User(_, Op::Ublk(_))))
    }

    /// Whether the slot's operation waits for a disk, and not for a peer or a request.
    pub(super) fn is_disk_io(&self) -> bool {
        let Some(Work::User(_, op)) = &self.work else { return false };
        matches!(op, Op::ReadAt { .. } | Op::WriteAt { .. } | Op::Sync { .. } | Op::Zero { .. })
    }

    /// Reuses the slot for a new operation.
    pub(super) fn fill(&mut self, work: Work) {
        self.generation = self.generation.wrapping_add(1);
        self.work = Some(work);
        self.cancelled = false;
        self.done = 0;
        self.punch = false;
        self.may_block = false;
    }

    /// The submission entry for the remaining work. Its pointers stay valid until `work` is taken
    /// out.
    pub(super) fn entry(&mut self, has_poll_first: bool) -> squeue::Entry {
        let flags = if self.may_block { squeue::Flags::ASYNC } else { squeue::Flags::empty() };
        self.request(has_poll_first).flags(flags)
    }

    fn request(&mut self, has_poll_first: bool) -> squeue::Entry {
        let Self { work, done, iov, msg, addr, .. } = self;
        let done = *done;
        match work {
            None => opcode::Nop::new().build(),
            Some(Work::Wake(fd, buf)) => {
                opcode::Read::new(raw(fd), buf.as_mut_slice().as_mut_ptr(), 8).build()
            }
            Some(Work::User(_, op)) => match op {
                Op::ReadAt { fd, offset, buf } => {
                    let rest = &mut buf.as_mut_slice()[done..];
                    opcode::Read::new(raw(fd), rest.as_mut_ptr(), chunk(rest.len()))
                        .offset(offset.wrapping_add(done as u64))
                        .build()
                }
                Op::WriteAt { fd, offset, data, dsync } => {
                    let rest = &data.as_slice()[done..];
                    opcode::Write::new(raw(fd), rest.as_ptr(), chunk(rest.len()))
                        .offset(offset.wrapping_add(done as u64))
                        .rw_flags(if *dsync { libc::RWF_DSYNC } else { 0 })
                        .build()
                }
                Op::Sync { fd } => {
                    opcode::Fsync::new(raw(fd)).flags(ring::FsyncFlags::DATASYNC).build()
                }
                Op::Zero { fd, offset, len } => {
                    let how = if self.punch {
                        libc::FALLOC_FL_PUNCH_HOLE
                    } else {
                        libc::FALLOC_FL_ZERO_RANGE
                    };
                    opcode::Fallocate::new(raw(fd), *len)
                        .offset(*offset)
                        .mode(how | libc::FALLOC_FL_KEEP_SIZE)
                        .build()
                }
                Op::Ublk(command) => opcode::UringCmd16::new(raw(&command.fd), command.code)
                    .cmd(command.bytes)
                    .build(),
                Op::Nop => opcode::Nop::new().build(),
                Op::Accept { fd } => {
                    opcode::Accept::new(raw(fd), std::ptr::null_mut(), std::ptr::null_mut())
                        .flags(libc::SOCK_CLOEXEC)
                        .build()
                }
                Op::Connect { fd, addr: to } => {
                    let addr = addr.insert(SockaddrStorage::from(*to));
                    opcode::Connect::new(raw(fd), addr.as_ptr(), addr.len()).build()
                }
                Op::Recv { fd, buf, start, all } => {
                    let rest = &mut buf.as_mut_slice()[*start..];
                    opcode::Recv::new(raw(fd), rest.as_mut_ptr(), chunk(rest.len()))
                        .flags(if *all { libc::MSG_WAITALL } else { 0 })
                        // The previous receive has usually just emptied the socket.
                        .ioprio(if has_poll_first && !*all { POLL_FIRST } else { 0 })
                        .build()
                }
                Op::Send { fd, bufs } => {
                    iov.clear();
                    let mut skip = done;
                    for buf in bufs.iter() {
                        let bytes = buf.as_slice();
                        if skip >= bytes.len() {
                            skip -= bytes.len();
                            continue;
                        }
                        let rest = &bytes[skip..];
                        skip = 0;
                        iov.push(libc::iovec {
                            // sendmsg only reads through it.
                            iov_base: rest.as_ptr().cast_mut().cast(),
                            iov_len: rest.len(),
                        });
                        if iov.len() == MAX_IOV {
                            break;
                        }
                    }
                    msg.msg_iov = iov.as_mut_ptr();
                    msg.msg_iovlen = iov.len() as _;
                    // Without MSG_WAITALL a send may be short; it is then resumed.
                    opcode::SendMsg::new(raw(fd), std::ptr::from_ref(msg))
                        .flags(libc::MSG_NOSIGNAL as u32)
                        .build()
                }
                Op::PollIn { fd } => opcode::PollAdd::new(raw(fd), libc::POLLIN as u32).build(),
            },
        }
    }

    /// Handles the kernel's result (bytes, or a negative errno). Returns `None` if the slot is
    /// free.
    pub(super) fn step(&mut self, answer: i32) -> Option<Step> {
        let (token, op) = match self.work.take()? {
            Work::Wake(fd, buf) => {
                if answer == -libc::ECANCELED {
                    return None;
                }
                self.work = Some(Work::Wake(fd, buf));
                return Some(Step::Woken);
            }
            Work::User(token, op) => (token, op),
        };
        let result = match u32::try_from(answer) {
            Ok(count) => self.progress(&op, count as usize),
            Err(_) => self.failure(&op, answer.wrapping_neg()),
        };
        let Some(result) = result else {
            self.work = Some(Work::User(token, op));
            return Some(Step::Again);
        };
        let (buf, fd) = match op {
            Op::ReadAt { buf, .. } | Op::Recv { buf, .. } => (Some(buf), None),
            Op::Accept { .. } if answer >= 0 => {
                // SAFETY: a successful accept returns a new descriptor that nothing else owns. It
                // is taken here only once, because `work` has been removed.
                (None, Some(unsafe { OwnedFd::from_raw_fd(answer) }))
            }
            _ => (None, None),
        };
        let result = if fd.is_some() { Ok(0) } else { result };
        Some(Step::Done(Completion { token, result, buf, fd }))
    }

    /// Handles an error. Returns `None` if `op` should be retried in another way.
    fn failure(&mut self, op: &Op, errno: i32) -> Option<Result<u32, i32>> {
        let retried = match (op, errno) {
            (Op::Zero { .. }, libc::EOPNOTSUPP) => &mut self.punch,
            // Part of the range is busy. Before Linux 6.14 (b08e02045002) the kernel does not
            // always retry by itself. This is not a disk error.
            (Op::ReadAt { .. } | Op::WriteAt { .. }, libc::EAGAIN) => &mut self.may_block,
            // A request that had begun in a kernel worker is cancelled by a signal.
            (_, libc::EINTR) if self.cancelled => return Some(Err(libc::ECANCELED)),
            _ => return Some(Err(errno)),
        };
        if self.cancelled {
            return Some(Err(libc::ECANCELED));
        }
        if *retried {
            return Some(Err(errno));
        }
        *retried = true;
        None
    }

    /// Records `count` more transferred bytes. Returns `None` if the operation must continue.
    fn progress(&mut self, op: &Op, count: usize) -> Option<Result<u32, i32>> {
        // A transfer of no bytes is the end of the file for a read, and an error otherwise.
        let (whole, errno_at_zero) = match op {
            Op::ReadAt { buf, .. } => (buf.len(), None),
            Op::WriteAt { data, .. } => (data.len(), Some(libc::EIO)),
            Op::Send { bufs, .. } => (total(bufs), Some(libc::EPIPE)),
            _ => return Some(Ok(count as u32)),
        };
        self.done += count;
        if self.done >= whole {
            return Some(Ok(self.done as u32));
        }
        if self.cancelled {
            return Some(Err(libc::ECANCELED));
        }
        if count > 0 {
            return None;
        }
        match errno_at_zero {
            Some(errno) => Some(Err(errno)),
            None => Some(Ok(self.done as u32)),
        }
    }
}

/// The result of `op` if it is known without a system call.
pub(super) fn immediate(op: &Op) -> Option<Result<u32, i32>> {
    match op {
        Op::Send { bufs, .. } => match total(bufs) {
            0 => Some(Ok(0)),
            len if u32::try_from(len).is_err() => Some(Err(libc::EINVAL)),
            _ => None,
        },
        Op::ReadAt { buf, .. } if u32::try_from(buf.len()).is_err() => Some(Err(libc::EINVAL)),
        Op::WriteAt { data, .. } if data.is_empty() => Some(Ok(0)),
        Op::WriteAt { data, .. } if u32::try_from(data.len()).is_err() => Some(Err(libc::EINVAL)),
        // A zero-length recv would look like the end of the stream.
        Op::Recv { buf, start, .. } if *start >= buf.len() => Some(Err(libc::EINVAL)),
        _ => None,
    }
}

fn total(bufs: &[types::Buf]) -> usize {
    bufs.iter().map(types::Buf::len).sum()
}

fn raw(fd: &Fd) -> ring::Fd {
    ring::Fd(fd.as_raw_fd())
}

fn chunk(len: usize) -> u32 {
    len.min(CHUNK) as u32
}

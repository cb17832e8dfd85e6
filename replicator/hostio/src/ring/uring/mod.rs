//! A safe io_uring wrapper for event loops. Each operation owns its buffers and descriptor until it
//! completes.

mod slot;
#[cfg(test)]
mod tests;

use super::{Completion, Fd, Op, Ring, Token};
use crate::Waker;
use io_uring::{EnterFlags, IoUring, opcode, squeue, types as ring};
use nix::libc;
use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::socket::{Shutdown, shutdown};
use slot::{Slot, Step, Work, immediate};
use std::collections::VecDeque;
use std::io;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::rc::Rc;
use std::time::{Duration, Instant};
use types::{Buf, BufMut};

/// User data of the ring's own cancel requests, whose completions are ignored.
const CANCEL: u64 = u64::MAX;
/// How long a dropped ring waits for its operations before it leaks their memory instead.
const DROP_TIMEOUT: Duration = Duration::from_secs(5);

/// An io_uring owned by one thread. It starts no threads, and sleeps in [`Uring::wait`].
///
/// Dropping it cancels in-flight operations and waits for them, including disk writes. Operations
/// that have not completed after five seconds are leaked, because the kernel may still use their
/// memory.
pub struct Uring {
    uring: IoUring,
    /// Boxed, because the kernel holds pointers into slots while the vector grows.
    #[allow(clippy::vec_box)]
    slots: Vec<Box<Slot>>,
    free: Vec<u32>,
    /// Entries that found the submission queue full; bounded by what the callers submit.
    backlog: VecDeque<squeue::Entry>,
    /// Completions of operations that did not need a system call.
    ready: VecDeque<Completion>,
    waker: Waker,
    /// Number of slots with disk I/O.
    disk_io: usize,
    /// Whether the kernel has `IORING_ENTER_NO_IOWAIT` (Linux 6.15).
    has_no_iowait: bool,
    /// Whether the kernel is known to have `IORING_RECVSEND_POLL_FIRST` (Linux 5.19).
    has_poll_first: bool,
    /// A single-issuer ring belongs to the thread that created it.
    _thread: PhantomData<Rc<()>>,
}

impl Uring {
    /// A ring with a submission queue of `entries` (rounded up to a power of two) and four times
    /// as many completions. More operations than that may be in flight.
    ///
    /// # Errors
    /// ENOSYS or EPERM if io_uring is missing or forbidden, ENOMEM, or EOPNOTSUPP on kernels older
    /// than 5.11, which lack the timeout that `wait` needs.
    pub fn new(entries: u32) -> io::Result<Self> {
        let has_no_iowait = IoUring::new(1)?.params().is_feature_no_iowait();
        Self::for_kernel(entries, has_no_iowait)
    }

    fn for_kernel(entries: u32, has_no_iowait: bool) -> io::Result<Self> {
        // Older kernels sleep in `ppoll`, which deferred task work wakes about 10 ms late
        // (findings/io-uring-deferred-poll.sh).
        let defer_task_work = has_no_iowait;
        let uring = build(entries, defer_task_work)?;
        if !uring.params().is_feature_ext_arg() || !uring.params().is_feature_nodrop() {
            return Err(io::Error::from_raw_os_error(libc::EOPNOTSUPP));
        }
        let waker = Waker::new()?;
        let mut ring = Self {
            disk_io: 0,
            has_no_iowait,
            // That flag cannot be probed. This feature came with Linux 6.10.
            has_poll_first: uring.params().is_feature_recvsend_bundle(),
            uring,
            slots: Vec::new(),
            free: Vec::new(),
            backlog: VecDeque::new(),
            ready: VecDeque::new(),
            waker,
            _thread: PhantomData,
        };
        let wake = Work::Wake(ring.waker.fd(), BufMut::zeroed(8));
        ring.start(wake);
        Ok(ring)
    }

    /// A handle that wakes this ring from other threads.
    #[must_use]
    pub fn waker(&self) -> Waker {
        self.waker.clone()
    }

    /// Operations submitted and not yet completed.
    #[must_use]
    pub fn in_flight(&self) -> usize {
        // One slot is the waker's.
        (self.slots.len() - self.free.len()).saturating_sub(1) + self.ready.len()
    }

    /// Submits queued operations, sleeps until one completes, a [`Waker`] fires or `timeout`
    /// expires, and appends the completions to `out`. It may return early with no completions.
    ///
    /// The sleep counts as iowait and as I/O pressure only while disk I/O is in flight. By default
    /// the kernel would count it for any pending operation, even a receive on an idle socket.
    ///
    /// # Errors
    /// Only if the ring itself is broken; operations report their own errors.
    pub fn wait(&mut self, timeout: Option<Duration>, out: &mut Vec<Completion>) -> io::Result<()> {
        self.push_backlog();
        let timeout = if self.ready.is_empty() { timeout } else { Some(Duration::ZERO) };
        let entered = if self.disk_io > 0 || timeout == Some(Duration::ZERO) {
            self.sleep(timeout, EnterFlags::empty())
        } else if self.has_no_iowait {
            self.sleep(timeout, EnterFlags::NO_IOWAIT)
        } else {
            self.sleep_in_poll(timeout)
        };
        self.collect(entered, out)
    }

    /// Submits, and sleeps in `io_uring_enter` until there is a completion.
    fn sleep(&mut self, timeout: Option<Duration>, flags: EnterFlags) -> io::Result<usize> {
        let queued = self.uring.submission().len() as u32;
        let flags = flags | EnterFlags::GETEVENTS | EnterFlags::EXT_ARG;
        let timeout = timeout.map(ring::Timespec::from);
        let args = ring::SubmitArgs::new();
        let args = timeout.as_ref().map_or(args, |timeout| args.timespec(timeout));
        // SAFETY: `SubmitArgs` is the `io_uring_getevents_arg` that EXT_ARG announces, `timeout`
        // outlives the call, and the queued entries are valid as `push_backlog` says.
        unsafe { self.uring.submitter().enter(queued, 1, flags.bits(), Some(&args)) }
    }

    /// Like [`Uring::sleep`], but in `ppoll`, which no kernel counts as iowait. It costs one more
    /// system call. The ring must not defer its task work.
    fn sleep_in_poll(&mut self, timeout: Option<Duration>) -> io::Result<usize> {
        let submitted = self.enter_now()?;
        if !self.uring.completion().is_empty() {
            return Ok(submitted);
        }
        // SAFETY: `self.uring` keeps the descriptor open during this function.
        let fd = unsafe { BorrowedFd::borrow_raw(self.uring.as_raw_fd()) };
        ppoll(&mut [PollFd::new(fd, PollFlags::POLLIN)], timeout.map(Into::into), None)?;
        Ok(submitted)
    }

    /// Submits, and runs the task work that the kernel deferred to this thread, without sleeping.
    fn enter_now(&mut self) -> io::Result<usize> {
        let queued = self.uring.submission().len() as u32;
        // SAFETY: no argument is passed, and the queued entries are valid as `push_backlog` says.
        unsafe { self.uring.submitter().enter::<()>(queued, 0, EnterFlags::GETEVENTS.bits(), None) }
    }

    /// Like [`Uring::wait`], but busy-polls instead of sleeping. A wake from a [`Waker`] is consumed
    /// and does not end the call early.
    ///
    /// # Errors
    /// Only if the ring itself is broken.
    pub fn spin(&mut self, timeout: Duration, out: &mut Vec<Completion>) -> io::Result<()> {
        let begun = Instant::now();
        let before = out.len();
        loop {
            self.push_backlog();
            let entered = self.enter_now();
            self.collect(entered, out)?;
            if out.len() > before || begun.elapsed() >= timeout {
                return Ok(());
            }
        }
    }

    fn collect(&mut self, entered: io::Result<usize>, out: &mut Vec<Completion>) -> io::Result<()> {
        match entered {
            Ok(_) => {}
            Err(error) if is_transient(&error) => {}
            Err(error) => return Err(error),
        }
        while let Some(completion) = self.ready.pop_front() {
            out.push(completion);
        }
        self.reap(out);
        Ok(())
    }

    fn start(&mut self, work: Work) {
        let index = match self.free.pop() {
            Some(index) => index as usize,
            None => {
                self.slots.push(Slot::new());
                self.slots.len() - 1
            }
        };
        self.slots[index].fill(work);
        self.disk_io += usize::from(self.slots[index].is_disk_io());
        self.push_slot(index);
    }

    fn push_slot(&mut self, index: usize) {
        let slot = &mut self.slots[index];
        let data = user_data(index, slot.generation);
        let entry = slot.entry(self.has_poll_first).user_data(data);
        self.push(entry);
    }

    fn push(&mut self, entry: squeue::Entry) {
        // SAFETY: as in `push_backlog`.
        if self.backlog.is_empty() && unsafe { self.uring.submission().push(&entry) }.is_ok() {
            return;
        }
        self.backlog.push_back(entry);
        self.push_backlog();
    }

    fn push_backlog(&mut self) {
        while let Some(entry) = self.backlog.front() {
            // SAFETY: the entry's pointers lead into a boxed slot and the buffers of its `work`,
            // which stay put until the kernel's completion (or are leaked by `drop`).
            if unsafe { self.uring.submission().push(entry) }.is_ok() {
                self.backlog.pop_front();
            } else if self.uring.submit().is_err() {
                // The completion queue is full. `wait` drains it and then retries.
                return;
            }
        }
    }

    fn reap(&mut self, out: &mut Vec<Completion>) {
        loop {
            let Some(entry) = self.uring.completion().next() else { return };
            let data = entry.user_data();
            let answer = entry.result();
            if data == CANCEL {
                continue;
            }
            let index = data as u32 as usize;
            let Some(slot) = self.slots.get_mut(index) else { continue };
            if slot.generation != (data >> 32) as u32 {
                continue;
            }
            let disk_io = slot.is_disk_io();
            match slot.step(answer) {
                Some(Step::Again) => self.push_slot(index),
                Some(Step::Woken) => {
                    self.waker.seen();
                    self.push_slot(index);
                }
                Some(Step::Done(completion)) => {
                    self.disk_io -= usize::from(disk_io);
                    self.free.push(index as u32);
                    out.push(completion);
                }
                None => self.free.push(index as u32),
            }
        }
    }
}

impl Ring for Uring {
    fn now(&self) -> types::Instant {
        crate::clock::boottime()
    }

    fn submit(&mut self, token: Token, op: Op) {
        if let Some(result) = immediate(&op) {
            let buf = match op {
                Op::ReadAt { buf, .. } | Op::Recv { buf, .. } => Some(buf),
                _ => None,
            };
            self.ready.push_back(Completion { token, result, buf, fd: None });
        } else {
            self.start(Work::User(token, op));
        }
    }

    fn cancel(&mut self, token: Token) {
        for index in 0..self.slots.len() {
            let slot = &mut self.slots[index];
            if matches!(&slot.work, Some(Work::User(found, _)) if *found == token) {
                slot.cancelled = true;
                let data = user_data(index, slot.generation);
                self.push(opcode::AsyncCancel::new(data).build().user_data(CANCEL));
            }
        }
    }

    fn tcp_socket(&mut self, peer: &SocketAddr) -> io::Result<Fd> {
        crate::net::tcp_socket(peer)
    }

    fn send_at_once(&mut self, socket: &Fd, bufs: &mut Vec<Buf>) {
        crate::net::send_at_once(socket, bufs);
    }

    fn shut_down(&mut self, socket: &Fd) {
        // An error only means that the socket is not connected.
        let _ = shutdown(socket.as_raw_fd(), Shutdown::Both);
    }

    fn is_shut_down(&self, socket: &Fd) -> bool {
        crate::net::is_shut_down(socket)
    }
}

impl Drop for Uring {
    fn drop(&mut self) {
        // Entries that never reached the kernel can be freed immediately.
        for entry in self.backlog.drain(..) {
            let index = entry.get_user_data() as u32;
            if let Some(slot) = self.slots.get_mut(index as usize) {
                slot.work = None;
            }
        }
        for slot in &mut self.slots {
            slot.cancelled = true;
        }
        let deadline = Instant::now() + DROP_TIMEOUT;
        let mut out = Vec::new();
        while self.slots.iter().any(|slot| slot.is_awaited()) && Instant::now() < deadline {
            let all = ring::CancelBuilder::any();
            self.push(opcode::AsyncCancel2::new(all).build().user_data(CANCEL));
            if self.wait(Some(Duration::from_millis(100)), &mut out).is_err() {
                break;
            }
            out.clear();
        }
        for slot in self.slots.drain(..) {
            if slot.is_awaited() {
                // The kernel may still use it.
                std::mem::forget(slot);
            }
        }
    }
}

/// Creates a ring. Deferred task work runs only when this thread enters the ring; otherwise it runs
/// after any system call.
fn build(entries: u32, defer_task_work: bool) -> io::Result<IoUring> {
    let mut plain = IoUring::builder();
    plain.setup_clamp().setup_cqsize(entries.saturating_mul(4).max(64));
    let mut best = plain.clone();
    best.setup_submit_all().setup_coop_taskrun();
    if defer_task_work {
        best.setup_single_issuer().setup_defer_taskrun();
    }
    match best.build(entries) {
        // Before Linux 5.19.
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => plain.build(entries),
        built => built,
    }
}

/// Errors of `io_uring_enter` after which the caller reaps completions and retries: a timeout, a
/// signal, a full completion queue or a temporary lack of memory.
fn is_transient(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ETIME | libc::EINTR | libc::EBUSY | libc::EAGAIN))
}

fn user_data(index: usize, generation: u32) -> u64 {
    u64::from(generation) << 32 | index as u64
}

//! Linux's native asynchronous I/O (io_submit(2)), for measurements that compare block devices.
//!
//! io_uring would distort them: it passes every request to a worker thread if the driver, like DRBD's,
//! does not support `REQ_NOWAIT`.

use nix::errno::Errno;
use nix::libc;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use types::BufMut;

/// The values are the `IOCB_CMD_` constants of include/uapi/linux/aio_abi.h.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    Read = 0,
    Write = 1,
}

/// A transfer of all of `buf`.
#[derive(Debug)]
pub struct Request {
    pub direction: Direction,
    /// Offset in bytes.
    pub offset: u64,
    pub buf: BufMut,
}

/// `struct iocb` of aio_abi.h. Only `key` and `rw_flags` depend on the byte order, and both are zero.
#[repr(C)]
#[derive(Default)]
struct ControlBlock {
    data: u64,
    key: u32,
    rw_flags: u32,
    opcode: u16,
    priority: i16,
    fd: u32,
    buf: u64,
    len: u64,
    offset: u64,
    reserved: u64,
    flags: u32,
    result_fd: u32,
}
const _: () = assert!(size_of::<ControlBlock>() == 64);

/// `struct io_event` of aio_abi.h.
#[repr(C)]
#[derive(Clone, Default)]
struct Event {
    data: u64,
    control_block: u64,
    result: i64,
    second_result: i64,
}

/// A queue that owns each request until the kernel has completed it.
pub struct Aio {
    context: libc::c_ulong,
    /// The requests in flight. The kernel knows each by its index.
    slots: Vec<Option<Request>>,
    free_slots: Vec<usize>,
    events: Vec<Event>,
}

impl Aio {
    /// Creates a queue for `depth` requests.
    pub fn new(depth: usize) -> io::Result<Self> {
        let mut context: libc::c_ulong = 0;
        // SAFETY: the kernel writes one `aio_context_t`, which is an unsigned long.
        Errno::result(unsafe { libc::syscall(libc::SYS_io_setup, depth, &raw mut context) })?;
        Ok(Self {
            context,
            slots: (0..depth).map(|_| None).collect(),
            free_slots: (0..depth).collect(),
            events: vec![Event::default(); depth],
        })
    }

    #[must_use]
    pub fn in_flight(&self) -> usize {
        self.slots.len() - self.free_slots.len()
    }

    /// Starts all `requests` with one system call, and leaves the vector empty.
    ///
    /// # Errors
    /// If they exceed the depth, or the kernel refuses one. The queue must then be dropped.
    pub fn submit(&mut self, file: &impl AsFd, requests: &mut Vec<Request>) -> io::Result<()> {
        let mut blocks = Vec::with_capacity(requests.len());
        for request in requests.drain(..) {
            let slot = self.free_slots.pop().ok_or(Errno::EAGAIN)?;
            let request = self.slots[slot].insert(request);
            blocks.push(ControlBlock {
                data: slot as u64,
                opcode: request.direction as u16,
                fd: file.as_fd().as_raw_fd() as u32,
                buf: request.buf.as_mut_slice().as_mut_ptr() as u64,
                len: request.buf.len() as u64,
                offset: request.offset,
                ..ControlBlock::default()
            });
        }
        let pointers: Vec<*mut ControlBlock> = blocks.iter_mut().map(std::ptr::from_mut).collect();
        // SAFETY: the kernel uses the control blocks only during the call. Each buffer stays in `slots`,
        // untouched, until `wait` has seen its event or `drop` has waited for it.
        let started = Errno::result(unsafe {
            libc::syscall(libc::SYS_io_submit, self.context, pointers.len(), pointers.as_ptr())
        })?;
        if started as usize != pointers.len() {
            return Err(Errno::EAGAIN.into());
        }
        Ok(())
    }

    /// Waits for at least one request, and appends all that have completed to `completed`.
    ///
    /// # Errors
    /// If a request has failed or was short. The queue must then be dropped.
    pub fn wait(&mut self, completed: &mut Vec<Request>) -> io::Result<()> {
        let at_least: libc::c_long = 1;
        let no_timeout = std::ptr::null::<libc::timespec>();
        let capacity = self.events.len();
        let events = self.events.as_mut_ptr();
        // SAFETY: the kernel writes at most `capacity` events, and any bytes are a valid `Event`.
        let count = Errno::result(unsafe {
            let call = libc::SYS_io_getevents;
            libc::syscall(call, self.context, at_least, capacity, events, no_timeout)
        })?;
        for event in &self.events[..count as usize] {
            let slot = event.data as usize;
            let request = self.slots[slot].take().ok_or(Errno::EINVAL)?;
            self.free_slots.push(slot);
            if event.result < 0 {
                return Err(io::Error::from_raw_os_error(-event.result as i32));
            }
            if event.result as usize != request.buf.len() {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            completed.push(request);
        }
        Ok(())
    }
}

impl Drop for Aio {
    fn drop(&mut self) {
        // SAFETY: the call takes no pointer. It returns when no request is in flight, so the buffers
        // can be freed afterwards.
        unsafe { libc::syscall(libc::SYS_io_destroy, self.context) };
    }
}

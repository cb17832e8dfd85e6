//! Sends commands to /dev/ublk-control. They go through io_uring and may sleep, so each uses its
//! own ring.

use super::abi::{ControlCommand, NO_QUEUE};
use bytemuck::{Pod, bytes_of};
use io_uring::{IoUring, opcode, squeue, types as ring};
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::time::Duration;

pub(super) const PATH: &str = "/dev/ublk-control";
/// How long a command waits for a server to start or to exit.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(8);
/// User data of the command; that of its timeout is 0.
const COMMAND: u64 = 1;

pub(super) fn open() -> io::Result<File> {
    crate::devnode::ensure(PATH.as_ref());
    File::options().read(true).write(true).open(PATH)
}

/// Sends `command` with `data` to the device `index`, and returns `buffer` as the kernel left it.
pub(super) fn call<T: Pod>(command: u32, index: u32, data: u64, buffer: T) -> io::Result<T> {
    let control = open()?;
    let mut uring = IoUring::<squeue::Entry128>::builder().build(2)?;
    let mut buffer = Box::new(buffer);
    let len = size_of::<T>() as u16;
    let addr = if len == 0 { 0 } else { (&raw mut *buffer) as u64 };
    let header = ControlCommand { dev_id: index, queue_id: NO_QUEUE, len, addr, data, unused: 0 };
    let mut bytes = [0; 80];
    bytes[..size_of::<ControlCommand>()].copy_from_slice(bytes_of(&header));
    let entry = opcode::UringCmd80::new(ring::Fd(control.as_raw_fd()), command).cmd(bytes).build();
    let timeout = ring::Timespec::from(COMMAND_TIMEOUT);
    let entries = [
        entry.user_data(COMMAND).flags(squeue::Flags::IO_LINK),
        opcode::LinkTimeout::new(&raw const timeout).build().into(),
    ];
    // SAFETY: the kernel copies `timeout` when it is submitted. It touches `len` bytes of `buffer`, for which any value
    // is valid, until the command completes: the buffer is freed after that or never.
    unsafe { uring.submission().push_multiple(&entries) }.map_err(io::Error::other)?;
    loop {
        if let Err(error) = uring.submit_and_wait(1)
            && error.kind() != io::ErrorKind::Interrupted
        {
            Box::leak(buffer);
            return Err(error);
        }
        if let Some(done) = uring.completion().find(|done| done.user_data() == COMMAND) {
            return match done.result() {
                0.. => Ok(*buffer),
                errno => Err(io::Error::from_raw_os_error(-errno)),
            };
        }
    }
}

//! Retries exclusive opens (`O_EXCL`) of a device. Even a device that only this plugin uses can be
//! claimed briefly:
//!
//! - LOOP_CONFIGURE in another process claims it before noticing that it is taken
//!   (drivers/block/loop.c).
//! - A child process that is being spawned for another volume holds all our descriptors until its
//!   `exec`, including a claim that we have already closed.

use nix::libc::{EBUSY, O_EXCL};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Output;
use std::time::{Duration, Instant};

/// How long to retry before treating a claim as permanent.
pub const RETRY_TIMEOUT: Duration = Duration::from_secs(1);
pub const RETRY_INTERVAL: Duration = Duration::from_millis(20);

/// Repeats `attempt` for up to [`RETRY_TIMEOUT`] while it fails with an error that `is_busy`.
/// Blocks.
pub fn retry_while_busy<T, E>(
    mut attempt: impl FnMut() -> Result<T, E>,
    is_busy: impl Fn(&E) -> bool,
) -> Result<T, E> {
    let begun = Instant::now();
    loop {
        match attempt() {
            Err(error) if is_busy(&error) && begun.elapsed() < RETRY_TIMEOUT => {
                std::thread::sleep(RETRY_INTERVAL)
            }
            result => return result,
        }
    }
}

/// Opens `device` exclusively. Fails with EBUSY if the device stays claimed. Blocks.
pub fn open(device: &Path, write: bool) -> io::Result<File> {
    let open = || OpenOptions::new().read(true).write(write).custom_flags(O_EXCL).open(device);
    retry_while_busy(open, |error| error.raw_os_error() == Some(EBUSY))
}

/// Whether a program failed because it could not claim its device. No tool has a distinct exit
/// status for that, so this matches their messages.
pub fn device_was_busy(output: &Output) -> bool {
    let printed =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes)).concat();
    // The generic message, that of mke2fs, and that of e2fsck.
    let words = ["Device or resource busy", "is apparently in use", " is in use.\n"];
    !output.status.success() && words.iter().any(|words| printed.contains(words))
}

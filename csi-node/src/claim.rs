//! A device that is ours alone may yet be claimed (`O_EXCL`) for a moment:
//!
//! - LOOP_CONFIGURE of another process claims it before it sees that it is taken (drivers/block/loop.c);
//! - a program that is just being started for another volume has all our descriptors until its `exec`, and with them a
//!   claim that we have closed already.

use nix::libc::{EBUSY, O_EXCL};
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::process::Output;
use std::time::{Duration, Instant};

/// How long such a claim may last.
pub const MOMENT: Duration = Duration::from_secs(1);
/// Between two attempts.
pub const PAUSE: Duration = Duration::from_millis(20);

/// Repeats `attempt` for a [`MOMENT`] while the device `is_busy`. Blocks.
pub fn outwait<T, E>(
    mut attempt: impl FnMut() -> Result<T, E>,
    is_busy: impl Fn(&E) -> bool,
) -> Result<T, E> {
    let begun = Instant::now();
    loop {
        match attempt() {
            Err(error) if is_busy(&error) && begun.elapsed() < MOMENT => std::thread::sleep(PAUSE),
            result => return result,
        }
    }
}

/// Opens `device` for us alone; EBUSY if somebody keeps it. Blocks.
pub fn open(device: &Path, write: bool) -> io::Result<File> {
    let open = || OpenOptions::new().read(true).write(write).custom_flags(O_EXCL).open(device);
    outwait(open, |error| error.raw_os_error() == Some(EBUSY))
}

/// Whether a program gave up because it could not claim its device. None has an exit status of its own for that.
pub fn was_refused(output: &Output) -> bool {
    let said =
        [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes)).concat();
    // Of all; of mke2fs; of e2fsck.
    let words = ["Device or resource busy", "is apparently in use", " is in use.\n"];
    !output.status.success() && words.iter().any(|words| said.contains(words))
}

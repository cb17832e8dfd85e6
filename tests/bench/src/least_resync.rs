//! The floor of a resync: both copies are read and hashed, and as much is written as differed. No network, no checksum, no lock.

use crate::results::Resynced;
use crate::threads;
use nix::libc;
use std::fs::File;
use std::io::Result;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::{Duration, Instant};
use types::{BufMut, ContentHash, EngineInstance};

/// Bytes of each read and write.
const STEP: u64 = 256 << 10;

/// What is done at an offset of a file, with a buffer of that size.
type Step<'a> = &'a (dyn Fn(&File, &mut BufMut, u64) -> Result<()> + Sync);

/// Does the work of `resync`, evenly within `time`. What is written goes to `scratch`, which has room for it.
pub fn run([source, target, scratch]: [&Path; 3], resync: Resynced, time: Duration) -> Result<()> {
    let read = |file: &File, buf: &mut BufMut, offset| {
        file.read_exact_at(buf.as_mut_slice(), offset)?;
        std::hint::black_box(ContentHash::Highway.of(EngineInstance::default(), buf.as_slice()));
        Ok(())
    };
    let write = |file: &File, buf: &mut BufMut, offset| file.write_all_at(buf.as_slice(), offset);
    // What was copied may have been known to differ.
    let equal = resync.compared.saturating_sub(resync.copied);
    let sides: [(_, _, Step<'_>); 3] = [
        (source, resync.compared, &read),
        (target, equal, &read),
        (scratch, resync.copied, &write),
    ];
    threads::all(sides.map(|(path, bytes, step)| move || evenly(path, bytes, time, step)))
}

/// Takes the first `bytes` of a file `step` by step.
fn evenly(path: &Path, bytes: u64, time: Duration, step: Step<'_>) -> Result<()> {
    let file = File::options().read(true).write(true).custom_flags(libc::O_DIRECT).open(path)?;
    let (mut buf, steps, begun) = (BufMut::zeroed(STEP as usize), bytes / STEP, Instant::now());
    for n in 0..steps {
        step(&file, &mut buf, n * STEP)?;
        let due = time.mul_f64((n + 1) as f64 / steps as f64);
        std::thread::sleep(due.saturating_sub(begun.elapsed()));
    }
    Ok(())
}

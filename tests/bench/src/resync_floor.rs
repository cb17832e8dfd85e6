//! The minimum I/O of a resync: reads and hashes both replicas, and writes as many bytes as
//! differed. It uses no network, checksums or locks.

use crate::results::Resynced;
use crate::threads;
use nix::libc;
use std::fs::File;
use std::io::Result;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;
use std::time::{Duration, Instant};
use types::{BufMut, EngineInstance, content_hash};

/// Bytes of each read and write.
const STEP: u64 = 256 << 10;

/// A read or write at an offset of a file, with a buffer of [`STEP`] bytes.
type Step<'a> = &'a (dyn Fn(&File, &mut BufMut, u64) -> Result<()> + Sync);

/// Does the I/O of `resync`, spread evenly over `time`. Writes go to `scratch`, which must be large
/// enough.
pub fn run([source, target, scratch]: [&Path; 3], resync: Resynced, time: Duration) -> Result<()> {
    let read = |file: &File, buf: &mut BufMut, offset| {
        file.read_exact_at(buf.as_mut_slice(), offset)?;
        std::hint::black_box(content_hash(EngineInstance::default(), buf.as_slice()));
        Ok(())
    };
    let write = |file: &File, buf: &mut BufMut, offset| file.write_all_at(buf.as_slice(), offset);
    // Copied bytes may have been known to differ, so the target need not have read them.
    let equal = resync.compared.saturating_sub(resync.copied);
    let sides: [(_, _, Step<'_>); 3] = [
        (source, resync.compared, &read),
        (target, equal, &read),
        (scratch, resync.copied, &write),
    ];
    threads::all(sides.map(|(path, bytes, step)| move || evenly(path, bytes, time, step)))
}

/// Applies `step` to the first `bytes` of a file, spread evenly over `time`.
fn evenly(path: &Path, bytes: u64, time: Duration, step: Step<'_>) -> Result<()> {
    let file = File::options().read(true).write(true).custom_flags(libc::O_DIRECT).open(path)?;
    let mut buf = BufMut::zeroed(STEP as usize);
    let steps = bytes / STEP;
    let begun = Instant::now();
    for n in 0..steps {
        step(&file, &mut buf, n * STEP)?;
        let due = time.mul_f64((n + 1) as f64 / steps as f64);
        std::thread::sleep(due.saturating_sub(begun.elapsed()));
    }
    Ok(())
}

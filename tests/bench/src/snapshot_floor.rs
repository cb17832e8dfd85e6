//! The minimum I/O of first writes after a snapshot: plain writes, plus the syncs that a pool
//! issues for redirected writes (docs/decisions/0040-redirect-on-write.md).
//!
//! The syncs are free on a disk that accepts writes during a flush. A virtual disk may not.

use crate::threads;
use anyhow::{Context as _, Result};
use std::fs::File;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

/// Redirected blocks after which a pool syncs.
const REDIRECTED: u64 = 1024;
/// How often the device's count of completed writes is read.
const POLL_INTERVAL: Duration = Duration::from_millis(4);

/// Runs `work`, and meanwhile syncs the files of `pools` after every [`REDIRECTED`] writes to
/// `device`.
pub fn beside<T>(device: &Path, pools: &[PathBuf], work: impl FnOnce() -> Result<T>) -> Result<T> {
    let name =
        device.file_name().with_context(|| format!("{} is not a device", device.display()))?;
    let stat = &Path::new("/sys/block").join(name).join("stat");
    let ended = &AtomicBool::new(false);
    let sync = |pool: &PathBuf| {
        let pool = File::open(pool)?;
        let mut synced = writes(stat)?;
        while !ended.load(Relaxed) {
            std::thread::sleep(POLL_INTERVAL);
            let writes = writes(stat)?;
            if writes >= synced + REDIRECTED {
                pool.sync_data()?;
                synced = writes;
            }
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let syncs = scope.spawn(|| threads::all(pools.iter().map(|pool| move || sync(pool))));
        // The scope waits for the syncs, also when it unwinds.
        let done = catch_unwind(AssertUnwindSafe(work));
        ended.store(true, Relaxed);
        threads::returned(syncs.join())?;
        threads::returned(done)
    })
}

/// Completed writes: the fifth field of a device's `stat` (Linux, Documentation/block/stat.rst).
fn writes(stat: &Path) -> io::Result<u64> {
    let fields = std::fs::read_to_string(stat)?;
    let writes = fields.split_whitespace().nth(4).and_then(|field| field.parse().ok());
    writes.ok_or_else(|| io::Error::other(format!("cannot parse {}: {fields}", stat.display())))
}

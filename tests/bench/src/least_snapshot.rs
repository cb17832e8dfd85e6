//! The floor of first writes after a snapshot: plain writes, and the syncs that pools make beside redirected ones (decision 40).
//!
//! Those cost nothing where a disk takes writes during a flush. A virtual one may take none.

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
/// Between two looks at how many writes have ended.
const LOOK: Duration = Duration::from_millis(4);

/// Does `work`, and meanwhile syncs the files of `pools` whenever `device` has ended so many more writes.
pub fn beside<T>(device: &Path, pools: &[PathBuf], work: impl FnOnce() -> Result<T>) -> Result<T> {
    let name = device.file_name().with_context(|| format!("{} is no device", device.display()))?;
    let stat = &Path::new("/sys/block").join(name).join("stat");
    let ended = &AtomicBool::new(false);
    let sync = |pool: &PathBuf| {
        let (pool, mut synced) = (File::open(pool)?, writes(stat)?);
        while !ended.load(Relaxed) {
            std::thread::sleep(LOOK);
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

/// The fifth figure of a device's `stat` (Linux, Documentation/block/stat.rst).
fn writes(stat: &Path) -> io::Result<u64> {
    let figures = std::fs::read_to_string(stat)?;
    let writes = figures.split_whitespace().nth(4).and_then(|figure| figure.parse().ok());
    writes.ok_or_else(|| io::Error::other(format!("{} says {figures}", stat.display())))
}

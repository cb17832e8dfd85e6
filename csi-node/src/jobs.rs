//! The periodic jobs of a staged filesystem: sync and trim.

use crate::maintenance::{Job, Jobs, Staged};
use crate::trim::Trim;
use crate::unsynced::SyncHistory;
use core::sync::atomic::AtomicBool;
use core::time::Duration;
use csi_common::SyncWithin;
use hostio::clock::until_next;
use nix::unistd::syncfs;
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Instant;

/// Calls syncfs at the given interval, and records each sync.
struct Syncfs {
    interval: Duration,
    history: SyncHistory,
}

impl Job for Syncfs {
    fn name(&self) -> &'static str {
        "syncfs"
    }

    fn run(&mut self, staged: &Staged, root: &File) -> io::Result<Option<Duration>> {
        let begun = Instant::now();
        syncfs(root)?;
        self.history.ended(staged.volume, begun);
        let took = begun.elapsed();
        let until_due = until_next(self.interval).min(self.interval.saturating_sub(took));
        // If the device is slower than the writer, sync at most half of the time.
        Ok(Some(until_due.max(took)))
    }
}

/// Returns the jobs for a staged filesystem. `low_space` makes [`Trim`] run more often, and `syncs`
/// records each sync.
pub(crate) fn jobs(staged: &Staged, low_space: &Arc<AtomicBool>, syncs: &SyncHistory) -> Jobs {
    let mut jobs: Jobs = vec![(Trim::POLL_INTERVAL, Box::new(Trim::new(Arc::clone(low_space))))];
    if let SyncWithin(Some(within)) = staged.sync {
        syncs.begin(staged.volume);
        jobs.push((within, Box::new(Syncfs { interval: within, history: syncs.clone() })));
    }
    jobs
}

//! Watches the free space of the filesystems below the Raft log and below a pool file, and keeps the
//! log's reserve filled. Requests read the last measurement, so a hung disk does not block them.

use super::disks::Disk;
use super::events::Events;
use crate::config::Config;
use client::api;
use core::time::Duration;
use hostio::reserve::Reserve;
use hostio::space::{BackingFile, Filesystem};
use std::path::Path;
use tokio::sync::watch;
use types::ErrorCode;

const INTERVAL: Duration = Duration::from_secs(2);
/// With fewer bytes than this left for them, the pool's or the log's writes are about to fail.
const EXHAUSTED: u64 = 16 << 20;

/// The last measurement below the Raft log; cheap to clone.
#[derive(Clone, Default)]
pub(super) struct FreeSpace(watch::Sender<Option<api::Filesystem>>);

impl FreeSpace {
    pub(super) fn log(&self) -> Option<api::Filesystem> {
        self.0.borrow().clone()
    }

    /// Runs forever.
    pub(super) async fn watch(self, config: Config, events: Events) {
        let measure = move || {
            let directory = &config.data_dir;
            let reserve = config.reserve();
            if let Err(error) = reserve.fill() {
                tracing::debug!(%error, "cannot fill the reserve of the Raft log");
            }
            Some(below_log(directory, filesystem(directory)?, reserve.bytes()))
        };
        follow("Raft log in", measure, &self.0, &events).await;
    }
}

/// Keeps [`Disk::filesystem`] current, forever.
pub(super) async fn watch_pool(disk: &Disk, events: &Events) {
    let path = disk.config.path.clone();
    let measure = move || {
        let file = BackingFile::of(&path)?;
        Some(below_pool(&file.path, filesystem(&file.path)?, file.unallocated))
    };
    follow("sparse pool file", measure, &disk.filesystem, events).await;
}

async fn follow(
    what: &str,
    measure: impl FnOnce() -> Option<api::Filesystem> + Clone + Send + 'static,
    last: &watch::Sender<Option<api::Filesystem>>,
    events: &Events,
) {
    loop {
        let found = tokio::task::spawn_blocking(measure.clone()).await.unwrap_or_default();
        if let Some(api::Filesystem { low: true, path, .. }) = &found {
            // The message has no figures, so that its repetitions are dropped as duplicates.
            events.report(api::Notice {
                reason: ErrorCode::FilesystemNearlyFull.name().to_owned(),
                message: format!(
                    "the filesystem below the {what} {path} is nearly full; free up space"
                ),
                warning: true,
                ..api::Notice::default()
            });
        }
        last.send_replace(found);
        tokio::time::sleep(hostio::clock::until_next(INTERVAL)).await;
    }
}

/// Some filesystems, such as ramfs, report no size.
fn filesystem(path: &Path) -> Option<Filesystem> {
    Filesystem::of(path).ok().filter(|found| found.total > 0)
}

fn below_log(path: &Path, found: Filesystem, reserve: u64) -> api::Filesystem {
    let exhausted = found.available.saturating_add(reserve) < EXHAUSTED;
    let low = exhausted || found.available < found.margin();
    api::Filesystem { low, exhausted, ..figures(path, found, Reserve::SIZE - reserve) }
}

/// A sparse file that no longer fits is overcommitted like a thin pool, and gets its warning at the
/// same 80 %. An allocated file needs no free space.
fn below_pool(path: &Path, found: Filesystem, unallocated: u64) -> api::Filesystem {
    let short = |of: u64| found.available < unallocated.min(of);
    let exhausted = short(EXHAUSTED);
    let low = exhausted || short(found.total / 5);
    api::Filesystem { low, exhausted, ..figures(path, found, unallocated) }
}

fn figures(path: &Path, found: Filesystem, unallocated_bytes: u64) -> api::Filesystem {
    api::Filesystem {
        path: path.display().to_string(),
        total_bytes: found.total,
        available_bytes: found.available,
        unallocated_bytes,
        ..api::Filesystem::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_file_is_short_only_of_space_that_it_may_allocate() {
        // GiB free of 100, GiB unallocated, (low, exhausted)
        for (free, unallocated, expected) in [
            (0, 0, (false, false)),
            (5, 4, (false, false)),
            (20, 500, (false, false)),
            (19, 20, (true, false)),
            (0, 1, (true, true)),
        ] {
            let found = Filesystem { total: 100 << 30, available: free << 30 };
            let judged = below_pool(Path::new("/pool"), found, unallocated << 30);
            assert_eq!((judged.low, judged.exhausted), expected, "{judged:?}");
        }
    }
}

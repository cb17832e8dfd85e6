//! Watches the free space of the filesystems below the Raft log and below a pool file, and keeps the
//! log's reserve filled. Requests read the last measurement, so a hung disk does not block them.

use super::disks::Disk;
use super::part::Pools;
use super::storage::Space;
use crate::clock::until_next;
use crate::events::Events;
use client::api;
use core::time::Duration;
use hostio::reserve::Reserve;
use runtime::sleep;
use std::sync::Arc;
use types::ErrorCode;

const INTERVAL: Duration = Duration::from_secs(2);
/// With fewer bytes than this left for them, the pool's or the log's writes are about to fail.
const EXHAUSTED: u64 = 16 << 20;

/// Keeps the measurement below the Raft log current, forever.
pub(super) async fn watch_log(pools: Arc<Pools>) {
    loop {
        let found = pools.storage.log_space().await.as_ref().map(below_log);
        warn_if_low(&pools.node.events, "Raft log in", found.as_ref());
        pools.log_filesystem.send_replace(found);
        sleep(until_next(INTERVAL)).await;
    }
}

/// Keeps [`Disk::filesystem`] current, forever.
pub(super) async fn watch_pool(pools: &Pools, disk: &Disk) {
    loop {
        let found = pools.storage.pool_space(&disk.config.path).await.as_ref().map(below_pool);
        warn_if_low(&pools.node.events, "sparse pool file", found.as_ref());
        disk.filesystem.send_replace(found);
        sleep(until_next(INTERVAL)).await;
    }
}

fn warn_if_low(events: &Events, what: &str, found: Option<&api::Filesystem>) {
    if let Some(api::Filesystem { low: true, path, .. }) = found {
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
}

fn below_log(space: &Space) -> api::Filesystem {
    let available = space.filesystem.available;
    let reserve = Reserve::SIZE - space.unallocated;
    let exhausted = available.saturating_add(reserve) < EXHAUSTED;
    let low = exhausted || available < space.filesystem.margin();
    api::Filesystem { low, exhausted, ..figures(space) }
}

/// A sparse file that no longer fits is overcommitted like a thin pool, and gets its warning at the
/// same 80 %. An allocated file needs no free space.
fn below_pool(space: &Space) -> api::Filesystem {
    let exhausted = is_short_of(space, EXHAUSTED);
    let low = exhausted || is_short_of(space, space.filesystem.total / 5);
    api::Filesystem { low, exhausted, ..figures(space) }
}

/// Whether the filesystem has less than `bytes` available, and also less than the file may still allocate.
fn is_short_of(space: &Space, bytes: u64) -> bool {
    space.filesystem.available < space.unallocated.min(bytes)
}

fn figures(space: &Space) -> api::Filesystem {
    api::Filesystem {
        path: space.path.display().to_string(),
        total_bytes: space.filesystem.total,
        available_bytes: space.filesystem.available,
        unallocated_bytes: space.unallocated,
        ..api::Filesystem::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hostio::space::Filesystem;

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
            let filesystem = Filesystem { total: 100 << 30, available: free << 30 };
            let space = Space { path: "/pool".into(), filesystem, unallocated: unallocated << 30 };
            let judged = below_pool(&space);
            assert_eq!((judged.low, judged.exhausted), expected, "{judged:?}");
        }
    }
}

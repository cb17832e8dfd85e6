//! Reopens a pool after a disk error (R13). The timing is in [`policy::reopen`].

use super::disks::{Disk, DiskError, Origin};
use super::part::Pools;
use client::api::EventKind;
use core::time::Duration;
use runtime::{sleep, timeout};
use std::sync::Arc;
use store::Admin;

/// How often an open pool's disk is read, so that its failure is noticed without other I/O.
const PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout of one attempt to learn the current state from the leader.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps the disk's pool open, forever.
pub(super) async fn run(pools: &Pools, disk: &Arc<Disk>) {
    let mut view = disk.watch();
    attempt(pools, disk).await;
    // The former path of an unlisted pool may lead to anything by now, so it is not locked again.
    while !matches!(disk.origin, Origin::Unlisted(_)) || disk.view().pool.is_some() {
        while timeout(PROBE_INTERVAL, view.wait_for(|view| view.closed.is_some())).await.is_err() {
            // A failure closes the pool, which ends this loop.
            let _ = disk.data.admin(Admin::Probe).await;
        }
        let path = disk.path();
        let error = disk.view().error;
        let message = format!(
            "the pool {path} is closed, and is reopened as soon as its disk works: {error}"
        );
        pools.node.events.local(EventKind::PoolClosed, None, None, &message);
        loop {
            sleep(disk.view().backoff()).await;
            if attempt(pools, disk).await {
                break;
            }
        }
        pools.node.events.local(
            EventKind::PoolReopened,
            None,
            None,
            &format!("the pool {path} is open again"),
        );
    }
    pools.disks.release(disk).await;
}

async fn attempt(pools: &Pools, disk: &Arc<Disk>) -> bool {
    let _device = disk.device.lock().await;
    !disk.view().duplicate && pools.disks.attempt(disk).await.is_ok()
}

/// Closes a pool as soon as the state shows that this node must not use it (R11). The check when it
/// was opened can miss that, because the state may be stale. Completes if it is the only disk.
pub(crate) async fn close_wrong_pools(pools: &Pools) -> DiskError {
    let mut applied = pools.node.meta.watch();
    loop {
        applied.borrow_and_update();
        let disks = pools.disks.all();
        for disk in &disks {
            let checked = disk.open_pool().map(|pool| pools.disks.check(pool, &disk.config.path));
            let Some(Err(error)) = checked else { continue };
            if disks.len() == 1 {
                return error;
            }
            disk.data.close_pool().await;
            disk.record_refusal(&error);
        }
        if applied.changed().await.is_err() {
            // The Raft thread has stopped, and another task ends the daemon for that.
            return core::future::pending().await;
        }
    }
}

/// Completes with a disk's error if the leader confirms that this node has never had a pool, so
/// that its configuration must be wrong. A node without metadata cannot know that at start-up.
pub(crate) async fn never_had_pool(pools: &Pools) -> String {
    while let Some(disk) = never_opened_disk(pools) {
        let is_current = pools.node.proposer.catch_up(CATCH_UP_TIMEOUT).await.is_ok();
        if is_current && never_opened_disk(pools).is_some() {
            return disk.view().error;
        }
        sleep(disk.view().backoff()).await;
    }
    core::future::pending().await
}

/// A configured disk on which no pool has been found, provided that the node has no pool at all.
fn never_opened_disk(pools: &Pools) -> Option<Arc<Disk>> {
    let mut disks = pools.disks.all().into_iter();
    let disk =
        disks.find(|disk| disk.origin == Origin::Configured && disk.view().pool.is_none())?;
    pools.disks.pools().is_empty().then_some(disk)
}

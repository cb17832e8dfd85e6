//! Shuts the pools down cleanly when the daemon stops, so that the next daemon trusts all their checksums
//! (docs/internals/decisions/repair.md). A pool that takes too long is left as after a crash.

use super::part::Pools;
use core::time::Duration;
use futures::future::join_all;
use runtime::timeout;
use store::Admin;

/// The volumes are still served meanwhile.
const PREPARE_TIMEOUT: Duration = Duration::from_secs(5);
/// I/O is paused meanwhile.
const FINISH_TIMEOUT: Duration = Duration::from_secs(2);

/// Writes most of the checksums.
pub(crate) async fn prepare(pools: &Pools) {
    on_all_pools(pools, &Admin::WriteChecksums, PREPARE_TIMEOUT).await;
}

/// Ends the sessions of all replicas, and writes the remaining checksums.
pub(crate) async fn finish(pools: &Pools) {
    on_all_pools(pools, &Admin::Shutdown, FINISH_TIMEOUT).await;
}

async fn on_all_pools(pools: &Pools, admin: &Admin, within: Duration) {
    let calls = pools.disks.all().into_iter().map(async |disk| {
        // An error means that the pool is closed already.
        if timeout(within, disk.data.admin(admin.clone())).await.is_err() {
            tracing::warn!(
                path = disk.path(),
                ?admin,
                "the pool's checksums were not written in time"
            );
        }
    });
    join_all(calls).await;
}

//! Looks for the pools that are not at their paths, because the kernel's names of disks shift when one is
//! added. A pool that is found is only reported: the other device could be a copy that must stay as it is.

use super::disks::Entry;
use super::part::Pools;
use core::time::Duration;
use runtime::{sleep, timeout};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use types::PoolId;

const INTERVAL: Duration = Duration::from_secs(5);
/// A device that takes longer is not read again, because each attempt would occupy another thread.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Keeps [`Pools::moved`] current, forever.
pub(super) async fn run(pools: Arc<Pools>) {
    let mut hung = Vec::new();
    loop {
        let mut moved = BTreeMap::new();
        for Entry { disk, pool } in pools.disks.entries() {
            if let Some(pool) = pool
                && disk.is_none_or(|disk| disk.open_pool().is_none())
                && let Some(path) = find(&pools, pool.id, Path::new(&pool.path), &mut hung).await
            {
                moved.insert(pool.id, path);
            }
        }
        pools.moved.send_replace(moved);
        sleep(crate::clock::until_next(INTERVAL)).await;
    }
}

async fn find(pools: &Pools, id: PoolId, usual: &Path, hung: &mut Vec<PathBuf>) -> Option<PathBuf> {
    for path in pools.storage.similarly_named(usual) {
        // The node reads its own disks anyway, and takes up any of its pools that it finds there.
        if hung.contains(&path) || pools.disks.first_at(&path).await.is_some() {
            continue;
        }
        match timeout(READ_TIMEOUT, pools.storage.identify(&path)).await {
            Ok(Ok(found)) if found == id => return Some(pools.storage.stable_name(&path)),
            Ok(_) => {}
            Err(_) => hung.push(path),
        }
    }
    None
}

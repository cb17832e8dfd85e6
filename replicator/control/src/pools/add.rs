//! Adds a disk to this node while it serves, and formats it if it is blank.

use super::disks::{Disk, DiskError, Origin};
use super::error::RequestError;
use super::part::{COMMAND_TIMEOUT, Pools};
use crate::config::PoolConfig;
use crate::convert;
use crate::node::Node;
use client::api;
use metadata::{PoolClass, PoolMode};
use runtime::timeout;
use std::path::Path;
use std::sync::Arc;
use types::PoolId;

/// Serves `holdfast pool add`, and returns once the pool is on record. It must not be cancelled.
/// The caller has caught up with the leader, and has checked that `path` is not a volume's device.
pub(crate) async fn add(
    pools: &Pools,
    path: &Path,
    class: Option<PoolClass>,
) -> Result<api::Pool, RequestError> {
    let node = &pools.node;
    let configured = check_unused(pools, path).await?;
    let path = pools.storage.stable_name(path);
    let id = format_if_blank(pools, &path).await?;
    if node.meta.state().owner_of(id).is_some_and(|owner| owner.node != node.config.node) {
        return Err(pools.disks.foreign(id, &path).into());
    }

    let _change = pools.changes.lock().await;
    let config = PoolConfig {
        path,
        class: class.unwrap_or(node.config.priority_io),
        mode: PoolMode::Active,
    };
    let disk = match configured {
        Some(disk) => disk,
        None => pools.disks.insert(config, Origin::Added(id)).await?,
    };
    let _device = disk.device.lock().await;
    if let Err(error) = pools.disks.attempt(&disk).await {
        if disk.origin != Origin::Configured {
            pools.disks.release(&disk).await;
        }
        return Err(error.into());
    }
    let mut applied = node.meta.watch();
    let _ = timeout(COMMAND_TIMEOUT, applied.wait_for(|_| recorded(node, id).is_some())).await;
    recorded(node, id).ok_or(RequestError::AdditionNotRecorded)
}

/// This node's pool `id`, once Raft records it as in service.
fn recorded(node: &Node, id: PoolId) -> Option<api::Pool> {
    let state = node.meta.state();
    let pool = state.pool(node.location(id)).filter(|pool| !pool.is_out())?;
    Some(convert::pool(state.nodes.get(&node.config.node), pool))
}

/// Refuses a device that this node uses. Returns its disk if it is configured but has no pool.
async fn check_unused(pools: &Pools, path: &Path) -> Result<Option<Arc<Disk>>, RequestError> {
    let Some(disk) = pools.disks.first_at(path).await else { return Ok(None) };
    let known = disk.path();
    if pools.disks.pools().iter().all(|pool| pool.path != known) {
        return Ok(Some(disk));
    }
    let node = pools.node.config.name.clone();
    let path = path.to_owned();
    if disk.open_pool().is_some() {
        Err(RequestError::AlreadyAPool { path, node, known })
    } else {
        Err(RequestError::InPlaceOfFailedPool { path, node, known })
    }
}

/// Returns the id of the pool that is at `path` afterwards.
async fn format_if_blank(pools: &Pools, path: &Path) -> Result<PoolId, DiskError> {
    if let Some(id) = pools.storage.existing_pool(path).await? {
        return Ok(id);
    }
    let id = PoolId(runtime::new_uuid());
    pools.storage.format(path, id).await?;
    Ok(id)
}

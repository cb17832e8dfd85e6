//! Removes an empty pool from this node, and erases its disk.

use super::disks::Disk;
use super::error::RequestError;
use super::orphans;
use super::part::{COMMAND_TIMEOUT, Pools};
use crate::node::Node;
use client::api::RemovePoolResponse;
use metadata::{Command, Location, PoolInfo};
use runtime::timeout;
use std::sync::Arc;
use types::PoolId;

/// The current record of the pool `id`, on whichever node it is.
pub(crate) async fn find(node: &Node, id: &str) -> Result<(Location, PoolInfo), RequestError> {
    let id: PoolId = id.parse().map_err(|_| RequestError::Invalid {
        field: "pool_id",
        value: id.to_owned(),
        accepted: "a UUID",
    })?;
    node.proposer.catch_up(COMMAND_TIMEOUT).await?;
    let state = node.meta.state();
    let found = state.pools().find(|(_, pool)| pool.id == id);
    let (owner, pool) = found.ok_or(RequestError::UnknownPool(id))?;
    Ok((owner.location(pool), pool.clone()))
}

/// Serves `holdfast pool remove`. It must not be cancelled.
pub(crate) async fn remove(
    pools: Arc<Pools>,
    id: String,
) -> Result<RemovePoolResponse, RequestError> {
    let node = &pools.node;
    let change = pools.changes.lock().await;
    let (at, pool) = find(node, &id).await?;
    if at.node != node.config.node {
        let accepted = "a pool of the node that receives the call";
        return Err(RequestError::Invalid { field: "pool_id", value: id, accepted });
    }
    node.meta.state().check_pool_removal(at)?;
    let open = pools.disks.of(pool.id);
    if let Some(disk) = &open
        && !orphans::confirmed(node, disk).await?.is_empty()
    {
        return Err(RequestError::HoldsOrphans { path: pool.path });
    }
    drop_record(&pools, pool.id, disk_for(&pools, pool.id)).await?;
    drop(change);

    let Some(path) = open.map(|disk| disk.config.path.clone()) else {
        return Ok(RemovePoolResponse { erased: false });
    };
    let erase = pools.storage.erase(&path, pool.id);
    let erased = matches!(timeout(COMMAND_TIMEOUT, erase).await, Ok(Ok(true)));
    Ok(RemovePoolResponse { erased })
}

/// The disk that has `pool` open, or that stands for it while it is closed.
fn disk_for(pools: &Pools, pool: PoolId) -> Option<Arc<Disk>> {
    let mut entries = pools.disks.entries().into_iter();
    entries.find(|entry| entry.pool.as_ref().is_some_and(|info| info.id == pool))?.disk
}

/// Drops the record of an empty pool, and stops serving its disk. The caller holds
/// [`Pools::changes`].
pub(super) async fn drop_record(
    pools: &Pools,
    pool: PoolId,
    disk: Option<Arc<Disk>>,
) -> Result<(), RequestError> {
    let node = &pools.node;
    let at = node.location(pool);
    let mut applied = node.meta.watch();
    node.proposer.propose(Command::RemovePool { at }, COMMAND_TIMEOUT).await?;
    pools.disks.mark_removed(pool);
    let dropped = applied.wait_for(|_| node.meta.state().pool(at).is_none());
    if !matches!(timeout(COMMAND_TIMEOUT, dropped).await, Ok(Ok(_))) {
        pools.disks.unmark_removed(pool);
        return Err(RequestError::RemovalNotRecorded);
    }
    if let Some(disk) = disk {
        pools.disks.release(&disk).await;
    }
    Ok(())
}

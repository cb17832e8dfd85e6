//! Keeps the catalog in each pool current (R30). [`policy::catalog`] decides its content.

use super::disks::Disk;
use super::part::Pools;
use crate::node::Node;
use crate::status::data_status;
use client::api::SyncCatalogRequest;
use core::time::Duration;
use metadata::{Catalog, Location, PoolInfo, Position, State, UnsupportedVersion, Versions};
use policy::catalog::{Update, amend, update};
use runtime::{Instant, JoinSet, sleep, timeout};
use std::sync::Arc;
use store::{Admin, ReplicaInfo};
use tonic::Status;
use types::{PoolId, VolumeId};

/// The changes within this time share one write, which keeps it out of the way of a failover.
const BATCH_INTERVAL: Duration = Duration::from_millis(300);
/// Interval of a complete pass, which retries a failed write and follows the pool's contents.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The catalog is rewritten once in this many log entries, which bounds its amendments.
const REWRITE_ENTRIES: u64 = 2048;
/// How long a pool may take to catch up with a change that a caller waits for.
const SYNC_TIMEOUT: Duration = Duration::from_secs(3);

/// Writes the catalog whenever its content changes, forever.
pub(super) async fn run(node: &Arc<Node>, disk: &Arc<Disk>) {
    let mut applied = node.meta.watch();
    let mut last_error = None;
    let mut recheck = Instant::now();
    loop {
        applied.borrow_and_update();
        let begun = Instant::now();
        let stored = refresh(node, disk, begun >= recheck).await;
        if begun >= recheck {
            recheck = Instant::now() + RECHECK_INTERVAL.max(node.scan_interval());
        }
        let error = stored.err().map(|status| status.message().to_owned());
        if error.is_some() && error != last_error {
            tracing::info!(node = %node.config.node, pool = disk.path(), error, "the pool's catalog is not updated yet");
        }
        last_error = error;
        if let Ok(Err(_)) = timeout(RECHECK_INTERVAL, applied.changed()).await {
            return;
        }
        sleep(BATCH_INTERVAL).await;
    }
}

/// The pool's catalog, which is empty if it has none, and its replicas.
///
/// # Errors
/// UNAVAILABLE if the pool is not open, or has the catalog of an unsupported cluster version.
pub(super) async fn read(disk: &Disk) -> Result<(Catalog, Vec<ReplicaInfo>), Status> {
    let unreadable = |error| data_status("listing the pool", &error);
    let bytes = disk.data.catalog().await.map_err(unreadable)?;
    Versions::OF_CATALOGS
        .check_encoded(&bytes)
        .map_err(|error| Status::unavailable(error.to_string()))?;
    let present = disk.data.replicas().await.map_err(unreadable)?;
    Ok((Catalog::decode(&bytes).unwrap_or_default(), present))
}

/// Each open pool with its catalog and its replicas.
pub(crate) async fn read_all(pools: &Pools) -> Vec<(PoolInfo, Catalog, Vec<ReplicaInfo>)> {
    let mut contents = Vec::new();
    for pool in pools.disks.pools() {
        if let Some(disk) = pools.disks.of(pool.id)
            && let Ok((catalog, present)) = read(&disk).await
        {
            contents.push((pool, catalog, present));
        }
    }
    contents
}

/// Fails if a catalog is of a cluster version that this release does not support. A node that was
/// reinstalled or restored from an image has only its pools to tell it.
pub(crate) async fn check_versions(pools: &Pools) -> Result<(), UnsupportedVersion> {
    for disk in pools.disks.all() {
        Versions::OF_CATALOGS.check_encoded(&disk.data.catalog().await.unwrap_or_default())?;
    }
    Ok(())
}

/// The catalogs of the open pools.
pub(crate) async fn all(pools: &Pools) -> Vec<Catalog> {
    let mut catalogs = Vec::new();
    for disk in pools.disks.all() {
        if let Ok((catalog, _)) = read(&disk).await {
            catalogs.push(catalog);
        }
    }
    catalogs
}

/// The most recent catalog of this node; `None` if no pool is open.
pub(crate) async fn newest(pools: &Pools) -> Option<Catalog> {
    all(pools).await.into_iter().max_by_key(|catalog| catalog.applied)
}

/// Returns once the catalog durably reflects the state that this node has applied.
///
/// # Errors
/// UNAVAILABLE if the pool cannot be written, or must not be described from this state.
pub(super) async fn store(node: &Arc<Node>, disk: &Arc<Disk>) -> Result<(), Status> {
    refresh(node, disk, false).await
}

/// Like [`store`], and also reflects the orphans that the pool has now.
pub(super) async fn store_all(node: &Arc<Node>, disk: &Arc<Disk>) -> Result<(), Status> {
    refresh(node, disk, true).await
}

async fn refresh(node: &Arc<Node>, disk: &Arc<Disk>, complete: bool) -> Result<(), Status> {
    let node = Arc::clone(node);
    let disk = Arc::clone(disk);
    // Spawned, so that a cancelled call does not release the lock while its write is in flight.
    let written = runtime::spawn(async move {
        let mut known = disk.catalog.lock().await;
        let pool = disk.open_pool().ok_or_else(|| Status::unavailable("the pool is closed"))?;
        let opened = (pool, disk.view().boot);
        let at = node.location(pool);
        let mut amended = None;
        if let Some((_, catalog)) = known.take().filter(|(of, _)| *of == opened) {
            amended = append(&node.meta.state(), &disk, at, catalog).await;
        }
        let catalog = match amended {
            Some(catalog) if !complete => catalog,
            _ => rewrite(&node, &disk, at).await?,
        };
        *known = Some((opened, catalog));
        Ok(())
    });
    written.await.unwrap_or_else(|_| Err(Status::unavailable("the daemon is stopping")))
}

/// Appends what has changed since `catalog`. `None` if it has to be rewritten.
async fn append(state: &State, disk: &Disk, at: Location, mut catalog: Catalog) -> Option<Catalog> {
    if state.applied / REWRITE_ENTRIES != catalog.applied / REWRITE_ENTRIES {
        return None;
    }
    if state.applied != catalog.applied {
        let amendment = amend(state, at, &catalog)?;
        disk.data
            .admin(Admin::AppendCatalog { bytes: metadata::encode(&amendment).ok()? })
            .await
            .ok()?;
        catalog.applied = amendment.applied;
        catalog
            .volumes
            .extend(amendment.entries.into_iter().map(|entry| (entry.volume.volume, entry)));
    }
    Some(catalog)
}

async fn rewrite(node: &Node, disk: &Disk, at: Location) -> Result<Catalog, Status> {
    let (stored, present) = read(disk).await?;
    let state = node.meta.state();
    match update(&state, at, Some(&stored), &present) {
        Update::Current => Ok(stored),
        Update::Wait => {
            // The log may have turned out to be of another history since the pool was opened.
            node.meta.expect(&stored.position()).await;
            Err(Status::unavailable(format!("node {} has not caught up with the cluster", at.node)))
        }
        Update::Write(catalog) => write(disk, &catalog).await.map(|()| catalog),
    }
}

async fn write(disk: &Disk, catalog: &Catalog) -> Result<(), Status> {
    let bytes = metadata::encode(catalog).map_err(|e| Status::internal(e.to_string()))?;
    let done = disk.data.admin(Admin::SetCatalog { bytes }).await;
    done.map_err(|error| data_status("writing the pool's catalog", &error))
}

/// Lets the catalogs at the positions `from` follow a cluster that is at `to`, because a quorum was
/// rolled back and has moved on since. What only a catalog knows is kept for the orphans.
///
/// # Errors
/// UNAVAILABLE if a pool cannot be written, or if `to` lacks entries of any other catalog.
pub(crate) async fn rewind(pools: &Pools, from: &[Position], to: &Position) -> Result<(), Status> {
    for disk in pools.disks.all() {
        // A write to a hung disk keeps its lock, so that is taken only where it is needed.
        if read(&disk).await.is_ok_and(|(catalog, _)| !to.includes(&catalog.position())) {
            let mut known = disk.catalog.lock().await;
            *known = None;
            let (catalog, _) = read(&disk).await?;
            if !from.contains(&catalog.position()) {
                let message = format!("the pool {} is newer than the leader's log", disk.path());
                return Err(Status::unavailable(message));
            }
            let Position { applied, timeline } = to.clone();
            write(&disk, &Catalog { applied, timeline, ..catalog }).await?;
        }
    }
    Ok(())
}

/// Like [`store`], after this node has applied the Raft index `applied`.
pub(crate) async fn store_at(pools: &Pools, pool: PoolId, applied: u64) -> Result<(), Status> {
    let node = &pools.node;
    let disk = pools.disks.of(pool).ok_or_else(|| Status::unavailable("the pool is closed"))?;
    let stored = timeout(SYNC_TIMEOUT, async {
        node.meta.wait_applied(applied).await.map_err(|e| Status::unavailable(e.to_string()))?;
        store(node, &disk).await
    });
    stored
        .await
        .unwrap_or_else(|_| Err(Status::unavailable("writing the pool's catalog timed out")))
}

/// Waits until the pools with the in-sync replicas of `volume` have all that this node knows about
/// it. A pool that does not answer in time catches up by itself.
///
/// # Errors
/// UNAVAILABLE if pools were asked and none confirmed.
pub(crate) async fn sync_pools_of(pools: &Arc<Pools>, volume: VolumeId) -> Result<(), Status> {
    let state = pools.node.meta.state();
    let Some(record) = state.volumes.get(&volume) else { return Ok(()) };
    let mut calls = JoinSet::new();
    let in_sync = record.isr.iter().filter_map(|id| record.replicas.get(id));
    for replica in in_sync.filter(|replica| !state.is_unavailable(replica)) {
        let at = replica.node;
        let pool = replica.pool;
        let pools = Arc::clone(pools);
        let applied = state.applied;
        calls.spawn(async move {
            if at == pools.node.config.node {
                return store_at(&pools, pool, applied).await;
            }
            let request = SyncCatalogRequest { applied, pool_id: pool.to_string() };
            let done = pools.node.peer(at, SYNC_TIMEOUT)?.sync_catalog(request).await;
            done.map_err(|error| Status::unavailable(format!("node {at}: {error}")))
        });
    }
    let mut confirmed = false;
    let mut last_error = None;
    while let Some(ended) = calls.join_next().await {
        match ended {
            Ok(Ok(())) => confirmed = true,
            Ok(Err(error)) => last_error = Some(error),
            Err(error) => last_error = Some(Status::internal(error.to_string())),
        }
    }
    match last_error {
        Some(error) if !confirmed => Err(error),
        _ => Ok(()),
    }
}

//! Keeps the catalog in each pool current (R30). [`policy::catalog`] decides its content.

use super::disks::{Disk, WrittenCatalog};
use super::error::CatalogError;
use super::part::Pools;
use crate::node::Node;
use client::api::SyncCatalogRequest;
use core::time::Duration;
use data::DataError;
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

/// What is in a pool.
#[derive(Default)]
pub(crate) struct Contents {
    /// Empty if the pool has none.
    pub(crate) catalog: Catalog,
    pub(crate) replicas: Vec<ReplicaInfo>,
}

/// What a refresh of the catalog takes into account.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scope {
    /// The changes of the state. They are appended if possible.
    Changes,
    /// Also the replicas that the pool has now, for which it is listed.
    Complete,
}

/// Writes the catalog whenever its content changes, forever.
pub(super) async fn run(node: &Arc<Node>, disk: &Arc<Disk>) {
    let mut applied = node.meta.watch();
    let mut last_error = None;
    let mut recheck = Instant::now();
    loop {
        applied.borrow_and_update();
        let scope = if Instant::now() >= recheck { Scope::Complete } else { Scope::Changes };
        let stored = refresh(node, disk, scope).await;
        if scope == Scope::Complete {
            recheck = Instant::now() + RECHECK_INTERVAL.max(node.scan_interval());
        }
        let error = stored.err().map(|error| error.to_string());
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

/// Lists a pool. Fails if it is not open, or has the catalog of an unsupported cluster version.
pub(super) async fn read(disk: &Disk) -> Result<Contents, CatalogError> {
    let bytes = disk.data.catalog().await.map_err(unreadable)?;
    Versions::OF_CATALOGS.check_encoded(&bytes)?;
    let replicas = disk.data.replicas().await.map_err(unreadable)?;
    Ok(Contents { catalog: Catalog::decode(&bytes).unwrap_or_default(), replicas })
}

fn unreadable(source: DataError) -> CatalogError {
    CatalogError::Data { doing: "listing the pool", source }
}

/// Each open pool with its contents.
pub(crate) async fn read_all(pools: &Pools) -> Vec<(PoolInfo, Contents)> {
    let mut all = Vec::new();
    for pool in pools.disks.pools() {
        if let Some(disk) = pools.disks.of(pool.id)
            && let Ok(contents) = read(&disk).await
        {
            all.push((pool, contents));
        }
    }
    all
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
        if let Ok(contents) = read(&disk).await {
            catalogs.push(contents.catalog);
        }
    }
    catalogs
}

/// The most recent catalog of this node; `None` if no pool is open.
pub(crate) async fn newest(pools: &Pools) -> Option<Catalog> {
    all(pools).await.into_iter().max_by_key(|catalog| catalog.applied)
}

/// Returns once the catalog durably reflects the state that this node has applied.
pub(super) async fn store(node: &Arc<Node>, disk: &Arc<Disk>) -> Result<(), CatalogError> {
    refresh(node, disk, Scope::Changes).await
}

/// Like [`store`], and also reflects the orphans that the pool has now.
pub(super) async fn store_all(node: &Arc<Node>, disk: &Arc<Disk>) -> Result<(), CatalogError> {
    refresh(node, disk, Scope::Complete).await
}

async fn refresh(node: &Arc<Node>, disk: &Arc<Disk>, scope: Scope) -> Result<(), CatalogError> {
    let node = Arc::clone(node);
    let disk = Arc::clone(disk);
    // Spawned, so that a cancelled call does not release the lock while its write is in flight.
    let written = runtime::spawn(async move { lock_and_refresh(&node, &disk, scope).await });
    written.await.unwrap_or(Err(CatalogError::Stopping))
}

async fn lock_and_refresh(node: &Node, disk: &Disk, scope: Scope) -> Result<(), CatalogError> {
    let mut known = disk.catalog.lock().await;
    let pool = disk.open_pool().ok_or(CatalogError::Closed)?;
    let boot = disk.view().boot;
    let at = node.location(pool);
    let mut amended = None;
    // Taken, so that after a failed write the next refresh reads the catalog from the pool.
    if let Some(written) = known.take()
        && written.pool == pool
        && written.boot == boot
    {
        amended = append(&node.meta.state(), disk, at, written.catalog).await;
    }
    let catalog = match amended {
        Some(catalog) if scope == Scope::Changes => catalog,
        _ => rewrite(node, disk, at).await?,
    };
    *known = Some(WrittenCatalog { pool, boot, catalog });
    Ok(())
}

/// Appends what has changed since `catalog`. `None` if it has to be rewritten.
async fn append(state: &State, disk: &Disk, at: Location, mut catalog: Catalog) -> Option<Catalog> {
    if state.applied / REWRITE_ENTRIES != catalog.applied / REWRITE_ENTRIES {
        return None;
    }
    if state.applied != catalog.applied {
        let amendment = amend(state, at, &catalog)?;
        let bytes = metadata::encode(&amendment).ok()?;
        disk.data.admin(Admin::AppendCatalog { bytes }).await.ok()?;
        catalog.applied = amendment.applied;
        for entry in amendment.entries {
            catalog.volumes.insert(entry.volume.volume, entry);
        }
    }
    Some(catalog)
}

async fn rewrite(node: &Node, disk: &Disk, at: Location) -> Result<Catalog, CatalogError> {
    let Contents { catalog: stored, replicas } = read(disk).await?;
    let state = node.meta.state();
    match update(&state, at, Some(&stored), &replicas) {
        Update::Current => Ok(stored),
        Update::Wait => {
            // The log may have turned out to be of another history since the pool was opened.
            node.meta.expect(&stored.position()).await;
            Err(CatalogError::NodeIsBehind(at.node))
        }
        Update::Write(catalog) => write(disk, &catalog).await.map(|()| catalog),
    }
}

async fn write(disk: &Disk, catalog: &Catalog) -> Result<(), CatalogError> {
    let bytes = metadata::encode(catalog)?;
    let done = disk.data.admin(Admin::SetCatalog { bytes }).await;
    done.map_err(|source| CatalogError::Data { doing: "writing the pool's catalog", source })
}

/// Lets the catalogs at the positions `from` follow a cluster that is at `to`, because a quorum was
/// rolled back and has moved on since. What only a catalog knows is kept for the orphans.
///
/// # Errors
/// [`CatalogError::NewerThanLeader`] if `to` lacks entries of a catalog that is not at one of `from`. After
/// any error, the catalogs of other pools may have been rewound already.
pub(crate) async fn rewind(
    pools: &Pools,
    from: &[Position],
    to: &Position,
) -> Result<(), CatalogError> {
    for disk in pools.disks.all() {
        // A write to a hung disk keeps its lock, so that is taken only where it is needed.
        if read(&disk).await.is_ok_and(|found| !to.includes(&found.catalog.position())) {
            let mut known = disk.catalog.lock().await;
            *known = None;
            let catalog = read(&disk).await?.catalog;
            if !from.contains(&catalog.position()) {
                return Err(CatalogError::NewerThanLeader { path: disk.path() });
            }
            let Position { applied, timeline } = to.clone();
            write(&disk, &Catalog { applied, timeline, ..catalog }).await?;
        }
    }
    Ok(())
}

/// Like [`store`], after this node has applied the Raft index `applied`.
pub(crate) async fn store_at(
    pools: &Pools,
    pool: PoolId,
    applied: u64,
) -> Result<(), CatalogError> {
    let node = &pools.node;
    let disk = pools.disks.of(pool).ok_or(CatalogError::Closed)?;
    let stored = timeout(SYNC_TIMEOUT, async {
        node.meta.wait_applied(applied).await?;
        store(node, &disk).await
    });
    stored.await.unwrap_or(Err(CatalogError::TimedOut))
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
        calls.spawn(sync_pool(Arc::clone(pools), replica.location(), state.applied));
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

/// Has the node of the pool `at`, which may be this one, call [`store_at`].
async fn sync_pool(pools: Arc<Pools>, at: Location, applied: u64) -> Result<(), Status> {
    let Location { node, pool } = at;
    if node == pools.node.config.node {
        return Ok(store_at(&pools, pool, applied).await?);
    }
    let request = SyncCatalogRequest { applied, pool_id: pool.to_string() };
    let done = pools.node.peer(node, SYNC_TIMEOUT)?.sync_catalog(request).await;
    done.map_err(|error| Status::unavailable(format!("node {node}: {error}")))
}

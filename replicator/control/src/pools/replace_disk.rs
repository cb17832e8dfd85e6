//! Puts a blank disk in the place of a dead one (docs/internals/decisions/outages.md).
//!
//! The disk is formatted first, so that an unusable one changes nothing in the metadata. The new
//! pool's id shows which pool it replaces, so that an interrupted call can be repeated.

use super::disks::{Disk, DiskError};
use super::error::RequestError;
use super::part::{COMMAND_TIMEOUT, Pools};
use crate::node::Node;
use client::api::{PoolState, ReplaceDiskRequest, ReplaceDiskResponse};
use metadata::{Command, Lifecycle, Replica, ReplicaState, Volume};
use std::sync::Arc;
use store::Admin;
use types::PoolId;

/// Serves `holdfast node replace-disk`. It must not be cancelled.
pub(crate) async fn replace_disk(
    pools: Arc<Pools>,
    request: ReplaceDiskRequest,
) -> Result<ReplaceDiskResponse, RequestError> {
    let node = &pools.node;
    let ReplaceDiskRequest { device, dry_run } = request;
    let disk = choose(&pools, &device).await?;
    let _device = disk.device.lock().await;
    node.proposer.catch_up(COMMAND_TIMEOUT).await?;
    let old = check_blank(&pools, &disk).await?;
    let response = consequences(node, &disk, old);
    if dry_run {
        return Ok(response);
    }
    let new = format_replacement(&pools, &disk, old).await?;
    node.proposer
        .propose(Command::ReplacePool { node: node.config.node, old, new }, COMMAND_TIMEOUT)
        .await?;
    pools.disks.mark_removed(old);
    // A failure shows in the state of the disk, and is retried.
    let _ = pools.disks.attempt(&disk).await;
    Ok(response)
}

/// Formats the disk as the successor of `old`, unless an earlier call has. Returns the new pool's id.
async fn format_replacement(pools: &Pools, disk: &Disk, old: PoolId) -> Result<PoolId, DiskError> {
    let path = &disk.config.path;
    if let Some(new) = pools.storage.existing_pool(path).await?
        && new.replaces(old)
    {
        return Ok(new);
    }
    let new = old.replacement(runtime::new_uuid());
    pools.storage.format(path, new).await?;
    Ok(new)
}

/// The disk at `device`, or without one the only disk that can be meant.
async fn choose(pools: &Pools, device: &str) -> Result<Arc<Disk>, RequestError> {
    let all = pools.disks.all();
    let meant: Vec<_> = match device {
        "" => all
            .iter()
            .filter(|disk| all.len() == 1 || disk.open_pool().is_none())
            .cloned()
            .collect(),
        path => pools.disks.first_at(path.as_ref()).await.into_iter().collect(),
    };
    if let [disk] = meant.as_slice() {
        return Ok(Arc::clone(disk));
    }
    let node = pools.node.config.name.clone();
    if all.is_empty() {
        return Err(RequestError::NoDisks { node });
    }
    Err(RequestError::DiskNotNamed { node, paths: all.iter().map(|disk| disk.path()).collect() })
}

/// Looks at the device as it is now. Returns the id of the old pool if the device is blank.
async fn check_blank(pools: &Pools, disk: &Arc<Disk>) -> Result<PoolId, RequestError> {
    if disk.data.admin(Admin::Probe).await.is_err() {
        // A failed probe closes the pool. Only an attempt to reopen it shows what is at the path now.
        let _ = disk.watch().wait_for(|view| view.closed.is_some()).await;
        let _ = pools.disks.attempt(disk).await;
    }
    let view = disk.view();
    let path = disk.path();
    let old = pools.disks.pools().into_iter().find(|pool| pool.path == path);
    let node = pools.node.config.name.clone();
    match (view.closed, old) {
        (Some(PoolState::Blank), Some(old)) => Ok(old.id),
        (Some(PoolState::Blank), None) => Err(RequestError::NothingToReplace { node, path }),
        (Some(_), _) => Err(RequestError::NotBlank { node, path, reason: view.error }),
        (None, _) => Err(RequestError::PoolWorks { node, path }),
    }
}

/// What becomes of each volume that has a replica in the old pool.
fn consequences(node: &Node, disk: &Disk, old: PoolId) -> ReplaceDiskResponse {
    let mut response = ReplaceDiskResponse { device: disk.path(), ..Default::default() };
    let state = node.meta.state();
    for (volume, here) in state.replicas_in(node.location(old)) {
        if here.state == ReplicaState::Deleting {
            continue;
        }
        let survivors = survivors(volume, here.pool);
        match volume.lifecycle {
            Lifecycle::Deleting | Lifecycle::Creating => {}
            Lifecycle::SnapshotsOnly => {
                for snapshot in state.snapshots_of(volume.volume) {
                    let is_only_here = snapshot.replicas.iter().eq([&here.replica]);
                    if snapshot.is_visible() && is_only_here {
                        response.lost.push(format!("snapshot {}", snapshot.name));
                    }
                }
            }
            Lifecycle::Populating | Lifecycle::Live => {
                let label = volume.label().to_owned();
                if survivors.is_empty() {
                    response.lost.push(label);
                } else if survivors.iter().any(|replica| is_in_sync(volume, replica)) {
                    response.rebuilt.push(label);
                } else {
                    response.salvageable.push(label);
                }
            }
        }
    }
    response
}

/// The replicas of `volume` outside the `dead` pool. One that is still being created has no data to offer.
fn survivors(volume: &Volume, dead: PoolId) -> Vec<&Replica> {
    let replicas = volume.replicas.values();
    replicas.filter(|other| other.pool != dead && other.state != ReplicaState::Creating).collect()
}

fn is_in_sync(volume: &Volume, replica: &Replica) -> bool {
    replica.state == ReplicaState::Ready && volume.isr.contains(&replica.replica)
}

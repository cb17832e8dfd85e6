//! Puts a blank disk in the place of a dead one (docs/decisions/0052-disk-errors.md).
//!
//! The disk is formatted first, so that an unusable one changes nothing in the metadata. The new
//! pool's id shows which pool it replaces, so that an interrupted call can be repeated.

use super::disks::{Disk, DiskError};
use super::part::{COMMAND_TIMEOUT, Pools};
use crate::node::Node;
use client::api::{PoolState, ReplaceDiskRequest, ReplaceDiskResponse};
use metadata::{Command, Lifecycle, Replica, ReplicaState};
use std::sync::Arc;
use store::Admin;
use tonic::Status;
use types::PoolId;

/// Serves `holdfast node replace-disk`. It must not be cancelled.
pub(crate) async fn replace_disk(
    pools: Arc<Pools>,
    request: ReplaceDiskRequest,
) -> Result<ReplaceDiskResponse, Status> {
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
    pools.disks.set_removed(old, true);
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
async fn choose(pools: &Pools, device: &str) -> Result<Arc<Disk>, Status> {
    let name = &pools.node.config.name;
    let all = pools.disks.all();
    let meant: Vec<_> = match device {
        "" => all
            .iter()
            .filter(|disk| all.len() == 1 || disk.open_pool().is_none())
            .cloned()
            .collect(),
        path => pools.disks.first_at(path.as_ref()).await.into_iter().collect(),
    };
    let paths = all.iter().map(|disk| disk.path()).collect::<Vec<_>>().join(", ");
    if let [disk] = meant.as_slice() {
        return Ok(Arc::clone(disk));
    }
    let message = if all.is_empty() {
        format!("{name} has no pool; add one with `holdfast pool add`")
    } else {
        format!("name the disk of {name} that is to be replaced; accepted: {paths}")
    };
    Err(Status::failed_precondition(message))
}

/// Looks at the device as it is now. Returns the id of the old pool if the device is blank.
async fn check_blank(pools: &Pools, disk: &Arc<Disk>) -> Result<PoolId, Status> {
    if disk.data.admin(Admin::Probe).await.is_err() {
        let _ = disk.watch().wait_for(|view| view.closed.is_some()).await;
        let _ = pools.disks.attempt(disk).await;
    }
    let view = disk.view();
    let name = &pools.node.config.name;
    let path = disk.path();
    let old = pools.disks.pools().into_iter().find(|pool| pool.path == path);
    Err(Status::failed_precondition(match (view.closed, old) {
        (Some(PoolState::Blank), Some(old)) => return Ok(old.id),
        (Some(PoolState::Blank), None) => {
            format!("{path} replaces no pool; run `holdfast pool add {name} {path}`")
        }
        (None, _) => format!(
            "the pool of {name} works, so nothing was changed; to replace a working disk, run \
             `holdfast pool drain {name} {path}` and then put in the blank one"
        ),
        _ => format!(
            "{name} has no blank disk at {path}, so nothing was changed: {}; put a blank disk or \
             a file of zeros there",
            view.error
        ),
    }))
}

/// What becomes of each volume that has a replica in the old pool.
fn consequences(node: &Node, disk: &Disk, old: PoolId) -> ReplaceDiskResponse {
    let mut response = ReplaceDiskResponse { device: disk.path(), ..Default::default() };
    let state = node.meta.state();
    for (volume, here) in state.replicas_in(node.location(old)) {
        if here.state == ReplicaState::Deleting {
            continue;
        }
        // A replica that is still being created has no data to offer.
        let survives = |replica: &&Replica| {
            replica.pool != here.pool && replica.state != ReplicaState::Creating
        };
        let mut others = volume.replicas.values().filter(survives).peekable();
        let in_sync = |replica: &Replica| {
            replica.state == ReplicaState::Ready && volume.isr.contains(&replica.replica)
        };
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
            _ if others.peek().is_none() => response.lost.push(volume.label().to_owned()),
            _ if others.any(in_sync) => response.rebuilt.push(volume.label().to_owned()),
            _ => response.salvageable.push(volume.label().to_owned()),
        }
    }
    response
}

//! Puts a blank disk in the place of this node's dead one (docs/decisions/0052-disk-errors.md).
//!
//! The disk is formatted first, so that an unusable one changes nothing in the metadata. The new
//! pool's id shows which pool it replaces, so that an interrupted call can be repeated.

use crate::control::node::Node;
use crate::control::reopen;
use client::api::{PoolState, ReplaceDiskResponse};
use core::time::Duration;
use metadata::{Command, Lifecycle, Replica, ReplicaState};
use std::path::Path;
use std::sync::Arc;
use store::Admin;
use tonic::Status;
use types::PoolId;
use uuid::Uuid;

const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) async fn run(node: Arc<Node>, dry_run: bool) -> Result<ReplaceDiskResponse, Status> {
    let path = node.config.pool.clone().ok_or_else(|| {
        let name = &node.config.name;
        Status::failed_precondition(format!("{name} has no pool; configure one and restart it"))
    })?;
    let _device = node.disk.lock().await;
    node.proposer.catch_up(COMMAND_TIMEOUT).await?;
    let old = check_blank(&node, &path).await?;
    let response = consequences(&node, &path);
    if dry_run {
        return Ok(response);
    }
    let cluster = node.config.cluster;
    let format = move || match data::existing_pool(&path, cluster)? {
        Some(new) if new.replaces(old) => Ok(new),
        _ => {
            let new = old.replacement(Uuid::new_v4());
            data::init_pool(&path, cluster, new, false).map(|()| new)
        }
    };
    let new = tokio::task::spawn_blocking(format)
        .await
        .map_err(|error| Status::internal(error.to_string()))?
        .map_err(|error| Status::failed_precondition(error.to_string()))?;
    node.proposer
        .propose(Command::ReplacePool { node: node.config.node, old, new }, COMMAND_TIMEOUT)
        .await?;
    reopen::attempt(&node).await;
    Ok(response)
}

/// Looks at the device as it is now. Returns the id of the old pool if the device is blank.
async fn check_blank(node: &Node, path: &Path) -> Result<PoolId, Status> {
    if node.data.admin(Admin::Probe).await.is_err() {
        let _ = node.disk.watch().wait_for(|view| view.closed.is_some()).await;
        reopen::attempt(node).await;
    }
    let (view, name, path) = (node.disk.view(), &node.config.name, path.display());
    Err(Status::failed_precondition(match (view.closed, node.pool()) {
        (Some(PoolState::Blank), Some(old)) => return Ok(old.id),
        (None, _) => format!(
            "the pool of {name} works, so nothing was changed; to replace a working disk, run \
             `holdfast node drain {name}` and then put in the blank one"
        ),
        _ => format!(
            "{name} has no blank disk at {path}, so nothing was changed: {}; put a blank disk or \
             a file of zeros there",
            view.error
        ),
    }))
}

/// What becomes of each volume that has a replica in the old pool.
fn consequences(node: &Node, path: &Path) -> ReplaceDiskResponse {
    let mut response =
        ReplaceDiskResponse { device: path.display().to_string(), ..Default::default() };
    let state = node.meta.state();
    for (volume, here) in state.replicas_on(node.config.node) {
        let other = |r: &&Replica| r.node != here.node && r.state != ReplicaState::Creating;
        let mut others = volume.replicas.values().filter(other).peekable();
        let in_sync =
            |r: &Replica| r.state == ReplicaState::Ready && volume.isr.contains(&r.replica);
        match volume.lifecycle {
            _ if here.state == ReplicaState::Deleting => {}
            Lifecycle::Deleting | Lifecycle::Creating => {}
            Lifecycle::SnapshotsOnly => {
                let last = state
                    .snapshots_of(volume.volume)
                    .filter(|s| s.is_visible() && s.replicas.iter().eq([&here.replica]));
                response.lost.extend(last.map(|snapshot| format!("snapshot {}", snapshot.name)));
            }
            _ if others.peek().is_none() => response.lost.push(volume.name.clone()),
            _ if others.any(in_sync) => response.rebuilt.push(volume.name.clone()),
            _ => response.salvageable.push(volume.name.clone()),
        }
    }
    response
}

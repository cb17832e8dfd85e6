//! The leader's side of taking a snapshot (R26). Each attempt has one id, one engine and one
//! outcome in Raft.
//!
//! Raft decides how an attempt ends: the engine's node proposes that the snapshot was taken, the
//! leader may propose to abort it, and the first in the log wins. The replicas' nodes remove what
//! an aborted attempt left behind ([`policy::pool`]).

use super::attach;
use super::heartbeat_table::SnapshotGuard;
use super::node::{Node, peer};
use super::status::CommandError;
use core::time::Duration;
use futures::future::join_all;
use metadata::{Attachment, ClusterVersion, Command, Done, Refused, State, Volume};
use policy::snapshot::snapshot_node;
use std::sync::Arc;
use tonic::{Code, Status};
use types::{ErrorCode, GroupSnapshotId, NodeId, SnapshotId, VolumeId};
use uuid::Uuid;

/// How long one command may take.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node may take for a snapshot, including starting an engine.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);
/// Deadline of a revert or offline rebuild request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A user-visible snapshot, or a hidden one for a clone, an export or a group.
pub(super) enum Visibility<'a> {
    Named(&'a str),
    Hidden,
}

/// Fails with RESOURCE_EXHAUSTED if a new snapshot of `volume` would take a slot that is kept for backups.
pub(super) fn check_slots(node: &Node, state: &State, volume: VolumeId) -> Result<(), Status> {
    let short = node.heartbeats.with_targets(state, |targets| {
        let at = targets.short_of_snapshot_slots(state.volumes.get(&volume)?)?;
        Some(state.nodes.get(&at.node)?.label(at.pool))
    });
    let Some(pool) = short else { return Ok(()) };
    Err(Status::resource_exhausted(ErrorCode::PoolFull.tag(format!(
        "the pool of {pool} has so many snapshots that it takes only those of backups; delete some"
    ))))
}

/// Takes a snapshot, or finds the ready one of that name. While the guard lives, the snapshot is
/// not garbage-collected as unreferenced.
pub(super) async fn take<'n>(
    node: &'n Arc<Node>,
    volume: VolumeId,
    wanted: &Visibility<'_>,
) -> Result<(SnapshotId, SnapshotGuard<'n>), Status> {
    let snapshot = SnapshotId(Uuid::new_v4());
    let own = node.heartbeats.own(snapshot);
    Ok((attempt(node, volume, snapshot, wanted, None).await?, own))
}

/// Takes snapshots of different `volumes` at one moment (docs/decisions/0081-group-snapshots.md).
/// They are hidden until all are ready, so after a failure any leader deletes them as unreferenced.
pub(super) async fn take_group(
    node: &Arc<Node>,
    name: &str,
    volumes: &[VolumeId],
) -> Result<GroupSnapshotId, Status> {
    let members: Vec<_> = volumes.iter().map(|_| SnapshotId(Uuid::new_v4())).collect();
    let _own: Vec<_> = members.iter().map(|member| node.heartbeats.own(*member)).collect();
    let barriers = &node.coordinator.begin(&members);
    let take = |(volume, snapshot): (VolumeId, SnapshotId)| async move {
        let here = Some(node.config.node);
        if let Err(status) = attempt(node, volume, snapshot, &Visibility::Hidden, here).await {
            barriers.fail(Status::new(
                status.code(),
                format!("{} (volume {volume})", status.message()),
            ));
        }
    };
    join_all(volumes.iter().copied().zip(members.clone()).map(take)).await;
    barriers.result()?;
    let group = GroupSnapshotId(Uuid::new_v4());
    node.proposer
        .propose(Command::CommitGroup { group, name: name.into(), members }, COMMAND_TIMEOUT)
        .await?;
    Ok(group)
}

/// Returns `snapshot` once it is ready, or the existing snapshot of the wanted name.
async fn attempt(
    node: &Arc<Node>,
    volume: VolumeId,
    snapshot: SnapshotId,
    wanted: &Visibility<'_>,
    coordinator: Option<NodeId>,
) -> Result<SnapshotId, Status> {
    let (name, hidden) = match wanted {
        Visibility::Named(name) => ((*name).to_owned(), false),
        Visibility::Hidden => (String::new(), true),
    };
    let create = Command::CreateSnapshot {
        snapshot,
        name,
        volume,
        created_unix_ms: hostio::clock::unix_ms(),
        hidden,
    };
    match node.proposer.propose(create, COMMAND_TIMEOUT).await? {
        Done::Snapshot { snapshot: found, existing: true } => return Ok(found),
        Done::Snapshot { existing: false, .. } => {}
        other => return Err(Status::internal(format!("unexpected outcome {other:?}"))),
    }
    let Err(status) = request_snapshot(node, volume, snapshot, coordinator).await else {
        return Ok(snapshot);
    };
    // The snapshot may have been taken although the response was lost. Raft has the outcome.
    match node.proposer.propose(Command::AbortSnapshot { snapshot }, COMMAND_TIMEOUT).await {
        Err(CommandError::Refused(Refused::SnapshotState { .. })) => Ok(snapshot),
        aborted => {
            tracing::warn!(node = %node.config.node, %volume, %snapshot, error = status.message(), ?aborted, "the snapshot was not taken");
            let code = match status.code() {
                Code::ResourceExhausted => Code::ResourceExhausted,
                _ => Code::Unavailable,
            };
            Err(Status::new(code, status.message()))
        }
    }
}

/// The node whose internal attachment is rebuilding a replica, if any. Its engine takes the snapshot, because
/// a new one would have to start the rebuild over. A node of release 0.3.0 would refuse that.
fn rebuilding_node(state: &State, volume: VolumeId) -> Option<NodeId> {
    let record = state.volumes.get(&volume).filter(|record| record.internal)?;
    let Attachment::Attached { node, .. } = record.attachment else { return None };
    let mut targets =
        record.replicas.values().filter(|replica| !record.isr.contains(&replica.replica));
    let is_rebuilding =
        !state.is_down(node) && targets.any(|replica| !state.is_unavailable(replica));
    (is_rebuilding && state.version >= ClusterVersion::INTEGRITY).then_some(node)
}

/// Sends one request, without retries, to the node that can take the snapshot.
async fn request_snapshot(
    node: &Arc<Node>,
    volume: VolumeId,
    snapshot: SnapshotId,
    coordinator: Option<NodeId>,
) -> Result<(), Status> {
    if rebuilding_node(&node.meta.state(), volume).is_none() {
        attach::reclaim(node, volume).await;
    }
    let state = node.meta.state();
    let record = state.volumes.get(&volume);
    if let Some(message) = record.and_then(|record| attached_node_is_down(&state, record)) {
        return Err(Status::unavailable(message));
    }
    let at = rebuilding_node(&state, volume).or_else(|| snapshot_node(&state, record?));
    let at = at.ok_or_else(|| {
        let found = record.map_or("absent", |record| record.attachment.as_str());
        Status::unavailable(ErrorCode::NoReplicaAvailable.tag(format!(
            "volume {volume} is {found}: no node with an in-sync replica can take a snapshot now"
        )))
    })?;
    if at == node.config.node {
        return attach::take_snapshot(node, volume, snapshot, coordinator).await;
    }
    let peer = peer(node, at, SNAPSHOT_TIMEOUT)?;
    peer.take_snapshot(&volume.to_string(), &snapshot.to_string(), coordinator.map(|id| id.0))
        .await
        .map_err(status)
}

/// The error for a snapshot of a volume whose user is on a node that is down. A snapshot does not
/// fence, because a scheduled backup must not turn a pause into a crash.
pub(super) fn attached_node_is_down(state: &State, volume: &Volume) -> Option<String> {
    let at =
        volume.attachment.attached_node().filter(|at| !volume.internal && state.is_down(*at))?;
    Some(ErrorCode::AttachedNodeDown.tag(format!(
        "volume {0} is attached to node {at}, which is down: wait for the node, or run \
         `holdfast volume detach {0} --force`",
        volume.name
    )))
}

/// Asks node `at` to revert `volume`.
pub(super) async fn request_revert(
    node: &Arc<Node>,
    volume: VolumeId,
    at: NodeId,
) -> Result<(), Status> {
    if at == node.config.node {
        return attach::revert(node, volume).await;
    }
    peer(node, at, REQUEST_TIMEOUT)?.finish_revert(&volume.to_string()).await.map_err(status)
}

/// Asks node `at` to start an offline rebuild of `volume`.
pub(super) async fn request_rebuild(
    node: &Arc<Node>,
    volume: VolumeId,
    at: NodeId,
) -> Result<(), Status> {
    if at == node.config.node {
        return attach::rebuild_offline(node, volume).await;
    }
    peer(node, at, REQUEST_TIMEOUT)?.rebuild_offline(&volume.to_string()).await.map_err(status)
}

fn status(error: client::Error) -> Status {
    Status::new(error.code(), error.to_string())
}

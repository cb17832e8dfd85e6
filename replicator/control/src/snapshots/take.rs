//! The leader's side of taking a snapshot (R26). Each attempt has one id, one engine and one
//! outcome in Raft.
//!
//! Raft decides how an attempt ends: the engine's node proposes that the snapshot was taken, the
//! leader may propose to abort it, and the first in the log wins. The replicas' nodes remove what
//! an aborted attempt left behind ([`policy::pool`]).

use super::barriers::Attempt;
use super::part::Snapshots;
use crate::attach;
use crate::reports::SnapshotProtection;
use crate::shares;
use crate::status::CommandError;
use core::time::Duration;
use futures::future::join_all;
use metadata::{Attachment, Command, Done, Refused, State, Volume};
use policy::snapshot::snapshot_node;
use tonic::{Code, Status};
use types::plant::{Bug, planted};
use types::{ErrorCode, GroupSnapshotId, NodeId, SnapshotId, VolumeId};

/// How long one command may take.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node may take for a snapshot, including starting an engine.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);

/// A user-visible snapshot, or a hidden one for a clone, an export or a group.
pub(crate) enum Visibility<'a> {
    Named(&'a str),
    Hidden,
}

/// Fails with RESOURCE_EXHAUSTED if a new snapshot of `volume` would take a slot that is kept for backups.
pub(crate) fn check_slots(
    snapshots: &Snapshots,
    state: &State,
    volume: VolumeId,
) -> Result<(), Status> {
    let short = snapshots.heartbeats.with_targets(state, |targets| {
        let at = targets.short_of_snapshot_slots(state.volumes.get(&volume)?)?;
        Some(state.nodes.get(&at.node)?.label(at.pool))
    });
    let Some(pool) = short else { return Ok(()) };
    Err(Status::resource_exhausted(ErrorCode::PoolFull.tag(format!(
        "the pool of {pool} has so many snapshots that it takes only those of backups; delete some"
    ))))
}

/// Takes a snapshot, or finds the ready one of that name. While the protection lives, the snapshot is
/// not garbage-collected as unreferenced.
pub(crate) async fn take<'s>(
    snapshots: &'s Snapshots,
    volume: VolumeId,
    wanted: &Visibility<'_>,
) -> Result<(SnapshotId, SnapshotProtection<'s>), Status> {
    let snapshot = SnapshotId(runtime::new_uuid());
    let protection = snapshots.heartbeats.protect(snapshot);
    Ok((attempt(snapshots, volume, snapshot, wanted, None).await?, protection))
}

/// Takes snapshots of different `volumes` at one moment (docs/internals/decisions/snapshots.md).
/// They are hidden until all are ready, so after a failure any leader deletes them as unreferenced.
pub(crate) async fn take_group(
    snapshots: &Snapshots,
    name: &str,
    volumes: &[VolumeId],
) -> Result<GroupSnapshotId, Status> {
    let members: Vec<_> = volumes.iter().map(|_| SnapshotId(runtime::new_uuid())).collect();
    let _protections: Vec<_> =
        members.iter().map(|member| snapshots.heartbeats.protect(*member)).collect();
    let barriers = &snapshots.coordinator.begin(&members);
    let here = snapshots.node.config.node;
    let coordinator = if planted(Bug::GroupWithoutBarriers) { None } else { Some(here) };
    let attempts = volumes.iter().zip(&members).map(|(volume, snapshot)| {
        take_member(snapshots, barriers, *volume, *snapshot, coordinator)
    });
    join_all(attempts).await;
    barriers.result()?;
    let group = GroupSnapshotId(runtime::new_uuid());
    let commit = Command::CommitGroup { group, name: name.into(), members };
    snapshots.node.proposer.propose(commit, COMMAND_TIMEOUT).await?;
    Ok(group)
}

/// Takes one member of a group. A failure is recorded in `barriers`, which aborts the other members.
async fn take_member(
    snapshots: &Snapshots,
    barriers: &Attempt<'_>,
    volume: VolumeId,
    snapshot: SnapshotId,
    coordinator: Option<NodeId>,
) {
    let taken = attempt(snapshots, volume, snapshot, &Visibility::Hidden, coordinator).await;
    if let Err(status) = taken {
        let message = format!("{} (volume {volume})", status.message());
        barriers.fail(Status::new(status.code(), message));
    }
}

/// Returns `snapshot` once it is ready, or the existing snapshot of the wanted name.
async fn attempt(
    snapshots: &Snapshots,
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
        created_unix_ms: crate::clock::unix_ms(),
        hidden,
    };
    match snapshots.node.proposer.propose(create, COMMAND_TIMEOUT).await? {
        Done::Snapshot { snapshot: found, existing: true } => return Ok(found),
        Done::Snapshot { existing: false, .. } => {}
        other => return Err(Status::internal(format!("unexpected outcome {other:?}"))),
    }
    let Err(status) = request_snapshot(snapshots, volume, snapshot, coordinator).await else {
        return Ok(snapshot);
    };
    // The snapshot may have been taken although the response was lost. Raft has the outcome.
    let abort = Command::AbortSnapshot { snapshot };
    match snapshots.node.proposer.propose(abort, COMMAND_TIMEOUT).await {
        Err(CommandError::Refused(Refused::SnapshotState { .. })) => Ok(snapshot),
        aborted => {
            tracing::warn!(node = %snapshots.node.config.node, %volume, %snapshot, error = status.message(), ?aborted, "the snapshot was not taken");
            let code = match status.code() {
                Code::ResourceExhausted => Code::ResourceExhausted,
                _ => Code::Unavailable,
            };
            Err(Status::new(code, status.message()))
        }
    }
}

/// The node whose internal attachment is rebuilding a replica, if any. Its engine takes the snapshot, because
/// a new one would have to start the rebuild over.
fn rebuilding_node(state: &State, volume: VolumeId) -> Option<NodeId> {
    let record = state.volumes.get(&volume).filter(|record| record.internal)?;
    let Attachment::Attached { node, .. } = record.attachment else { return None };
    let mut targets =
        record.replicas.values().filter(|replica| !record.isr.contains(&replica.replica));
    let is_rebuilding =
        !state.is_down(node) && targets.any(|replica| !state.is_unavailable(replica));
    is_rebuilding.then_some(node)
}

/// Sends one request, without retries, to the node that can take the snapshot.
async fn request_snapshot(
    snapshots: &Snapshots,
    volume: VolumeId,
    snapshot: SnapshotId,
    coordinator: Option<NodeId>,
) -> Result<(), Status> {
    let node = &snapshots.node;
    shares::sync_clients(node, &snapshots.attacher, volume).await;
    if rebuilding_node(&node.meta.state(), volume).is_none() {
        attach::reclaim(&snapshots.attacher, volume).await;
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
        return attach::take_snapshot(&snapshots.attacher, volume, snapshot, coordinator).await;
    }
    let peer = node.peer(at, SNAPSHOT_TIMEOUT)?;
    peer.take_snapshot(&volume.to_string(), &snapshot.to_string(), coordinator.map(|id| id.0))
        .await
        .map_err(|error| Status::new(error.code(), error.to_string()))
}

/// The error for a snapshot of a volume whose user is on a node that is down. A snapshot does not
/// fence, because a scheduled backup must not turn a pause into a crash.
pub(crate) fn attached_node_is_down(state: &State, volume: &Volume) -> Option<String> {
    let at =
        volume.attachment.attached_node().filter(|at| !volume.internal && state.is_down(*at))?;
    Some(ErrorCode::AttachedNodeDown.tag(format!(
        "volume {0} is attached to node {at}, which is down: wait for the node, or run \
         `holdfast volume detach {0} --force`",
        volume.name
    )))
}

//! Reports the orphans in this node's pools, and adopts or deletes them for an operator (R31).

use super::catalog::{self, Contents};
use super::disks::Disk;
use super::error::RequestError;
use super::part::{COMMAND_TIMEOUT, Pools};
use crate::node::{Node, Proposer};
use client::api::{self, AdoptOrphanRequest, Notice};
use core::time::Duration;
use metadata::{Command, Snapshot, State};
use policy::orphan::Orphan;
use runtime::{sleep, timeout};
use std::sync::Arc;
use store::Admin;
use types::{ReplicaId, SnapshotId, VolumeId};

/// The shortest and the longest time between two passes.
const MIN_INTERVAL: Duration = Duration::from_millis(200);
const MAX_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps the published list of orphans current, forever.
pub(super) async fn run(node: &Node, disk: &Disk) {
    let mut applied = node.meta.watch();
    loop {
        applied.borrow_and_update();
        let operation = disk.orphan_operation.lock().await;
        if let Err(error) = publish(node, disk).await {
            tracing::debug!(node = %node.config.node, %error, "cannot look for orphans");
        }
        drop(operation);
        sleep(MIN_INTERVAL.max(node.scan_interval())).await;
        if let Ok(Err(_)) = timeout(MAX_INTERVAL, applied.changed()).await {
            return;
        }
    }
}

async fn publish(node: &Node, disk: &Disk) -> Result<(), RequestError> {
    let contents = catalog::read(disk).await?;
    let known = disk.orphans.borrow().clone();
    let mut orphans = find(&node.meta.state(), &contents);
    // This node's state may be behind, so only the leader can tell that an object is an orphan.
    if orphans.iter().any(|orphan| is_new(orphan, &known)) {
        orphans = confirmed(node, disk).await?;
    }
    for orphan in orphans.iter().filter(|orphan| is_new(orphan, &known)) {
        let message = format!(
            "the pool holds {}, which the cluster does not know; see `holdfast orphan list`",
            named(orphan)
        );
        let reason = "OrphanFound".to_owned();
        node.events.report(Notice { reason, message, warning: true, ..Notice::default() });
    }
    disk.orphans.send_replace(orphans.iter().map(describe).collect());
    Ok(())
}

fn is_new(orphan: &Orphan, known: &[api::Orphan]) -> bool {
    known.iter().all(|known| known.id != orphan.id())
}

/// What is in a pool, but has no record in `state`.
fn find(state: &State, contents: &Contents) -> Vec<Orphan> {
    policy::orphan::find(state, &contents.catalog, &contents.replicas)
}

/// The orphans according to the leader. The pool is listed before and after asking it, because an
/// object that was created or deleted in between has no record either.
pub(super) async fn confirmed(node: &Node, disk: &Disk) -> Result<Vec<Orphan>, RequestError> {
    let before = catalog::read(disk).await?;
    node.proposer.catch_up(COMMAND_TIMEOUT).await?;
    let state = node.meta.state();
    let after = catalog::read(disk).await?;
    let before = policy::orphan::find(&state, &after.catalog, &before.replicas);
    let before: Vec<String> = before.iter().map(Orphan::id).collect();
    let mut orphans = find(&state, &after);
    orphans.retain(|orphan| before.contains(&orphan.id()));
    Ok(orphans)
}

async fn get(node: &Node, disk: &Disk, id: &str) -> Result<Orphan, RequestError> {
    confirmed(node, disk)
        .await?
        .into_iter()
        .find(|orphan| orphan.id() == id)
        .ok_or_else(|| not_found(node, id))
}

/// The first disk on which `id` looks like an orphan.
async fn locate(pools: &Pools, id: &str) -> Result<Arc<Disk>, RequestError> {
    let node = &pools.node;
    node.proposer.catch_up(COMMAND_TIMEOUT).await?;
    for disk in pools.disks.all() {
        let contents = catalog::read(&disk).await.unwrap_or_default();
        if find(&node.meta.state(), &contents).iter().any(|orphan| orphan.id() == id) {
            return Ok(disk);
        }
    }
    Err(not_found(node, id))
}

fn not_found(node: &Node, id: &str) -> RequestError {
    RequestError::UnknownOrphan { node: node.config.name.clone(), id: id.to_owned() }
}

/// How an orphan gets a record.
struct AdoptionPlan {
    /// The name of the new volume or snapshot.
    name: String,
    command: Command,
}

/// Adopts an orphan for `user`, whose mandate `proposer` carries. Returns the name of the new volume or snapshot.
pub(crate) async fn adopt(
    pools: &Pools,
    proposer: &Proposer,
    request: AdoptOrphanRequest,
    user: &str,
) -> Result<String, RequestError> {
    let node = &pools.node;
    let disk = &locate(pools, &request.id).await?;
    let _operation = disk.orphan_operation.lock().await;
    let orphan = get(node, disk, &request.id).await?;
    let state = node.meta.state();
    let name = Some(request.name).filter(|name| !name.is_empty());
    let AdoptionPlan { name, command } = match orphan.snapshot {
        Some(snapshot) => plan_snapshot(&state, &orphan, snapshot, name, &request.replica_ids)?,
        None => plan_replica(node, disk, &state, &orphan, name)?,
    };
    // A command that would be refused must leave the pool unchanged.
    let trial = State::clone(&state).apply(state.applied + 1, state.applied_term, 0, &command);
    trial.outcome?;
    if request.dry_run {
        return Ok(name);
    }
    record(node, format!("{user} requested to adopt {}", named(&orphan))).await?;
    if let Command::AdoptReplica(adoption) = &command {
        // If the adoption is interrupted, the catalog must describe the replica under its new id.
        catalog::store_all(node, disk).await?;
        let replica = adoption.found.replica;
        let volume = adoption.volume;
        let done = disk.data.admin(Admin::ReassignReplica { replica, volume }).await;
        done.map_err(|source| RequestError::Data { doing: "reassigning the replica", source })?;
    }
    proposer.propose(command, COMMAND_TIMEOUT).await?;
    finish(node, disk).await?;
    Ok(name)
}

/// Plans to record the orphan `snapshot` as being on the replicas `replica_ids`.
fn plan_snapshot(
    state: &State,
    orphan: &Orphan,
    snapshot: SnapshotId,
    name: Option<String>,
    replica_ids: &[String],
) -> Result<AdoptionPlan, RequestError> {
    let replicas = replica_ids.iter().map(|id| parse_replica_id(id)).collect::<Result<_, _>>()?;
    let record = orphan.snapshot_record(snapshot);
    let name = name.unwrap_or(record.name);
    if state.snapshot_by_name(&name).is_some() {
        let accepted = "a name that no other snapshot has; use --name";
        return Err(RequestError::Invalid { field: "name", value: name, accepted });
    }
    let command = Command::AdoptSnapshot(Snapshot { name: name.clone(), replicas, ..record });
    Ok(AdoptionPlan { name, command })
}

fn parse_replica_id(id: &str) -> Result<ReplicaId, RequestError> {
    id.parse().map_err(|_| RequestError::Invalid {
        field: "replica_ids",
        value: id.to_owned(),
        accepted: "UUIDs",
    })
}

/// Plans to record the orphan replica on `disk` as a volume.
fn plan_replica(
    node: &Node,
    disk: &Disk,
    state: &State,
    orphan: &Orphan,
    name: Option<String>,
) -> Result<AdoptionPlan, RequestError> {
    let pool = disk.open_pool().ok_or(RequestError::PoolClosed)?;
    let unused = VolumeId(runtime::new_uuid());
    let adoption = orphan.adoption(state, node.location(pool), unused, name)?;
    let name = adoption.name.clone();
    Ok(AdoptionPlan { name, command: Command::AdoptReplica(Box::new(adoption)) })
}

/// Deletes an orphan for `user`, whose mandate `proposer` carries.
pub(crate) async fn delete(
    pools: &Pools,
    proposer: &Proposer,
    id: &str,
    user: &str,
) -> Result<(), RequestError> {
    let node = &pools.node;
    let disk = &locate(pools, id).await?;
    let _operation = disk.orphan_operation.lock().await;
    let orphan = get(node, disk, id).await?;
    record(node, format!("{user} requested to delete {}", named(&orphan))).await?;
    let volume = orphan.replica.volume;
    let replica = orphan.replica.replica;
    if let Some(snapshot) = orphan.snapshot {
        let command = Command::DeleteOrphanSnapshot { volume, snapshot };
        proposer.propose(command, COMMAND_TIMEOUT).await?;
    } else {
        let done = disk.data.admin(Admin::DeleteReplica { replica }).await;
        done.map_err(|source| RequestError::Data { doing: "deleting the replica", source })?;
    }
    finish(node, disk).await
}

async fn record(node: &Node, message: String) -> Result<(), RequestError> {
    node.proposer.propose(Command::RecordAction { volume: None, message }, COMMAND_TIMEOUT).await?;
    Ok(())
}

/// Brings the published orphans and the catalog up to date after an adoption or a deletion.
async fn finish(node: &Arc<Node>, disk: &Arc<Disk>) -> Result<(), RequestError> {
    publish(node, disk).await?;
    Ok(catalog::store_all(node, disk).await?)
}

fn named(orphan: &Orphan) -> String {
    let kind = if orphan.snapshot.is_some() { "snapshot" } else { "replica" };
    let name = orphan.entry.as_ref().map(|entry| entry.volume.name.clone());
    let volume = name.unwrap_or_else(|| orphan.replica.volume.to_string());
    format!("orphan {kind} {} of volume {volume}", orphan.id())
}

fn describe(orphan: &Orphan) -> api::Orphan {
    let found = &orphan.replica;
    let entry = orphan.entry.as_ref();
    let snapshot = orphan.snapshot.map(|id| orphan.snapshot_record(id));
    api::Orphan {
        id: orphan.id(),
        replica_id: found.replica.to_string(),
        volume_id: found.volume.to_string(),
        volume_name: entry.map(|entry| entry.volume.name.clone()).unwrap_or_default(),
        claim: entry.map(|entry| entry.volume.claim.clone()).unwrap_or_default(),
        size_bytes: snapshot.as_ref().map_or(found.size, |record| record.size),
        allocated_bytes: found.allocated,
        mark_epoch: found.isr.epoch.0,
        mark_number: found.isr.number,
        partly_resynced: snapshot.is_none() && found.is_partly_resynced(),
        snapshot_name: snapshot.map(|record| record.name).unwrap_or_default(),
        encrypted: entry.is_some_and(|entry| entry.key.is_some()),
    }
}

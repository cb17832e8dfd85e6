//! Finds the replicas on this node from which an operator could salvage a volume, overriding R2.

use super::error::RequestError;
use super::part::{COMMAND_TIMEOUT, Pools};
use crate::convert::node_name;
use client::api::SalvagePlan;
use metadata::{Attachment, FoundReplica, Refused, State, Volume, orphaned_by_salvage};
use store::ReplicaInfo;
use types::{PoolId, VolumeId};

/// What a salvage of `volume` from this node's replica would do now.
pub(crate) async fn plan(
    pools: &Pools,
    volume: VolumeId,
) -> Result<(SalvagePlan, FoundReplica), RequestError> {
    let node = &pools.node;
    node.proposer.catch_up(COMMAND_TIMEOUT).await?;
    let state = node.meta.state();
    let record = state.volumes.get(&volume).filter(|record| !record.is_deleted());
    let record = record.ok_or(Refused::NoVolume { volume })?;
    if state.has_live_replica(record) {
        return Err(Refused::NeedsNoSalvage { volume }.into());
    }
    let present = present(pools).await;
    let usable = present.iter().filter(|found| has_data_of(record, found));
    // A partly resynced replica mixes old and new data, so it is the last resort. Otherwise the one that
    // was in the ISR most recently loses the fewest writes.
    let found = usable.max_by_key(|found| (!found.is_partly_resynced(), found.isr));
    let Some(found) = found else {
        return Err(RequestError::NothingToSalvage { node: node.config.name.clone(), volume });
    };
    let from = policy::pool::as_found(found);
    let visible = state.snapshots_of(volume).filter(|snapshot| snapshot.is_visible());
    let lost = visible.filter(|snapshot| !from.snapshots.contains(&snapshot.snapshot));
    let orphaned = orphaned_by_salvage(record, &from);
    let running = match record.attachment {
        Attachment::Fenced { from, sealed: None } => Some(from),
        other => other.attached_node().filter(|node| state.is_down(*node)),
    };
    let plan = SalvagePlan {
        volume_id: volume.to_string(),
        isr_version: record.isr_version.0,
        replica_id: found.replica.to_string(),
        node_name: node.config.name.clone(),
        in_sync_until_unix_ms: from.in_sync_until(record).map_or(0, |left| left.unix_ms),
        partly_resynced: from.partly_resynced,
        mark_epoch: found.isr.epoch.0,
        mark_number: found.isr.number,
        lost_snapshots: lost.map(|snapshot| snapshot.name.clone()).collect(),
        orphaned_nodes: orphaned.iter().map(|replica| node_name(&state, replica.node)).collect(),
        running_node: running.map(|node| node_name(&state, node)).unwrap_or_default(),
    };
    Ok((plan, from))
}

/// The ids of the replicas on this node whose volumes need a salvage and could use them.
pub(crate) async fn candidates(pools: &Pools) -> Vec<String> {
    let state = pools.node.meta.state();
    let present = present(pools).await;
    let usable = present.iter().filter(|found| {
        let record = state.volumes.get(&found.volume).filter(|record| !record.is_deleted());
        record.is_some_and(|record| !state.has_live_replica(record) && has_data_of(record, found))
    });
    usable.map(|found| found.replica.to_string()).collect()
}

/// The replicas of this node that are in the pools which their records name.
async fn present(pools: &Pools) -> Vec<ReplicaInfo> {
    let state = pools.node.meta.state();
    let mut all = Vec::new();
    for disk in pools.disks.all() {
        for found in disk.data.replicas().await.unwrap_or_default() {
            if recorded_pool(&state, &found) == disk.open_pool() {
                all.push(found);
            }
        }
    }
    all
}

fn recorded_pool(state: &State, found: &ReplicaInfo) -> Option<PoolId> {
    Some(state.volumes.get(&found.volume)?.replicas.get(&found.replica)?.pool)
}

fn has_data_of(volume: &Volume, found: &ReplicaInfo) -> bool {
    volume.replicas.get(&found.replica).is_some_and(|entry| entry.incarnation == found.incarnation)
        && (found.allocated > 0 || found.isr.lists(found.replica))
        && !policy::family::has_seed_data(volume, found)
}

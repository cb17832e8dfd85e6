//! Converts this node's counters to control API messages.

use super::disks::Entry;
use super::part::Pools;
use crate::convert::{self, replica_role, unix_seconds};
use crate::node::Node;
use client::api;
use data::{Counts, DataError, IoStatistics, LATENCY_BOUNDS};
use metadata::State;
use std::collections::BTreeMap;
use store::ReplicaInfo;
use types::VolumeId;

/// What GetNode says about the disks of this node.
#[derive(Default)]
pub(crate) struct Described {
    pub(crate) pools: Vec<api::Pool>,
    pub(crate) orphans: Vec<api::Orphan>,
    /// Of the volumes that are attached here.
    pub(crate) latencies: BTreeMap<VolumeId, api::Latency>,
}

pub(crate) async fn describe_all(pools: &Pools) -> Described {
    let mut all = Described::default();
    let mut disks = BTreeMap::new();
    for thread in pools.data.threads() {
        let Ok(counted) = thread.statistics().await else { continue };
        disks.insert(thread.address(), latency(&counted.disk));
        all.latencies.extend(counted.volumes.iter().map(|(id, _, io)| (*id, latency(io))));
    }
    for entry in pools.disks.entries() {
        let mut pool = describe(&pools.node, &entry).await;
        if let Some(disk) = &entry.disk {
            pool.latency = disks.get(&disk.data.address()).copied();
            all.orphans.extend_from_slice(&disk.orphans.borrow());
        }
        if let Some(path) = entry.pool.and_then(|own| pools.moved.borrow().get(&own.id).cloned()) {
            pool.found_at = path.display().to_string();
        }
        all.pools.push(pool);
    }
    all
}

fn latency(counted: &IoStatistics) -> api::Latency {
    let data::Latency { recent, usual, is_slow, stall, silence } = counted.latency;
    api::Latency {
        recent_us: recent.unwrap_or_default().as_micros() as u64,
        usual_us: usual.unwrap_or_default().as_micros() as u64,
        slow: is_slow,
        waiting_us: counted.oldest.min(silence).as_micros() as u64,
        stalled_us: stall.unwrap_or_default().as_micros() as u64,
    }
}

async fn describe(node: &Node, Entry { disk, pool }: &Entry) -> api::Pool {
    let state = node.meta.state();
    let recorded =
        pool.as_ref().map(|pool| convert::pool(state.nodes.get(&node.config.node), pool));
    let recorded = recorded.unwrap_or_default();
    let Some(disk) = disk else {
        return api::Pool { state: api::PoolState::Missing.into(), ..recorded };
    };
    let stats = disk.data.pool().await.unwrap_or_default();
    let view = disk.view();
    api::Pool {
        path: disk.path(),
        state: if stats.backing_full { api::PoolState::BackingFull } else { view.state() }.into(),
        bytes: stats.capacity,
        free_bytes: stats.free,
        reserve_bytes: stats.reserve,
        error: view.error,
        filesystem: disk.filesystem.borrow().clone(),
        ..recorded
    }
}

/// The volumes whose in-sync replica on this node has unverified blocks, with the bytes of their regions.
pub(crate) async fn unverified(pools: &Pools) -> BTreeMap<VolumeId, u64> {
    let mut volumes = BTreeMap::new();
    for disk in pools.disks.all() {
        let replicas = disk.data.unverified().await.unwrap_or_default();
        let state = pools.node.meta.state();
        for (replica, bytes) in replicas {
            if let Some((record, _)) =
                state.replica(replica).filter(|(record, _)| record.isr.contains(&replica))
            {
                volumes.insert(record.volume, bytes);
            }
        }
    }
    volumes
}

/// By volume, the regions in which a read of its in-sync replica on this node has met damage.
pub(crate) async fn suspects(pools: &Pools) -> BTreeMap<VolumeId, Vec<u32>> {
    let mut volumes = BTreeMap::<VolumeId, Vec<u32>>::new();
    for disk in pools.disks.all() {
        let suspects = disk.data.suspects().await.unwrap_or_default();
        let state = pools.node.meta.state();
        for (replica, region) in suspects {
            if let Some((record, _)) = state.replica(replica)
                && record.isr.contains(&replica)
            {
                volumes.entry(record.volume).or_default().push(region);
            }
        }
    }
    volumes
}

async fn pool(
    node: &Node,
    entry: &Entry,
    counted: Option<&data::Statistics>,
) -> api::PoolStatistics {
    let state = node.meta.state();
    let replicas = match &entry.disk {
        Some(disk) => disk.data.replicas().await.unwrap_or_default(),
        None => Vec::new(),
    };
    let api::Pool { path, mode, filesystem, bytes, free_bytes, reserve_bytes, .. } =
        describe(node, entry).await;
    api::PoolStatistics {
        path,
        mode,
        filesystem,
        capacity_bytes: bytes,
        free_bytes,
        reserve_bytes,
        provisioned_bytes: counted.map_or(0, |counted| counted.pool.provisioned),
        failed: counted.is_none_or(|counted| counted.pool.failed),
        io: counted.map(|counted| io(&counted.disk)),
        checksum_errors: counted.map_or(0, |counted| counted.checksum_errors),
        replicas: replicas.iter().map(|found| replica(&state, found)).collect(),
    }
}

fn replica(state: &State, replica: &ReplicaInfo) -> api::ReplicaStatistics {
    let volume = state.volumes.get(&replica.volume);
    let snapshot_ids = replica.snapshots.iter().map(ToString::to_string);
    api::ReplicaStatistics {
        volume_id: replica.volume.to_string(),
        allocated_bytes: replica.allocated,
        in_sync: volume.is_some_and(|volume| volume.isr.contains(&replica.replica)),
        usage: Some(usage(&replica.usage)),
        family: replica.family.map(|family| api::Family {
            id: family.representative.to_string(),
            allocated_bytes: family.allocated,
        }),
        snapshots: snapshot_ids.zip(replica.snapshot_usage.iter().map(usage)).collect(),
    }
}

fn usage(usage: &store::Usage) -> api::Usage {
    api::Usage { used_bytes: usage.used, exclusive_bytes: usage.exclusive }
}

/// The parts of the GetStatistics response that come from the data threads and Raft.
pub(crate) async fn of(pools: &Pools) -> Result<api::Statistics, DataError> {
    let mut threads = BTreeMap::new();
    let mut described = Vec::new();
    for thread in pools.data.threads() {
        threads.insert(thread.address(), thread.statistics().await?);
    }
    for entry in pools.disks.entries() {
        let counted = entry.disk.as_ref().and_then(|disk| threads.get(&disk.data.address()));
        described.push(pool(&pools.node, &entry, counted).await);
    }
    let raft = pools.node.meta.raft_status();
    Ok(api::Statistics {
        node: raft.node.0,
        version: metadata::RELEASE.to_owned(),
        boottime_ns: crate::clock::boottime().0,
        cpu_seconds: hostio::clock::cpu_time().as_secs_f64(),
        latency_bounds_seconds: LATENCY_BOUNDS.map(|bound| bound.as_secs_f64()).into(),
        volumes: threads.values().flat_map(|thread| &thread.volumes).map(volume).collect(),
        pools: described,
        raft: Some(api::RaftStatistics {
            leader: raft.leader.unwrap_or_default().0,
            term: raft.term,
            commit: raft.commit,
            applied: raft.applied,
            voter: raft.membership.voters.contains(&raft.node),
        }),
        ..api::Statistics::default()
    })
}

fn volume(
    (id, status, counted): &(VolumeId, engine::Status, IoStatistics),
) -> api::VolumeStatistics {
    let resyncing =
        status.members.iter().filter(|member| replica_role(member) == api::ReplicaRole::Resyncing);
    let left =
        resyncing.map(|member| member.progress.total.saturating_sub(member.progress.compared));
    api::VolumeStatistics {
        volume_id: id.to_string(),
        epoch: status.epoch.0,
        failed: status.failed.is_some(),
        io: Some(io(counted)),
        paused_seconds: status.pause.as_ref().map_or(0, |pause| pause.waited.as_secs()),
        waiting_writes: status.waiting.as_ref().map_or(0, |waiting| waiting.writes as u64),
        resync_remaining_bytes: left.sum(),
        scrubbed_bytes: status.scrub.checked,
        scrubbed_unix_seconds: status.scrub.finished.map_or(0, unix_seconds),
        repaired_blocks: status.repaired,
        unrepairable_blocks: status.unrepairable,
        differing_blocks: status.scrub.different,
    }
}

fn io(counted: &IoStatistics) -> api::IoStatistics {
    api::IoStatistics {
        read: Some(operation(&counted.read)),
        write: Some(operation(&counted.write)),
        flush: Some(operation(&counted.flush)),
        discard: Some(operation(&counted.discard)),
        in_flight: counted.in_flight,
        oldest_seconds: counted.oldest.as_secs_f64(),
    }
}

fn operation(counts: &Counts) -> api::OperationStatistics {
    api::OperationStatistics {
        count: counts.buckets.iter().sum(),
        errors: counts.errors,
        bytes: counts.bytes,
        seconds: counts.time.as_secs_f64(),
        buckets: counts.buckets.into(),
    }
}

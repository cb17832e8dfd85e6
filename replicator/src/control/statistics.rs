//! Converts this node's counters to control API messages.

use super::convert::{replica_role, unix_seconds};
use client::api;
use data::{Counts, IoStatistics, LATENCY_BOUNDS};
use metadata::RaftStatus;
use store::ReplicaInfo;
use types::VolumeId;

/// The parts of the GetStatistics response that come from the data thread and Raft.
pub(super) fn of(
    data: &data::Statistics,
    replicas: &[ReplicaInfo],
    raft: &RaftStatus,
) -> api::Statistics {
    let pool = &data.pool;
    let replica = |replica: &ReplicaInfo| api::ReplicaStatistics {
        volume_id: replica.volume.to_string(),
        allocated_bytes: replica.allocated,
    };
    api::Statistics {
        node: raft.node.0,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        boottime_ns: hostio::clock::boottime().0,
        cpu_seconds: hostio::clock::cpu_time().as_secs_f64(),
        latency_bounds_seconds: LATENCY_BOUNDS.map(|bound| bound.as_secs_f64()).into(),
        volumes: data.volumes.iter().map(volume).collect(),
        pool: Some(api::PoolStatistics {
            capacity_bytes: pool.capacity,
            free_bytes: pool.free,
            reserve_bytes: pool.reserve,
            provisioned_bytes: pool.provisioned,
            failed: pool.failed,
            io: Some(io(&data.disk)),
            checksum_errors: data.checksum_errors,
            replicas: replicas.iter().map(replica).collect(),
        }),
        raft: Some(api::RaftStatistics {
            leader: raft.leader.unwrap_or_default().0,
            term: raft.term,
            commit: raft.commit,
            applied: raft.applied,
            voter: raft.membership.voters.contains(&raft.node),
        }),
        ..api::Statistics::default()
    }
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
    let operation = |counts: &Counts| api::OperationStatistics {
        count: counts.buckets.iter().sum(),
        errors: counts.errors,
        bytes: counts.bytes,
        seconds: counts.time.as_secs_f64(),
        buckets: counts.buckets.into(),
    };
    api::IoStatistics {
        read: Some(operation(&counted.read)),
        write: Some(operation(&counted.write)),
        flush: Some(operation(&counted.flush)),
        discard: Some(operation(&counted.discard)),
        in_flight: counted.in_flight,
        oldest_seconds: counted.oldest.as_secs_f64(),
    }
}

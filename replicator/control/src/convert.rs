//! Converts the applied state and engine status to control API messages.

use client::api;
use core::net::SocketAddr;
use metadata::{
    Attachment, Lifecycle, PoolInfo, PoolMode, Replica, ReplicaState, Snapshot, SnapshotState,
    Source, State, Volume,
};
use types::{NodeId, VolumeId};

pub(crate) fn node_name(state: &State, node: NodeId) -> String {
    state.nodes.get(&node).map(|node| node.name.clone()).unwrap_or_default()
}

fn control_address(state: &State, node: NodeId) -> String {
    state.nodes.get(&node).map(|node| node.control_address.clone()).unwrap_or_default()
}

/// Whether a write would now reach fewer replicas than desired (promise 4). Replicas on down nodes
/// are checked separately, because only an engine removes them from the ISR, and a detached volume
/// has no engine.
fn degraded(state: &State, volume: &Volume) -> bool {
    let mut in_sync = volume.isr.iter().filter_map(|id| volume.replicas.get(id));
    volume.degraded()
        || (volume.is_replicated() && in_sync.any(|replica| state.is_unavailable(replica)))
}

fn replica(state: &State, volume: &Volume, replica: &Replica) -> api::Replica {
    let recorded = match replica.state {
        ReplicaState::Creating => api::ReplicaState::Creating,
        ReplicaState::Ready => api::ReplicaState::Ready,
        ReplicaState::Failed => api::ReplicaState::Failed,
        ReplicaState::Deleting => api::ReplicaState::Deleting,
    };
    api::Replica {
        replica_id: replica.replica.to_string(),
        node: replica.node.0,
        node_name: node_name(state, replica.node),
        incarnation: replica.incarnation.to_string(),
        in_sync: volume.isr.contains(&replica.replica),
        state: recorded.into(),
        status: replica_status(state, volume, replica).into(),
        disk_is_out: replica.state == ReplicaState::Ready
            && state.is_unavailable(replica)
            && !state.is_down(replica.node),
        leaving: replica.leaving,
        pool_id: replica.pool.to_string(),
        control_address: control_address(state, replica.node),
        former_member: volume.former_members().any(|former| former == replica),
    }
}

fn replica_status(state: &State, volume: &Volume, replica: &Replica) -> api::ReplicaStatus {
    let attached = matches!(volume.attachment, Attachment::Attached { .. });
    match replica.state {
        ReplicaState::Creating => api::ReplicaStatus::Creating,
        ReplicaState::Failed => api::ReplicaStatus::Failed,
        ReplicaState::Deleting => api::ReplicaStatus::Deleting,
        ReplicaState::Ready if state.is_unavailable(replica) => api::ReplicaStatus::Down,
        ReplicaState::Ready if volume.isr.contains(&replica.replica) => api::ReplicaStatus::InSync,
        ReplicaState::Ready if attached && !replica.paused => api::ReplicaStatus::Rebuilding,
        ReplicaState::Ready => api::ReplicaStatus::Stale,
    }
}

/// `None` unless the volume is shared.
pub(crate) fn share(state: &State, volume: &Volume) -> Option<api::Share> {
    if !volume.share.is_in_use() {
        return None;
    }
    let clients = volume.share.clients.iter().map(|(session, client)| api::ShareClient {
        session: session.0,
        node: client.node.0,
        node_name: node_name(state, client.node),
        down: state.is_down(client.node),
        fencing: client.fencing,
    });
    let mut share = api::Share { clients: clients.collect(), ..api::Share::default() };
    if let Some(server) = volume.active_server() {
        share.server = server.node.0;
        share.server_name = node_name(state, server.node);
        if let Some(port) = server.port
            && let Ok(mut address) = control_address(state, server.node).parse::<SocketAddr>()
        {
            address.set_port(port);
            share.server_address = address.to_string();
        }
    }
    Some(share)
}

/// Callers want to know where the volume is in use. An internal attachment ends on its own and is not shown.
fn volume_state(volume: &Volume) -> api::VolumeState {
    match (volume.lifecycle, &volume.attachment) {
        (Lifecycle::Creating, _) => api::VolumeState::Creating,
        (Lifecycle::Populating, _) => api::VolumeState::Populating,
        (Lifecycle::SnapshotsOnly | Lifecycle::Deleting, _) => api::VolumeState::Deleting,
        (Lifecycle::Live, _) if volume.internal => api::VolumeState::Detached,
        (Lifecycle::Live, Attachment::Detached) => api::VolumeState::Detached,
        (Lifecycle::Live, Attachment::Attaching { .. }) => api::VolumeState::Attaching,
        (Lifecycle::Live, Attachment::Attached { .. }) => api::VolumeState::Attached,
        (Lifecycle::Live, Attachment::Fenced { .. }) => api::VolumeState::Fenced,
    }
}

fn segment(segment: &metadata::Segment) -> api::Segment {
    api::Segment {
        node: segment.node.clone().unwrap_or_default(),
        zone: segment.zone.clone().unwrap_or_default(),
    }
}

/// `failed` is what the attached node last reported.
pub(crate) fn volume(state: &State, volume: &Volume, failed: bool) -> api::Volume {
    let attached = volume.user();
    let (fenced, sealed_by) = match volume.attachment {
        Attachment::Fenced { from, sealed } => (Some(from), sealed),
        _ => (None, None),
    };
    let sealed_at = sealed_by.and_then(|replica| volume.replicas.get(&replica));
    let key = state.keys.get(&volume.volume);
    api::Volume {
        volume_id: volume.volume.to_string(),
        name: volume.name.clone(),
        claim: volume.claim.clone(),
        binding: volume.binding.clone(),
        size_bytes: volume.size,
        requested_bytes: volume.requested_size.min(volume.size),
        repl: volume.repl,
        priority_io: volume.class.map(|class| class.to_string()).unwrap_or_default(),
        fs_type: volume.fs_type.map(|fs_type| fs_type.to_string()).unwrap_or_default(),
        state: volume_state(volume).into(),
        epoch: volume.epoch.0,
        isr_version: volume.isr_version.0,
        replicas: volume.replicas.values().map(|record| replica(state, volume, record)).collect(),
        attached_node: attached.unwrap_or_default().0,
        attached_node_name: attached.map(|node| node_name(state, node)).unwrap_or_default(),
        degraded: degraded(state, volume),
        engine_instance: volume
            .attachment
            .instance()
            .map(|instance| instance.to_string())
            .unwrap_or_default(),
        fenced_node: fenced.unwrap_or_default().0,
        fenced_node_name: fenced.map(|node| node_name(state, node)).unwrap_or_default(),
        fence_sealed_by: sealed_by.map(|replica| replica.to_string()).unwrap_or_default(),
        fence_sealed_by_node: sealed_at
            .map(|replica| node_name(state, replica.node))
            .unwrap_or_default(),
        iops_limit: volume.limits.iops.unwrap_or(0),
        bandwidth_limit: volume.limits.bandwidth.unwrap_or(0),
        io_timeout_seconds: volume.limits.io_timeout.unwrap_or(0),
        write_through: volume.limits.write_through,
        encrypted: key.is_some(),
        key_generation: key.map_or(0, |key| key.generation),
        failed,
        // Set by the caller: only the leader has this information.
        full_nodes: Vec::new(),
        rebuild_blocked: String::new(),
        allowed: volume.constraints.allowed.iter().map(segment).collect(),
        group: volume.constraints.group.clone().unwrap_or_default(),
        group_exclusive: volume.constraints.exclusive,
        placement: if volume.pinned { "local" } else { "" }.to_owned(),
        lost: state.lost_blocks(volume).map(|run| lost_blocks(state, run)).collect(),
        lost_unlisted: !volume.losses.unlisted.is_empty() && state.has_lost_blocks(volume),
        loss_suspected: !volume.losses.suspected.is_empty() && volume.is_replicated(),
        replicas_differ: volume.losses.replicas_differ,
        share: share(state, volume),
        migratable: volume.migratable,
        migration: volume.migration.map(|migration| api::Migration {
            source: migration.source.0,
            source_name: node_name(state, migration.source),
            target: migration.target.0,
            target_name: node_name(state, migration.target),
            switched: migration.switched,
        }),
        importing: volume.is_importing(),
        backup_unix_ms: volume.backups.unwrap_or_default().last_unix_ms,
        backup_due_unix_ms: volume.backups.unwrap_or_default().due_unix_ms,
        restored_from: volume
            .restore
            .map(|restore| format!("{:016x}", restore.backup))
            .unwrap_or_default(),
        restored_bytes: volume.restore.map_or(0, |restore| restore.offset),
        source_snapshot_id: match volume.source {
            Some(Source::Snapshot(snapshot)) => snapshot.to_string(),
            Some(Source::Clone { .. } | Source::Image) | None => String::new(),
        },
        source_volume_id: match volume.source {
            Some(Source::Clone { volume, .. }) => volume.to_string(),
            Some(Source::Snapshot(_) | Source::Image) | None => String::new(),
        },
    }
}

pub(crate) fn snapshot(state: &State, snapshot: &Snapshot) -> api::Snapshot {
    let volume = state.volumes.get(&snapshot.volume);
    let replicas = snapshot.replicas.iter().filter_map(|id| volume?.replicas.get(id));
    let ready = replicas.filter(|replica| replica.state == ReplicaState::Ready);
    api::Snapshot {
        snapshot_id: snapshot.snapshot.to_string(),
        name: snapshot.name.clone(),
        claim: snapshot.claim.clone(),
        group_id: snapshot.group.as_ref().map(|group| group.id.to_string()).unwrap_or_default(),
        group_name: snapshot.group.as_ref().map(|group| group.name.clone()).unwrap_or_default(),
        degraded: volume.is_some_and(|volume| degraded(state, volume)),
        lost_blocks: lost_in_snapshot(state, snapshot),
        volume_id: snapshot.volume.to_string(),
        size_bytes: snapshot.size,
        requested_bytes: snapshot.requested_size,
        created_unix_ms: snapshot.created_unix_ms,
        sequence: snapshot.sequence,
        ready: snapshot.state == SnapshotState::Ready,
        nodes: ready.map(|replica| node_name(state, replica.node)).collect(),
        fs_type: snapshot.fs_type.map(|fs_type| fs_type.to_string()).unwrap_or_default(),
    }
}

/// The number of listed lost blocks of `snapshot`.
fn lost_in_snapshot(state: &State, snapshot: &Snapshot) -> u64 {
    let Some(volume) = state.volumes.get(&snapshot.volume) else { return 0 };
    let own = state.lost_blocks(volume).filter(|run| run.snapshot == Some(snapshot.snapshot));
    own.map(|run| u64::from(run.blocks)).sum()
}

pub(crate) fn byte_spans(ranges: &metadata::ByteRanges) -> Vec<api::ByteSpan> {
    let spans = ranges.iter();
    spans.map(|span| api::ByteSpan { offset: span.start, bytes: span.end - span.start }).collect()
}

/// A pool of `node`, without its usage.
pub(crate) fn pool(node: Option<&metadata::Node>, pool: &PoolInfo) -> api::Pool {
    let state = if pool.is_out() { api::PoolState::Failing } else { api::PoolState::InService };
    let mode = match node.map_or(pool.mode, |node| node.mode(pool)) {
        PoolMode::Active => api::PoolMode::Active,
        PoolMode::Cordoned => api::PoolMode::Cordoned,
        PoolMode::Draining => api::PoolMode::Draining,
    };
    api::Pool {
        pool_id: pool.id.to_string(),
        path: pool.path.clone(),
        priority_io: pool.class.to_string(),
        state: state.into(),
        mode: mode.into(),
        configured: pool.configured,
        data_address: pool.data_address.clone(),
        bytes: pool.bytes,
        ..api::Pool::default()
    }
}

/// The sum of one figure over `pools`.
pub(crate) fn total(pools: &[api::Pool], figure: fn(&api::Pool) -> u64) -> u64 {
    pools.iter().map(figure).fold(0, u64::saturating_add)
}

pub(crate) fn node(state: &State, node: &metadata::Node, pools: Vec<api::Pool>) -> api::Node {
    let role = if state.membership.voters.contains(&node.node) {
        api::RaftRole::Voter
    } else if state.membership.learners.contains(&node.node) {
        api::RaftRole::Learner
    } else {
        api::RaftRole::Client
    };
    api::Node {
        node: node.node.0,
        name: node.name.clone(),
        control_address: node.control_address.clone(),
        data_address: node.data_address.clone(),
        raft_role: role.into(),
        state: match node.status {
            metadata::NodeStatus::Unknown => api::NodeState::Unknown,
            metadata::NodeStatus::Up => api::NodeState::Up,
            metadata::NodeStatus::Down => api::NodeState::Down,
        }
        .into(),
        pool_bytes: total(&pools, |pool| pool.bytes),
        pool_free_bytes: total(&pools, |pool| pool.free_bytes),
        pool_reserve_bytes: total(&pools, |pool| pool.reserve_bytes),
        provisioned_bytes: total(&pools, |pool| pool.provisioned_bytes),
        replica_count: total(&pools, |pool| pool.replica_count),
        pools,
        zone: node.zone.clone().unwrap_or_default(),
        release: node.build.release.clone(),
        oldest_version: node.build.versions.oldest.0,
        newest_version: node.build.versions.newest.0,
        diverged: false,
        restarting: false,
    }
}

/// The replicas of an attachment as its engine sees them.
pub(crate) fn progress(status: &engine::Status) -> Vec<api::ReplicaProgress> {
    status.members.iter().map(replica_progress).collect()
}

fn replica_progress(member: &engine::MemberStatus) -> api::ReplicaProgress {
    api::ReplicaProgress {
        replica_id: member.replica.to_string(),
        node: member.node.0,
        role: replica_role(member).into(),
        resync_total_bytes: member.progress.total,
        resync_compared_bytes: member.progress.compared,
        resync_copied_bytes: member.progress.copied,
    }
}

/// The resyncs and the scrub that the engine of `volume` is running.
pub(crate) fn tasks(volume: VolumeId, status: &engine::Status) -> Vec<api::Task> {
    let mut tasks = Vec::new();
    for member in &status.members {
        if replica_role(member) == api::ReplicaRole::Resyncing {
            tasks.push(api::Task {
                volume_id: volume.to_string(),
                kind: api::TaskKind::Resync.into(),
                node: member.node.0,
                done_bytes: member.progress.compared,
                total_bytes: member.progress.total,
            });
        }
    }
    if let Some(compared) = status.compared {
        tasks.push(api::Task {
            volume_id: volume.to_string(),
            kind: api::TaskKind::Scrub.into(),
            node: 0,
            done_bytes: compared,
            total_bytes: status.size,
        });
    }
    tasks
}

pub(crate) fn lost_blocks(state: &State, run: &types::LostBlocks) -> api::LostBlocks {
    let snapshot = run.snapshot.and_then(|snapshot| state.snapshots.get(&snapshot));
    api::LostBlocks {
        snapshot_id: run.snapshot.map(|snapshot| snapshot.to_string()).unwrap_or_default(),
        snapshot_name: snapshot.map(|snapshot| snapshot.name.clone()).unwrap_or_default(),
        offset: run.offset,
        blocks: run.blocks,
    }
}

/// Converts a past CLOCK_BOOTTIME instant to Unix time.
pub(crate) fn unix_seconds(at: types::Instant) -> u64 {
    let now = crate::clock::unix_time();
    now.saturating_sub(crate::clock::boottime().since(at)).as_secs()
}

/// The role of a replica in an engine's status.
pub(crate) fn replica_role(member: &engine::MemberStatus) -> api::ReplicaRole {
    match member.role {
        engine::MemberRole::InSync => api::ReplicaRole::Member,
        engine::MemberRole::Resyncing => api::ReplicaRole::Resyncing,
        engine::MemberRole::OutOfSync => api::ReplicaRole::OutOfSync,
        engine::MemberRole::Failed => api::ReplicaRole::Failed,
    }
}

//! Sends this node's heartbeats to the Raft leader.

use super::node::Node;
use client::api::{HeartbeatRequest, PoolUse, ReplicaUse, VolumeSpace};
use core::sync::atomic::Ordering;
use core::time::Duration;
use hostio::clock::until_next;
use policy::capacity::{NodePools, Pool};
use policy::liveness::HEARTBEAT_INTERVAL;
use std::sync::Arc;
use tokio::time::{Instant, sleep_until};
use types::{PoolId, ReplicaId};

/// Grace period requested for a restart, in seconds. It is short because it delays the failover if
/// the node does not return; the next daemon usually starts within a few seconds.
const RESTART_GRACE_SECONDS: u32 = 15;

/// Kept short, so that the next heartbeat can find a new leader.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(900);

/// Sends heartbeats forever. The leader records its own directly in its heartbeat table.
pub(super) async fn run(node: Arc<Node>) {
    let mut due = Instant::now();
    // Log only when the result changes, not for every heartbeat.
    let mut delivered = None;
    loop {
        sleep_until(due).await;
        due = Instant::now() + until_next(HEARTBEAT_INTERVAL);
        if node.meta.is_suspended() {
            continue;
        }
        let pools = node.pool_use().await;
        if node.proposer.leads() {
            node.heartbeats.record(node.info(), pools, &node.broken_paths.borrow());
            node.volume_space
                .set(node.heartbeats.volume_space(&node.meta.state(), node.config.node));
            node.heartbeats.note_failed(node.config.node, node.attachments.failed());
            delivered = None;
            continue;
        }
        let answer = node.proposer.peers(HEARTBEAT_TIMEOUT).heartbeat(request(&node, &pools)).await;
        if let Ok(answer) = &answer {
            let entry = |space: &VolumeSpace| Some((space.volume_id.parse().ok()?, space.bytes));
            node.volume_space.set(answer.volume_space.iter().filter_map(entry).collect());
        }
        match &answer {
            Ok(answer) if answer.was_down => {
                tracing::warn!(node = %node.config.node, "the leader had marked this node down; it is now up again");
            }
            Ok(_) if delivered != Some(true) => {
                tracing::info!(node = %node.config.node, "heartbeats reach the leader");
            }
            Err(error) if delivered != Some(false) => {
                tracing::warn!(node = %node.config.node, %error, "heartbeats do not reach the leader");
            }
            _ => {}
        }
        delivered = Some(answer.is_ok());
        node.reaches_leader.store(answer.is_ok(), Ordering::Relaxed);
    }
}

fn pool_use((id, pool): (&PoolId, &Pool)) -> PoolUse {
    let used = |(replica, allocated_bytes): (&ReplicaId, &u64)| ReplicaUse {
        replica_id: replica.to_string(),
        allocated_bytes: *allocated_bytes,
        available_bytes: pool.replica_free.get(replica).copied(),
    };
    PoolUse {
        pool_id: id.to_string(),
        free_bytes: pool.free,
        reserve_bytes: pool.reserve,
        replicas: pool.allocated.iter().map(used).collect(),
    }
}

fn request(node: &Node, pools: &NodePools) -> HeartbeatRequest {
    HeartbeatRequest {
        cluster_id: node.config.cluster.to_string(),
        node: node.config.node.0,
        info: metadata::encode(&node.info()).unwrap_or_default(),
        returns_within_seconds: if node.restarting() { RESTART_GRACE_SECONDS } else { 0 },
        pools: pools.iter().map(pool_use).collect(),
        broken_paths: node.broken_paths.borrow().clone(),
        failed_volumes: node.attachments.failed().iter().map(ToString::to_string).collect(),
    }
}

/// Tells the leader that this node is restarting. All later heartbeats say so too, so that none of
/// them cancels the grace period.
pub(super) async fn announce_restart(node: &Node) {
    node.leaving.store(true, Ordering::Relaxed);
    if node.proposer.leads() {
        return;
    }
    let pools = node.pool_use().await;
    if let Err(error) =
        node.proposer.peers(HEARTBEAT_TIMEOUT).heartbeat(request(node, &pools)).await
    {
        tracing::warn!(node = %node.config.node, %error, "cannot notify the leader of the restart");
    }
}

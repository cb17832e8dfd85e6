//! Moves all replicas off a node.
//!
//! A drain keeps no state of its own. Each move is committed in Raft and carried out by the leader,
//! which adds the new replica before it removes the old one (R27). An interrupted drain leaves a
//! few moves that finish on their own, and a new drain continues from there.

use crate::observation::{in_sync, label};
use client::Client;
use client::api::{
    GetClusterResponse, MoveReplicaRequest, NodeState, Pool, PoolMode, ReplicaState, Volume,
    VolumeState,
};
use serde::Serialize;
use std::time::Duration;
use types::ErrorCode;

/// Limits concurrent moves, which compete with applications for disks and network.
const MAX_CONCURRENT_MOVES: usize = 4;
/// Time between two calls of [`step`].
pub const STEP_INTERVAL: Duration = Duration::from_secs(1);

/// Why a drain stopped with replicas left on the node.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A request to the cluster failed.
    #[error(transparent)]
    Cluster(#[from] client::Error),
    /// The cluster has no node with this id.
    #[error("node {0} not found; `holdfast cluster status` lists the nodes")]
    NoNode(u64),
    /// Every movable replica has moved. Holds one line for each reason that blocks the rest.
    #[error("some replicas cannot be moved; fix the following and drain again:\n  {}", .0.join("\n  "))]
    Blocked(Vec<String>),
}

/// What is still on the node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Remaining {
    /// Number of replicas; 0 when the drain is complete.
    pub replicas: u64,
    /// Sum of the sizes of their volumes.
    pub bytes: u64,
    /// Ids of the volumes whose replica is being moved, or must first be created, rebuilt or
    /// deleted.
    pub moving: Vec<String>,
}

/// Moves all replicas off `node`, and calls `progress` after each step. The future may be dropped
/// at any time. The node's pools stay cordoned.
///
/// # Errors
/// Returns the first error of [`step`].
pub async fn drain(
    client: &Client,
    node: u64,
    mut progress: impl FnMut(&Remaining),
) -> Result<(), Error> {
    loop {
        let remaining = step(client, node).await?;
        progress(&remaining);
        if remaining.replicas == 0 {
            return Ok(());
        }
        tokio::time::sleep(STEP_INTERVAL).await;
    }
}

/// Cordons the pools of `node`, and requests further moves off it, up to the concurrency limit.
///
/// # Errors
/// [`Error::Blocked`] if replicas remain and none can move; [`Error::NoNode`]; [`Error::Cluster`].
pub async fn step(client: &Client, node: u64) -> Result<Remaining, Error> {
    let cluster = client.get_cluster().await?;
    let Survey { mut remaining, copied, movable, mut blocked } = survey(&cluster, node)?;
    let pools =
        cluster.nodes.iter().filter(|record| record.node == node).flat_map(|record| &record.pools);
    for pool in pools.filter(|pool| pool.mode() == PoolMode::Active) {
        client.set_pool_mode(&pool.pool_id, PoolMode::Cordoned).await?;
    }
    for volume in movable {
        if remaining.moving.len() - copied >= MAX_CONCURRENT_MOVES {
            break;
        }
        let request = MoveReplicaRequest { volume_id: volume.volume_id.clone(), from: node, to: 0 };
        match client.move_replica(request).await {
            Ok(volume) => remaining.moving.push(volume.volume_id),
            // It waits for a relative, whose data it can then share.
            Err(error) if error.error_code() == Some(ErrorCode::VolumeNotReady) => {
                remaining.moving.push(volume.volume_id.clone());
            }
            Err(refusal @ client::Error::Status { .. }) => {
                blocked.push(format!("{}: {}", label(volume), refusal.message()))
            }
            Err(error) => return Err(error.into()),
        }
    }
    if remaining.moving.is_empty() && !blocked.is_empty() {
        return Err(Error::Blocked(blocked));
    }
    Ok(remaining)
}

#[derive(Default)]
struct Survey<'c> {
    remaining: Remaining,
    /// How many of the moving replicas have been replaced, and only wait to be released.
    copied: usize,
    movable: Vec<&'c Volume>,
    blocked: Vec<String>,
}

fn survey(cluster: &GetClusterResponse, node: u64) -> Result<Survey<'_>, Error> {
    let record =
        cluster.nodes.iter().find(|record| record.node == node).ok_or(Error::NoNode(node))?;
    let mut survey = Survey::default();
    for volume in cluster.volumes.iter().chain(&cluster.deleted_volumes) {
        for replica in volume.replicas.iter().filter(|replica| replica.node == node) {
            let deleting = replica.state() == ReplicaState::Deleting;
            let out = |pool: &Pool| pool.pool_id == replica.pool_id && pool.bytes == 0;
            if deleting && (record.state() == NodeState::Down || record.pools.iter().any(out)) {
                continue;
            }
            survey.remaining.replicas += 1;
            survey.remaining.bytes += if deleting { 0 } else { volume.size_bytes };
            let busy = matches!(
                volume.state(),
                VolumeState::Creating | VolumeState::Populating | VolumeState::Deleting
            );
            if !deleting && !busy && in_sync(volume) == 0 {
                survey.blocked.push(format!("{}: no in-sync replica is reachable", label(volume)));
            } else if !deleting && !volume.rebuild_blocked.is_empty() {
                survey.blocked.push(format!("{}: {}", label(volume), volume.rebuild_blocked));
            } else if replica.state() == ReplicaState::Failed
                || (!replica.in_sync && record.state() == NodeState::Down)
            {
                let name = label(volume);
                survey.blocked.push(format!(
                    "{name}: the replica is stale; it is replaced once another node has free space"
                ));
            } else if deleting || busy || replica.leaving || !replica.in_sync {
                survey.remaining.moving.push(volume.volume_id.clone());
                let is_replaced =
                    replica.leaving && volume.replicas.iter().all(|other| other.in_sync);
                if is_replaced {
                    survey.copied += 1;
                }
            } else {
                survey.movable.push(volume);
            }
        }
    }
    Ok(survey)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observation::Observation;
    use crate::testing::{healthy, take_down};

    #[test]
    fn each_replica_is_movable_moving_or_blocked() -> Result<(), Error> {
        type Change = fn(&mut Observation);
        // Expected counts: movable, moving, blocked.
        let cases: &[(Change, [usize; 3])] = &[
            (|_| {}, [1, 0, 0]),
            (|s| take_down(s, 2), [1, 0, 0]),
            (|s| s.cluster.volumes[0].replicas[1].leaving = true, [0, 1, 0]),
            (|s| s.cluster.volumes[0].set_state(VolumeState::Populating), [0, 1, 0]),
            (|s| (1..=2).for_each(|node| take_down(s, node)), [0, 0, 1]),
            (|s| s.cluster.volumes[0].replicas[1].in_sync = false, [0, 1, 0]),
            (|s| s.cluster.volumes[0].replicas[1].state = ReplicaState::Failed.into(), [0, 0, 1]),
            (|s| s.cluster.volumes[0].rebuild_blocked = "n3 is full".into(), [0, 0, 1]),
            (|s| s.cluster.deleted_volumes.append(&mut s.cluster.volumes), [1, 0, 0]),
        ];
        for (change, requested) in cases {
            let mut seen = healthy();
            change(&mut seen);
            let Survey { remaining, movable, blocked, .. } = survey(&seen.cluster, 2)?;
            assert_eq!([movable.len(), remaining.moving.len(), blocked.len()], *requested);
            assert_eq!(remaining.replicas, 1);
        }
        assert_eq!(survey(&healthy().cluster, 3)?.remaining, Remaining::default());
        Ok(())
    }
}

//! Prepares a replica that is added to a volume, so that it shares the extents of a clone or source that
//! its pool already has ([`policy::family`]).

use super::heartbeat_table::SnapshotGuard;
use super::node::{Node, new_replica};
use super::snapshots::{self, Visibility};
use core::time::Duration;
use metadata::{Location, NewReplica};
use policy::family::Seed;
use std::sync::Arc;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};
use types::{SnapshotId, VolumeId};

/// No other replica is added meanwhile. The leader aborts an attempt that is given up.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(15);
/// The delay before the second attempt. It doubles with each further one.
const RETRY_DELAY: Duration = Duration::from_millis(200);
const RETRIES: u32 = 5;

/// A new replica of `volume` in pool `at`. The guard must be kept until the replica has been proposed.
/// Without a seed the replica starts empty, because redundancy comes before sharing.
pub(super) async fn additional_replica(
    node: &Arc<Node>,
    volume: VolumeId,
    at: Location,
) -> (NewReplica, Option<SnapshotGuard<'_>>) {
    let empty = new_replica(at);
    let state = node.meta.state();
    let seed = state.volumes.get(&volume).and_then(|record| {
        node.heartbeats.with_targets(&state, |targets| targets.seed(record, at))
    });
    let relative = match seed {
        None => return (empty, None),
        Some(Seed::Origin(snapshot)) => {
            return (NewReplica { seed: Some(snapshot), ..empty }, None);
        }
        Some(Seed::Relative(relative)) => relative,
    };
    let taken = timeout(SNAPSHOT_TIMEOUT, take_seed(node, relative))
        .await
        .unwrap_or_else(|_| Err(Status::deadline_exceeded("the snapshot took too long")));
    match taken {
        Ok((snapshot, guard)) => (NewReplica { seed: Some(snapshot), ..empty }, Some(guard)),
        Err(status) => {
            tracing::warn!(%volume, %relative, error = status.message(), "a new replica will not share its relative's data");
            node.heartbeats.record_failed_seed(relative);
            (empty, None)
        }
    }
}

/// A relative whose rebuild has just ended may refuse a snapshot until its engine has stopped.
async fn take_seed(
    node: &Arc<Node>,
    relative: VolumeId,
) -> Result<(SnapshotId, SnapshotGuard<'_>), Status> {
    let mut retries = 0;
    loop {
        match snapshots::take(node, relative, &Visibility::Hidden).await {
            Err(status) if status.code() == Code::Unavailable && retries < RETRIES => {
                sleep(RETRY_DELAY * (1 << retries)).await;
                retries += 1;
            }
            result => return result,
        }
    }
}

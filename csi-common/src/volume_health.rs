//! Describes a volume's health in CSI's terms (alpha since CSI 1.13). The CSI controller and the
//! failover controller both report it.

use client::api;
pub use client::api::in_sync;
use client::api::{ReplicaState, ReplicaStatus};
use proto::csi::VolumeHealth;
use proto::csi::VolumeHealthErrorType as Kind;
use proto::csi::volume_health::VolumeHealthEntry;

/// Summarises a volume's replicas, for example `1 of 2 replicas in sync; n2: down`.
pub fn replica_summary(volume: &api::Volume) -> String {
    let mut text = format!("{} of {} replicas in sync", in_sync(volume), volume.repl);
    for replica in
        volume.replicas.iter().filter(|replica| replica.status() != ReplicaStatus::InSync)
    {
        text += &format!("; {}: {}", replica.node_name, replica.status_text());
    }
    text
}

/// The entry for a volume with the `lost` blocks, and with others if some are `unlisted`.
pub fn loss_entry(lost: &[api::LostBlocks], unlisted: bool) -> Option<VolumeHealthEntry> {
    let is_in_volume = lost.iter().any(|run| run.snapshot_id.is_empty());
    let (status, reason, place) = if is_in_volume || lost.is_empty() && unlisted {
        (Kind::DataLoss, "BlocksLost", "the volume")
    } else if !lost.is_empty() {
        (Kind::Degraded, "SnapshotBlocksLost", "a snapshot")
    } else {
        return None;
    };
    Some(VolumeHealthEntry {
        status: status.into(),
        reason: reason.into(),
        message: format!("no in-sync replica can read some blocks of {place}; run `holdfast why`"),
    })
}

/// Lists the problems of `volume`, worst first. The list is empty for a healthy volume.
pub fn health(volume: &api::Volume) -> VolumeHealth {
    let provisioned = !matches!(
        volume.state(),
        api::VolumeState::Unspecified | api::VolumeState::Creating | api::VolumeState::Deleting
    );
    let entry = |status: Kind, reason: &str| VolumeHealthEntry {
        status: status.into(),
        reason: reason.into(),
        message: replica_summary(volume),
    };
    let mut members = volume.replicas.iter().filter(|replica| replica.in_sync).peekable();
    let mut health_statuses = Vec::new();
    if provisioned && members.peek().is_some() {
        let failed = members.clone().all(|replica| replica.state() == ReplicaState::Failed);
        let reachable = members.any(|replica| replica.status() == ReplicaStatus::InSync);
        if failed {
            health_statuses.push(entry(Kind::DataLoss, "AllInSyncReplicasFailed"));
        }
        if !reachable {
            health_statuses.push(entry(Kind::Inaccessible, "NoInSyncReplicaReachable"));
        }
        if volume.failed {
            health_statuses.push(VolumeHealthEntry {
                message: format!("all I/O fails on node {}", volume.attached_node_name),
                ..entry(Kind::Inaccessible, "AttachmentFailed")
            });
        }
        health_statuses.extend(loss_entry(&volume.lost, volume.lost_unlisted));
        if reachable && volume.degraded {
            health_statuses.push(entry(Kind::Degraded, "ReplicasMissing"));
        }
        if !volume.full_nodes.is_empty() {
            let full = volume.full_nodes.join(", ");
            health_statuses.push(VolumeHealthEntry {
                message: format!(
                    "the pool of {full} is full: the volume can allocate almost no more space"
                ),
                ..entry(Kind::Degraded, "PoolFull")
            });
        }
    }
    VolumeHealth { volume_id: volume.volume_id.clone(), health_statuses }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn move_within_a_node_adds_no_replica() {
        let replica = |node| api::Replica {
            node,
            status: ReplicaStatus::InSync.into(),
            ..api::Replica::default()
        };
        let volume = api::Volume {
            repl: 2,
            replicas: [1, 2, 2].map(replica).into(),
            ..api::Volume::default()
        };
        assert_eq!(replica_summary(&volume), "2 of 2 replicas in sync");
    }

    #[test]
    fn lost_blocks_of_a_detached_volume_or_its_snapshot_are_a_problem() {
        let status = ReplicaStatus::InSync.into();
        for (snapshot_id, expected) in [("", Kind::DataLoss), ("id", Kind::Degraded)] {
            let volume = api::Volume {
                state: api::VolumeState::Detached.into(),
                replicas: vec![api::Replica { in_sync: true, status, ..Default::default() }],
                lost: vec![api::LostBlocks {
                    snapshot_id: snapshot_id.into(),
                    ..Default::default()
                }],
                ..api::Volume::default()
            };
            assert_eq!(health(&volume).health_statuses[0].status(), expected);
        }
    }

    #[test]
    fn health_follows_the_replicas() {
        let replica = |node: &str, in_sync, state: &str, status: &str| api::Replica {
            node_name: node.into(),
            in_sync,
            state: ReplicaState::from_name(state).unwrap().into(),
            status: ReplicaStatus::from_name(status).unwrap().into(),
            ..api::Replica::default()
        };
        let good = |node| replica(node, true, "ready", "in sync");
        let down = |node, in_sync| replica(node, in_sync, "ready", "down");
        let failed = |node, in_sync| replica(node, in_sync, "failed", "failed");
        let table = [
            (vec![good("n1"), good("n2")], false, vec![], ""),
            (
                vec![good("n1"), down("n2", true)],
                true,
                vec![(Kind::Degraded, "ReplicasMissing")],
                "1 of 2 replicas in sync; n2: down",
            ),
            (
                vec![good("n1"), failed("n2", false)],
                true,
                vec![(Kind::Degraded, "ReplicasMissing")],
                "1 of 2 replicas in sync; n2: failed",
            ),
            (
                vec![down("n1", true), down("n2", false)],
                true,
                vec![(Kind::Inaccessible, "NoInSyncReplicaReachable")],
                "0 of 2 replicas in sync; n1: down; n2: down",
            ),
            (
                vec![failed("n1", true), down("n2", false)],
                true,
                vec![
                    (Kind::DataLoss, "AllInSyncReplicasFailed"),
                    (Kind::Inaccessible, "NoInSyncReplicaReachable"),
                ],
                "0 of 2 replicas in sync; n1: failed; n2: down",
            ),
        ];
        for (replicas, degraded, expected, message) in table {
            let mut volume = api::Volume {
                volume_id: "v".into(),
                repl: 2,
                replicas,
                degraded,
                state: api::VolumeState::Attached.into(),
                ..api::Volume::default()
            };
            let found = health(&volume);
            let kinds: Vec<_> =
                found.health_statuses.iter().map(|e| (e.status(), e.reason.as_str())).collect();
            assert_eq!(kinds, expected);
            assert!(found.health_statuses.iter().all(|entry| entry.message == message));
            volume.full_nodes = vec!["n2".into()];
            let full = health(&volume).health_statuses.pop().unwrap();
            assert_eq!((full.status(), full.reason.as_str()), (Kind::Degraded, "PoolFull"));
            assert!(full.message.contains("n2"), "{}", full.message);
            volume.failed = true;
            assert!(health(&volume).health_statuses.iter().any(|e| e.reason == "AttachmentFailed"));
            volume.state = api::VolumeState::Deleting.into();
            assert!(health(&volume).health_statuses.is_empty(), "it is going away");
        }
    }
}

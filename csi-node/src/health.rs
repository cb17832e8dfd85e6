//! Volume and storage health as seen from this node (alpha in CSI 1.13).

use crate::Error;
use crate::service::NodeService;
use client::api::PoolState;
use client::api::{Attachment, ReplicaRole};
use core::time::Duration;
use csi_common::volume_health::loss_entry;
use proto::csi::StorageHealthErrorType as Backend;
use proto::csi::VolumeHealthErrorType as Kind;
use proto::csi::node_get_storage_health_response::StorageBackendHealth;
use proto::csi::volume_health::VolumeHealthEntry;
use proto::csi::{NodeGetStorageHealthResponse, VolumeHealth};
use share::State;
use types::{ErrorCode, VolumeId};

/// How long the replicator may take before it counts as unreachable.
const REPLICATOR_TIMEOUT: Duration = Duration::from_secs(3);

impl NodeService {
    /// The health of a volume that is attached or shared here; NOT_FOUND for another.
    pub(crate) async fn volume_health(&self, volume: VolumeId) -> Result<VolumeHealth, Error> {
        let attachment = self.attachment(volume).await?;
        let share = self.share_status(volume).await;
        if attachment.is_none() && share.is_none() {
            return Err(Error::NotFound(format!("volume {volume} is not attached to this node")));
        }
        let mut health_statuses = attachment.as_ref().map(entries).unwrap_or_default();
        if let Some(entry) = share.and_then(|status| share_entry(status.state)) {
            health_statuses.push(entry);
        }
        Ok(VolumeHealth { volume_id: volume.to_string(), health_statuses })
    }

    /// The health of this node's replicator and its pool.
    pub(crate) async fn storage_health(&self) -> NodeGetStorageHealthResponse {
        let entry = |status: Backend, reason: &str, message: String| StorageBackendHealth {
            status: status.into(),
            reason: reason.into(),
            message,
            volume_capability: None,
        };
        let answer = self.client.with_deadline(REPLICATOR_TIMEOUT).get_node().await;
        let mut backend_health = Vec::new();
        match answer {
            Err(error) => {
                let reason = "ReplicatorUnreachable";
                backend_health.push(entry(Backend::StorageUnreachable, reason, error.to_string()));
            }
            Ok(node) => {
                let serves = node.pools.iter().all(|pool| pool.state() == PoolState::InService);
                if !node.ready || !serves {
                    let message = "Raft has no leader, or a pool is not being served".into();
                    backend_health.push(entry(Backend::StorageDegraded, "NotReady", message));
                }
                if let Some(pool) = node
                    .pools
                    .iter()
                    .find(|pool| pool.bytes > 0 && pool.free_bytes <= pool.reserve_bytes)
                {
                    let free = pool.free_bytes;
                    let all = pool.bytes;
                    let message = format!(
                        "{free} of {all} bytes are free: volumes can store little more data"
                    );
                    backend_health.push(entry(Backend::StorageDegraded, "PoolFull", message));
                }
            }
        }
        NodeGetStorageHealthResponse { backend_health }
    }
}

fn share_entry(state: State) -> Option<VolumeHealthEntry> {
    let (code, message) = match state {
        State::Connected => return None,
        State::Waiting(why) => (ErrorCode::ShareUnavailable, why),
        State::Ended => (ErrorCode::ShareSessionEnded, share::Error::Ended.to_string()),
    };
    Some(VolumeHealthEntry {
        status: Kind::Inaccessible.into(),
        reason: code.name().into(),
        message,
    })
}

fn entries(attachment: &Attachment) -> Vec<VolumeHealthEntry> {
    let entry = |status: Kind, reason: &str, message: String| VolumeHealthEntry {
        status: status.into(),
        reason: reason.into(),
        message,
    };
    let mut entries = Vec::new();
    if attachment.unrepairable_blocks > 0 {
        let message =
            format!("{} blocks of 4 KiB have no good replica", attachment.unrepairable_blocks);
        entries.push(entry(Kind::DataLoss, "BlocksLost", message));
    } else {
        // The engine knows only what it has found itself, and counts no snapshots.
        entries.extend(loss_entry(&attachment.lost, !attachment.lost_unlisted.is_empty()));
    }
    if attachment.waiting_writes > 0 {
        let writes = attachment.waiting_writes;
        let nodes = attachment.full_nodes.join(", ");
        let message = format!("{writes} writes wait for free space in the pools of {nodes}");
        entries.push(entry(Kind::Inaccessible, "WaitingForSpace", message));
    }
    if !attachment.paused.is_empty() {
        entries.push(entry(Kind::Inaccessible, "IoPaused", attachment.paused.clone()));
    }
    if attachment.failed {
        let message = format!("epoch {} was superseded or failed", attachment.epoch);
        entries.push(entry(Kind::Inaccessible, "AttachmentFailed", message));
    } else if attachment.replicas.iter().any(|replica| replica.role() != ReplicaRole::Member) {
        let replicas: Vec<String> = attachment
            .replicas
            .iter()
            .map(|replica| format!("node {}: {}", replica.node, replica.role()))
            .collect();
        entries.push(entry(Kind::Degraded, "ReplicasMissing", replicas.join("; ")));
    }
    entries
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use client::api::ReplicaProgress;

    #[test]
    fn health_follows_the_attachment() {
        let of = |failed, lost, roles: [&str; 2]| {
            let replica = |(node, role): (u64, &str)| ReplicaProgress {
                node,
                role: ReplicaRole::from_name(role).unwrap().into(),
                ..ReplicaProgress::default()
            };
            let attachment = Attachment {
                failed,
                unrepairable_blocks: lost,
                replicas: [1, 2].into_iter().zip(roles).map(replica).collect(),
                ..Attachment::default()
            };
            let found = entries(&attachment);
            found.into_iter().map(|e| (e.status(), e.reason)).collect::<Vec<_>>()
        };
        let missing = || (Kind::Degraded, "ReplicasMissing".to_owned());
        assert_eq!(of(false, 0, ["member", "member"]), []);
        assert_eq!(of(false, 0, ["member", "out of sync"]), [missing()]);
        assert_eq!(of(false, 0, ["member", "resyncing"]), [missing()]);
        let failed = (Kind::Inaccessible, "AttachmentFailed".to_owned());
        assert_eq!(of(true, 0, ["member", "out of sync"]), [failed]);
        let waiting = Attachment { waiting_writes: 3, ..Attachment::default() };
        let found = entries(&waiting).into_iter().map(|e| (e.status(), e.reason));
        assert_eq!(found.collect::<Vec<_>>(), [(Kind::Inaccessible, "WaitingForSpace".to_owned())]);
        let lost = (Kind::DataLoss, "BlocksLost".to_owned());
        assert_eq!(of(false, 3, ["member", "out of sync"]), [lost, missing()]);
        let reattached = Attachment { lost: vec![Default::default()], ..Attachment::default() };
        assert_eq!(entries(&reattached)[0].status(), Kind::DataLoss);
    }
}

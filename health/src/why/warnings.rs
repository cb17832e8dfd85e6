//! Selects the Events and notices that still apply. They outlive their causes, so one that reports a
//! state is ignored when the current state is known.

use super::{Case, Explanation};
use crate::kubernetes::{requested_size, warning_text};
use crate::shares::is_served;
use crate::table;
use client::api::NodeState;
use k8s_openapi::api::core::v1::PersistentVolumeClaim as Claim;
use types::{ErrorCode, parse_size};

/// The reasons, other than error codes, of warnings about a state for which there is a finding.
/// Release 0.4.0 also raised those about replicas.
const STATE_REASONS: [&str; 7] = [
    "CaExpiring:",
    "CertificateNotRenewed:",
    "ReplicasMissing:",
    "NoInSyncReplicaReachable:",
    "AllInSyncReplicasFailed:",
    "MetadataDiverged:",
    "OrphanFound:",
];
/// The reasons of Kubernetes' Events about the expansion or modification of a claim.
const CHANGE_REASONS: [&str; 4] =
    ["VolumeResizeFailed:", "FileSystemResizeFailed:", "VolumeModifyFailed:", "ExternalExpanding:"];

impl Case<'_> {
    /// Whether `message` reports a state that is over, or that a [`crate::Finding`] describes.
    pub(super) fn is_superseded(&self, message: &str) -> bool {
        match ErrorCode::find(message) {
            Some(ErrorCode::NoQuorum) => self.seen.leader_error.is_none(),
            Some(ErrorCode::NodeDown | ErrorCode::AttachedNodeDown) => {
                self.seen.cluster.nodes.iter().all(|node| node.state() == NodeState::Up)
            }
            Some(ErrorCode::NoReplicaAvailable) => self.findings.is_empty(),
            Some(
                ErrorCode::IoPaused
                | ErrorCode::OutOfSpace
                | ErrorCode::PoolFull
                | ErrorCode::PoolNearlyFull
                | ErrorCode::FilesystemNearlyFull
                | ErrorCode::VolumeDead,
            ) => true,
            _ => STATE_REASONS.iter().any(|reason| message.starts_with(reason)),
        }
    }

    /// Explains the warnings that nodes have raised in the last few minutes. `about` selects them
    /// by node id and volume id.
    pub(super) fn notices(&self, about: impl Fn(u64, &str) -> bool) -> Option<Explanation> {
        let mut messages = Vec::new();
        for report in self.seen.reports.values().flatten() {
            for notice in report.notices.iter().rev() {
                let message = warning_text(&notice.reason, &notice.message);
                let has_server_again = ErrorCode::find(&message)
                    == Some(ErrorCode::ShareUnavailable)
                    && self.seen.volume(&notice.volume_id).is_some_and(is_served);
                if notice.warning
                    && !has_server_again
                    && about(report.node, &notice.volume_id)
                    && !self.is_superseded(&message)
                {
                    messages.push(message);
                }
            }
        }
        Explanation::of_messages_or(table::OWN_WARNING, &messages)
    }

    /// What blocks a claim that is being expanded or modified.
    pub(super) fn change(&self, claim: &Claim) -> Option<Explanation> {
        let requested = requested_size(claim);
        let status = claim.status.as_ref()?;
        let capacity = status.capacity.as_ref().and_then(|capacity| capacity.get("storage"));
        let capacity = capacity.map_or("", |size| &size.0);
        let is_expanding = matches!((parse_size(requested), parse_size(capacity)), (Ok(new), Ok(old)) if new > old);
        let conditions = status.conditions.as_deref().unwrap_or_default();
        let has = |word| conditions.iter().any(|condition| condition.type_.contains(word));
        let effect = if is_expanding {
            format!("its expansion from {capacity} to {requested} has not finished")
        } else if has("Modify") {
            "its modification has not finished".to_owned()
        } else {
            return None;
        };

        // A condition has the current error. Events may have expired, or be of an earlier change.
        let mut errors = Vec::new();
        for condition in conditions {
            if condition.type_.ends_with("Error") {
                errors.push(condition.message.clone().unwrap_or_default());
            }
        }
        if errors.is_empty() && has("FileSystemResizePending") {
            let finding =
                Explanation::new(table::CHANGE_PENDING, "only its filesystem is left to expand");
            return Some(finding.causing(&effect));
        }
        if errors.is_empty() {
            let mut events = self.kubernetes.warnings(claim).into_iter();
            errors.extend(
                events.find(|event| CHANGE_REASONS.iter().any(|reason| event.starts_with(reason))),
            );
        }
        errors.retain(|error| !self.is_superseded(error));
        let finding =
            Explanation::of_messages_or(table::CHANGE_PENDING, &errors).unwrap_or_else(|| {
                Explanation::new(table::CHANGE_PENDING, "there is no current error")
            });
        Some(finding.causing(&effect))
    }
}

//! Publishes each volume's CSI health in Kubernetes: in the status of its claim, and as labels on its
//! PersistentVolume, which `kubectl get -L` shows as columns. Events come from the crate `monitor`.
//!
//! The PersistentVolume also records what was last reported, and is updated by compare-and-set. No
//! decision may depend on these values, because they are not updated while there is no leader.

use client::api::Volume;
use core::time::Duration;
use csi_common::volume_health::{health, in_sync, replica_summary};
use k8s::{Backing, CallError, ClaimView, HealthLabels, Kubernetes, Published};
use k8s_openapi::api::core::v1::{VolumeHealthCondition, VolumeHealthStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use proto::csi::VolumeHealthErrorType as Kind;
use std::collections::BTreeMap;
use tokio::sync::watch;
use tokio::time::sleep;

/// Interval between checks. A state is reported only if two consecutive checks see it, which hides
/// a replica's brief absence during a restart.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// An older view is not reported. This is less than [`CHECK_INTERVAL`], so no other instance can have
/// reported a newer state.
const MAX_VIEW_AGE: Duration = Duration::from_secs(3);
/// The value of the health label when there is no problem.
const HEALTHY: &str = "Healthy";

/// Reports the health that the failover controller observes. Never returns.
pub async fn report(seen: watch::Receiver<Published>) {
    let mut pending = BTreeMap::new();
    loop {
        sleep(CHECK_INTERVAL).await;
        let Published { kubernetes, view: Some((at, view)) } = seen.borrow().clone() else {
            continue;
        };

        let before = core::mem::take(&mut pending);
        for claim in view.claims.values() {
            let Backing::Holdfast(id) = &claim.backing else { continue };
            let Some(volume) = view.volumes.get(id) else { continue };
            let desired = labels(volume);
            if desired == claim.volume.labels {
                continue;
            }
            if before.get(id) == Some(&desired)
                && at.elapsed() < MAX_VIEW_AGE
                && let Err(error) = publish(&kubernetes, claim, volume).await
            {
                tracing::warn!(
                    claim.namespace,
                    claim.name,
                    ?error,
                    "cannot report the volume's health"
                );
            }
            pending.insert(id.clone(), desired);
        }
    }
}

async fn publish(
    kubernetes: &Kubernetes,
    claim: &ClaimView,
    volume: &Volume,
) -> Result<(), CallError> {
    // The claim comes first, because the update is retried only while the labels are out of date.
    kubernetes.set_health(claim, &status(volume, Timestamp::now())).await?;
    kubernetes.set_health_labels(&claim.volume, &labels(volume)).await
}

/// The labels and annotation that the volume's PersistentVolume should have.
fn labels(volume: &Volume) -> HealthLabels {
    let wrong = health(volume).health_statuses;
    let mut messages: Vec<&str> = wrong.iter().map(|entry| entry.message.as_str()).collect();
    messages.dedup();
    HealthLabels {
        health: wrong.first().map_or(HEALTHY, |worst| &worst.reason).to_owned(),
        replicas: format!("{}-of-{}", in_sync(volume), volume.repl),
        message: if wrong.is_empty() { replica_summary(volume) } else { messages.join("; ") },
    }
}

/// The health status for the claim: the response of CSI's ControllerGetVolumeHealth, as a
/// Kubernetes type.
fn status(volume: &Volume, now: Timestamp) -> VolumeHealthStatus {
    let conditions = health(volume).health_statuses.into_iter().map(|entry| {
        let status = match entry.status() {
            Kind::DataLoss => "DataLoss",
            Kind::Inaccessible => "Inaccessible",
            _ => "Degraded",
        };
        VolumeHealthCondition {
            status: status.into(),
            reason: entry.reason,
            message: Some(entry.message),
        }
    });
    VolumeHealthStatus {
        health_conditions: Some(conditions.collect()),
        last_transition_time: Some(Time(now)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::api::{Replica, ReplicaState, ReplicaStatus, VolumeState};

    fn volume(statuses: [&str; 2]) -> Volume {
        let replica = |(node, status): (u64, &str)| Replica {
            node,
            node_name: format!("n{node}"),
            in_sync: status != "rebuilding",
            state: if status == "failed" { ReplicaState::Failed } else { ReplicaState::Ready }
                .into(),
            status: ReplicaStatus::from_name(status).expect("a valid status").into(),
            ..Replica::default()
        };
        Volume {
            repl: 2,
            state: VolumeState::Attached.into(),
            degraded: statuses != ["in sync"; 2],
            replicas: (1..).zip(statuses).map(replica).collect(),
            ..Volume::default()
        }
    }

    #[test]
    fn each_health_change_is_reported_once() {
        // Successive states: the replicas, then the expected labels and claim conditions.
        let life = [
            (["in sync", "in sync"], "Healthy 2-of-2", ""),
            (["in sync", "down"], "ReplicasMissing 1-of-2", "Degraded"),
            (["in sync", "rebuilding"], "ReplicasMissing 1-of-2", "Degraded"),
            (["in sync", "in sync"], "Healthy 2-of-2", ""),
            (["down", "down"], "NoInSyncReplicaReachable 0-of-2", "Inaccessible"),
            (["failed", "failed"], "AllInSyncReplicasFailed 0-of-2", "DataLoss Inaccessible"),
        ];
        let mut before = HealthLabels::default();
        for (statuses, expected, conditions) in life {
            let volume = volume(statuses);
            let after = labels(&volume);
            assert_ne!(after, before, "{statuses:?}: the claim's status would stay");
            assert_eq!(format!("{} {}", after.health, after.replicas), expected);
            // An empty list must be sent too, because a merge patch keeps the fields that it omits.
            let found = status(&volume, Timestamp::UNIX_EPOCH).health_conditions;
            let found = found.map(|all| all.into_iter().map(|c| c.status).collect::<Vec<_>>());
            assert_eq!(found.map(|all| all.join(" ")).as_deref(), Some(conditions));
            before = after;
        }
    }
}

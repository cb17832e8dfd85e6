//! Delays the update of a node until its block devices can outlive the running replicator (R14).

use crate::cluster::reach;
use crate::files::{FD_STORE_SOCKET, control};
use client::credentials::Credentials;
use frontend::select::{FUSE_RESEND_SINCE, Kind};
use k8s::Objects;
use k8s_openapi::api::apps::v1::DaemonSet;
use std::path::Path;
use std::time::Duration;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// A node that is down stalls the update of the fd stores, and this update may be its repair.
const ROLLOUT_TIMEOUT: Duration = Duration::from_secs(600);

/// What the devices of this node depend on.
pub struct Devices<'a> {
    pub daemon_sets: Objects<DaemonSet>,
    pub directory: &'a Path,
    /// This node's IP address.
    pub address: &'a str,
    pub credentials: &'a Credentials,
}

impl Devices<'_> {
    /// Why the running replicator must not be restarted yet, after the update has `waited` so long.
    pub(crate) async fn obstacle(&self, waited: Duration) -> Option<String> {
        // If the fd store and the replicator stopped at the same moment, each could leave the devices to the other.
        if waited < ROLLOUT_TIMEOUT {
            match self.daemon_sets.get("holdfast-devices").await {
                Ok(stores) if is_rolled_out(&stores) => {}
                Ok(_) => return Some("holdfast-devices is updated first".to_owned()),
                Err(error) => return Some(format!("holdfast-devices cannot be read: {error}")),
            }
        }
        if let Err(error) =
            hostio::unix::connect(&self.directory.join(FD_STORE_SOCKET), CALL_TIMEOUT)
        {
            return Some(format!("this node's holdfast-devices pod does not run: {error}"));
        }
        if hostio::process::kernel_version() >= FUSE_RESEND_SINCE {
            return None;
        }
        // A replicator that does not answer may need this update.
        let replicator = reach(&[control(self.address)], Some(self.credentials)).await.ok()?;
        let attachments = replicator.with_deadline(CALL_TIMEOUT).get_node().await.ok()?.attachments;
        // Release 0.4.0 falls back on fuse-loop where the module `nbd` is not loaded.
        attachments.iter().any(|attachment| attachment.frontend == Kind::FuseLoop.name()).then(|| {
            "fuse-loop devices do not survive it on this kernel; drain this node with `kubectl drain`".to_owned()
        })
    }
}

/// Whether Kubernetes will replace no further pod of `daemon_set`.
fn is_rolled_out(daemon_set: &DaemonSet) -> bool {
    let strategy =
        daemon_set.spec.update_strategy.as_ref().and_then(|strategy| strategy.type_.as_deref());
    let is_current = daemon_set.status.as_ref().is_some_and(|status| {
        status.observed_generation == daemon_set.metadata.generation
            && status.updated_number_scheduled == Some(status.desired_number_scheduled)
    });
    is_current || strategy == Some("OnDelete")
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn rollout_ends_when_every_pod_has_the_current_template() -> serde_json::Result<()> {
        for (strategy, observed, updated, expected) in [
            ("RollingUpdate", 1, 3, false),
            ("RollingUpdate", 2, 2, false),
            ("RollingUpdate", 2, 3, true),
            ("OnDelete", 2, 0, true),
        ] {
            let daemon_set = serde_json::from_value(json!({
                "metadata": {"generation": 2},
                "spec": {"updateStrategy": {"type": strategy}},
                "status": {"observedGeneration": observed, "updatedNumberScheduled": updated, "desiredNumberScheduled": 3},
            }))?;
            assert_eq!(is_rolled_out(&daemon_set), expected, "{strategy} {observed} {updated}");
        }
        Ok(())
    }
}

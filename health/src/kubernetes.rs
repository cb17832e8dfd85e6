//! Reads the Kubernetes objects, Events and container logs that `why` needs.

mod allow_list;
mod fields;
mod object;

pub use allow_list::reduce;
pub use fields::{
    CLASS_ANNOTATION, bound_claim, claim_ref, claims, class_name, container_statuses, csi_source,
    has_terminated, is_control_plane, is_fenced, is_ready, node_name, parameter, pod_condition,
    pod_phase, reclaim_policy, requested_size, taints, volume_name,
};
pub use object::{Kind, Object, decodable};

use k8s_openapi::api::core::v1::{Event, Pod};
use k8s_openapi::jiff::Timestamp;
use resources::Resource;
use resources::meta::{full_name, label};
use serde::{Deserialize, Serialize};
use types::ErrorCode;

/// Holdfast's CSI driver name.
pub const DRIVER: &str = "csi.holdfast.dev";
/// The label on every object that Holdfast installs, as a selector.
pub const LABEL: &str = "app.kubernetes.io/name=holdfast";
/// The key of the label that names an object's application.
pub const NAME_LABEL: &str = "app.kubernetes.io/name";
/// The key of the label that names a part of Holdfast, such as `node`.
pub const COMPONENT_LABEL: &str = "app.kubernetes.io/component";
/// The key of the label that names the operator of a claim.
pub const MANAGER_LABEL: &str = "app.kubernetes.io/managed-by";
/// The annotation of a claim that names the node for which its volume is to be created.
pub const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";

/// The reporting controller of the Events that announce findings.
pub const DIAGNOSIS_REPORTER: &str = "holdfast.dev/diagnosis";

/// Objects and container logs. Empty without Kubernetes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Kubernetes {
    /// Pods, claims, volumes, classes, nodes and Events.
    #[serde(deserialize_with = "object::deserialize_decodable")]
    pub objects: Vec<Object>,
    /// Logs of those Holdfast containers that are not ready.
    pub log_tails: Vec<LogTail>,
}

/// The last lines of a container's log.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogTail {
    /// Name of the node that runs the container.
    pub node: String,
    /// `pod/container`.
    pub container: String,
    /// The lines, oldest first.
    pub log: String,
}

impl LogTail {
    /// The last line, or the error about a wrong argument, after which a program prints its usage.
    #[must_use]
    pub fn last_message(&self) -> Option<&str> {
        let wrong_argument = self.log.lines().rfind(|line| line.starts_with("error: "));
        wrong_argument.or_else(|| self.log.trim().lines().last())
    }
}

impl Kubernetes {
    /// The objects of a kind.
    pub fn all<K: Kind>(&self) -> impl Iterator<Item = &K> {
        self.objects.iter().filter_map(K::of)
    }

    /// An object by its [`full_name`].
    #[must_use]
    pub fn find<K: Kind>(&self, name: &str) -> Option<&K> {
        self.all::<K>().find(|object| full_name(*object) == name)
    }

    /// The pods that use `claim` and have not terminated.
    pub fn users(&self, claim: &str) -> impl Iterator<Item = &Pod> {
        self.all::<Pod>().filter(move |pod| uses(pod, claim))
    }

    /// The Warning Events about this object, newest first. They are matched by UID, which excludes
    /// earlier objects of the same name. Those that repeat a diagnosis are no evidence for the next.
    #[must_use]
    pub fn warnings(&self, object: &impl Resource) -> Vec<String> {
        let mut events: Vec<&Event> = self.all().collect();
        events.retain(|event| {
            event.type_.as_deref() == Some("Warning")
                && event.involved_object.uid == object.meta().uid
                && !is_from_diagnosis(event)
        });
        events.sort_by_key(|event| last_seen(event));
        let mut warnings = Vec::new();
        for event in events.iter().rev() {
            let reason = event.reason.as_deref().unwrap_or_default();
            warnings.push(warning_text(reason, event.message.as_deref().unwrap_or_default()));
        }
        warnings
    }
}

pub(crate) fn is_from_diagnosis(event: &Event) -> bool {
    event.reporting_component.as_deref() == Some(DIAGNOSIS_REPORTER)
}

/// When an Event last occurred. The old and the new Events API record that in different fields.
#[must_use]
pub fn last_seen(event: &Event) -> Option<Timestamp> {
    let in_old_api = event.last_timestamp.as_ref().map(|time| time.0);
    let first = event.event_time.as_ref().map(|time| time.0);
    let repeated = event.series.as_ref().and_then(|series| series.last_observed_time.as_ref());
    in_old_api.max(first).max(repeated.map(|time| time.0))
}

/// Joins the reason and message of a warning: `[Reason] message` if the reason is an error code,
/// and otherwise `Reason: message`.
pub(crate) fn warning_text(reason: &str, message: &str) -> String {
    match ErrorCode::from_name(reason) {
        Some(code) => code.tag(message),
        None => format!("{reason}: {message}"),
    }
}

/// Whether `object` has Holdfast's [`LABEL`]. A tenant can set it too.
#[must_use]
pub fn has_own_label(object: &impl Resource) -> bool {
    label(object, NAME_LABEL) == Some("holdfast")
}

fn uses(pod: &Pod, claim: &str) -> bool {
    !has_terminated(pod) && claims(pod).any(|name| name == claim)
}

/// Why `claim` cannot be reverted, if any of `pods` use it.
#[must_use]
pub fn revert_refusal(claim: &str, pods: &[Pod]) -> Option<String> {
    let users = pods.iter().filter(|pod| uses(pod, claim));
    let pods = users.map(full_name).reduce(|all, next| format!("{all} and {next}"))?;
    Some(ErrorCode::VolumeInUse.tag(format!(
        "{claim} is in use by pod {pods}; scale its workload to zero before a revert"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn archive_may_have_partial_objects_and_unknown_kinds() -> serde_json::Result<()> {
        let objects = [
            json!({ "kind": "Pod", "spec": { "nodeName": "n1" } }),
            json!({ "kind": "OfALaterRelease" }),
            json!({ "kind": "Event", "count": "many" }),
            json!({ "kind": "BackupTarget", "metadata": {}, "spec": { "secretName": "s" } }),
        ];
        let read: Kubernetes = serde_json::from_value(json!({ "objects": objects }))?;
        assert_eq!(Vec::from_iter(read.objects.iter().map(Object::kind)), ["Pod", "BackupTarget"]);
        let reread: Kubernetes = serde_json::from_value(json!(read))?;
        assert_eq!(reread.objects, read.objects);
        Ok(())
    }
}

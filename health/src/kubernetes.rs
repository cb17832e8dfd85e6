//! Reads the Kubernetes objects, Events and container logs that `why` needs.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use types::ErrorCode;

/// Holdfast's CSI driver name.
pub const DRIVER: &str = "csi.holdfast.dev";
/// The label on every object that Holdfast installs, as a selector.
pub const LABEL: &str = "app.kubernetes.io/name=holdfast";

/// Objects in the API server's JSON form, and container logs. Empty without Kubernetes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Kubernetes {
    /// Pods, claims, volumes, classes, nodes and events, each with its `kind`.
    pub objects: Vec<Value>,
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

impl Kubernetes {
    /// The objects of a kind.
    pub fn all(&self, kind: &'static str) -> impl Iterator<Item = &Value> {
        self.objects.iter().filter(move |object| object["kind"] == kind)
    }

    /// An object by its [`full_name`].
    #[must_use]
    pub fn find(&self, kind: &'static str, name: &str) -> Option<&Value> {
        self.all(kind).find(|object| full_name(object) == name)
    }

    /// The pods that use `claim` and have not terminated.
    pub fn users(&self, claim: &str) -> impl Iterator<Item = &Value> {
        self.all("Pod")
            .filter(move |pod| !has_terminated(pod) && claims(pod).any(|name| name == claim))
    }

    /// The Warning Events about this object, newest first. They are matched by UID, which excludes
    /// earlier objects of the same name.
    #[must_use]
    pub fn warnings(&self, object: &Value) -> Vec<String> {
        let about = |e: &&Value| {
            e["type"] == "Warning" && e["involvedObject"]["uid"] == object["metadata"]["uid"]
        };
        let mut events: Vec<&Value> = self.all("Event").filter(about).collect();
        let times = ["/lastTimestamp", "/eventTime", "/series/lastObservedTime"];
        events.sort_by_key(|event| times.map(|time| text(event, time)).into_iter().max());
        events.iter().rev().map(|e| warning_text(text(e, "/reason"), text(e, "/message"))).collect()
    }
}
/// Joins the reason and message of a warning: `[Reason] message` if the reason is an error code,
/// and otherwise `Reason: message`.
pub(crate) fn warning_text(reason: &str, message: &str) -> String {
    match ErrorCode::from_name(reason) {
        Some(code) => code.tag(message),
        None => format!("{reason}: {message}"),
    }
}

/// The string at a JSON pointer; empty if there is none.
#[must_use]
pub fn text<'o>(object: &'o Value, pointer: &str) -> &'o str {
    object.pointer(pointer).and_then(Value::as_str).unwrap_or_default()
}

/// The array at a JSON pointer; empty if there is none.
#[must_use]
pub fn items<'o>(object: &'o Value, pointer: &str) -> &'o [Value] {
    object.pointer(pointer).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// `namespace/name`, or the name of an object without a namespace.
#[must_use]
pub fn full_name(object: &Value) -> String {
    match (text(object, "/metadata/namespace"), text(object, "/metadata/name")) {
        ("", name) => name.to_owned(),
        (namespace, name) => format!("{namespace}/{name}"),
    }
}

/// The full names of a pod's claims, including those of its ephemeral volumes.
pub fn claims(pod: &Value) -> impl Iterator<Item = String> {
    items(pod, "/spec/volumes").iter().filter_map(move |volume| {
        if volume["ephemeral"].is_object() {
            return Some(format!("{}-{}", full_name(pod), text(volume, "/name")));
        }
        let claim = volume["persistentVolumeClaim"]["claimName"].as_str()?;
        Some(format!("{}/{claim}", text(pod, "/metadata/namespace")))
    })
}

/// Why `claim` cannot be reverted, if pods among `objects` use it.
#[must_use]
pub fn revert_refusal(claim: &str, objects: &[Value]) -> Option<String> {
    let users =
        objects.iter().filter(|pod| !has_terminated(pod) && claims(pod).any(|used| used == claim));
    let pods = users.map(full_name).reduce(|all, next| format!("{all} and {next}"))?;
    Some(ErrorCode::VolumeInUse.tag(format!(
        "{claim} is in use by pod {pods}; scale its workload to zero before a revert"
    )))
}

/// Whether a condition of a pod or a node is true.
#[must_use]
pub fn is_condition_true(object: &Value, condition: &str) -> bool {
    items(object, "/status/conditions")
        .iter()
        .any(|c| c["type"] == condition && c["status"] == "True")
}

/// Whether the failover controller has tainted the node as fenced.
#[must_use]
pub fn is_fenced(node: &Value) -> bool {
    items(node, "/spec/taints").iter().any(|taint| taint["key"] == "holdfast.dev/fenced")
}

pub(crate) fn has_terminated(pod: &Value) -> bool {
    matches!(text(pod, "/status/phase"), "Succeeded" | "Failed")
}

/// The deprecated way to name a claim's class.
pub const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

/// The name of a claim's StorageClass. As in Kubernetes, the deprecated annotation comes first.
#[must_use]
pub fn class_name(claim: &Value) -> &str {
    let annotated = &claim["metadata"]["annotations"][CLASS_ANNOTATION];
    annotated.as_str().unwrap_or_else(|| text(claim, "/spec/storageClassName"))
}

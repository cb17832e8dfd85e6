//! Finds the Kubernetes objects that block an uninstall, or that the uninstall must change.

use health::kubernetes::{DRIVER, text};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// Records a volume's original reclaim policy. The controller of a later installation restores it.
const RECLAIM_ANNOTATION: &str = "holdfast.dev/reclaim-policy";
/// The reclaim policy of volumes that outlive their claims.
const RETAIN: &str = "Retain";
/// The prefix of Holdfast's node labels (set by kubelet) and of the failover controller's taint.
const PREFIX: &str = "holdfast.dev/";

/// Namespace and name.
pub type Claim = (String, String);

/// A PersistentVolume of the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Volume {
    pub name: String,
    /// The claim that it is bound to.
    pub claim: Option<Claim>,
    /// These would block its deletion once the driver is gone.
    pub finalizers: Vec<String>,
    /// Its reclaim policy.
    pub policy: String,
}

/// The driver's volumes among all PersistentVolumes.
pub fn volumes(all: &[Value]) -> Vec<Volume> {
    let ours = all.iter().filter(|volume| text(volume, "/spec/csi/driver") == DRIVER);
    ours.map(|volume| {
        let name = text(volume, "/spec/claimRef/name");
        let claim = (text(volume, "/spec/claimRef/namespace").to_owned(), name.to_owned());
        let bound = text(volume, "/status/phase") == "Bound";
        let finalizers = volume.pointer("/metadata/finalizers").and_then(Value::as_array);
        let finalizers = finalizers.into_iter().flatten().filter_map(Value::as_str);
        Volume {
            name: text(volume, "/metadata/name").to_owned(),
            claim: bound.then_some(claim),
            finalizers: finalizers.map(str::to_owned).collect(),
            policy: text(volume, "/spec/persistentVolumeReclaimPolicy").to_owned(),
        }
    })
    .collect()
}

impl Volume {
    /// A merge patch that sets the reclaim policy to Retain and removes the provisioner's
    /// finalizer. The original policy is saved in an annotation, from which the next installation
    /// restores it if the volume is still bound. If an interrupted run already did this, the
    /// annotation is left alone.
    pub fn release(&self) -> Value {
        let others = |name: &&String| !name.starts_with("external-provisioner.");
        let finalizers: Vec<&String> = self.finalizers.iter().filter(others).collect();
        let mut metadata = json!({ "finalizers": finalizers });
        if self.policy != RETAIN {
            metadata["annotations"] = json!({ RECLAIM_ANNOTATION: self.policy });
        }
        json!({ "metadata": metadata, "spec": { "persistentVolumeReclaimPolicy": RETAIN } })
    }
}

/// A VolumeSnapshotContent of the driver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Content {
    pub name: String,
    /// Namespace and name of the VolumeSnapshot that it is bound to.
    pub snapshot: (String, String),
}

/// The driver's snapshots among all VolumeSnapshotContents.
pub fn contents(all: &[Value]) -> Vec<Content> {
    let ours = all.iter().filter(|content| text(content, "/spec/driver") == DRIVER);
    ours.map(|content| {
        let group = content["kind"] == "VolumeGroupSnapshotContent";
        let owner = if group { "volumeGroupSnapshotRef" } else { "volumeSnapshotRef" };
        let part = |name: &str| text(content, &format!("/spec/{owner}/{name}")).to_owned();
        let name = text(content, "/metadata/name").to_owned();
        Content { name, snapshot: (part("namespace"), part("name")) }
    })
    .collect()
}

/// The pods that use one of `claims`, as NAMESPACE/NAME. Terminated pods count only if `to_delete`
/// is set, because Kubernetes does not delete a claim while such a pod exists.
pub fn users(pods: &[Value], claims: &BTreeSet<Claim>, to_delete: bool) -> Vec<String> {
    let uses = |pod: &&Value| {
        let namespace = text(pod, "/metadata/namespace");
        let name = text(pod, "/metadata/name");
        let volumes = pod.pointer("/spec/volumes").and_then(Value::as_array);
        let one_of = |volume: &Value| {
            let claim = match text(volume, "/persistentVolumeClaim/claimName") {
                // The claim of a generic ephemeral volume is named after its pod (KEP-1698).
                "" if volume.get("ephemeral").is_some() => {
                    format!("{name}-{}", text(volume, "/name"))
                }
                claim => claim.to_owned(),
            };
            claims.contains(&(namespace.to_owned(), claim))
        };
        let ended = ["Succeeded", "Failed"].contains(&text(pod, "/status/phase"));
        (to_delete || !ended) && volumes.into_iter().flatten().any(one_of)
    };
    let name = |pod: &Value| {
        format!("{}/{}", text(pod, "/metadata/namespace"), text(pod, "/metadata/name"))
    };
    pods.iter().filter(uses).map(name).collect()
}

/// Names of the pods that are on one of the nodes.
pub fn on<'a>(pods: &'a [Value], nodes: &[String]) -> Vec<&'a str> {
    let there = |pod: &&Value| nodes.iter().any(|node| node == text(pod, "/spec/nodeName"));
    pods.iter().filter(there).map(|pod| text(pod, "/metadata/name")).collect()
}

/// Whether a replicator runs in one of the pods.
pub fn serves(pods: &[Value]) -> bool {
    let containers = |pod: &Value| {
        let all = pod.pointer("/status/containerStatuses").and_then(Value::as_array);
        let running = |c: &Value| c.pointer("/state/running").is_some();
        all.into_iter().flatten().any(|c| text(c, "/name") == "replicator" && running(c))
    };
    pods.iter().any(containers)
}

/// The Holdfast labels and taints on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Marks {
    /// Name of the node.
    pub node: String,
    /// Keys of labels.
    pub labels: Vec<String>,
    /// Keys of taints.
    pub taints: Vec<String>,
}

/// The nodes that have Holdfast labels or taints.
pub fn marked(nodes: &[Value]) -> Vec<Marks> {
    let marks = nodes.iter().map(|node| {
        let labels = node.pointer("/metadata/labels").and_then(Value::as_object);
        let taints = node.pointer("/spec/taints").and_then(Value::as_array);
        let ours = |key: &&str| key.starts_with(PREFIX);
        let labels = labels.into_iter().flatten().map(|(key, _)| key.as_str()).filter(ours);
        let taints = taints.into_iter().flatten().map(|taint| text(taint, "/key")).filter(ours);
        Marks {
            node: text(node, "/metadata/name").to_owned(),
            labels: labels.map(str::to_owned).collect(),
            taints: taints.map(str::to_owned).collect(),
        }
    });
    marks.filter(|marks| !(marks.labels.is_empty() && marks.taints.is_empty())).collect()
}

/// Names of the nodes that are not ready, and therefore cannot be cleaned.
pub fn unready(nodes: &[Value]) -> Vec<String> {
    let ready = |node: &&Value| {
        let conditions = node.pointer("/status/conditions").and_then(Value::as_array);
        let is = |c: &Value| text(c, "/type") == "Ready" && text(c, "/status") == "True";
        conditions.into_iter().flatten().any(is)
    };
    let name = |node: &Value| text(node, "/metadata/name").to_owned();
    nodes.iter().filter(|node| !ready(node)).map(name).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_the_drivers_volumes_count_and_only_their_bound_claims() {
        let claim = json!({"namespace": "db", "name": "data"});
        let volume = |name: &str, driver: &str, phase: &str| {
            json!({
                "metadata": {"name": name, "finalizers": [
                    "kubernetes.io/pv-protection",
                    "external-provisioner.volume.kubernetes.io/finalizer",
                ]},
                "spec": {
                    "csi": {"driver": driver},
                    "claimRef": claim,
                    "persistentVolumeReclaimPolicy": "Delete",
                },
                "status": {"phase": phase},
            })
        };
        let found = volumes(&[
            volume("a", "csi.holdfast.dev", "Bound"),
            volume("b", "csi.holdfast.dev", "Released"),
            volume("c", "other.example", "Bound"),
            json!({"metadata": {"name": "d"}, "spec": {"hostPath": {}}}),
        ]);
        let names: Vec<_> = found.iter().map(|volume| volume.name.as_str()).collect();
        assert_eq!(names, ["a", "b"]);
        assert_eq!(found[0].claim, Some(("db".into(), "data".into())));
        assert_eq!(found[1].claim, None);
        let mut released = found[0].release();
        assert_eq!(released["metadata"]["finalizers"], json!(["kubernetes.io/pv-protection"]));
        assert_eq!(released["metadata"]["annotations"][RECLAIM_ANNOTATION], "Delete");
        assert_eq!(released["spec"]["persistentVolumeReclaimPolicy"], "Retain");
        released = Volume { policy: RETAIN.into(), ..found[0].clone() }.release();
        assert_eq!(
            released["metadata"].get("annotations"),
            None,
            "the saved policy is not overwritten"
        );
    }

    #[test]
    fn only_the_drivers_snapshots_count() {
        let content = |name: &str, driver: &str| {
            let of = json!({"namespace": "db", "name": format!("of-{name}")});
            json!({"metadata": {"name": name}, "spec": {"driver": driver, "volumeSnapshotRef": of}})
        };
        let found = contents(&[content("a", DRIVER), content("b", "other.example")]);
        let snapshot = ("db".to_owned(), "of-a".to_owned());
        assert_eq!(found, [Content { name: "a".into(), snapshot }]);
    }

    #[test]
    fn pods_that_use_a_claim_block_until_they_terminate() {
        let pod = |name: &str, phase: &str, volume: Value| {
            json!({
                "metadata": {"namespace": "db", "name": name},
                "spec": {"volumes": [volume]},
                "status": {"phase": phase},
            })
        };
        let data = json!({"name": "v", "persistentVolumeClaim": {"claimName": "data"}});
        let pods = [
            pod("pg", "Running", data.clone()),
            pod("done", "Succeeded", data.clone()),
            pod("other", "Running", json!({"name": "v", "emptyDir": {}})),
            pod("scratch", "Running", json!({"name": "v", "ephemeral": {}})),
        ];
        let claims = ["data", "scratch-v"].map(|name| ("db".to_owned(), name.to_owned()));
        let claims = claims.into();
        assert_eq!(users(&pods, &claims, false), ["db/pg", "db/scratch"]);
        assert_eq!(users(&pods, &claims, true), ["db/pg", "db/done", "db/scratch"]);
        let elsewhere = BTreeSet::from([("web".to_owned(), "data".to_owned())]);
        assert_eq!(users(&pods, &elsewhere, true), Vec::<String>::new());
    }

    #[test]
    fn pods_are_selected_by_node_and_running_replicator() {
        let pod = |name: &str, node: &str, state: Value| {
            json!({
                "metadata": {"name": name},
                "spec": {"nodeName": node},
                "status": {"containerStatuses": [{"name": "replicator", "state": state}]},
            })
        };
        let waiting = pod("a", "one", json!({"waiting": {"reason": "PodInitializing"}}));
        let running = pod("b", "two", json!({"running": {}}));
        assert!(!serves(core::slice::from_ref(&waiting)));
        let pods = [waiting, running];
        assert!(serves(&pods));
        assert_eq!(on(&pods, &["two".to_owned(), "three".to_owned()]), ["b"]);
    }

    #[test]
    fn nodes_are_selected_by_labels_taints_and_readiness() {
        let node = |name: &str, ready: &str, labels: Value, taints: Value| {
            json!({
                "metadata": {"name": name, "labels": labels},
                "spec": {"taints": taints},
                "status": {"conditions": [{"type": "Ready", "status": ready}]},
            })
        };
        let nodes = [
            node("a", "True", json!({"holdfast.dev/node": "a", "x": "y"}), Value::Null),
            node("b", "False", json!({}), json!([{"key": "holdfast.dev/fenced"}, {"key": "z"}])),
            node("c", "True", json!({"x": "y"}), json!([])),
        ];
        let marks = marked(&nodes);
        assert_eq!(marks.len(), 2);
        assert_eq!(
            (marks[0].node.as_str(), &marks[0].labels[..]),
            ("a", &["holdfast.dev/node".to_owned()][..])
        );
        assert_eq!(marks[1].taints, ["holdfast.dev/fenced"]);
        assert_eq!(unready(&nodes), ["b"]);
    }
}

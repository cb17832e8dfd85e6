//! Finds the Kubernetes objects that block an uninstall, or that the uninstall must change.

use crate::connection::api::ApiType;
use crate::connection::own_pods::runs_replicator;
use health::binding::handle;
use health::kubernetes::{
    self, DRIVER, bound_claim, has_terminated, is_ready, node_name, reclaim_policy, taints,
};
use k8s_openapi::api::core::v1::{Node, ObjectReference, PersistentVolume, Pod};
use resources::snapshots::{
    VolumeGroupSnapshot, VolumeGroupSnapshotContent, VolumeSnapshot, VolumeSnapshotContent,
};
use resources::{ResourceExt as _, meta};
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
pub fn volumes(all: &[PersistentVolume]) -> Vec<Volume> {
    let ours = all.iter().filter(|volume| handle(volume).is_some());
    ours.map(|volume| Volume {
        name: meta::name(volume).to_owned(),
        claim: bound_claim(volume).map(|(namespace, name)| (namespace.into(), name.into())),
        finalizers: volume.finalizers().to_vec(),
        policy: reclaim_policy(volume).to_owned(),
    })
    .collect()
}

impl Volume {
    /// A merge patch that sets the reclaim policy to Retain and removes the provisioner's
    /// finalizer. The original policy is saved in an annotation, from which the next installation
    /// restores it if the volume is still bound. If an interrupted run already did this, the
    /// annotation is left alone.
    pub fn release(&self) -> PersistentVolume {
        let mut finalizers = self.finalizers.clone();
        finalizers.retain(|name| !name.starts_with("external-provisioner."));
        let mut patch = PersistentVolume::default();
        patch.metadata.finalizers = Some(finalizers);
        if self.policy != RETAIN {
            patch.annotations_mut().insert(RECLAIM_ANNOTATION.into(), self.policy.clone());
        }
        patch.spec.get_or_insert_default().persistent_volume_reclaim_policy = Some(RETAIN.into());
        patch
    }
}

/// The kind of the contents of snapshots, or of group snapshots.
pub trait ContentKind: ApiType {
    /// The kind that such a content is bound to.
    type Snapshot: ApiType;
    fn driver(&self) -> &str;
    fn snapshot(&self) -> &ObjectReference;
}

impl ContentKind for VolumeSnapshotContent {
    type Snapshot = VolumeSnapshot;
    fn driver(&self) -> &str {
        &self.spec.driver
    }
    fn snapshot(&self) -> &ObjectReference {
        &self.spec.volume_snapshot_ref
    }
}

impl ContentKind for VolumeGroupSnapshotContent {
    type Snapshot = VolumeGroupSnapshot;
    fn driver(&self) -> &str {
        &self.spec.driver
    }
    fn snapshot(&self) -> &ObjectReference {
        &self.spec.volume_group_snapshot_ref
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
pub fn contents(all: &[impl ContentKind]) -> Vec<Content> {
    let ours = all.iter().filter(|content| content.driver() == DRIVER);
    ours.map(|content| {
        let ObjectReference { namespace, name, .. } = content.snapshot().clone();
        let snapshot = (namespace.unwrap_or_default(), name.unwrap_or_default());
        Content { name: meta::name(content).to_owned(), snapshot }
    })
    .collect()
}

/// The pods that use one of `claims`, as NAMESPACE/NAME. Terminated pods count only if `to_delete`
/// is set, because Kubernetes does not delete a claim while such a pod exists.
pub fn users(pods: &[Pod], claims: &BTreeSet<Claim>, to_delete: bool) -> Vec<String> {
    let claims: BTreeSet<String> =
        claims.iter().map(|(namespace, name)| format!("{namespace}/{name}")).collect();
    let mut users = Vec::new();
    for pod in pods {
        let counts = to_delete || !has_terminated(pod);
        if counts && kubernetes::claims(pod).any(|claim| claims.contains(&claim)) {
            users.push(meta::full_name(pod));
        }
    }
    users
}

/// Names of the pods that are on one of the nodes.
pub fn on<'a>(pods: &'a [Pod], nodes: &[String]) -> Vec<&'a str> {
    let there = |pod: &&Pod| nodes.iter().any(|node| node == node_name(pod));
    pods.iter().filter(there).map(meta::name).collect()
}

/// Whether a replicator runs in one of the pods.
pub fn serves(pods: &[Pod]) -> bool {
    pods.iter().any(runs_replicator)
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
pub fn marked(nodes: &[Node]) -> Vec<Marks> {
    let marks = nodes.iter().map(|node| {
        let ours = |key: &&str| key.starts_with(PREFIX);
        let labels = node.labels().keys().map(String::as_str).filter(ours);
        let taints = taints(node).iter().map(|taint| taint.key.as_str()).filter(ours);
        Marks {
            node: meta::name(node).to_owned(),
            labels: labels.map(str::to_owned).collect(),
            taints: taints.map(str::to_owned).collect(),
        }
    });
    marks.filter(|marks| !(marks.labels.is_empty() && marks.taints.is_empty())).collect()
}

/// Names of the nodes that are not ready, and therefore cannot be cleaned.
pub fn unready(nodes: &[Node]) -> Vec<String> {
    nodes.iter().filter(|node| !is_ready(node)).map(|node| meta::name(node).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::testing::decode;
    use serde_json::{Value, json};

    #[test]
    fn only_the_drivers_volumes_count_and_only_their_bound_claims() {
        let claim = json!({"namespace": "db", "name": "data"});
        let volume = |name: &str, driver: &str, phase: &str| {
            decode(json!({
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
            }))
        };
        let found = volumes(&[
            volume("a", "csi.holdfast.dev", "Bound"),
            volume("b", "csi.holdfast.dev", "Released"),
            volume("c", "other.example", "Bound"),
            decode(json!({"metadata": {"name": "d"}, "spec": {"hostPath": {}}})),
        ]);
        let names: Vec<_> = found.iter().map(|volume| volume.name.as_str()).collect();
        assert_eq!(names, ["a", "b"]);
        assert_eq!(found[0].claim, Some(("db".into(), "data".into())));
        assert_eq!(found[1].claim, None);
        let mut released = json!(found[0].release());
        assert_eq!(released["metadata"]["finalizers"], json!(["kubernetes.io/pv-protection"]));
        assert_eq!(released["metadata"]["annotations"][RECLAIM_ANNOTATION], "Delete");
        assert_eq!(released["spec"]["persistentVolumeReclaimPolicy"], "Retain");
        released = json!(Volume { policy: RETAIN.into(), ..found[0].clone() }.release());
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
        let found = contents(
            &[content("a", DRIVER), content("b", "other.example")]
                .map(decode::<VolumeSnapshotContent>),
        );
        let snapshot = ("db".to_owned(), "of-a".to_owned());
        assert_eq!(found, [Content { name: "a".into(), snapshot }]);
    }

    #[test]
    fn pods_that_use_a_claim_block_until_they_terminate() {
        let pod = |name: &str, phase: &str, volume: Value| {
            decode(json!({
                "metadata": {"namespace": "db", "name": name},
                "spec": {"volumes": [volume]},
                "status": {"phase": phase},
            }))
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
            decode(json!({
                "metadata": {"name": name},
                "spec": {"nodeName": node},
                "status": {"containerStatuses": [{"name": "replicator", "state": state}]},
            }))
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
            decode(json!({
                "metadata": {"name": name, "labels": labels},
                "spec": {"taints": taints},
                "status": {"conditions": [{"type": "Ready", "status": ready}]},
            }))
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

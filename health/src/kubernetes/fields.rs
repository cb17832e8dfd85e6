//! Reads the nested, optional fields of Kubernetes' own kinds. As in Kubernetes, a string or a list
//! that is not set is empty.

use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, ContainerStatus, Node, ObjectReference, PersistentVolume,
    PersistentVolumeClaim, Pod, PodCondition, Taint,
};
use k8s_openapi::api::storage::v1::StorageClass;
use resources::meta::{annotation, full_name, namespace};

/// The deprecated way to name a claim's class.
pub const CLASS_ANNOTATION: &str = "volume.beta.kubernetes.io/storage-class";

/// The node of a pod; empty until it is scheduled.
#[must_use]
pub fn node_name(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default()
}

/// The phase of a pod, such as `Running`.
#[must_use]
pub fn pod_phase(pod: &Pod) -> &str {
    pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default()
}

/// Whether all containers of a pod have ended, and will not be restarted.
#[must_use]
pub fn has_terminated(pod: &Pod) -> bool {
    matches!(pod_phase(pod), "Succeeded" | "Failed")
}

/// A pod's condition of the type `name`.
#[must_use]
pub fn pod_condition<'p>(pod: &'p Pod, name: &str) -> Option<&'p PodCondition> {
    let conditions = pod.status.as_ref()?.conditions.as_ref()?;
    conditions.iter().find(|condition| condition.type_ == name)
}

/// The statuses of a pod's init containers, and then of its other containers.
pub fn container_statuses(pod: &Pod) -> impl Iterator<Item = &ContainerStatus> {
    pod.status.iter().flat_map(|status| {
        status.init_container_statuses.iter().chain(&status.container_statuses).flatten()
    })
}

/// The full names of a pod's claims, including those of its ephemeral volumes.
pub fn claims(pod: &Pod) -> impl Iterator<Item = String> {
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(move |volume| {
        // The claim of a generic ephemeral volume is named after its pod (KEP-1698).
        if volume.ephemeral.is_some() {
            return Some(format!("{}-{}", full_name(pod), volume.name));
        }
        let source = volume.persistent_volume_claim.as_ref()?;
        Some(format!("{}/{}", namespace(pod), source.claim_name))
    })
}

/// Whether a node's condition `Ready` is true.
#[must_use]
pub fn is_ready(node: &Node) -> bool {
    let mut conditions = node.status.iter().flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
}

/// The taints of a node.
#[must_use]
pub fn taints(node: &Node) -> &[Taint] {
    node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default()
}

/// Whether the failover controller has tainted the node as fenced.
#[must_use]
pub fn is_fenced(node: &Node) -> bool {
    taints(node).iter().any(|taint| taint.key == "holdfast.dev/fenced")
}

/// The name of a claim's StorageClass. As in Kubernetes, the deprecated annotation comes first.
#[must_use]
pub fn class_name(claim: &PersistentVolumeClaim) -> &str {
    let specified = claim.spec.as_ref().and_then(|spec| spec.storage_class_name.as_deref());
    annotation(claim, CLASS_ANNOTATION).or(specified).unwrap_or_default()
}

/// The name of a claim's PersistentVolume; empty until one is chosen.
#[must_use]
pub fn volume_name(claim: &PersistentVolumeClaim) -> &str {
    claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).unwrap_or_default()
}

/// The size that a claim asks for, such as `20Gi`.
#[must_use]
pub fn requested_size(claim: &PersistentVolumeClaim) -> &str {
    let requests = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref()?.requests.as_ref());
    requests.and_then(|requests| requests.get("storage")).map_or("", |size| &size.0)
}

/// The source of a PersistentVolume, if it belongs to any CSI driver.
#[must_use]
pub fn csi_source(volume: &PersistentVolume) -> Option<&CSIPersistentVolumeSource> {
    volume.spec.as_ref()?.csi.as_ref()
}

/// The reclaim policy of a PersistentVolume, such as `Retain`.
#[must_use]
pub fn reclaim_policy(volume: &PersistentVolume) -> &str {
    let spec = volume.spec.as_ref();
    spec.and_then(|spec| spec.persistent_volume_reclaim_policy.as_deref()).unwrap_or_default()
}

/// The claim that a PersistentVolume is reserved for. It need not exist.
#[must_use]
pub fn claim_ref(volume: &PersistentVolume) -> Option<&ObjectReference> {
    volume.spec.as_ref()?.claim_ref.as_ref()
}

/// The namespace and the name of the claim that a PersistentVolume is bound to.
#[must_use]
pub fn bound_claim(volume: &PersistentVolume) -> Option<(&str, &str)> {
    if volume.status.as_ref()?.phase.as_deref()? != "Bound" {
        return None;
    }
    let claim = claim_ref(volume)?;
    Some((claim.namespace.as_deref()?, claim.name.as_deref()?))
}

/// A parameter of a StorageClass.
#[must_use]
pub fn parameter<'c>(class: &'c StorageClass, key: &str) -> Option<&'c str> {
    class.parameters.as_ref()?.get(key).map(String::as_str)
}

/// Whether the node runs a part of the control plane, going by the label that all distributions give it.
#[must_use]
pub fn is_control_plane(node: &Node) -> bool {
    resources::meta::label(node, "node-role.kubernetes.io/control-plane").is_some()
}

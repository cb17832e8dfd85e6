//! Reduced views of Kubernetes objects, with only the fields that the controllers use.

use crate::affinity::AllowedNodes;
use crate::decode::{Decoded, Undecodable};
use core::net::IpAddr;
use core::time::Duration;
use csi_common::{CONTEXT_MIGRATABLE, FAILOVER_DELAY, PLUGIN_NAME, RequestError, failover_delay};
use k8s_openapi::api::core::v1::{
    Node, PersistentVolume, PersistentVolumeSpec, Pod, PodStatus, Taint,
};
use kube::ResourceExt as _;
use std::collections::BTreeMap;

/// Taint on a node that is down. It keeps new pods away until the node has recovered.
pub const FENCED_TAINT: &str = "holdfast.dev/fenced";
/// The failover controller never deletes a pod whose annotation has the value [`FAILOVER_DISABLED`].
const FAILOVER_ANNOTATION: &str = "holdfast.dev/failover";
const FAILOVER_DISABLED: &str = "disabled";
/// `holdfast uninstall` sets volumes to `Retain` and saves their reclaim policy in this annotation.
/// The next installation restores it. `holdfast adopt` does the same until the claim is bound.
pub const RECLAIM_ANNOTATION: &str = "holdfast.dev/reclaim-policy";
/// Taint with which an administrator declares that a node is shut down (KEP-2268).
const OUT_OF_SERVICE_TAINT: &str = "node.kubernetes.io/out-of-service";

/// A Kubernetes node. It has the same name in Holdfast.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeView {
    pub uid: String,
    /// The node has [`FENCED_TAINT`].
    pub fenced: bool,
    /// An administrator has marked the node as out of service.
    pub out_of_service: bool,
    /// The node is unschedulable (`kubectl cordon`).
    pub cordoned: bool,
    /// The taints that prevent scheduling.
    pub taints: Vec<TaintView>,
    pub labels: BTreeMap<String, String>,
    /// Its internal and external addresses.
    pub addresses: Vec<IpAddr>,
}

/// A taint that keeps new pods away.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaintView {
    pub key: String,
    /// Empty if the taint has no value.
    pub value: String,
    /// `NoSchedule` or `NoExecute`.
    pub effect: String,
}

impl From<&Node> for NodeView {
    fn from(node: &Node) -> Self {
        let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
        let has = |key: &str| taints.iter().any(|taint| taint.key == key);
        let closed = |taint: &&Taint| matches!(&*taint.effect, "NoSchedule" | "NoExecute");
        let view = |taint: &Taint| TaintView {
            key: taint.key.clone(),
            value: taint.value.clone().unwrap_or_default(),
            effect: taint.effect.clone(),
        };
        let addresses = node.status.iter().flat_map(|status| &status.addresses).flatten();
        Self {
            addresses: addresses.filter_map(|entry| entry.address.parse().ok()).collect(),
            uid: node.metadata.uid.clone().unwrap_or_default(),
            fenced: has(FENCED_TAINT),
            out_of_service: has(OUT_OF_SERVICE_TAINT),
            cordoned: node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true)),
            taints: taints.iter().filter(closed).map(view).collect(),
            labels: node.metadata.labels.clone().unwrap_or_default(),
        }
    }
}

/// A pod's phase, as far as its volumes are concerned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// No container has started yet.
    #[default]
    Pending,
    /// Its volumes are staged and a container has started.
    Running,
    /// Succeeded or failed, so it no longer uses its volumes.
    Ended,
}

/// Identifies a pod.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodId {
    pub namespace: String,
    pub name: String,
    /// Distinguishes the pod from a later one with the same name.
    pub uid: String,
}

impl PodId {
    pub(crate) fn of(pod: &impl kube::Resource) -> Self {
        Self {
            namespace: pod.namespace().unwrap_or_default(),
            name: pod.meta().name.clone().unwrap_or_default(),
            uid: pod.uid().unwrap_or_default(),
        }
    }
}

/// A Service without which the failover of any pod is late or useless.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SharedService {
    /// The cluster's DNS.
    Dns,
    /// Holdfast's admission webhooks.
    Webhook,
}

impl SharedService {
    /// The Service that selects `pod`, going by its labels.
    fn of(pod: &Pod) -> Option<Self> {
        let has =
            |key: &str, value: &str| pod.labels().get(key).is_some_and(|found| found == value);
        if pod.namespace().as_deref() == Some("kube-system") && has("k8s-app", "kube-dns") {
            Some(Self::Dns)
        } else if has("app.kubernetes.io/name", "holdfast")
            && has("app.kubernetes.io/component", "web")
        {
            Some(Self::Webhook)
        } else {
            None
        }
    }
}

/// The parts of a pod that failover and placement use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PodView {
    pub id: PodId,
    /// The node that the pod is bound to; empty if it is not scheduled.
    pub node: String,
    /// Names of the claims that it mounts.
    pub claims: Vec<String>,
    /// Kind of the controller that would recreate the pod, such as `StatefulSet`.
    pub controller: Option<String>,
    /// If this is KubeVirt's attachment pod, which mounts the hot-plugged claims of a virtual
    /// machine, the UID of the pod in which that machine runs.
    pub launcher: Option<String>,
    /// An annotation disables failover for this pod.
    pub opted_out: bool,
    /// How long the pod waits for its node, if an annotation overrides the setting of its volumes.
    pub failover_delay: Option<Duration>,
    /// The error for a failover annotation that is ignored because of its value.
    pub invalid_annotation: Option<String>,
    /// Where the pod's replacement could run, regardless of its volumes.
    pub allowed: AllowedNodes,
    /// The label `app.kubernetes.io/name`.
    pub application: Option<String>,
    /// If the pod's controller is a custom resource, the label `app.kubernetes.io/managed-by`. By
    /// convention it is the `application` of the operator's pods.
    pub operator: Option<String>,
    /// The Service that the pod is a part of, if all failovers depend on it.
    pub service: Option<SharedService>,
    /// The pod's deletion was requested.
    pub terminating: bool,
    /// The pod was force-deleted and only finalizers keep it, so deleting it again has no effect.
    pub force_deleted: bool,
    pub phase: Phase,
    /// Why the pod cannot be decoded. Only its `id` and its `node` are known then.
    pub decode_error: Option<String>,
}

impl From<&Decoded<Pod>> for PodView {
    fn from(pod: &Decoded<Pod>) -> Self {
        match &pod.fields {
            Ok(fields) => fields.into(),
            Err(Undecodable { error, node }) => Self {
                id: PodId::of(pod),
                node: node.clone(),
                decode_error: Some(error.clone()),
                ..Self::default()
            },
        }
    }
}

impl From<&Pod> for PodView {
    fn from(pod: &Pod) -> Self {
        let meta = &pod.metadata;
        let name = meta.name.clone().unwrap_or_default();
        let volumes =
            pod.spec.as_ref().and_then(|spec| spec.volumes.as_deref()).unwrap_or_default();
        let claim = |volume: &k8s_openapi::api::core::v1::Volume| {
            let named =
                volume.persistent_volume_claim.as_ref().map(|claim| claim.claim_name.clone());
            // The claim of a generic ephemeral volume is named after its pod (KEP-1698).
            named.or_else(|| volume.ephemeral.as_ref().map(|_| format!("{name}-{}", volume.name)))
        };
        let claims = volumes.iter().filter_map(claim).collect();
        let owners = meta.owner_references.as_deref().unwrap_or_default();
        let controller = owners.iter().find(|owner| owner.controller == Some(true));
        // Only the API group of a custom resource has a dot: compare `apps/v1` and `batch/v1`.
        let custom = controller.is_some_and(|owner| owner.api_version.contains('.'));
        let is_attachment =
            pod.labels().get("kubevirt.io").is_some_and(|role| role == "hotplug-disk");
        let launcher = controller.filter(|owner| is_attachment && owner.kind == "Pod");
        let failover = pod.annotations().get(FAILOVER_ANNOTATION);
        let misspelled = failover.filter(|value| *value != FAILOVER_DISABLED).map(|value| {
            RequestError::invalid(FAILOVER_ANNOTATION, value.as_str(), FAILOVER_DISABLED)
        });
        let delay = delay_in(pod.annotations());
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
        Self {
            node: pod.spec.as_ref().and_then(|spec| spec.node_name.clone()).unwrap_or_default(),
            claims,
            controller: controller.map(|owner| owner.kind.clone()),
            launcher: launcher.map(|owner| owner.uid.clone()),
            opted_out: failover.is_some_and(|value| value == FAILOVER_DISABLED),
            failover_delay: delay.as_ref().ok().copied().flatten(),
            invalid_annotation: misspelled.or(delay.err()).map(|error| error.to_string()),
            allowed: AllowedNodes::of_replacement(pod),
            application: pod.labels().get("app.kubernetes.io/name").cloned(),
            operator: pod.labels().get("app.kubernetes.io/managed-by").filter(|_| custom).cloned(),
            service: SharedService::of(pod),
            terminating: meta.deletion_timestamp.is_some(),
            force_deleted: meta.deletion_timestamp.is_some()
                && meta.deletion_grace_period_seconds == Some(0)
                && meta.finalizers.as_ref().is_some_and(|finalizers| !finalizers.is_empty()),
            phase: match phase {
                Some("Succeeded" | "Failed") => Phase::Ended,
                Some("Running") => Phase::Running,
                // Init containers also use the volumes, and may run for a long time.
                _ if pod.status.as_ref().is_some_and(has_started) => Phase::Running,
                _ => Phase::Pending,
            },
            id: PodId::of(pod),
            decode_error: None,
        }
    }
}

impl PodView {
    /// Those of the pod's claims that are bound.
    pub fn bound<'a>(&self, claims: &'a Claims) -> impl Iterator<Item = &'a ClaimView> {
        self.claims.iter().filter_map(|name| claims.get(&(self.id.namespace.clone(), name.clone())))
    }

    /// If the pod's replacement could run on no other node than `node`, the reason. Taints and
    /// resources are not considered.
    pub fn tied_to(
        &self,
        node: &str,
        nodes: &BTreeMap<String, NodeView>,
        claims: &Claims,
    ) -> Option<String> {
        let mut others: Vec<_> = nodes.iter().filter(|(name, _)| *name != node).collect();
        let mut excludes_the_rest = |allowed: &AllowedNodes| {
            let before = others.len();
            others.retain(|(name, node)| allowed.contains(name, &node.labels));
            before > 0 && others.is_empty()
        };
        if excludes_the_rest(&self.allowed) {
            return Some("its nodeName, nodeSelector or node affinity allows no other node".into());
        }
        let claim = self.bound(claims).find(|claim| excludes_the_rest(&claim.volume.allowed))?;
        Some(format!("the volume of its claim {} allows no other node", claim.name))
    }
}

fn delay_in(settings: &BTreeMap<String, String>) -> Result<Option<Duration>, RequestError> {
    settings.get(FAILOVER_DELAY).map(|text| failover_delay(FAILOVER_DELAY, text)).transpose()
}

/// Whether any container has run.
fn has_started(status: &PodStatus) -> bool {
    let all = [&status.init_container_statuses, &status.container_statuses];
    all.into_iter().flatten().flatten().any(|container| {
        let state = container.state.as_ref();
        container.restart_count > 0
            || state.is_some_and(|state| state.running.is_some() || state.terminated.is_some())
    })
}

/// The volume that a claim is bound to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Backing {
    /// The Holdfast volume with this ID.
    Holdfast(String),
    /// A volume of another driver.
    Other,
}

/// A bound PersistentVolume and its claim.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimView {
    /// Namespace of the claim.
    pub namespace: String,
    /// Name of the claim.
    pub name: String,
    /// UID of the claim.
    pub uid: String,
    pub backing: Backing,
    /// The reclaim policy to restore; see [`RECLAIM_ANNOTATION`].
    pub reclaim: Option<Reclaim>,
    pub volume: VolumeView,
}

/// A PersistentVolume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeView {
    pub name: String,
    /// Its resourceVersion.
    pub version: String,
    pub labels: HealthLabels,
    /// What `holdfast adopt` needs to recreate it, as JSON. Empty for a volume of another driver.
    pub binding: String,
    /// The `failover_delay_seconds` of its StorageClass.
    pub failover_delay: Duration,
    /// Its node affinity.
    pub allowed: AllowedNodes,
    /// Whether one of its access modes allows several nodes.
    pub shared: bool,
    /// Whether it is a raw block volume that can migrate live.
    pub migratable: bool,
}

/// The health labels and annotation of a PersistentVolume. All are empty until first reported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HealthLabels {
    /// `Healthy`, or the reason of the worst condition.
    pub health: String,
    /// In-sync and desired replicas, such as `1-of-2`.
    pub replicas: String,
    /// Human-readable details.
    pub message: String,
}

impl HealthLabels {
    /// The label for `health`, and the annotation for `message`.
    pub const HEALTH: &str = "holdfast.dev/health";
    /// The label for `replicas`.
    pub const REPLICAS: &str = "holdfast.dev/replicas";
}

impl From<&PersistentVolume> for VolumeView {
    fn from(volume: &PersistentVolume) -> Self {
        let of = |all: &BTreeMap<String, String>, key| all.get(key).cloned().unwrap_or_default();
        let labels = HealthLabels {
            health: of(volume.labels(), HealthLabels::HEALTH),
            replicas: of(volume.labels(), HealthLabels::REPLICAS),
            message: of(volume.annotations(), HealthLabels::HEALTH),
        };
        let attributes =
            volume.spec.as_ref().and_then(|spec| spec.csi.as_ref()?.volume_attributes.as_ref());
        let version = volume.resource_version().unwrap_or_default();
        let mut modes = volume.spec.iter().flat_map(|spec| &spec.access_modes).flatten();
        Self {
            name: volume.name_any(),
            version,
            labels,
            binding: binding(volume).unwrap_or_default(),
            failover_delay: attributes.and_then(|all| delay_in(all).ok()?).unwrap_or_default(),
            allowed: AllowedNodes::of_volume(volume),
            shared: modes.any(|mode| mode == "ReadWriteMany" || mode == "ReadOnlyMany"),
            migratable: attributes
                .and_then(|all| all.get(CONTEXT_MIGRATABLE))
                .is_some_and(|value| value == "true"),
        }
    }
}

#[derive(serde::Serialize)]
struct Binding {
    name: String,
    spec: PersistentVolumeSpec,
}

/// The name and spec of a Holdfast PersistentVolume, without what follows from the volume itself.
fn binding(volume: &PersistentVolume) -> Option<String> {
    let mut spec = volume.spec.clone()?;
    let csi = spec.csi.as_mut().filter(|csi| csi.driver == PLUGIN_NAME)?;
    if let Some(attributes) = &mut csi.volume_attributes {
        attributes.remove("storage.kubernetes.io/csiProvisionerIdentity");
    }
    spec.capacity = None;
    spec.claim_ref = None;
    spec.node_affinity = None;
    if let Some(policy) = volume.annotations().get(RECLAIM_ANNOTATION) {
        spec.persistent_volume_reclaim_policy = Some(policy.clone());
    }
    // A `Value` sorts its keys. Instances of different releases must write the same text.
    let sorted = serde_json::to_value(Binding { name: volume.name_any(), spec }).ok()?;
    Some(sorted.to_string())
}

/// The reclaim policy that a PersistentVolume had before an `uninstall`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reclaim {
    /// Name of the PersistentVolume.
    pub volume: String,
    /// For example `Delete`.
    pub policy: String,
}

impl ClaimView {
    /// Whether the claim is bound to the Holdfast volume with this ID.
    pub fn is_of(&self, volume: &str) -> bool {
        matches!(&self.backing, Backing::Holdfast(id) if id == volume)
    }

    /// `None` unless the volume is bound, because a released volume may refer to a deleted claim.
    pub fn of(volume: &PersistentVolume) -> Option<Self> {
        if volume.status.as_ref()?.phase.as_deref() != Some("Bound") {
            return None;
        }
        let spec = volume.spec.as_ref()?;
        let claim = spec.claim_ref.as_ref()?;
        let ours = spec.csi.as_ref().filter(|csi| csi.driver == PLUGIN_NAME);
        let policy =
            volume.metadata.annotations.as_ref().and_then(|all| all.get(RECLAIM_ANNOTATION));
        let reclaim = policy.filter(|_| ours.is_some()).and_then(|policy| {
            Some(Reclaim { volume: volume.metadata.name.clone()?, policy: policy.clone() })
        });
        Some(Self {
            namespace: claim.namespace.clone()?,
            name: claim.name.clone()?,
            uid: claim.uid.clone().unwrap_or_default(),
            backing: ours
                .map_or(Backing::Other, |csi| Backing::Holdfast(csi.volume_handle.clone())),
            reclaim,
            volume: volume.into(),
        })
    }
}

/// Claims by namespace and name.
pub type Claims = BTreeMap<(String, String), ClaimView>;

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::{Value, from_value, json};

    fn pod(metadata: &Value, spec: &Value) -> PodView {
        PodView::from(&from_value::<Pod>(json!({ "metadata": metadata, "spec": spec })).unwrap())
    }

    fn only_n1() -> Value {
        let name = json!({ "key": "metadata.name", "operator": "In", "values": ["n1"] });
        json!({ "nodeSelectorTerms": [{ "matchFields": [name] }] })
    }

    #[test]
    fn invalid_annotations_are_reported_and_ignored() {
        let with = |key: &str, value| pod(&json!({ "annotations": { key: value } }), &json!({}));
        assert_eq!(with(FAILOVER_DELAY, "30").failover_delay, Some(Duration::from_secs(30)));
        for (key, value) in
            [(FAILOVER_DELAY, "30s"), (FAILOVER_DELAY, "3601"), (FAILOVER_ANNOTATION, "off")]
        {
            let view = with(key, value);
            assert_eq!((view.failover_delay, view.opted_out), (None, false));
            assert!(view.invalid_annotation.unwrap().contains(&format!("{key} {value:?}")));
        }
    }

    #[test]
    fn only_a_custom_resource_has_an_operator() {
        for (version, operator) in [("apps/v1", None), ("postgresql.cnpg.io/v1", Some("x"))] {
            let metadata = json!({
                "labels": { "app.kubernetes.io/managed-by": "x" },
                "ownerReferences": [{ "apiVersion": version, "controller": true }],
            });
            assert_eq!(pod(&metadata, &json!({})).operator.as_deref(), operator);
        }
    }

    #[test]
    fn only_a_pod_in_kube_system_is_the_clusters_dns() {
        for (namespace, service) in [("kube-system", Some(SharedService::Dns)), ("shop", None)] {
            let metadata = json!({ "namespace": namespace, "labels": { "k8s-app": "kube-dns" } });
            assert_eq!(pod(&metadata, &json!({})).service, service);
        }
    }

    #[test]
    fn only_an_attachment_pod_has_a_launcher() {
        for (role, launcher) in [("hotplug-disk", Some("u")), ("other", None)] {
            let metadata = json!({
                "labels": { "kubevirt.io": role },
                "ownerReferences": [{ "kind": "Pod", "uid": "u", "controller": true }],
            });
            assert_eq!(pod(&metadata, &json!({})).launcher.as_deref(), launcher);
        }
    }

    #[test]
    fn only_the_template_restricts_a_replacement() {
        let moves = |metadata, spec| pod(&metadata, spec).allowed.contains("n2", &BTreeMap::new());
        let required = json!({ "requiredDuringSchedulingIgnoredDuringExecution": only_n1() });
        let affinity = json!({ "affinity": { "nodeAffinity": required } });
        let bound = json!({ "nodeName": "n1" });
        assert!(!moves(json!({}), &affinity));
        assert!(moves(json!({ "annotations": { crate::affinity::PINNED_NODE: "n1" } }), &affinity));
        assert!(moves(json!({}), &bound));
        let fields = json!([{ "fieldsV1": { "f:spec": { "f:nodeName": {} } } }]);
        assert!(!moves(json!({ "managedFields": fields }), &bound));
    }

    #[test]
    fn volume_has_its_delay_and_affinity() {
        let csi = json!({ "volumeAttributes": { FAILOVER_DELAY: "7" } });
        let volume = json!({ "spec": { "csi": csi, "nodeAffinity": { "required": only_n1() } } });
        let view = VolumeView::from(&from_value::<PersistentVolume>(volume).unwrap());
        assert_eq!(view.failover_delay, Duration::from_secs(7));
        assert_eq!(
            ["n1", "n2"].map(|node| view.allowed.contains(node, &BTreeMap::new())),
            [true, false]
        );
    }

    #[test]
    fn volume_is_shared_if_any_access_mode_is() {
        for (modes, shared) in [
            (json!(["ReadWriteOnce"]), false),
            (json!(["ReadWriteMany"]), true),
            (json!(["ReadWriteOnce", "ReadOnlyMany"]), true),
        ] {
            let volume: PersistentVolume =
                from_value(json!({ "spec": { "accessModes": modes } })).unwrap();
            assert_eq!(VolumeView::from(&volume).shared, shared, "{modes}");
        }
    }
}

//! The claims that a BackupRestore creates, and the nodes on which their volumes may be.

use client::api::{Node, NodeState};
use health::binding::{TOPOLOGY_NODE, TOPOLOGY_ZONE};
use health::kubernetes::class_name;
use health::restores::PROGRESS_ANNOTATION;
use k8s_openapi::api::core::v1::{
    PersistentVolume, PersistentVolumeClaim, PersistentVolumeClaimSpec, PersistentVolumeSpec,
    TopologySelectorLabelRequirement,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use manifest::Manifest;
use resources::meta::{name, namespace, uid};
use resources::{BackupRestore, ResourceExt as _, RestoreSpec};

/// Annotations that begin like this describe how a claim was bound.
const BINDING_ANNOTATIONS: [&str; 4] = [
    "pv.kubernetes.io/",
    "volume.kubernetes.io/",
    "volume.beta.kubernetes.io/storage-provisioner",
    PROGRESS_ANNOTATION,
];
/// The name of the resource that a claim requests.
const STORAGE: &str = "storage";
/// Leaves space for a suffix within the 253 characters of a name.
const MAX_STEM: usize = 200;
const MIB: u64 = 1 << 20;

fn new_claim(
    namespace: &str,
    name: &str,
    spec: PersistentVolumeClaimSpec,
) -> PersistentVolumeClaim {
    let mut claim = PersistentVolumeClaim { spec: Some(spec), ..PersistentVolumeClaim::default() };
    claim.metadata.namespace = Some(namespace.into());
    claim.metadata.name = Some(name.into());
    claim
}

/// The fields that the specs of a claim and of its PersistentVolume have in common.
fn shared_fields(volume: &PersistentVolumeSpec) -> PersistentVolumeClaimSpec {
    PersistentVolumeClaimSpec {
        access_modes: volume.access_modes.clone(),
        storage_class_name: volume.storage_class_name.clone(),
        volume_attributes_class_name: volume.volume_attributes_class_name.clone(),
        volume_mode: volume.volume_mode.clone(),
        ..PersistentVolumeClaimSpec::default()
    }
}

/// The least request whose volume can take `backup`, in bytes.
fn needed_bytes(backup: &Manifest) -> u64 {
    if backup.requested_bytes > 0 { backup.requested_bytes } else { backup.size_bytes }
}

fn requested_bytes(spec: &PersistentVolumeClaimSpec) -> Option<u64> {
    let Quantity(size) = spec.resources.as_ref()?.requests.as_ref()?.get(STORAGE)?;
    types::parse_size(size).ok()
}

fn set_request(spec: &mut PersistentVolumeClaimSpec, bytes: u64) {
    let requests = spec.resources.get_or_insert_default().requests.get_or_insert_default();
    requests.insert(STORAGE.into(), Quantity(format!("{}Mi", bytes.div_ceil(MIB))));
}

/// A new claim like the one of which `backup` was taken.
pub fn from_backup(request: &RestoreSpec, backup: &Manifest) -> PersistentVolumeClaim {
    let volume = serde_json::from_value::<PersistentVolume>(backup.persistent_volume.clone()).ok();
    let recorded = volume.and_then(|volume| volume.spec);
    let mut spec = recorded.as_ref().map(shared_fields).unwrap_or_default();
    if spec.access_modes.is_none() {
        spec.access_modes = Some(vec!["ReadWriteOnce".into()]);
    }
    if spec.volume_mode.is_none() && backup.filesystem.is_empty() {
        spec.volume_mode = Some("Block".into());
    }
    if let Some(class) = &request.storage_class_name {
        spec.storage_class_name = Some(class.clone());
    }
    set_request(&mut spec, needed_bytes(backup));
    let (namespace, name) = request.into.split_once('/').unwrap_or_default();
    let mut claim = new_claim(namespace, name, spec);
    // With the labels, a copy would be taken for the original by its operator and by schedules.
    if request.into == request.claim {
        claim.metadata.labels = Some(backup.labels.clone());
    }
    claim
}

/// The claim that takes the place of `claim`: the same, but unbound, and large enough for `backup`.
pub fn successor(claim: &PersistentVolumeClaim, backup: &Manifest) -> PersistentVolumeClaim {
    let mut spec = claim.spec.clone().unwrap_or_default();
    spec.volume_name = None;
    spec.selector = None;
    spec.storage_class_name = Some(class_name(claim).into());
    if requested_bytes(&spec).is_some_and(|bytes| bytes < needed_bytes(backup)) {
        set_request(&mut spec, needed_bytes(backup));
    }
    let mut next = new_claim(namespace(claim), name(claim), spec);
    next.metadata.labels.clone_from(&claim.metadata.labels);
    for owner in claim.owner_references() {
        // A StatefulSet deletes a claim by making a departing pod its owner. That would delete this one too.
        if owner.kind != "Pod" {
            next.owner_references_mut().push(owner.clone());
        }
    }
    for (key, value) in claim.annotations() {
        if !BINDING_ANNOTATIONS.iter().any(|prefix| key.starts_with(prefix)) {
            next.annotations_mut().insert(key.clone(), value.clone());
        }
    }
    next
}

/// The claim that keeps `volume` after `request` has replaced its `claim`. It has no labels and no
/// owner, so that only a user deletes it.
pub fn kept_claim(
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
    request: &BackupRestore,
) -> PersistentVolumeClaim {
    let stem: String = name(claim).chars().take(MAX_STEM).collect();
    let stem = stem.trim_end_matches(['-', '.']);
    let suffix: String = uid(request).chars().take(8).collect();
    let volume_spec = volume.spec.clone().unwrap_or_default();
    let mut spec = shared_fields(&volume_spec);
    // Without a class name, the claim would get the default class and not match.
    spec.storage_class_name = Some(volume_spec.storage_class_name.unwrap_or_default());
    spec.volume_name = Some(name(volume).into());
    spec.resources.get_or_insert_default().requests = volume_spec.capacity;
    new_claim(namespace(claim), &format!("{stem}-before-restore-{suffix}"), spec)
}

/// The names of the `nodes` that are up, have a pool, and are in the topology of `class`.
pub fn allowed_nodes<'n>(nodes: &'n [Node], class: &StorageClass) -> Vec<&'n str> {
    let terms = class.allowed_topologies.as_deref().unwrap_or_default();
    let mut allowed = Vec::new();
    for node in nodes {
        let satisfies = |rule: &TopologySelectorLabelRequirement| {
            let value = match rule.key.as_str() {
                TOPOLOGY_NODE => &node.name,
                TOPOLOGY_ZONE => &node.zone,
                _ => return false,
            };
            rule.values.contains(value)
        };
        let is_in_topology = terms.is_empty()
            || terms
                .iter()
                .any(|term| term.match_label_expressions.iter().flatten().all(satisfies));
        if is_in_topology && node.state() == NodeState::Up && !node.pools.is_empty() {
            allowed.push(node.name.as_str());
        }
    }
    allowed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::parse;
    use client::api::Pool;
    use serde_json::{Value, json};

    fn backup(gib: u64) -> Manifest {
        let spec = json!({ "storageClassName": "fast", "volumeMode": "Block", "hostPath": {} });
        parse(json!({
            "requested_bytes": gib << 30,
            "labels": { "app": "pg" },
            "persistent_volume": { "spec": spec },
        }))
    }

    #[test]
    fn copy_has_the_shape_of_the_original_but_not_its_labels() {
        for (into, labels) in [("shop/data", json!({ "app": "pg" })), ("test/data", Value::Null)] {
            let request =
                RestoreSpec { claim: "shop/data".into(), into: into.into(), ..Default::default() };
            let claim = json!(from_backup(&request, &backup(1)));
            assert_eq!(claim["metadata"]["labels"], labels);
            let spec = json!({
                "accessModes": ["ReadWriteOnce"],
                "storageClassName": "fast",
                "volumeMode": "Block",
                "resources": { "requests": { "storage": "1024Mi" } },
            });
            assert_eq!(claim["spec"], spec);
        }
    }

    #[test]
    fn successor_keeps_what_the_user_wrote_and_fits_the_backup() {
        let owner =
            json!({ "apiVersion": "apps/v1", "kind": "StatefulSet", "name": "pg", "uid": "2" });
        let claim = json!({
            "metadata": {
                "namespace": "shop",
                "name": "data",
                "uid": "1",
                "finalizers": ["holdfast.dev/restore-in-place"],
                "ownerReferences": [{ "kind": "Pod" }, owner],
                "labels": { "app": "pg" },
                "annotations": { "pv.kubernetes.io/bind-completed": "yes", "gitops/id": "shop" },
            },
            "spec": { "volumeName": "pvc-1", "resources": { "requests": { "storage": "2Gi" } } },
        });
        for (backup_gib, storage) in [(1, "2Gi"), (3, "3072Mi")] {
            let next = json!(successor(&parse(claim.clone()), &backup(backup_gib)));
            let metadata = json!({
                "namespace": "shop",
                "name": "data",
                "labels": { "app": "pg" },
                "annotations": { "gitops/id": "shop" },
                "ownerReferences": [owner],
            });
            assert_eq!(next["metadata"], metadata);
            assert!(next["spec"]["volumeName"].is_null());
            assert_eq!(next["spec"]["resources"]["requests"]["storage"], storage);
        }
    }

    #[test]
    fn selected_node_is_up_and_allowed_by_the_class() {
        let node = |name: &str, zone: &str, state: NodeState| Node {
            name: name.into(),
            zone: zone.into(),
            state: state.into(),
            pools: vec![Pool::default()],
            ..Node::default()
        };
        let nodes = [
            node("n1", "a", NodeState::Down),
            node("n2", "a", NodeState::Up),
            node("n3", "b", NodeState::Up),
        ];
        assert_eq!(allowed_nodes(&nodes, &StorageClass::default()), ["n2", "n3"]);
        let rule = json!({ "key": TOPOLOGY_ZONE, "values": ["a"] });
        let class = json!({ "allowedTopologies": [{ "matchLabelExpressions": [rule] }] });
        assert_eq!(allowed_nodes(&nodes, &parse(class)), ["n2"]);
    }

    #[test]
    fn raw_backup_without_a_recorded_mode_gets_a_raw_claim() {
        let claim = json!(from_backup(&RestoreSpec::default(), &Manifest::default()));
        assert_eq!(claim["spec"]["volumeMode"], "Block");
    }

    #[test]
    fn shared_claim_is_restored_as_a_shared_claim() {
        let volume = json!({ "spec": { "accessModes": ["ReadWriteMany"] } });
        let backup = parse(json!({ "persistent_volume": volume }));
        let copy = from_backup(&RestoreSpec::default(), &backup);
        let in_place = successor(&copy, &backup);
        let kept = kept_claim(&copy, &parse(volume), &BackupRestore::default());
        for claim in [copy, in_place, kept] {
            assert_eq!(json!(claim)["spec"]["accessModes"], json!(["ReadWriteMany"]));
        }
    }
}

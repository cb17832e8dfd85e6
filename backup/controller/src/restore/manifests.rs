//! The claims that a BackupRestore creates, and the nodes on which their volumes may be.

use crate::api::{name, namespace};
use client::api::{Node, NodeState};
use health::binding::{TOPOLOGY_NODE, TOPOLOGY_ZONE};
use health::kubernetes::{class_name, items, text};
use health::restores::{PROGRESS_ANNOTATION, RestoreSpec};
use serde_json::{Map, Value, json};

/// Annotations that begin like this describe how a claim was bound.
const BINDING_ANNOTATIONS: [&str; 4] = [
    "pv.kubernetes.io/",
    "volume.kubernetes.io/",
    "volume.beta.kubernetes.io/storage-provisioner",
    PROGRESS_ANNOTATION,
];
/// The fields that the specs of a claim and of its PersistentVolume have in common.
const SHARED_FIELDS: [&str; 4] =
    ["accessModes", "storageClassName", "volumeAttributesClassName", "volumeMode"];
/// Leaves space for a suffix within the 253 characters of a name.
const MAX_STEM: usize = 200;
const MIB: u64 = 1 << 20;

/// The fields of `object` that are `wanted`.
fn fields(object: &Value, wanted: impl Fn(&str) -> bool) -> Value {
    let mut kept = Map::new();
    for (key, value) in object.as_object().into_iter().flatten() {
        if wanted(key) {
            kept.insert(key.clone(), value.clone());
        }
    }
    Value::Object(kept)
}

/// The least request whose volume can take `backup`, in bytes.
fn needed_bytes(backup: &Value) -> u64 {
    let requested = backup["requested_bytes"].as_u64().filter(|bytes| *bytes > 0);
    requested.or(backup["size_bytes"].as_u64()).unwrap_or_default()
}

fn quantity(bytes: u64) -> Value {
    json!(format!("{}Mi", bytes.div_ceil(MIB)))
}

/// A new claim like the one of which `backup` was taken.
pub fn from_backup(request: &RestoreSpec, backup: &Value) -> Value {
    let (namespace, name) = request.into.split_once('/').unwrap_or_default();
    let mut spec = fields(&backup["persistent_volume"]["spec"], |key| SHARED_FIELDS.contains(&key));
    if spec["accessModes"].is_null() {
        spec["accessModes"] = json!(["ReadWriteOnce"]);
    }
    if spec["volumeMode"].is_null() && backup["filesystem"] == "" {
        spec["volumeMode"] = json!("Block");
    }
    if let Some(class) = &request.storage_class_name {
        spec["storageClassName"] = json!(class);
    }
    spec["resources"]["requests"]["storage"] = quantity(needed_bytes(backup));
    let mut metadata = json!({ "namespace": namespace, "name": name });
    // With the labels, a copy would be taken for the original by its operator and by schedules.
    if request.into == request.claim {
        metadata["labels"] = fields(&backup["labels"], |_| true);
    }
    json!({ "metadata": metadata, "spec": spec })
}

/// The claim that takes the place of `claim`: the same, but unbound, and large enough for `backup`.
pub fn successor(claim: &Value, backup: &Value) -> Value {
    let mut metadata = fields(&claim["metadata"], |key| {
        ["namespace", "name", "labels", "ownerReferences"].contains(&key)
    });
    // A StatefulSet deletes a claim by making a departing pod its owner. That would delete this one too.
    if let Some(Value::Array(owners)) = metadata.get_mut("ownerReferences") {
        owners.retain(|owner| owner["kind"] != "Pod");
    }
    metadata["annotations"] = fields(&claim["metadata"]["annotations"], |key| {
        !BINDING_ANNOTATIONS.iter().any(|prefix| key.starts_with(prefix))
    });
    let mut spec = fields(&claim["spec"], |key| !["volumeName", "selector"].contains(&key));
    spec["storageClassName"] = json!(class_name(claim));
    let requested = types::parse_size(text(claim, "/spec/resources/requests/storage"));
    if requested.is_ok_and(|bytes| bytes < needed_bytes(backup)) {
        spec["resources"]["requests"]["storage"] = quantity(needed_bytes(backup));
    }
    json!({ "metadata": metadata, "spec": spec })
}

/// The claim that keeps `volume` after `request` has replaced its `claim`. It has no labels and no
/// owner, so that only a user deletes it.
pub fn kept_claim(claim: &Value, volume: &Value, request: &Value) -> Value {
    let stem: String = name(claim).chars().take(MAX_STEM).collect();
    let stem = stem.trim_end_matches(['-', '.']);
    let suffix: String = text(request, "/metadata/uid").chars().take(8).collect();
    let mut spec = fields(&volume["spec"], |key| SHARED_FIELDS.contains(&key));
    // Without a class name, the claim would get the default class and not match.
    spec["storageClassName"] = json!(text(volume, "/spec/storageClassName"));
    spec["volumeName"] = json!(name(volume));
    spec["resources"]["requests"] = volume["spec"]["capacity"].clone();
    let name = format!("{stem}-before-restore-{suffix}");
    json!({ "metadata": { "namespace": namespace(claim), "name": name }, "spec": spec })
}

/// The names of the `nodes` that are up, have a pool, and are in the topology of `class`.
pub fn allowed_nodes<'n>(nodes: &'n [Node], class: &Value) -> Vec<&'n str> {
    let terms = items(class, "/allowedTopologies");
    let mut allowed = Vec::new();
    for node in nodes {
        let satisfies = |rule: &Value| {
            let value = match text(rule, "/key") {
                TOPOLOGY_NODE => &node.name,
                TOPOLOGY_ZONE => &node.zone,
                _ => return false,
            };
            items(rule, "/values").contains(&json!(value))
        };
        let is_in_topology = terms.is_empty()
            || terms.iter().any(|term| items(term, "/matchLabelExpressions").iter().all(satisfies));
        if is_in_topology && node.state() == NodeState::Up && !node.pools.is_empty() {
            allowed.push(node.name.as_str());
        }
    }
    allowed
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::api::Pool;

    fn backup(gib: u64) -> Value {
        let spec = json!({ "storageClassName": "fast", "volumeMode": "Block", "hostPath": {} });
        json!({
            "requested_bytes": gib << 30,
            "labels": { "app": "pg" },
            "persistent_volume": { "spec": spec },
        })
    }

    #[test]
    fn copy_has_the_shape_of_the_original_but_not_its_labels() {
        for (into, labels) in [("shop/data", json!({ "app": "pg" })), ("test/data", Value::Null)] {
            let request =
                RestoreSpec { claim: "shop/data".into(), into: into.into(), ..Default::default() };
            let claim = from_backup(&request, &backup(1));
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
        let claim = json!({
            "metadata": {
                "name": "data",
                "uid": "1",
                "finalizers": ["holdfast.dev/restore-in-place"],
                "ownerReferences": [{ "kind": "Pod" }, { "kind": "StatefulSet" }],
                "labels": { "app": "pg" },
                "annotations": { "pv.kubernetes.io/bind-completed": "yes", "gitops/id": "shop" },
            },
            "spec": { "volumeName": "pvc-1", "resources": { "requests": { "storage": "2Gi" } } },
        });
        for (backup_gib, storage) in [(1, "2Gi"), (3, "3072Mi")] {
            let next = successor(&claim, &backup(backup_gib));
            let metadata = json!({
                "name": "data",
                "labels": { "app": "pg" },
                "annotations": { "gitops/id": "shop" },
                "ownerReferences": [{ "kind": "StatefulSet" }],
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
        assert_eq!(allowed_nodes(&nodes, &json!({})), ["n2", "n3"]);
        let rule = json!({ "key": TOPOLOGY_ZONE, "values": ["a"] });
        let class = json!({ "allowedTopologies": [{ "matchLabelExpressions": [rule] }] });
        assert_eq!(allowed_nodes(&nodes, &class), ["n2"]);
    }

    #[test]
    fn raw_backup_without_a_recorded_mode_gets_a_raw_claim() {
        let claim = from_backup(&RestoreSpec::default(), &json!({ "filesystem": "" }));
        assert_eq!(claim["spec"]["volumeMode"], "Block");
    }
}

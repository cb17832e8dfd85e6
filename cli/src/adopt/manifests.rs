//! Builds the Kubernetes objects for a volume or snapshot.

use crate::gather::objects::select;
use client::api::{Segment, Snapshot, Volume};
use health::binding::{TOPOLOGY_NODE, TOPOLOGY_ZONE};
use health::kubernetes::DRIVER;
use serde_json::{Value, json};

/// The fields that are taken from a recorded spec. Root on any node can change the record, and the
/// objects are created with an administrator's rights, so it must not choose a `hostPath`, a Secret or
/// a mount option.
const RECORDED: &[&str] = &[
    "accessModes",
    "persistentVolumeReclaimPolicy",
    "storageClassName",
    "volumeAttributesClassName",
    "volumeMode",
    "csi.fsType",
    "csi.readOnly",
    "csi.volumeAttributes",
];
/// The controller sets this reclaim policy once the PersistentVolume is bound.
const RECLAIM_ANNOTATION: &str = "holdfast.dev/reclaim-policy";
const POLICY: &str = "persistentVolumeReclaimPolicy";
pub const SNAPSHOT_API: &str = "snapshot.storage.k8s.io/v1";

/// Settings for one volume, which replace the recorded ones.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Overrides {
    /// Bind the volume to this claim instead of the recorded one.
    #[arg(long, value_name = "NAMESPACE/NAME", requires = "volume", value_parser = full_name)]
    pub claim: Option<String>,
    /// The Secret with the passphrase of an encrypted volume.
    #[arg(long, value_name = "NAMESPACE/NAME", requires = "volume", value_parser = full_name)]
    pub secret: Option<String>,
    /// The StorageClass to name. Without one, the claim cannot be expanded.
    #[arg(long, value_name = "NAME", requires = "volume")]
    pub storage_class: Option<String>,
    /// The filesystem that the volume contains, or "block" for a raw block volume.
    #[arg(long, value_name = "TYPE", requires = "volume", value_parser = ["ext4", "xfs", "block"])]
    pub fs_type: Option<String>,
}

pub fn full_name(text: &str) -> Result<String, &'static str> {
    let allowed = |c: char| matches!(c, 'a'..='z' | '0'..='9' | '-' | '.');
    let valid = |part: &str| !part.is_empty() && part.chars().all(allowed);
    match text.split_once('/') {
        Some((namespace, name)) if valid(namespace) && valid(name) => Ok(text.to_owned()),
        _ => Err("accepted: NAMESPACE/NAME in lower case, such as shop/data-pg-0"),
    }
}

/// Splits `namespace/name` into an object's metadata, or a reference to it.
pub fn reference(full_name: &str) -> Value {
    let (namespace, name) = full_name.split_once('/').unwrap_or(("default", full_name));
    json!({ "namespace": namespace, "name": name })
}

/// What the controller has recorded about the volume's PersistentVolume, or null.
pub fn recorded(volume: &Volume) -> Value {
    serde_json::from_str(&volume.binding).unwrap_or_default()
}

/// The volume's PersistentVolume, not yet reserved for a claim.
///
/// It starts as `Retain`: with `Delete`, Kubernetes would delete the volume if the claim were bound
/// to another one first.
pub fn persistent_volume(volume: &Volume, name: &str, overrides: &Overrides) -> Value {
    let mut spec = select(&recorded(volume)["spec"], RECORDED);
    let mut fs_type = overrides.fs_type.as_deref();
    if !spec["csi"].is_object() {
        spec = json!({ "accessModes": ["ReadWriteOnce"] });
        // CSI gives every volume a filesystem unless it is a raw block volume.
        let default = if volume.name.starts_with("pvc-") { "block" } else { "ext4" };
        fs_type.get_or_insert(if volume.fs_type.is_empty() { default } else { &volume.fs_type });
    }
    match fs_type {
        Some("block") => spec["volumeMode"] = json!("Block"),
        Some(fs_type) => {
            spec["volumeMode"] = json!("Filesystem");
            spec["csi"]["fsType"] = json!(fs_type);
        }
        None => {}
    }
    if let Some(secret) = &overrides.secret {
        spec["csi"]["nodeStageSecretRef"] = reference(secret);
        spec["csi"]["nodePublishSecretRef"] = reference(secret);
    }
    if let Some(class) = &overrides.storage_class {
        spec["storageClassName"] = json!(class);
    }
    spec["csi"]["driver"] = json!(DRIVER);
    spec["csi"]["volumeHandle"] = json!(volume.volume_id);
    spec["capacity"] = json!({ "storage": quantity(volume.requested_bytes) });
    if volume.placement == "local" {
        let replicas = volume.replicas.iter().filter(|replica| !replica.leaving);
        let nodes: Vec<_> = replicas.map(|replica| &replica.node_name).collect();
        let rule = json!({ "key": TOPOLOGY_NODE, "operator": "In", "values": nodes });
        spec["nodeAffinity"]["required"]["nodeSelectorTerms"] =
            json!([{ "matchExpressions": [rule] }]);
    } else if !volume.allowed.is_empty() {
        spec["nodeAffinity"]["required"]["nodeSelectorTerms"] =
            volume.allowed.iter().map(selector_term).collect();
    }
    let mut annotations = json!({ "pv.kubernetes.io/provisioned-by": DRIVER });
    if spec[POLICY] == "Delete" {
        annotations[RECLAIM_ANNOTATION] = json!("Delete");
    }
    spec[POLICY] = json!("Retain");
    object("v1", "PersistentVolume", &json!({ "name": name, "annotations": annotations }), &spec)
}

fn selector_term(segment: &Segment) -> Value {
    let rules: Vec<_> = [(TOPOLOGY_NODE, &segment.node), (TOPOLOGY_ZONE, &segment.zone)]
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(key, value)| json!({ "key": key, "operator": "In", "values": [value] }))
        .collect();
    json!({ "matchExpressions": rules })
}

/// The claim `full_name`, which can only be bound to the PersistentVolume `volume`.
pub fn claim(full_name: &str, volume: &Value) -> Value {
    let of = &volume["spec"];
    let mut spec = select(of, &["accessModes", "volumeAttributesClassName", "volumeMode"]);
    // Without a class name, the claim would get the default class and not match.
    spec["storageClassName"] = json!(of["storageClassName"].as_str().unwrap_or_default());
    spec["volumeName"] = volume["metadata"]["name"].clone();
    spec["resources"]["requests"] = of["capacity"].clone();
    object("v1", "PersistentVolumeClaim", &reference(full_name), &spec)
}

/// The VolumeSnapshotContent and the VolumeSnapshot of a snapshot of `volume`.
pub fn snapshot(snapshot: &Snapshot, volume: Option<&Volume>) -> [Value; 2] {
    // A class can name a filesystem for its raw block volumes too.
    let is_raw = snapshot.fs_type.is_empty()
        || volume.is_some_and(|volume| recorded(volume)["spec"]["volumeMode"] == "Block");
    let name = format!("holdfast-{}", snapshot.snapshot_id);
    let owner = reference(&snapshot.claim);
    let content = json!({
        "driver": DRIVER,
        "deletionPolicy": "Retain",
        "source": { "snapshotHandle": snapshot.snapshot_id },
        "sourceVolumeMode": if is_raw { "Block" } else { "Filesystem" },
        "volumeSnapshotRef": owner,
    });
    let source = json!({ "source": { "volumeSnapshotContentName": name } });
    [
        object(SNAPSHOT_API, "VolumeSnapshotContent", &json!({ "name": name }), &content),
        object(SNAPSHOT_API, "VolumeSnapshot", &owner, &source),
    ]
}

pub fn object(api: &str, kind: &str, metadata: &Value, spec: &Value) -> Value {
    json!({ "apiVersion": api, "kind": kind, "metadata": metadata, "spec": spec })
}

/// `bytes` as an exact Kubernetes quantity.
fn quantity(bytes: u64) -> String {
    let units = [("Ti", 40), ("Gi", 30), ("Mi", 20)];
    let exact = units.into_iter().find(|(_, shift)| bytes.trailing_zeros() >= *shift);
    exact.map_or_else(|| bytes.to_string(), |(unit, shift)| format!("{}{unit}", bytes >> shift))
}

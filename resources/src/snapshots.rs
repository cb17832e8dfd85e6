//! The kinds of Kubernetes' snapshot API, which `k8s-openapi` lacks.
//!
//! They have only the fields that Holdfast uses, so never replace a stored object with one of these.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::ObjectReference;
use kube_derive::CustomResource;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, CustomResource)]
#[kube(group = "snapshot.storage.k8s.io", version = "v1", kind = "VolumeSnapshot")]
#[kube(namespaced, schema = "disabled")]
#[kube(derive = "Default", derive = "PartialEq", crates(kube_core = "::kube_core"))]
#[kube(doc = "A user's request for a snapshot.")]
#[serde(default, rename_all = "camelCase")]
pub struct VolumeSnapshotSpec {
    pub source: SnapshotSource,
}

/// Exactly one field is set.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct SnapshotSource {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub persistent_volume_claim_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume_snapshot_content_name: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, CustomResource)]
#[kube(group = "snapshot.storage.k8s.io", version = "v1", kind = "VolumeSnapshotContent")]
#[kube(status = "ContentStatus", schema = "disabled")]
#[kube(derive = "Default", derive = "PartialEq", crates(kube_core = "::kube_core"))]
#[kube(doc = "A snapshot of a CSI driver.")]
#[serde(default, rename_all = "camelCase")]
pub struct VolumeSnapshotContentSpec {
    pub driver: String,
    /// `Delete` or `Retain`.
    pub deletion_policy: String,
    pub source: ContentSource,
    /// `Block` or `Filesystem`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source_volume_mode: Option<String>,
    pub volume_snapshot_ref: ObjectReference,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ContentSource {
    /// The id of a snapshot that existed before the object.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot_handle: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ContentStatus {
    /// The id of the snapshot, once it is taken.
    pub snapshot_handle: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, CustomResource)]
#[kube(group = "groupsnapshot.storage.k8s.io", version = "v1", kind = "VolumeGroupSnapshot")]
#[kube(namespaced, schema = "disabled")]
#[kube(derive = "Default", derive = "PartialEq", crates(kube_core = "::kube_core"))]
#[kube(doc = "A user's request for a group snapshot.")]
#[serde(default, rename_all = "camelCase")]
pub struct VolumeGroupSnapshotSpec {}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, CustomResource)]
#[kube(group = "groupsnapshot.storage.k8s.io", version = "v1", kind = "VolumeGroupSnapshotContent")]
#[kube(status = "GroupContentStatus", schema = "disabled")]
#[kube(derive = "Default", derive = "PartialEq", crates(kube_core = "::kube_core"))]
#[kube(doc = "A group snapshot of a CSI driver.")]
#[serde(default, rename_all = "camelCase")]
pub struct VolumeGroupSnapshotContentSpec {
    pub driver: String,
    /// `Delete` or `Retain`.
    pub deletion_policy: String,
    pub volume_group_snapshot_ref: ObjectReference,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct GroupContentStatus {
    /// The id of the group snapshot, once it is taken.
    pub volume_group_snapshot_handle: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, CustomResource)]
#[kube(group = "cbt.storage.k8s.io", version = "v1beta1", kind = "SnapshotMetadataService")]
#[kube(schema = "disabled")]
#[kube(derive = "Default", derive = "PartialEq", crates(kube_core = "::kube_core"))]
#[kube(doc = "Where backup tools ask a CSI driver for changed blocks. It has the driver's name.")]
#[serde(default, rename_all = "camelCase")]
pub struct SnapshotMetadataServiceSpec {
    /// `HOST:PORT`.
    pub address: String,
    /// The audience of the callers' tokens.
    pub audience: String,
    /// The certificate that callers trust, in PEM.
    pub ca_cert: ByteString,
}

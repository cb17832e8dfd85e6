//! The kind BackupListing. It has no `spec` in JSON: the fields of [`ListingSpec`] are at the top.

use crate::schema::{is_default, or_default};
use jiff::Timestamp;
use kube_derive::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, CustomResource)]
#[kube(group = "holdfast.dev", version = "v1alpha1", kind = "BackupListing")]
#[kube(no_spec)]
#[kube(derive = "Default", derive = "PartialEq", crates(kube_core = "::kube_core"))]
#[kube(doc = "The backups of one claim in one target, for display. \
    Changing or deleting this object does nothing to them.")]
#[kube(
    printcolumn(name = "Target", type_ = "string", json_path = ".target"),
    printcolumn(name = "Claim", type_ = "string", json_path = ".claim"),
    printcolumn(name = "Backups", type_ = "integer", json_path = ".count"),
    printcolumn(name = "Newest", type_ = "date", json_path = ".backups[0].time"),
    printcolumn(name = "ID", type_ = "string", json_path = ".backups[0].id")
)]
#[serde(default)]
pub struct ListingSpec {
    pub target: String,
    /// NAMESPACE/NAME, or the name of a volume that had no claim.
    pub claim: String,
    pub count: usize,
    /// The newest 2,000, newest first.
    #[serde(deserialize_with = "or_default")]
    pub backups: Vec<ListedBackup>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ListedBackup {
    #[serde(default)]
    pub id: String,
    /// When its snapshot was taken.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub time: Option<Timestamp>,
    /// Of the volume.
    #[serde(default)]
    pub size_bytes: u64,
    /// What a restore writes, before compression and deduplication.
    #[serde(default)]
    pub data_bytes: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    pub schedule: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub cluster: String,
    /// All its data have been read from the target since then.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub verified_time: Option<Timestamp>,
    /// Its time contradicts its place in the order.
    #[serde(default, skip_serializing_if = "is_default")]
    pub misdated: bool,
    /// Some of its data are damaged or missing in the target.
    #[serde(default, skip_serializing_if = "is_default")]
    pub damaged: bool,
    /// Blocks of 4 KiB that no replica could read.
    #[serde(default, skip_serializing_if = "is_default")]
    pub lost_blocks: usize,
}

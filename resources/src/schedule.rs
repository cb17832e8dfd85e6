//! The kinds BackupSchedule and SnapshotSchedule.
//!
//! Their column "Next run" is a string, because kubectl cannot show a date in the future as an age.

use crate::schedule_status::ScheduleStatus;
use crate::schema::{NAME, is_default, label_selector};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube_derive::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

const AGE: &str = "^[0-9]{1,6}[mhdw]$";

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, CustomResource)]
#[kube(group = "holdfast.dev", version = "v1alpha1", kind = "BackupSchedule")]
#[kube(status = "ScheduleStatus")]
#[kube(derive = "Default", derive = "PartialEq", crates(kube_core = "::kube_core"))]
#[kube(doc = "Takes backups of claims. It also runs when it is created or changed, \
    and when its annotation holdfast.dev/run-now gets a new value.")]
#[kube(
    printcolumn(name = "Schedule", type_ = "string", json_path = ".spec.schedule"),
    printcolumn(name = "Time zone", type_ = "string", json_path = ".spec.timeZone", priority = 1),
    printcolumn(name = "State", type_ = "string", json_path = ".status.state"),
    printcolumn(name = "Last run", type_ = "date", json_path = ".status.startTime", priority = 1),
    printcolumn(name = "Last success", type_ = "date", json_path = ".status.lastSuccessTime"),
    printcolumn(
        name = "Last verified",
        type_ = "date",
        json_path = ".status.lastVerifiedTime",
        priority = 1
    ),
    printcolumn(name = "Next run", type_ = "string", json_path = ".status.nextTime"),
    printcolumn(name = "Progress", type_ = "string", json_path = ".status.progress"),
    printcolumn(name = "Error", type_ = "string", json_path = ".status.error"),
    printcolumn(name = "Warning", type_ = "string", json_path = ".status.warning")
)]
#[serde(rename_all = "camelCase")]
pub struct BackupScheduleSpec {
    #[serde(flatten)]
    pub common: ScheduleSpec,
    /// The name of a BackupTarget.
    #[schemars(pattern(NAME))]
    pub target: String,
    /// The most that is read per second for each group of claims.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(pattern("^[1-9][0-9]{0,5}(Ki|Mi|Gi)$"))]
    pub bandwidth_limit: Option<String>,
    /// How many groups of claims are backed up at a time. 3 if absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1, max = 32))]
    pub concurrency: Option<usize>,
    /// What either rule keeps of a volume stays. Without it, nothing is deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention: Option<RetentionSpec>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema, CustomResource)]
#[kube(group = "holdfast.dev", version = "v1alpha1", kind = "SnapshotSchedule")]
#[kube(status = "ScheduleStatus")]
#[kube(derive = "Default", derive = "PartialEq", crates(kube_core = "::kube_core"))]
#[kube(doc = "Takes snapshots of claims. It also runs when it is created or changed, \
    and when its annotation holdfast.dev/run-now gets a new value.")]
#[kube(
    printcolumn(name = "Schedule", type_ = "string", json_path = ".spec.schedule"),
    printcolumn(name = "Time zone", type_ = "string", json_path = ".spec.timeZone", priority = 1),
    printcolumn(name = "State", type_ = "string", json_path = ".status.state"),
    printcolumn(name = "Last run", type_ = "date", json_path = ".status.startTime", priority = 1),
    printcolumn(name = "Last success", type_ = "date", json_path = ".status.lastSuccessTime"),
    printcolumn(name = "Next run", type_ = "string", json_path = ".status.nextTime"),
    printcolumn(name = "Progress", type_ = "string", json_path = ".status.progress"),
    printcolumn(name = "Error", type_ = "string", json_path = ".status.error"),
    printcolumn(name = "Warning", type_ = "string", json_path = ".status.warning")
)]
#[serde(rename_all = "camelCase")]
pub struct SnapshotScheduleSpec {
    #[serde(flatten)]
    pub common: ScheduleSpec,
    /// How long the snapshots outlive their volume, such as 7d. Forever if absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(pattern(AGE))]
    pub keep_after_deletion: Option<String>,
    /// What either rule keeps of a volume stays.
    pub retention: RetentionSpec,
}

/// When the schedule runs, and which claims it selects.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ScheduleSpec {
    /// A cron line.
    #[schemars(pattern(r"^(@(hourly|daily|weekly|monthly)|\S+( +\S+){4})$"))]
    pub schedule: String,
    /// That of the cron line, such as Europe/Berlin. UTC if absent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub suspend: bool,
    /// All if empty.
    #[serde(default, skip_serializing_if = "is_default")]
    pub namespaces: Vec<String>,
    /// The labels of the claims. All claims if empty.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(schema_with = "label_selector")]
    pub selector: LabelSelector,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(extend("minProperties" = 1))]
pub struct RetentionSpec {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(range(min = 1))]
    pub keep_last: Option<u64>,
    /// Counted back from the newest, such as 30d.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(pattern(AGE))]
    pub keep_within: Option<String>,
}

//! The status of a schedule, which is all that the controllers remember about it.

use crate::schema::{AnyFields, is_default, or_default};
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Claims (`namespace/name`) that are taken at one moment, with the ids of their volumes.
pub type Group = BTreeMap<String, String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ScheduleState {
    Idle,
    Running,
    /// The spec, the target or a step has an error. The other steps go on.
    Failing,
    Suspended,
}

/// The last run, and the steps that are not done.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default, rename_all = "camelCase")]
#[schemars(with = "AnyFields", !default, !rename_all)]
pub struct ScheduleStatus {
    #[serde(deserialize_with = "or_default")]
    pub state: Option<ScheduleState>,
    /// The revision of the schedule and its target, when the last run started.
    pub revision: String,
    /// The last value of the annotation `holdfast.dev/run-now` that was acted on.
    pub run_now: String,
    /// The number of the last run.
    pub run: u64,
    pub start_time: Option<Timestamp>,
    pub next_time: Option<Timestamp>,
    /// The start of the last run that was completed, with all runs before it.
    pub last_success_time: Option<Timestamp>,
    /// All data in the target have been read since this time.
    pub last_verified_time: Option<Timestamp>,
    /// How many groups the last run has found.
    pub groups: Option<usize>,
    /// The steps that are not done, in the order in which they became due.
    #[serde(deserialize_with = "or_default")]
    pub steps: Vec<Step>,
    /// A summary of `steps` for people.
    pub progress: String,
    pub error: String,
    /// The last sign that earlier backups may be wrong. It stays.
    pub warning: String,
    /// The ids of deleted volumes that still have snapshots, and when each was first seen deleted.
    #[serde(deserialize_with = "or_default", skip_serializing_if = "is_default")]
    pub deleted_volumes: Vec<(String, Timestamp)>,
}

impl ScheduleStatus {
    /// Whether any step is being worked on.
    pub fn is_running(&self) -> bool {
        self.steps.iter().any(|step| step.running)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Work {
    /// Take a snapshot of a group of claims, and for a BackupSchedule upload it.
    #[default]
    Claims,
    Verify,
    Prune,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Step {
    pub work: Work,
    #[serde(skip_serializing_if = "is_default")]
    pub claims: Group,
    /// The run with which it became due, and the start of that run.
    pub run: u64,
    pub due_time: Timestamp,
    /// Names its snapshot and Jobs. It is recorded before either is created, so that all
    /// controllers use the same, and stays for all attempts.
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    #[serde(skip_serializing_if = "is_default")]
    pub running: bool,
    /// Whether a Job was started, so that there is work to continue.
    #[serde(skip_serializing_if = "is_default")]
    pub has_begun: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub failures: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub retry_time: Option<Timestamp>,
    /// Since when its calls fail with errors that usually pass.
    #[serde(skip_serializing_if = "is_default")]
    pub blocked_time: Option<Timestamp>,
    /// The error of the last attempt, until another makes progress.
    #[serde(skip_serializing_if = "is_default")]
    pub error: String,
    /// How far its Job was at `progress_time`, or what blocks it.
    #[serde(skip_serializing_if = "is_default")]
    pub progress: String,
    #[serde(skip_serializing_if = "is_default")]
    pub progress_time: Option<Timestamp>,
}

impl Step {
    /// What messages call it.
    pub fn title(&self) -> &str {
        match self.work {
            Work::Claims => self.claims.keys().next().map_or("", String::as_str),
            Work::Verify => "verifying",
            Work::Prune => "pruning",
        }
    }

    /// The namespace of the step's claims; empty for maintenance.
    pub fn namespace(&self) -> &str {
        self.title().split_once('/').map_or("", |(namespace, _)| namespace)
    }

    /// Its error, with its title.
    pub fn failure(&self) -> Option<String> {
        (!self.error.is_empty()).then(|| format!("{}: {}", self.title(), self.error))
    }
}

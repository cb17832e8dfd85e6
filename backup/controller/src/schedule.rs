//! A BackupSchedule or SnapshotSchedule, and its status.

use crate::api::{Api, Error, HOLDFAST, Result, name};
use client::backup::{Retention, Series, parse_age};
use croner::Cron;
use health::kubernetes::text;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The error of a schedule that has nothing to do.
pub const NO_CLAIMS: &str = "spec.selector: no bound Holdfast claim matches";

/// Claims (`namespace/name`) that are taken at one moment, with the ids of their volumes.
pub type Group = std::collections::BTreeMap<String, String>;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Status {
    /// Of the schedule and its target, when the last run started.
    pub revision: String,
    pub start_time: Option<Timestamp>,
    /// When the current step began, or the run ended.
    pub step_time: Option<Timestamp>,
    pub last_success_time: Option<Timestamp>,
    /// The remaining steps of the run. An empty group stands for pruning.
    pub pending: Vec<Group>,
    pub failed: Vec<Group>,
    /// The last failure, until a run succeeds.
    pub error: String,
    /// The last difference that a full comparison has found. It stays.
    pub warning: String,
}

pub struct Schedule {
    pub path: String,
    pub object: Value,
}

impl Schedule {
    pub async fn list(api: &Api) -> Result<Vec<Self>> {
        let mut all = Vec::new();
        for path in
            ["snapshotschedules", "backupschedules"].map(|kind| format!("{HOLDFAST}/{kind}"))
        {
            all.extend(
                api.list(&path, "")
                    .await?
                    .into_iter()
                    .map(|object| Self { path: path.clone(), object }),
            );
        }
        Ok(all)
    }

    pub fn name(&self) -> &str {
        name(&self.object)
    }

    pub fn takes_backups(&self) -> bool {
        self.object["spec"]["target"].is_string()
    }

    pub fn is_suspended(&self) -> bool {
        self.object["spec"]["suspend"] == true
    }

    pub fn status(&self) -> Status {
        Status::deserialize(&self.object["status"]).unwrap_or_default()
    }

    /// Why the last run failed, if the schedule has work to do and no later run is going well.
    pub fn failure(&self) -> Option<String> {
        let Status { error, pending, failed, .. } = self.status();
        let is_recovering = !pending.is_empty() && failed.is_empty();
        let has_failed = !error.is_empty() && error != NO_CLAIMS;
        (has_failed && !is_recovering && !self.is_suspended()).then_some(error)
    }

    pub fn series(&self) -> Series {
        if self.takes_backups() {
            Series::of_backups(self.name())
        } else {
            Series::of_snapshots(self.name())
        }
    }

    /// The definition's schema has checked both fields.
    pub fn retention(&self) -> Retention {
        Retention {
            count: Deserialize::deserialize(&self.object["spec"]["retention"]["keepLast"]).ok(),
            within: parse_age(text(&self.object, "/spec/retention/keepWithin")).ok(),
        }
    }

    /// The first scheduled time after `time`.
    pub fn next(&self, time: Timestamp) -> Result<Timestamp> {
        let (line, time) = (
            text(&self.object, "/spec/schedule"),
            chrono::DateTime::from_timestamp(time.as_second(), 0),
        );
        match line
            .parse()
            .and_then(|cron: Cron| cron.find_next_occurrence(&time.unwrap_or_default(), false))
        {
            Ok(next) => Ok(Timestamp::from_second(next.timestamp()).unwrap_or(Timestamp::MAX)),
            Err(error) => Err(Error::Failed(format!(
                "spec.schedule: {line:?} is not accepted ({error}); accepted: cron in UTC, such as \"30 2 * * *\""
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedule_is_reported_as_failing_until_a_run_goes_well() {
        use serde_json::json;
        for (status, suspend, expected) in [
            (json!({}), false, None),
            (json!({ "error": "denied" }), false, Some("denied")),
            (json!({ "error": "denied" }), true, None),
            (json!({ "error": NO_CLAIMS }), false, None),
            (json!({ "error": "denied", "pending": [{}] }), false, None),
            (json!({ "error": "denied", "pending": [{}], "failed": [{}] }), false, Some("denied")),
        ] {
            let object = json!({ "spec": { "suspend": suspend }, "status": status });
            let schedule = Schedule { path: String::new(), object };
            assert_eq!(schedule.failure().as_deref(), expected, "{}", schedule.object);
        }
    }

    #[test]
    fn cron_lines_are_in_utc_and_impossible_ones_are_refused() {
        for (line, expected) in [
            ("30 2 * * *", "1970-01-01T02:30"),
            ("0 0 * * 0", "1970-01-04T00:00"),
            ("@daily", "1970-01-02T00:00"),
            ("0 24 * * *", "spec.schedule"),
            ("0 0 30 2 *", "spec.schedule"),
        ] {
            let schedule = Schedule {
                path: String::new(),
                object: serde_json::json!({ "spec": { "schedule": line } }),
            };
            let next = schedule
                .next(Timestamp::UNIX_EPOCH)
                .map_or_else(|it| it.to_string(), |it| it.to_string());
            assert!(next.starts_with(expected), "{line}: {next}");
        }
    }
}

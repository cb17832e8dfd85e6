//! A BackupSchedule or SnapshotSchedule.

use crate::api::{Api, HOLDFAST, Result, name, revision};
use crate::decide::Spec;
use crate::status::{Status, Work};
use crate::timetable::Timetable;
use client::backup::{Retention, Series, parse_age};
use client::credentials::secret::digest;
use health::kubernetes::text;
use health::restores::RUN_NOW_ANNOTATION;
use serde::Deserialize;
use serde_json::Value;

/// How many groups are backed up at a time, unless the schedule says otherwise.
const CONCURRENT_BACKUPS: usize = 3;
/// How many groups get their snapshots in one pass.
const SNAPSHOTS_PER_PASS: usize = 10;

/// The value of the annotation; empty if there is none.
pub fn run_now(object: &Value) -> &str {
    object["metadata"]["annotations"][RUN_NOW_ANNOTATION].as_str().unwrap_or_default()
}

pub struct Schedule {
    pub path: String,
    pub object: Value,
}

impl Schedule {
    pub async fn list(api: &Api) -> Result<Vec<Self>> {
        let mut all = Vec::new();
        for kind in ["snapshotschedules", "backupschedules"] {
            let path = format!("{HOLDFAST}/{kind}");
            for object in api.list(&path, "").await? {
                all.push(Self { path: path.clone(), object });
            }
        }
        Ok(all)
    }

    pub fn name(&self) -> &str {
        name(&self.object)
    }

    pub fn kind(&self) -> &'static str {
        if self.takes_backups() { "BackupSchedule" } else { "SnapshotSchedule" }
    }

    pub fn takes_backups(&self) -> bool {
        self.object["spec"]["target"].is_string()
    }

    pub fn is_suspended(&self) -> bool {
        self.object["spec"]["suspend"] == true
    }

    pub fn status(&self) -> Status {
        Status::of(&self.object)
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

    pub fn timetable(&self) -> Result<Timetable> {
        Timetable::new(text(&self.object, "/spec/schedule"), text(&self.object, "/spec/timeZone"))
    }

    /// `target` is its BackupTarget, or null if it has none.
    pub fn spec(&self, target: &Value) -> Result<Spec> {
        let spec = &self.object["spec"];
        let mut maintenance = Vec::new();
        let mut concurrency = SNAPSHOTS_PER_PASS;
        if self.takes_backups() {
            maintenance.push(Work::Verify);
            concurrency = usize::deserialize(&spec["concurrency"]).unwrap_or(CONCURRENT_BACKUPS);
        }
        if spec["retention"].is_object() {
            maintenance.push(Work::Prune);
        }
        let revisions = revision(&self.object) + &revision(target);
        Ok(Spec {
            revision: digest(revisions.as_bytes())[..8].to_owned(),
            run_now: run_now(&self.object).into(),
            timetable: self.timetable()?,
            concurrency,
            maintenance,
        })
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_backups_are_verified_and_nothing_is_pruned_without_retention() {
        let retention = json!({ "keepLast": 1 });
        for (mut spec, expected) in [
            (json!({ "target": "t" }), &[Work::Verify][..]),
            (json!({ "target": "t", "retention": retention }), &[Work::Verify, Work::Prune]),
            (json!({ "retention": retention }), &[Work::Prune]),
        ] {
            spec["schedule"] = json!("@daily");
            let schedule = Schedule { path: String::new(), object: json!({ "spec": spec }) };
            assert_eq!(schedule.spec(&Value::Null).unwrap().maintenance, expected);
        }
    }
}

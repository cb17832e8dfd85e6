//! Explains schedules and backup targets, from the status that the controllers give them.

use super::{Answer, Case, Finding};
use crate::kubernetes::{full_name, items, text};
use crate::table;
use serde_json::Value;

impl Case<'_> {
    /// The kinds, each with its word in a name.
    pub(super) const BACKUP_KINDS: [(&'static str, &'static str); 3] = [
        ("backupschedule", "BackupSchedule"),
        ("snapshotschedule", "SnapshotSchedule"),
        ("backuptarget", "BackupTarget"),
    ];

    /// Diagnoses an object of one of the [`Self::BACKUP_KINDS`].
    pub(super) fn backup_object(object: &Value) -> Answer {
        let name = format!("{} {}", text(object, "/kind"), full_name(object));
        let state = text(object, "/status/state").to_lowercase();
        let error = text(object, "/status/error");
        let row = if object["kind"] == "BackupTarget" || error.starts_with("target ") {
            table::TARGET_FAILS
        } else if error.starts_with("spec.") {
            table::SCHEDULE_INVALID
        } else {
            table::SCHEDULE_FAILS
        };
        let target = object["spec"]["target"].as_str().unwrap_or(text(object, "/metadata/name"));
        let finding = if !error.is_empty() {
            Some(Finding::new(row, error).naming("TARGET", target))
        } else if object["status"].is_null() {
            Some(Finding::new(table::NO_STATUS, "no controller has looked at it"))
        } else {
            None
        };
        let subject = match (state.as_str(), text(object, "/status/progress")) {
            ("", _) => name,
            ("testing", _) => format!("{name} is being tested"),
            (state, "") => format!("{name} is {state}"),
            (state, progress) => format!("{name} is {state} ({progress})"),
        };
        Answer { subject, finding }
    }

    /// A schedule whose last attempt for `claim` (`namespace/name`) has failed.
    pub(super) fn failing_schedule(&self, claim: &str) -> Option<Finding> {
        let backups = self.kubernetes.all("BackupSchedule");
        for schedule in backups.chain(self.kubernetes.all("SnapshotSchedule")) {
            for step in items(schedule, "/status/steps") {
                let error = text(step, "/error");
                if step["claims"][claim].is_string() && !error.is_empty() {
                    let kind = text(schedule, "/kind");
                    let facts = format!("{kind} {} fails for it: {error}", full_name(schedule));
                    return Some(Finding::new(table::SCHEDULE_FAILS, facts));
                }
            }
        }
        None
    }
}

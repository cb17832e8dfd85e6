//! Explains schedules and backup targets, from the status that the controllers give them.

use super::{Answer, Case, Explanation};
use crate::kubernetes::Object;
use crate::table;
use core::fmt::Debug;
use resources::ScheduleStatus;

/// What the statuses of schedules and targets have in common.
struct Summary<'o> {
    /// In lower case.
    state: String,
    progress: &'o str,
    error: &'o str,
}

impl<'o> Summary<'o> {
    /// `None` if `object` has no status yet.
    fn of(object: &'o Object) -> Option<Self> {
        if let Object::BackupTarget(target) = object {
            let status = target.status.as_ref()?;
            return Some(Self {
                state: state_name(status.state),
                progress: "",
                error: &status.error,
            });
        }
        let status = schedule_status(object)?;
        Some(Self {
            state: state_name(status.state),
            progress: &status.progress,
            error: &status.error,
        })
    }
}

fn state_name(state: Option<impl Debug>) -> String {
    state.map(|state| format!("{state:?}").to_lowercase()).unwrap_or_default()
}

fn schedule_status(object: &Object) -> Option<&ScheduleStatus> {
    match object {
        Object::BackupSchedule(schedule) => schedule.status.as_ref(),
        Object::SnapshotSchedule(schedule) => schedule.status.as_ref(),
        _ => None,
    }
}

impl Case<'_> {
    /// The kinds of schedules and targets, as they are written in a name.
    pub(super) const BACKUP_KINDS: [&'static str; 3] =
        ["backupschedule", "snapshotschedule", "backuptarget"];

    /// Diagnoses `object`, if it is a schedule or a target.
    pub(super) fn backup_object(object: &Object) -> Option<Answer> {
        let target = match object {
            Object::BackupSchedule(schedule) => schedule.spec.target.clone(),
            Object::BackupTarget(_) | Object::SnapshotSchedule(_) => object.full_name(),
            _ => return None,
        };
        let name = format!("{} {}", object.kind(), object.full_name());
        let Some(Summary { state, progress, error }) = Summary::of(object) else {
            let finding = Explanation::new(table::NO_STATUS, "no controller has looked at it");
            return Some(Answer { subject: name, finding: Some(finding) });
        };
        let row = if matches!(object, Object::BackupTarget(_)) || error.starts_with("target ") {
            table::TARGET_FAILS
        } else if error.starts_with("spec.") {
            table::SCHEDULE_INVALID
        } else {
            table::SCHEDULE_FAILS
        };
        let finding = if error.is_empty() {
            None
        } else {
            Some(Explanation::new(row, error).naming("TARGET", &target))
        };
        let subject = match (state.as_str(), progress) {
            ("", _) => name,
            ("testing", _) => format!("{name} is being tested"),
            (state, "") => format!("{name} is {state}"),
            (state, progress) => format!("{name} is {state} ({progress})"),
        };
        Some(Answer { subject, finding })
    }

    /// A schedule whose last attempt for `claim` (`namespace/name`) has failed.
    pub(super) fn failing_schedule(&self, claim: &str) -> Option<Explanation> {
        for object in &self.kubernetes.objects {
            let Some(status) = schedule_status(object) else { continue };
            for step in &status.steps {
                if step.claims.contains_key(claim) && !step.error.is_empty() {
                    let facts = format!(
                        "{} {} fails for it: {}",
                        object.kind(),
                        object.full_name(),
                        step.error
                    );
                    return Some(Explanation::new(table::SCHEDULE_FAILS, facts));
                }
            }
        }
        None
    }
}

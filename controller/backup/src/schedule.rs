//! A BackupSchedule or SnapshotSchedule.

use crate::api::{Api, Result, about, revision};
use crate::decide::Spec;
use crate::timetable::Timetable;
use client::backup::{Retention, Series, parse_age};
use client::credentials::secret::digest;
use core::num::NonZeroUsize;
use core::time::Duration;
use health::restores::RUN_NOW_ANNOTATION;
use jiff::Timestamp;
use k8s::EventTarget;
use resources::meta::{annotation, created, name};
use resources::{
    BackupSchedule, BackupScheduleSpec, BackupTarget, RetentionSpec, ScheduleSpec, ScheduleStatus,
    SnapshotSchedule, Work,
};

/// How many groups are backed up at a time, unless the schedule says otherwise.
const CONCURRENT_BACKUPS: usize = 3;
/// How many groups get their snapshots in one pass.
const SNAPSHOTS_PER_PASS: usize = 10;
/// Stands for the target in the revision of a SnapshotSchedule. Another value would start a run of each
/// at an upgrade.
const NO_TARGET: &str = ".null";

pub enum Schedule {
    Backups(BackupSchedule),
    Snapshots(SnapshotSchedule),
}

impl Schedule {
    pub async fn list(api: &Api) -> Result<Vec<Self>> {
        let mut all = Vec::new();
        for object in api.list().await? {
            all.push(Self::Snapshots(object));
        }
        for object in api.list().await? {
            all.push(Self::Backups(object));
        }
        Ok(all)
    }

    /// Fails if a schedule cannot be decoded, so that it is not taken for a deleted one.
    pub async fn list_without_gaps(api: &Api) -> Result<Vec<Self>> {
        let snapshots = api.kubernetes.all().list_without_gaps().await?;
        let backups = api.kubernetes.all().list_without_gaps().await?;
        let mut all = Vec::from_iter(snapshots.into_iter().map(Self::Snapshots));
        all.extend(backups.into_iter().map(Self::Backups));
        Ok(all)
    }

    pub fn name(&self) -> &str {
        match self {
            Self::Backups(object) => name(object),
            Self::Snapshots(object) => name(object),
        }
    }

    pub fn created(&self) -> Timestamp {
        match self {
            Self::Backups(object) => created(object),
            Self::Snapshots(object) => created(object),
        }
    }

    /// The value of the annotation `holdfast.dev/run-now`; empty if there is none.
    pub fn run_now(&self) -> &str {
        match self {
            Self::Backups(object) => annotation(object, RUN_NOW_ANNOTATION).unwrap_or_default(),
            Self::Snapshots(object) => annotation(object, RUN_NOW_ANNOTATION).unwrap_or_default(),
        }
    }

    pub fn event_target(&self) -> EventTarget {
        match self {
            Self::Backups(object) => about("BackupSchedule", object),
            Self::Snapshots(object) => about("SnapshotSchedule", object),
        }
    }

    /// The part of the spec that both kinds have.
    pub fn common(&self) -> &ScheduleSpec {
        match self {
            Self::Backups(object) => &object.spec.common,
            Self::Snapshots(object) => &object.spec.common,
        }
    }

    /// The spec, if this is a BackupSchedule.
    pub fn backups(&self) -> Option<&BackupScheduleSpec> {
        match self {
            Self::Backups(object) => Some(&object.spec),
            Self::Snapshots(_) => None,
        }
    }

    pub fn takes_backups(&self) -> bool {
        self.backups().is_some()
    }

    pub fn is_suspended(&self) -> bool {
        self.common().suspend
    }

    pub fn status(&self) -> ScheduleStatus {
        let stored = match self {
            Self::Backups(object) => &object.status,
            Self::Snapshots(object) => &object.status,
        };
        stored.clone().unwrap_or_default()
    }

    /// Fails with status 409 if the object has changed since it was listed.
    pub async fn set_status(&self, api: &Api, status: ScheduleStatus) -> Result<()> {
        match self {
            Self::Backups(object) => api.set_status(object, status).await,
            Self::Snapshots(object) => api.set_status(object, status).await,
        }
    }

    pub fn series(&self) -> Series {
        if self.takes_backups() {
            Series::of_backups(self.name())
        } else {
            Series::of_snapshots(self.name())
        }
    }

    pub fn retention_spec(&self) -> Option<&RetentionSpec> {
        match self {
            Self::Backups(object) => object.spec.retention.as_ref(),
            Self::Snapshots(object) => Some(&object.spec.retention),
        }
    }

    /// The definition's schema has checked both fields.
    pub fn retention(&self) -> Retention {
        let Some(spec) = self.retention_spec() else { return Retention::default() };
        Retention {
            count: spec.keep_last.and_then(|count| NonZeroUsize::new(count as usize)),
            within: spec.keep_within.as_deref().and_then(|age| parse_age(age).ok()),
        }
    }

    /// How long its snapshots outlive their volume; `None` for ever.
    pub fn keep_after_deletion(&self) -> Option<Duration> {
        let Self::Snapshots(object) = self else { return None };
        parse_age(object.spec.keep_after_deletion.as_deref()?).ok()
    }

    pub fn timetable(&self) -> Result<Timetable> {
        let spec = self.common();
        Timetable::new(&spec.schedule, spec.time_zone.as_deref().unwrap_or_default())
    }

    /// `target` is its BackupTarget, if it has one.
    pub fn spec(&self, target: Option<&BackupTarget>) -> Result<Spec> {
        let mut maintenance = Vec::new();
        let mut concurrency = SNAPSHOTS_PER_PASS;
        if let Some(spec) = self.backups() {
            maintenance.push(Work::Verify);
            concurrency = spec.concurrency.unwrap_or(CONCURRENT_BACKUPS);
        }
        if self.retention_spec().is_some() {
            maintenance.push(Work::Prune);
        }
        let own_revision = match self {
            Self::Backups(object) => revision(object),
            Self::Snapshots(object) => revision(object),
        };
        let target_revision = target.map_or(NO_TARGET.into(), revision);
        let revisions = own_revision + &target_revision;
        Ok(Spec {
            revision: digest(revisions.as_bytes())[..8].to_owned(),
            run_now: self.run_now().into(),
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
    use crate::testing::parse;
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
            let object = json!({ "metadata": {}, "spec": spec });
            let schedule = if spec["target"].is_string() {
                Schedule::Backups(parse(object))
            } else {
                Schedule::Snapshots(parse(object))
            };
            assert_eq!(schedule.spec(None).unwrap().maintenance, expected);
        }
    }

    #[test]
    fn revision_is_that_of_release_0_3_0() {
        let spec = json!({ "schedule": "@daily", "retention": { "keepLast": 1 } });
        let object = parse(json!({ "metadata": { "uid": "u", "generation": 2 }, "spec": spec }));
        // `printf u.2.null | sha256sum`
        assert_eq!(Schedule::Snapshots(object).spec(None).unwrap().revision, "12edfa0f");
    }
}

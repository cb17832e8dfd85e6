//! Does the work of one running step of a schedule. Every call may be repeated, also by another
//! controller at the same time.

use crate::api::{Api, Error, Result, about_claim, with_deadline};
use crate::decide::{Outcome, has_passed};
use crate::labels::{self, Labels};
use crate::lookup::may_create_repository;
use crate::mover::output;
use crate::mover::{Movers, State, Task};
use crate::schedule::Schedule;
use crate::target;
use client::api::{ClusterView, GroupSnapshot};
use client::credentials::Subject;
use core::time::Duration;
use jiff::Timestamp;
use manifest::report::Verification;
use resources::{BackupTarget, Step, Work};
use serde_json::json;
use std::collections::BTreeMap;

/// How often the progress of a Job is copied into the status.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(15);
const DONE: Outcome = Outcome::Done { warning: None };
const STARTED: Outcome = Outcome::Running { progress: None };

pub struct Worker<'a> {
    pub api: &'a Api,
    pub schedule: &'a Schedule,
    /// The revision of the schedule. A Job is replaced when it changes.
    pub revision: &'a str,
    pub step: &'a Step,
    pub now: Timestamp,
}

/// The claims of a step that still exist.
struct Claims {
    volumes: Vec<String>,
    /// By `namespace/name`.
    labels: BTreeMap<String, BTreeMap<String, String>>,
}

impl Worker<'_> {
    /// `target` is `None` for a SnapshotSchedule.
    pub async fn work(&self, movers: &mut Movers<'_>, target: Option<&BackupTarget>) -> Outcome {
        let work = async {
            match (self.step.work, target) {
                (Work::Claims, Some(target)) => self.back_up(movers, target).await,
                (Work::Claims, None) => self.take_snapshots().await,
                (Work::Verify, Some(target)) => self.verify(movers, target).await,
                (Work::Verify, None) => Ok(DONE),
                (Work::Prune, Some(target)) => self.prune(movers, target).await,
                (Work::Prune, None) => self.expire_snapshots().await,
            }
        };
        match with_deadline(work).await {
            Ok(outcome) => outcome,
            Err(error) if error.is_lasting() => Outcome::Failed(error.to_string()),
            // The target's status has changed since it was read. The next pass sees that.
            Err(error) if error.has_status(409) => STARTED,
            Err(error) => Outcome::Blocked(error.to_string()),
        }
    }

    /// Each attempt has a Job of its own.
    fn task<'t>(&self, verb: &str, target: &'t BackupTarget) -> Task<'t> {
        let key = format!("{} {} {}", self.step.name, self.step.failures, self.revision);
        Task::new(verb, &key, target)
    }

    async fn running(&self, movers: &Movers<'_>, task: &Task<'_>) -> Outcome {
        let is_stale = |time| has_passed(time + PROGRESS_INTERVAL, PROGRESS_INTERVAL, self.now);
        if !self.step.progress_time.is_none_or(is_stale) {
            return Outcome::Running { progress: None };
        }
        Outcome::Running { progress: Some(movers.progress(task).await.unwrap_or_default()) }
    }

    async fn claims(&self) -> Result<Claims> {
        let mut claims = Claims { volumes: Vec::new(), labels: BTreeMap::new() };
        for (claim, volume) in &self.step.claims {
            let (namespace, name) = claim.split_once('/').unwrap_or_default();
            if let Some(found) = self.api.find_claim(namespace, name).await? {
                let Labels { kept, dropped } = labels::bounded(&found, self.step.claims.len());
                if dropped > 0 && self.schedule.takes_backups() {
                    let message = format!(
                        "the claim has too many labels, so its backup lacks the {dropped} longest"
                    );
                    self.api.emit(about_claim(&found), "LabelsOmitted", message, true).await;
                }
                claims.volumes.push(volume.clone());
                claims.labels.insert(claim.clone(), kept);
            }
        }
        Ok(claims)
    }

    async fn take_snapshots(&self) -> Result<Outcome> {
        let volumes = self.claims().await?.volumes;
        if !volumes.is_empty() {
            self.schedule.series().take(&self.api.cluster, &self.step.name, &volumes).await?;
        }
        Ok(DONE)
    }

    async fn expire_snapshots(&self) -> Result<Outcome> {
        self.schedule.series().expire(&self.api.cluster, self.schedule.retention()).await?;
        Ok(DONE)
    }

    async fn back_up(&self, movers: &mut Movers<'_>, target: &BackupTarget) -> Result<Outcome> {
        let task = self.task("backup", target);
        let warning = match movers.state(&task).await {
            Ok(State::Absent) => return self.start_upload(movers, task).await,
            Ok(State::Running) => return Ok(self.running(movers, &task).await),
            Ok(State::Succeeded) => None,
            Err(Error::Suspicious(warning)) => Some(warning),
            Err(error) => return Err(error),
        };
        target::record_backup(self.api, target, self.now).await?;
        if let Some(snapshot) = self.find_snapshot().await? {
            self.schedule.series().backed_up(&self.api.cluster, &snapshot).await?;
        }
        Ok(Outcome::Done { warning })
    }

    /// `None` if it was deleted with a volume, by a user, or for lack of space.
    async fn find_snapshot(&self) -> Result<Option<GroupSnapshot>> {
        match self.schedule.series().find(&self.api.cluster, &self.step.name).await {
            Ok(snapshot) => Ok(Some(snapshot)),
            Err(error) if error.code() == tonic::Code::NotFound => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// The snapshot of an earlier attempt, whose upload the mover continues, or else a new one.
    async fn snapshot(&self, volumes: &[String]) -> Result<GroupSnapshot> {
        let cluster = &self.api.cluster;
        if self.step.has_begun
            && let Some(earlier) = self.find_snapshot().await?
        {
            if earlier.complete {
                return Ok(earlier);
            }
            cluster.delete_group_snapshot(&earlier.group_id).await?;
        }
        Ok(self.schedule.series().take(cluster, &self.step.name, volumes).await?)
    }

    async fn start_upload(&self, movers: &Movers<'_>, task: Task<'_>) -> Result<Outcome> {
        let Claims { volumes, labels } = self.claims().await?;
        if volumes.is_empty() {
            return Ok(DONE);
        }
        let group = self.snapshot(&volumes).await?;
        self.schedule.series().delete_leftovers(&self.api.cluster, &group).await?;

        let mut arguments = vec![
            "upload".into(),
            format!("--schedule={}", self.schedule.name()),
            format!("--labels={}", json!(labels)),
        ];
        arguments.extend(group.snapshots.iter().map(|snapshot| snapshot.snapshot_id.clone()));
        if !target::is_initialized(task.target())
            && may_create_repository(self.api, task.target()).await?
        {
            arguments.push("--init".into());
        }
        let limit = self.schedule.backups().and_then(|spec| spec.bandwidth_limit.as_deref());
        if let Some(limit) = limit {
            arguments.push(format!("--bandwidth-limit={limit}"));
        }
        let bytes = group.snapshots.iter().map(|snapshot| snapshot.size_bytes).sum();
        let mut task = task.reading(bytes, limit.and_then(|limit| types::parse_size(limit).ok()));
        for snapshot in &group.snapshots {
            task = task.near(&snapshot.nodes, snapshot.size_bytes);
        }
        let id = group.group_id.parse().map_err(|_| {
            Error::Failed(format!(
                "the id {:?} of the group snapshot is not a UUID",
                group.group_id
            ))
        })?;
        movers.start(&task.acting_as(Subject::GroupMover(id)), arguments).await?;
        Ok(STARTED)
    }

    async fn verify(&self, movers: &mut Movers<'_>, target: &BackupTarget) -> Result<Outcome> {
        let task = self.task("verify", target);
        match movers.state(&task).await? {
            State::Absent => self.start_maintenance(movers, &task, vec!["verify".into()]).await,
            State::Running => Ok(self.running(movers, &task).await),
            State::Succeeded => {
                let result: Verification = movers.output(&task).await?;
                let time = output::time(result.verified_unix_ms);
                target::record_verification(self.api, target, time).await?;
                Ok(Outcome::Done { warning: damage_warning(&result) })
            }
        }
    }

    async fn prune(&self, movers: &mut Movers<'_>, target: &BackupTarget) -> Result<Outcome> {
        let task = self.task("prune", target);
        match movers.state(&task).await? {
            State::Absent => {
                let cluster = self.api.cluster.view_cluster(ClusterView::Members).await?;
                let arguments = self.prune_arguments(&cluster.cluster_id);
                self.start_maintenance(movers, &task, arguments).await
            }
            State::Running => Ok(STARTED),
            State::Succeeded => Ok(DONE),
        }
    }

    /// Another cluster may have a schedule of the same name.
    fn prune_arguments(&self, cluster_id: &str) -> Vec<String> {
        let schedule = format!("--schedule={}", self.schedule.name());
        let mut arguments = vec!["prune".into(), "--yes".into(), schedule];
        arguments.push(format!("--cluster={cluster_id}"));
        let retention = self.schedule.retention();
        if let Some(count) = retention.count {
            arguments.push(format!("--keep-last={count}"));
        }
        let age = self.schedule.retention_spec().and_then(|spec| spec.keep_within.as_ref());
        if let Some(age) = age
            && retention.within.is_some()
        {
            arguments.push(format!("--keep-within={age}"));
        }
        arguments
    }

    /// There is nothing to maintain before the first backup.
    async fn start_maintenance(
        &self,
        movers: &Movers<'_>,
        task: &Task<'_>,
        arguments: Vec<String>,
    ) -> Result<Outcome> {
        if !target::is_initialized(task.target()) {
            return Ok(DONE);
        }
        movers.start(task, arguments).await?;
        Ok(STARTED)
    }
}

fn damage_warning(result: &Verification) -> Option<String> {
    let count = result.damaged_backups;
    if count == 0 {
        return None;
    }
    Some(format!(
        "{count} backups are damaged in the target. The next ones store again what the volumes still have; see `holdfast backup list`"
    ))
}

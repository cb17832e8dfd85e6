//! Advances a schedule by one step. A run takes one group of claims after another, and then prunes.

use crate::api::{Api, Error, HOLDFAST, Result, revision, within};
use crate::claims;
use crate::mover::{Movers, State, Task};
use crate::schedule::{Group, NO_CLAIMS, Schedule, Status};
use client::api::GroupSnapshot;
use client::credentials::Subject;
use client::credentials::secret::digest;
use core::time::Duration;
use health::kubernetes::text;
use jiff::Timestamp;
use serde_json::{Value, json};

/// How long a snapshot is retried. It is refused while another controller takes it.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);
/// Failed steps are repeated after this long.
const RETRY_BACKOFF: Duration = Duration::from_secs(600);

/// Returns whether a run has ended.
pub async fn advance(api: &Api, movers: &mut Movers<'_>, schedule: &Schedule) -> Result<bool> {
    let before = schedule.status();
    let status = match next_status(api, movers, schedule, before.clone()).await {
        // Without a revision, a run starts as soon as the mistake is corrected.
        Err(Error::Failed(error)) => Status {
            error,
            last_success_time: before.last_success_time,
            warning: before.warning.clone(),
            ..Status::default()
        },
        status => status?,
    };
    if status != before {
        api.patch(&schedule.path, &schedule.object, json!({ "status": status })).await?;
    }
    Ok(status.pending.is_empty() && status != before)
}

async fn next_status(
    api: &Api,
    movers: &mut Movers<'_>,
    schedule: &Schedule,
    mut status: Status,
) -> Result<Status> {
    if schedule.is_suspended() {
        return Ok(Status { pending: Vec::new(), ..status });
    }
    let (now, started) = (Timestamp::now(), status.start_time.unwrap_or_default());
    let is_due = schedule.next(started)? <= now;
    let target =
        if schedule.takes_backups() { api.target_of(&schedule.object).await? } else { Value::Null };
    let revision =
        digest((revision(&schedule.object) + &revision(&target)).as_bytes())[..8].to_owned();
    let has_waited = |wait| status.step_time.unwrap_or_default() + wait < now;
    let mut pending = match status.pending.first() {
        _ if revision != status.revision => claims::groups(api, schedule).await?,
        None if is_due => claims::groups(api, schedule).await?,
        None if !status.failed.is_empty() && has_waited(RETRY_BACKOFF) => status.failed.clone(),
        None => return Ok(status),
        Some(group) => {
            let key = digest(format!("{revision} {started} {}", json!(group)).as_bytes());
            let name = format!("{}-{}", started.strftime("%Y%m%d-%H%M%S"), &key[..8]);
            let step = Step { api, schedule, target: &target, group, name };
            let failure = match step.run(movers).await {
                Ok(false) => return Ok(status),
                Ok(true) => None,
                Err(error) if error.is_lasting() => Some(error),
                Err(error @ Error::Cluster(_)) if has_waited(SNAPSHOT_TIMEOUT) => Some(error),
                Err(error) => return Err(error),
            };
            finish_step(&mut status, failure, now);
            return Ok(status);
        }
    };
    if pending.is_empty() {
        status.error = NO_CLAIMS.into();
    } else if !pending.contains(&Group::new()) {
        pending.push(Group::new());
    }
    Ok(Status {
        revision,
        start_time: Some(now),
        step_time: Some(now),
        pending,
        failed: Vec::new(),
        ..status
    })
}

fn finish_step(status: &mut Status, failure: Option<Error>, now: Timestamp) {
    let group = status.pending.remove(0);
    status.step_time = Some(now);
    if let Some(Error::Suspicious(warning)) = failure {
        tracing::error!(warning, "a full comparison has found differences");
        status.warning = format!("{now:.0}: {warning}");
    } else if let Some(error) = failure {
        let what = group.keys().next().map_or("pruning", String::as_str);
        tracing::warn!(what, %error, "a step of a schedule failed");
        if status.failed.is_empty() {
            status.error = format!("{what}: {error}");
        }
        status.failed.push(group);
    } else if status.pending.is_empty() && status.failed.is_empty() {
        (status.last_success_time, status.error) = (status.start_time, String::new());
    }
}

struct Step<'a> {
    api: &'a Api,
    schedule: &'a Schedule,
    target: &'a Value,
    group: &'a Group,
    /// Unique, and the same for all controllers.
    name: String,
}

impl Step<'_> {
    /// Returns whether the step is done.
    async fn run(&self, movers: &mut Movers<'_>) -> Result<bool> {
        let Self { api, schedule, .. } = self;
        match (schedule.takes_backups(), self.group.is_empty()) {
            (true, false) => self.back_up(movers).await,
            (true, true) => self.prune(movers).await,
            (false, false) => self.snapshot().await.map(|_| true),
            (false, true) => {
                schedule.series().expire(&api.cluster, schedule.retention()).await?;
                Ok(true)
            }
        }
    }

    /// Takes the claims that still exist, if any, and also returns their labels.
    async fn snapshot(&self) -> Result<Option<(GroupSnapshot, Value)>> {
        let (mut volumes, mut labels) = (Vec::new(), json!({}));
        for (claim, volume) in self.group {
            let (namespace, name) = claim.split_once('/').unwrap_or_default();
            if let Some(found) =
                self.api.get(&within(namespace, "persistentvolumeclaims"), name).await?
            {
                volumes.push(volume.clone());
                labels[claim] = found["metadata"].get("labels").cloned().unwrap_or(json!({}));
            }
        }
        if volumes.is_empty() {
            return Ok(None);
        }
        Ok(Some((
            self.schedule.series().take(&self.api.cluster, &self.name, &volumes).await?,
            labels,
        )))
    }

    async fn back_up(&self, movers: &mut Movers<'_>) -> Result<bool> {
        let (series, cluster) = (self.schedule.series(), &self.api.cluster);
        let task = Task::new("backup", &self.name, self.target, Some(Subject::Mover));
        // Once a target has had a repository, an empty one is an accident.
        let generation = &self.target["metadata"]["generation"];
        let is_new = self.target["status"]["initializedGeneration"] != *generation;
        match movers.state(&task).await {
            Ok(State::Running) => Ok(false),
            Ok(State::Absent) => {
                let Some((taken, labels)) = self.snapshot().await? else { return Ok(true) };
                series.delete_leftovers(cluster, &taken).await?;
                let limit = self.schedule.object["spec"]["bandwidthLimit"].as_str();
                let bytes = taken.snapshots.iter().map(|it| it.size_bytes).sum();
                let task = task.reading(bytes, limit.and_then(|it| types::parse_size(it).ok()));
                let mut arguments = vec![
                    "upload".into(),
                    format!("--schedule={}", self.schedule.name()),
                    format!("--labels={labels}"),
                ];
                arguments.extend(
                    taken
                        .snapshots
                        .into_iter()
                        .map(|it| it.snapshot_id)
                        .chain(is_new.then(|| "--init".into())),
                );
                arguments.extend(limit.map(|it| format!("--bandwidth-limit={it}")));
                movers.start(&task, arguments).await.map(|()| false)
            }
            done @ (Ok(State::Succeeded) | Err(Error::Suspicious(_))) => {
                if is_new {
                    let patch = json!({ "status": { "initializedGeneration": generation } });
                    self.api
                        .patch(&format!("{HOLDFAST}/backuptargets"), self.target, patch)
                        .await?;
                }
                series.backed_up(cluster, &series.find(cluster, &self.name).await?).await?;
                done.map(|_| true)
            }
            Err(error) => {
                if matches!(error, Error::Failed(_))
                    && let Ok(taken) = series.find(cluster, &self.name).await
                {
                    cluster.delete_group_snapshot(&taken.group_id).await?;
                }
                Err(error)
            }
        }
    }

    async fn prune(&self, movers: &mut Movers<'_>) -> Result<bool> {
        let task = Task::new("prune", &self.name, self.target, None);
        let state = movers.state(&task).await?;
        if matches!(state, State::Absent) {
            let mut arguments = vec![
                "prune".into(),
                "--yes".into(),
                format!("--schedule={}", self.schedule.name()),
            ];
            let (retention, age) = (
                self.schedule.retention(),
                text(&self.schedule.object, "/spec/retention/keepWithin"),
            );
            arguments.extend(retention.count.map(|count| format!("--keep-last={count}")));
            arguments.extend(retention.within.map(|_| format!("--keep-within={age}")));
            movers.start(&task, arguments).await?;
        }
        Ok(matches!(state, State::Succeeded))
    }
}

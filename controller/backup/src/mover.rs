//! The Jobs that run the data mover.

mod outcome;
pub mod output;
mod task;
#[cfg(test)]
mod tests;

pub use task::Task;

use crate::api::{Api, Error, Result};
use crate::certificate;
use core::fmt::Display;
use core::time::Duration;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Event, Pod, PodTemplate};
use kube::api::{ListParams, LogParams};
use outcome::{
    exit_status, failure, has_condition, has_ended, phase, termination_message, why_not_started,
};
use output::last_json;
use resources::meta::{created, label, name, uid};
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use task::TENANT_LABEL;

/// The chart's PodTemplate, which mounts the volumes `certificate` and `secret`.
const TEMPLATE: &str = "holdfast-mover";
const LABELS: &str = "app.kubernetes.io/name=holdfast,app.kubernetes.io/component=mover";
/// Progress is not worth waiting for a node that is down.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);
/// The restores that one namespace runs at a time, and likewise its lookups. No quota counts their Jobs.
pub const MAX_PER_TENANT: usize = 4;

pub enum State {
    Absent,
    Running,
    Succeeded,
}

pub struct Movers<'a> {
    api: &'a Api,
    jobs: Vec<Job>,
    /// The Jobs that [`Self::start_within`] has added since.
    started: Vec<Job>,
    wanted: BTreeSet<String>,
}

impl<'a> Movers<'a> {
    /// Call it before reading what the Jobs are for. A Job then never seems unwanted because its cause
    /// has not been seen yet.
    pub async fn list(api: &'a Api) -> Result<Self> {
        Ok(Self {
            api,
            jobs: api.own().list(&ListParams::default().labels(LABELS)).await?,
            started: Vec::new(),
            wanted: BTreeSet::new(),
        })
    }

    /// # Errors
    /// [`Error::Failed`] with the mover's last message.
    pub async fn state(&mut self, task: &Task<'_>) -> Result<State> {
        self.wanted.insert(task.name.clone());
        let Some(job) = self.jobs.iter().find(|job| name(*job) == task.name) else {
            return Ok(State::Absent);
        };
        if has_condition(job, "Complete") {
            return Ok(State::Succeeded);
        } else if job.status.as_ref().is_some_and(|status| status.ready == Some(1)) {
            return Ok(State::Running);
        }
        let pod = self.last_pod(task).await?;
        if has_condition(job, "Failed") {
            return Err(failure(job, pod.as_ref(), task.target()));
        }
        if pod.as_ref().is_none_or(|pod| phase(pod) == Some("Pending")) {
            certificate::provide(self.api, job).await?;
            let refusals = if pod.is_none() { self.refusals(job).await? } else { Vec::new() };
            if let Some(cause) = why_not_started(job, pod.as_ref(), &refusals, Timestamp::now()) {
                let job = &task.name;
                return Err(Error::Failed(format!("the pod of Job {job} does not start: {cause}")));
            }
        }
        Ok(State::Running)
    }

    /// The JSON that a finished Job has printed. It is read from the log of its pod, so its size is
    /// limited only by the kubelet's log rotation (10 MiB by default).
    ///
    /// # Errors
    /// [`Error::Failed`] if the pod or its node is gone, or if the mover has printed none.
    pub async fn output<T: DeserializeOwned>(&self, task: &Task<'_>) -> Result<T> {
        let unreadable = |cause: &dyn Display| {
            Error::Failed(format!("cannot read the result of Job {}: {cause}", task.name))
        };
        let pod = self.last_pod(task).await?.ok_or_else(|| unreadable(&"its pod was deleted"))?;
        let log = self.log(&pod, None).await.map_err(|error| unreadable(&error))?;
        let json = last_json(&log).ok_or_else(|| unreadable(&"its log has none"))?;
        serde_json::from_value(json).map_err(|error| unreadable(&error))
    }

    /// How far a running Job is, such as "1 GiB of 9 GiB", if its log says so.
    pub async fn progress(&self, task: &Task<'_>) -> Option<String> {
        let pod = self.last_pod(task).await.ok()?.filter(|pod| phase(pod) == Some("Running"))?;
        let log = tokio::time::timeout(PROGRESS_TIMEOUT, self.log(&pod, Some(1)));
        let line = log.await.ok()?.ok()?;
        let (_title, amounts) = line.trim().split_once(": ")?;
        let is_progress = amounts.starts_with(char::is_numeric) && amounts.contains(" of ");
        is_progress.then(|| amounts.to_owned())
    }

    /// What a Job that has succeeded wrote to its termination log, if anything.
    ///
    /// # Errors
    /// [`Error::Failed`] if its pod is gone.
    pub async fn termination_message(&self, task: &Task<'_>) -> Result<Option<String>> {
        match self.last_pod(task).await? {
            Some(pod) if exit_status(&pod) == Some(0) => {
                Ok(termination_message(&pod).map(str::to_owned))
            }
            _ => Err(Error::Failed(format!("the pod of Job {} was deleted", task.name))),
        }
    }

    /// `None` if the Job has no pod, as between an eviction and the next attempt.
    async fn last_pod(&self, task: &Task<'_>) -> Result<Option<Pod>> {
        let of_job = ListParams::default().labels(&format!("job-name={}", task.name));
        let pods = self.api.own::<Pod>().list(&of_job).await?;
        Ok(pods.into_iter().max_by_key(created))
    }

    /// The log of a mover's pod, or its last `lines`.
    async fn log(&self, pod: &Pod, lines: Option<i64>) -> Result<String> {
        let parameters = LogParams { tail_lines: lines, ..LogParams::default() };
        Ok(self.api.own::<Pod>().log(name(pod), &parameters).await?)
    }

    /// The Events that say why no pod could be created for `job`.
    async fn refusals(&self, job: &Job) -> Result<Vec<Event>> {
        let fields = format!("involvedObject.uid={},reason=FailedCreate", uid(job));
        Ok(self.api.own().list(&ListParams::default().fields(&fields)).await?)
    }

    /// Like [`Self::start`], unless `limit` Jobs of its kind are unfinished, or its namespace has its share.
    pub async fn start_within(
        &mut self,
        limit: usize,
        task: &Task<'_>,
        arguments: Vec<String>,
    ) -> Result<()> {
        if has_turn(task, limit, self.jobs.iter().chain(&self.started)) {
            let job = self.create(task, arguments).await?;
            self.started.push(job);
        }
        Ok(())
    }

    /// Runs `holdfast backup ARGUMENTS --json`.
    pub async fn start(&self, task: &Task<'_>, arguments: Vec<String>) -> Result<()> {
        self.create(task, arguments).await?;
        Ok(())
    }

    /// Creates the Job and its certificate, unless another controller was faster. Returns its manifest.
    async fn create(&self, task: &Task<'_>, mut arguments: Vec<String>) -> Result<Job> {
        let found = self.api.own::<PodTemplate>().find(TEMPLATE).await?;
        let template = found.and_then(|found| found.template).ok_or_else(|| {
            Error::Failed(format!("PodTemplate {TEMPLATE} is missing; install the chart again"))
        })?;
        for endpoint in self.api.cluster.endpoints() {
            arguments.push(format!("--endpoints={endpoint}"));
        }
        let manifest = task.job(template, arguments);
        if let Some(job) = self.api.own().create_if_absent(&manifest).await? {
            certificate::provide(self.api, &job).await?;
        }
        Ok(manifest)
    }

    /// Whether the state of any Job was asked for.
    pub fn is_any_wanted(&self) -> bool {
        !self.wanted.is_empty()
    }

    /// Stops the Jobs whose state was not asked for.
    pub async fn delete_unwanted(self) -> Result<()> {
        for job in &self.jobs {
            if !self.wanted.contains(name(job)) && !has_ended(job) {
                self.api.delete(job).await?;
            }
        }
        Ok(())
    }
}

fn has_turn<'j>(task: &Task<'_>, limit: usize, jobs: impl Iterator<Item = &'j Job>) -> bool {
    let (kind, _hash) = task.name.rsplit_once('-').unwrap_or_default();
    let unfinished =
        Vec::from_iter(jobs.filter(|&job| name(job).starts_with(kind) && !has_ended(job)));
    let own = unfinished.iter().filter(|&&job| label(job, TENANT_LABEL) == task.tenant);
    unfinished.len() < limit && (task.tenant.is_none() || own.count() < MAX_PER_TENANT)
}

//! The Jobs that run the data mover.

use crate::api::{Api, CALL_TIMEOUT, Error, Result, name, owned_by, revision, within};
use client::backup::{EXIT_INVALID, EXIT_MISSED_CHANGES};
use client::credentials::Subject;
use client::credentials::secret::digest;
use core::time::Duration;
use health::kubernetes::{is_condition_true, items, text};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The chart's PodTemplate, which mounts the volumes `certificate` and `secret`.
const TEMPLATE: &str = "holdfast-mover";
const LABELS: &str = "app.kubernetes.io/name=holdfast,app.kubernetes.io/component=mover";
const DIRECTORY: &str = "/target";
/// A finished Job stays for this long, so that a slower controller does not create it again.
const KEPT_SECONDS: u32 = 300;
const RETRIES: u32 = 4;
/// Ends a mover that hangs on its share. What it has uploaded or restored by then is kept.
const DEADLINE_SECONDS: u64 = 86_400;
/// In bytes per second: half of what a backup reads while it yields to applications.
const MIN_READ_RATE: u64 = 5 << 20;
/// A Job whose pod has not started for this long is reported as failed.
const START_TIMEOUT: Duration = Duration::from_secs(600);

/// One run of the data mover.
pub struct Task<'a> {
    name: String,
    target: &'a Value,
    /// Of its certificate; `None` if it needs no cluster.
    subject: Option<Subject>,
    deadline_seconds: u64,
}

impl<'a> Task<'a> {
    /// `key` must identify the work.
    pub fn new(verb: &str, key: &str, target: &'a Value, subject: Option<Subject>) -> Self {
        let hash = digest(format!("{key} {}", revision(target)).as_bytes());
        Self {
            name: format!("holdfast-{verb}-{}", &hash[..12]),
            target,
            subject,
            deadline_seconds: DEADLINE_SECONDS,
        }
    }

    /// Adds the time for reading `bytes` at `limit` bytes per second, because the next Job would have to
    /// read them all again.
    pub fn reading(self, bytes: u64, limit: Option<u64>) -> Self {
        let rate = limit.map_or(MIN_READ_RATE, |it| (it / 2).clamp(1, MIN_READ_RATE));
        Self {
            deadline_seconds: (self.deadline_seconds + bytes / rate).min(i32::MAX as u64),
            ..self
        }
    }
}

pub enum State {
    Absent,
    Running,
    Succeeded,
}

pub struct Movers<'a> {
    api: &'a Api,
    path: String,
    jobs: Vec<Value>,
    wanted: BTreeSet<String>,
}

impl<'a> Movers<'a> {
    /// Call it before reading what the Jobs are for. A Job then never seems unwanted because its cause
    /// has not been seen yet.
    pub async fn list(api: &'a Api) -> Result<Self> {
        let path = format!("/apis/batch/v1/namespaces/{}/jobs", api.namespace);
        Ok(Self { api, jobs: api.list(&path, LABELS).await?, path, wanted: BTreeSet::new() })
    }

    /// # Errors
    /// [`Error::Failed`] with the mover's last message.
    pub async fn state(&mut self, task: &Task<'_>) -> Result<State> {
        self.wanted.insert(task.name.clone());
        let Some(job) = self.jobs.iter().find(|it| name(it) == task.name) else {
            return Ok(State::Absent);
        };
        if is_condition_true(job, "Complete") {
            return Ok(State::Succeeded);
        } else if job["status"]["ready"] == 1 {
            return Ok(State::Running);
        }
        let pods = self
            .api
            .list(&within(&self.api.namespace, "pods"), &format!("job-name={}", task.name))
            .await?;
        let pod = pods.iter().max_by_key(|it| crate::claims::created(it));
        if is_condition_true(job, "Failed") {
            let log = pod
                .map_or("", |it| text(it, "/status/containerStatuses/0/state/terminated/message"));
            let message = log
                .rsplit_once("holdfast: ")
                .map_or("the data mover was killed", |(_, last)| last.trim());
            let code = pod
                .and_then(|it| it.pointer("/status/containerStatuses/0/state/terminated/exitCode"));
            let error = if code == Some(&json!(EXIT_MISSED_CHANGES)) {
                Error::Suspicious
            } else {
                Error::Failed
            };
            return Err(error(format!("{message} (Job {})", task.name)));
        }
        if pod.is_none_or(|it| it["status"]["phase"] == "Pending") {
            self.certify(task, job).await?;
            if crate::claims::created(pod.unwrap_or(job)) + START_TIMEOUT < jiff::Timestamp::now() {
                return Err(Error::Failed(format!(
                    "the pod of Job {} does not start; see the Events in {}",
                    task.name, self.api.namespace
                )));
            }
        }
        Ok(State::Running)
    }

    /// Runs `holdfast backup ARGUMENTS`.
    pub async fn start(&self, task: &Task<'_>, mut arguments: Vec<String>) -> Result<()> {
        let template = self.api.get(&within(&self.api.namespace, "podtemplates"), TEMPLATE).await?;
        let mut template = template.ok_or_else(|| {
            Error::Failed(format!("PodTemplate {TEMPLATE} is missing; install the chart again"))
        })?;
        arguments.extend(self.api.cluster.endpoints().iter().map(|it| format!("--endpoints={it}")));
        match self
            .api
            .create(&self.path, &job(task, template["template"].take(), arguments))
            .await?
        {
            Some(job) => self.certify(task, &job).await,
            None => Ok(()),
        }
    }

    /// The certificate's Secret is deleted with the Job.
    async fn certify(&self, task: &Task<'_>, job: &Value) -> Result<()> {
        let Some(subject) = task.subject else { return Ok(()) };
        let issued = ca::issue(self.api.kubernetes.client(), self.api.namespace.clone(), subject);
        let pem = tokio::time::timeout(CALL_TIMEOUT, issued)
            .await?
            .map_err(|error| Error::Certificate(error.into()))?;
        let metadata =
            json!({ "name": task.name, "ownerReferences": owned_by("batch/v1", "Job", job) });
        let secret = json!({ "metadata": metadata, "stringData": { "credentials.pem": pem } });
        self.api.create(&within(&self.api.namespace, "secrets"), &secret).await.map(drop)
    }

    /// Whether the state of any Job was asked for.
    pub fn is_any_wanted(&self) -> bool {
        !self.wanted.is_empty()
    }

    /// Stops the Jobs whose state was not asked for.
    pub async fn delete_unwanted(self) -> Result<()> {
        for job in &self.jobs {
            if !self.wanted.contains(name(job))
                && !is_condition_true(job, "Complete")
                && !is_condition_true(job, "Failed")
            {
                self.api.delete(&self.path, job).await?;
            }
        }
        Ok(())
    }
}

fn job(task: &Task<'_>, mut pod: Value, mut arguments: Vec<String>) -> Value {
    let target = &task.target["spec"];
    let mut mounts = items(&pod, "/spec/containers/0/volumeMounts").to_vec();
    let mut volumes = vec![
        json!({ "name": "certificate", "secret": { "secretName": task.name, "optional": task.subject.is_none() } }),
        // Optional, so that the mover starts and says what is missing.
        json!({ "name": "secret", "secret": { "secretName": target["secretName"], "optional": true } }),
    ];
    if let Some(mut volume) = target.get("directory").cloned() {
        volume["name"] = json!("target");
        volumes.push(volume);
        mounts.push(json!({ "name": "target", "mountPath": DIRECTORY }));
    }
    arguments.push(format!("--target={}", target["url"].as_str().unwrap_or(DIRECTORY)));
    arguments.push("--s3-credentials=/secret".into());
    pod["spec"]["volumes"] = json!(volumes);
    pod["spec"]["containers"][0]["volumeMounts"] = json!(mounts);
    pod["spec"]["containers"][0]["args"] = json!(arguments);
    let owner = owned_by("holdfast.dev/v1alpha1", "BackupTarget", task.target);
    json!({
        "metadata": { "name": task.name, "labels": pod["metadata"]["labels"], "ownerReferences": owner },
        "spec": {
            "backoffLimit": RETRIES,
            "activeDeadlineSeconds": task.deadline_seconds,
            "ttlSecondsAfterFinished": KEPT_SECONDS,
            "podFailurePolicy": { "rules": [
                { "action": "FailJob", "onExitCodes": { "operator": "In", "values": [EXIT_INVALID, EXIT_MISSED_CHANGES] } },
                { "action": "Ignore", "onPodConditions": [{ "type": "DisruptionTarget", "status": "True" }] },
            ] },
            "template": pod,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadline_leaves_time_to_read_a_terabyte_slowly() {
        for (limit, mib_per_second) in [(None, 10), (Some(1 << 20), 1)] {
            let task = Task::new("backup", "", &Value::Null, None).reading(1 << 40, limit);
            let job = job(&task, json!({ "spec": { "containers": [{}] } }), Vec::new());
            assert!(
                job["spec"]["activeDeadlineSeconds"].as_u64() > Some((1 << 20) / mib_per_second)
            );
        }
    }
}

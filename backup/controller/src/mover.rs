//! The Jobs that run the data mover.

use crate::api::{Api, Error, Result, created, name, namespace, owned_by, revision, within};
use crate::certificate;
use client::backup::{EXIT_INVALID, EXIT_MISSED_CHANGES, EXIT_NO_BACKUP, HOST_VARIABLE};
use client::credentials::Subject;
use client::credentials::secret::digest;
use core::fmt::Display;
use core::time::Duration;
use health::kubernetes::{is_condition_true, items, text};
use jiff::Timestamp;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The chart's PodTemplate, which mounts the volumes `certificate` and `secret`.
const TEMPLATE: &str = "holdfast-mover";
const LABELS: &str = "app.kubernetes.io/name=holdfast,app.kubernetes.io/component=mover";
const DIRECTORY: &str = "/target";
/// A finished Job stays for this long, so that a slower controller does not create it again.
const KEPT_SECONDS: u32 = 300;
const RETRIES: u32 = 4;
/// Ends a mover that hangs on its share. What it has uploaded or restored by then is kept.
const DEADLINE_SECONDS: u64 = 86_400;
/// In bytes per second: half of what a backup reads from a busy node of release 0.3.0.
const MIN_READ_RATE: u64 = 5 << 20;
/// A Job whose pod has not started for this long is reported as failed.
const START_TIMEOUT: Duration = Duration::from_secs(600);
/// The deadline of a test, listing or lookup. It leaves time to report a pod that does not start.
const BRIEF_DEADLINE_SECONDS: u64 = 900;
/// Progress is not worth waiting for a node that is down.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(2);
/// Has the UID of the target on a mover's pod.
const TARGET_LABEL: &str = "holdfast.dev/target";
/// Has the namespace on the Job of a tenant's lookup or restore.
const TENANT_LABEL: &str = "holdfast.dev/tenant";
/// The restores that one namespace runs at a time, and likewise its lookups. No quota counts their Jobs.
pub const MAX_PER_TENANT: usize = 4;

/// One run of the data mover.
pub struct Task<'a> {
    name: String,
    /// The namespace that has asked for it; empty for an administrator.
    tenant: &'a str,
    target: &'a Value,
    /// The subject of its certificate; `None` if it needs no cluster.
    subject: Option<Subject>,
    deadline_seconds: u64,
    retries: u32,
    kept_seconds: u32,
    /// For each node, the bytes of the task's data that it stores.
    local_bytes: BTreeMap<String, u64>,
}

impl<'a> Task<'a> {
    /// `key` must identify the work.
    pub fn new(verb: &str, key: &str, target: &'a Value) -> Self {
        let hash = digest(format!("{key} {}", revision(target)).as_bytes());
        Self {
            name: format!("holdfast-{verb}-{}", &hash[..12]),
            tenant: "",
            target,
            subject: None,
            deadline_seconds: DEADLINE_SECONDS,
            retries: RETRIES,
            kept_seconds: KEPT_SECONDS,
            local_bytes: BTreeMap::new(),
        }
    }

    /// Gives it access to the cluster as `subject`.
    pub fn acting_as(self, subject: Subject) -> Self {
        Self { subject: Some(subject), ..self }
    }

    /// Counts it towards the limit of the namespace of `object`, if that has one.
    pub fn on_behalf_of(self, object: &'a Value) -> Self {
        Self { tenant: namespace(object), ..self }
    }

    /// Makes one short attempt, so that a failure is known soon.
    pub fn briefly(self) -> Self {
        Self { deadline_seconds: BRIEF_DEADLINE_SECONDS, retries: 0, ..self }
    }

    /// Has the finished Job deleted after `seconds`, so that it runs again if it is still wanted.
    pub fn repeated_after(self, seconds: u32) -> Self {
        Self { kept_seconds: seconds, ..self }
    }

    /// Prefers to run on the `nodes` that store `bytes` of the data, which then need not cross the network.
    pub fn near<'n>(mut self, nodes: impl IntoIterator<Item = &'n String>, bytes: u64) -> Self {
        for node in nodes {
            *self.local_bytes.entry(node.clone()).or_default() += bytes;
        }
        self
    }

    /// Adds the time for reading `bytes` at `limit` bytes per second, because the next Job would have to
    /// read them all again.
    pub fn reading(self, bytes: u64, limit: Option<u64>) -> Self {
        let rate = limit.map_or(MIN_READ_RATE, |limit| (limit / 2).clamp(1, MIN_READ_RATE));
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
    /// The names and labels of the Jobs that [`Self::start_within`] has added since.
    started: Vec<Value>,
    wanted: BTreeSet<String>,
}

impl<'a> Movers<'a> {
    /// Call it before reading what the Jobs are for. A Job then never seems unwanted because its cause
    /// has not been seen yet.
    pub async fn list(api: &'a Api) -> Result<Self> {
        let path = format!("/apis/batch/v1/namespaces/{}/jobs", api.namespace);
        Ok(Self {
            api,
            jobs: api.list(&path, LABELS).await?,
            path,
            started: Vec::new(),
            wanted: BTreeSet::new(),
        })
    }

    /// # Errors
    /// [`Error::Failed`] with the mover's last message.
    pub async fn state(&mut self, task: &Task<'_>) -> Result<State> {
        self.wanted.insert(task.name.clone());
        let Some(job) = self.jobs.iter().find(|job| name(job) == task.name) else {
            return Ok(State::Absent);
        };
        if is_condition_true(job, "Complete") {
            return Ok(State::Succeeded);
        } else if job["status"]["ready"] == 1 {
            return Ok(State::Running);
        }
        let pod = self.last_pod(task).await?;
        if is_condition_true(job, "Failed") {
            return Err(failure(job, &pod, task.target));
        }
        if pod.is_null() || pod["status"]["phase"] == "Pending" {
            certificate::provide(self.api, job).await?;
            let refusals = if pod.is_null() { self.refusals(job).await? } else { Vec::new() };
            if let Some(cause) = why_not_started(job, &pod, &refusals, Timestamp::now()) {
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
    pub async fn output(&self, task: &Task<'_>) -> Result<Value> {
        let unreadable = |cause: &dyn Display| {
            Error::Failed(format!("cannot read the result of Job {}: {cause}", task.name))
        };
        let pod = self.last_pod(task).await?;
        if pod.is_null() {
            return Err(unreadable(&"its pod was deleted"));
        }
        let log = self.api.log(&pod, None).await.map_err(|error| unreadable(&error))?;
        last_json(&log).ok_or_else(|| unreadable(&"its log has none"))
    }

    /// How far a running Job is, such as "1 GiB of 9 GiB", if its log says so.
    pub async fn progress(&self, task: &Task<'_>) -> Option<String> {
        let pod =
            self.last_pod(task).await.ok().filter(|pod| pod["status"]["phase"] == "Running")?;
        let log = tokio::time::timeout(PROGRESS_TIMEOUT, self.api.log(&pod, Some(1)));
        let line = log.await.ok()?.ok()?;
        let (_title, amounts) = line.trim().split_once(": ")?;
        let is_progress = amounts.starts_with(char::is_numeric) && amounts.contains(" of ");
        is_progress.then(|| amounts.to_owned())
    }

    /// The exit status of a finished Job's last attempt, or `None` if its pod is gone.
    pub async fn exit_status(&self, task: &Task<'_>) -> Result<Option<u8>> {
        Ok(exit_status(&self.last_pod(task).await?))
    }

    /// Null if the Job has none, as between an eviction and the next attempt.
    async fn last_pod(&self, task: &Task<'_>) -> Result<Value> {
        let path = within(&self.api.namespace, "pods");
        let pods = self.api.list(&path, &format!("job-name={}", task.name)).await?;
        Ok(pods.into_iter().max_by_key(created).unwrap_or_default())
    }

    /// The Events that say why no pod could be created for `job`.
    async fn refusals(&self, job: &Value) -> Result<Vec<Value>> {
        let uid = text(job, "/metadata/uid");
        let fields = format!("involvedObject.uid={uid},reason=FailedCreate");
        self.api.list_by_fields(&within(&self.api.namespace, "events"), &fields).await
    }

    /// Like [`Self::start`], unless `limit` Jobs of its kind are unfinished, or its namespace has its share.
    pub async fn start_within(
        &mut self,
        limit: usize,
        task: &Task<'_>,
        arguments: Vec<String>,
    ) -> Result<()> {
        if has_turn(task, limit, self.jobs.iter().chain(&self.started)) {
            self.start(task, arguments).await?;
            let metadata = json!({ "name": task.name, "labels": { TENANT_LABEL: task.tenant } });
            self.started.push(json!({ "metadata": metadata }));
        }
        Ok(())
    }

    /// Runs `holdfast backup ARGUMENTS --json`.
    pub async fn start(&self, task: &Task<'_>, mut arguments: Vec<String>) -> Result<()> {
        let template = self.api.get(&within(&self.api.namespace, "podtemplates"), TEMPLATE).await?;
        let mut template = template.ok_or_else(|| {
            Error::Failed(format!("PodTemplate {TEMPLATE} is missing; install the chart again"))
        })?;
        for endpoint in self.api.cluster.endpoints() {
            arguments.push(format!("--endpoints={endpoint}"));
        }
        let manifest = job(task, template["template"].take(), arguments);
        match self.api.create(&self.path, &manifest).await? {
            Some(job) => certificate::provide(self.api, &job).await,
            None => Ok(()),
        }
    }

    /// Whether the state of any Job was asked for.
    pub fn is_any_wanted(&self) -> bool {
        !self.wanted.is_empty()
    }

    /// Stops the Jobs whose state was not asked for.
    pub async fn delete_unwanted(self) -> Result<()> {
        for job in &self.jobs {
            if !self.wanted.contains(name(job)) && !has_ended(job) {
                self.api.delete(&self.path, job).await?;
            }
        }
        Ok(())
    }
}

fn has_ended(job: &Value) -> bool {
    is_condition_true(job, "Complete") || is_condition_true(job, "Failed")
}

fn has_turn<'j>(task: &Task<'_>, limit: usize, jobs: impl Iterator<Item = &'j Value>) -> bool {
    let (kind, _hash) = task.name.rsplit_once('-').unwrap_or_default();
    let unfinished =
        Vec::from_iter(jobs.filter(|job| name(job).starts_with(kind) && !has_ended(job)));
    let own =
        unfinished.iter().filter(|job| job["metadata"]["labels"][TENANT_LABEL] == task.tenant);
    unfinished.len() < limit && (task.tenant.is_empty() || own.count() < MAX_PER_TENANT)
}

fn exit_status(pod: &Value) -> Option<u8> {
    let code = pod.pointer("/status/containerStatuses/0/state/terminated/exitCode")?;
    u8::try_from(code.as_u64()?).ok()
}

/// The error of a failed Job, from its last pod.
fn failure(job: &Value, pod: &Value, target: &Value) -> Error {
    let log = text(pod, "/status/containerStatuses/0/state/terminated/message");
    let conditions = items(job, "/status/conditions");
    let is_late = conditions.iter().any(|condition| condition["reason"] == "DeadlineExceeded");
    let cause = match log.rsplit_once("holdfast: ") {
        Some((_, last)) => last.trim(),
        None if is_late => "the data mover has not finished in time; check that the target answers",
        None => "the data mover was killed",
    };
    // The mover sees only the files of the Secret, and cannot know its name.
    let secret = format!("Secret {}", text(target, "/spec/secretName"));
    let cause = cause.replace("the target's Secret", &secret);
    let message = format!("{cause} (Job {})", name(job));
    if exit_status(pod) == Some(EXIT_MISSED_CHANGES) {
        Error::Suspicious(message)
    } else {
        Error::Failed(message)
    }
}

/// Why a Job with a pending `pod`, or with none, has waited for too long.
///
/// The lack of a pod proves nothing: after an eviction, Kubernetes waits before it creates the next.
fn why_not_started(job: &Value, pod: &Value, refusals: &[Value], now: Timestamp) -> Option<String> {
    let waiting = if pod.is_null() { job } else { pod };
    if now <= created(waiting) + START_TIMEOUT {
        return None;
    }
    if pod.is_null() {
        return refusals.last().map(|event| text(event, "/message").to_owned());
    }
    let conditions = items(pod, "/status/conditions");
    let scheduled = conditions.iter().find(|condition| condition["type"] == "PodScheduled");
    let causes = [
        scheduled.map_or("", |condition| text(condition, "/message")),
        text(pod, "/status/containerStatuses/0/state/waiting/message"),
    ];
    Some(match causes.into_iter().find(|cause| !cause.is_empty()) {
        Some(cause) => cause.to_owned(),
        None => format!("see `kubectl describe pod -n {} {}`", namespace(pod), name(pod)),
    })
}

/// A log mixes standard output with standard error, and the mover prints its result on one line.
fn last_json(log: &str) -> Option<Value> {
    let mut candidates = log.lines().rev().filter(|line| line.starts_with(['{', '[']));
    candidates.find_map(|line| serde_json::from_str(line).ok())
}

/// Terms of a preferred node affinity. The node with most of the data has the highest weight that there is.
fn preferences(local_bytes: &BTreeMap<String, u64>) -> Vec<Value> {
    let most = local_bytes.values().copied().max().unwrap_or(0).max(1);
    let term = |(node, bytes): (&String, &u64)| {
        let field = json!({ "key": "metadata.name", "operator": "In", "values": [node] });
        json!({ "weight": (100 * bytes / most).max(1), "preference": { "matchFields": [field] } })
    };
    local_bytes.iter().map(term).collect()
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
    if target["directory"]["persistentVolumeClaim"].is_object() {
        // The movers of a target run at the same time, and its claim may attach to one node only.
        let uid = &task.target["metadata"]["uid"];
        let selector = json!({ "matchLabels": { TARGET_LABEL: uid } });
        pod["metadata"]["labels"][TARGET_LABEL] = uid.clone();
        pod["spec"]["affinity"]["podAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"] =
            json!([{ "labelSelector": selector, "topologyKey": "kubernetes.io/hostname" }]);
    }
    if !task.tenant.is_empty() {
        pod["metadata"]["labels"][TENANT_LABEL] = json!(task.tenant);
    }
    if !task.local_bytes.is_empty() {
        pod["spec"]["affinity"]["nodeAffinity"]["preferredDuringSchedulingIgnoredDuringExecution"] =
            json!(preferences(&task.local_bytes));
    }
    let mut environment = items(&pod, "/spec/containers/0/env").to_vec();
    let node_name = json!({ "fieldRef": { "fieldPath": "spec.nodeName" } });
    environment.push(json!({ "name": HOST_VARIABLE, "valueFrom": node_name }));
    pod["spec"]["containers"][0]["env"] = json!(environment);
    arguments.push(format!("--target={}", target["url"].as_str().unwrap_or(DIRECTORY)));
    arguments.push("--s3-credentials=/secret".into());
    arguments.push("--json".into());
    pod["spec"]["volumes"] = json!(volumes);
    pod["spec"]["containers"][0]["volumeMounts"] = json!(mounts);
    pod["spec"]["containers"][0]["args"] = json!(arguments);
    let owner = owned_by("holdfast.dev/v1alpha1", "BackupTarget", task.target);
    json!({
        "metadata": {
            "name": task.name,
            "labels": pod["metadata"]["labels"],
            "annotations": { certificate::SUBJECT: json!(task.subject).to_string() },
            "ownerReferences": owner,
        },
        "spec": {
            "backoffLimit": task.retries,
            "activeDeadlineSeconds": task.deadline_seconds,
            "ttlSecondsAfterFinished": task.kept_seconds,
            "podFailurePolicy": { "rules": [
                { "action": "FailJob", "onExitCodes": { "operator": "In", "values": [EXIT_INVALID, EXIT_MISSED_CHANGES, EXIT_NO_BACKUP] } },
                { "action": "Ignore", "onPodConditions": [{ "type": "DisruptionTarget", "status": "True" }] },
            ] },
            "template": pod,
        },
    })
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn result_is_found_among_progress_and_warnings() {
        let log = "backup: 1 MiB of 2 MiB\n[{\"id\":\"ab\"}]\n[warning]\n7\n";
        assert_eq!(last_json(log), Some(json!([{ "id": "ab" }])));
        assert_eq!(last_json("holdfast: denied\n"), None);
    }

    #[test]
    fn old_job_whose_pod_was_evicted_has_not_failed() {
        let now = "2026-01-01T12:00:00Z".parse().unwrap();
        let job = json!({ "metadata": { "creationTimestamp": "2026-01-01T09:00:00Z" } });
        let pending = |since: &str| {
            let condition = json!({ "type": "PodScheduled", "message": "no node fits" });
            json!({
                "metadata": { "creationTimestamp": format!("2026-01-01T{since}:00Z") },
                "status": { "conditions": [condition] },
            })
        };
        let quota = [json!({ "message": "exceeded quota" })];
        for (pod, refusals, expected) in [
            (Value::Null, &[][..], None),
            (pending("11:59"), &[], None),
            (pending("11:00"), &[], Some("no node fits")),
            (Value::Null, &quota, Some("exceeded quota")),
        ] {
            assert_eq!(why_not_started(&job, &pod, refusals, now).as_deref(), expected, "{pod}");
        }
    }

    #[test]
    fn mover_prefers_the_nodes_with_most_of_its_data_and_learns_where_it_runs() {
        let [one, two, three] = ["one", "two", "three"].map(String::from);
        let task = Task::new("backup", "", &Value::Null);
        let task = task.near([&one, &two], 1 << 40).near([&two, &three], 1 << 20);
        let template = json!({ "spec": { "containers": [{ "env": [{ "name": "KEPT" }] }] } });
        let job = job(&task, template, Vec::new());
        let pod = &job["spec"]["template"]["spec"];
        let terms =
            items(pod, "/affinity/nodeAffinity/preferredDuringSchedulingIgnoredDuringExecution");
        let mut weights = Vec::new();
        for term in terms {
            let node = text(term, "/preference/matchFields/0/values/0");
            weights.push((node, term["weight"].as_u64().unwrap()));
        }
        assert_eq!(weights, [("one", 99), ("three", 1), ("two", 100)]);
        let variables =
            items(pod, "/containers/0/env").iter().map(|variable| text(variable, "/name"));
        assert_eq!(Vec::from_iter(variables), ["KEPT", HOST_VARIABLE]);
    }

    #[test]
    fn deadline_leaves_time_to_read_a_terabyte_slowly() {
        for (limit, mib_per_second) in [(None, 10), (Some(1 << 20), 1)] {
            let task = Task::new("backup", "", &Value::Null).reading(1 << 40, limit);
            let job = job(&task, json!({ "spec": { "containers": [{}] } }), Vec::new());
            assert!(
                job["spec"]["activeDeadlineSeconds"].as_u64() > Some((1 << 20) / mib_per_second)
            );
        }
    }

    #[test]
    fn namespace_that_has_its_share_of_jobs_delays_no_other() {
        let [busy, other] =
            ["busy", "other"].map(|name| json!({ "metadata": { "namespace": name } }));
        let task = |verb, claim| Task::new(verb, "", &Value::Null).on_behalf_of(claim);
        let running =
            job(&task("lookup", &busy), json!({ "spec": { "containers": [{}] } }), Vec::new());
        let mut jobs = vec![running; MAX_PER_TENANT];
        assert!(!has_turn(&task("lookup", &busy), 8, jobs.iter()));
        assert!(has_turn(&task("restore", &busy), 8, jobs.iter()));
        assert!(has_turn(&task("lookup", &other), 8, jobs.iter()));
        assert!(!has_turn(&task("lookup", &other), MAX_PER_TENANT, jobs.iter()));
        jobs[0]["status"]["conditions"] = json!([{ "type": "Failed", "status": "True" }]);
        assert!(has_turn(&task("lookup", &busy), 8, jobs.iter()));
    }
}

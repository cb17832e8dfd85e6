//! Describes one run of the data mover, and builds its Job.

use crate::api::{owned_by, revision};
use crate::certificate;
use client::backup::{EXIT_INVALID, EXIT_MISSED_CHANGES, EXIT_NO_BACKUP, HOST_VARIABLE};
use client::credentials::Subject;
use client::credentials::secret::digest;
use k8s_openapi::api::batch::v1::{
    Job, JobSpec, PodFailurePolicy, PodFailurePolicyOnExitCodesRequirement,
    PodFailurePolicyOnPodConditionsPattern, PodFailurePolicyRule,
};
use k8s_openapi::api::core::v1::{
    Container, EnvVar, EnvVarSource, NFSVolumeSource, NodeSelectorRequirement, NodeSelectorTerm,
    ObjectFieldSelector, PodAffinityTerm, PodTemplateSpec, PreferredSchedulingTerm,
    SecretVolumeSource, Volume, VolumeMount,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use resources::meta::uid;
use resources::{BackupTarget, Directory};
use serde_json::json;
use std::collections::BTreeMap;

const DIRECTORY_VOLUME: &str = "target";
const DIRECTORY: &str = "/target";
/// A finished Job stays for this long, so that a slower controller does not create it again.
const KEPT_SECONDS: i32 = 300;
const RETRIES: i32 = 4;
/// Ends a mover that hangs on its share. What it has uploaded or restored by then is kept.
const DEADLINE_SECONDS: u64 = 86_400;
/// In bytes per second: a backup reads at least twice as fast, even from a busy node.
const MIN_READ_RATE: u64 = 5 << 20;
/// The deadline of a test, listing or lookup. It leaves time to report a pod that does not start.
const BRIEF_DEADLINE_SECONDS: u64 = 900;
/// Has the UID of the target on a mover's pod.
const TARGET_LABEL: &str = "holdfast.dev/target";
/// Has the namespace on the Job of a tenant's lookup or restore.
pub const TENANT_LABEL: &str = "holdfast.dev/tenant";

/// One run of the data mover.
pub struct Task<'a> {
    pub(super) name: String,
    /// The namespace that has asked for it; `None` for an administrator.
    pub(super) tenant: Option<&'a str>,
    target: &'a BackupTarget,
    /// The subject of its certificate; `None` if it needs no cluster.
    subject: Option<Subject>,
    deadline_seconds: u64,
    retries: i32,
    kept_seconds: i32,
    /// For each node, the bytes of the task's data that it stores.
    local_bytes: BTreeMap<String, u64>,
}

impl<'a> Task<'a> {
    /// `key` must identify the work.
    pub fn new(verb: &str, key: &str, target: &'a BackupTarget) -> Self {
        let hash = digest(format!("{key} {}", revision(target)).as_bytes());
        Self {
            name: format!("holdfast-{verb}-{}", &hash[..12]),
            tenant: None,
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

    /// Counts it towards the limit of the namespace `tenant`.
    pub fn on_behalf_of(self, tenant: Option<&'a str>) -> Self {
        Self { tenant, ..self }
    }

    /// Makes one short attempt, so that a failure is known soon.
    pub fn briefly(self) -> Self {
        Self { deadline_seconds: BRIEF_DEADLINE_SECONDS, retries: 0, ..self }
    }

    /// Has the finished Job deleted after `seconds`, so that it runs again if it is still wanted.
    pub fn repeated_after(self, seconds: i32) -> Self {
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

    pub fn target(&self) -> &'a BackupTarget {
        self.target
    }

    /// The Job that runs `holdfast backup ARGUMENTS` in `pod`, the chart's template. The chart's
    /// admission policy `holdfast-movers` must allow all that is added here.
    pub(super) fn job(&self, mut pod: PodTemplateSpec, arguments: Vec<String>) -> Job {
        let labels = pod.metadata.get_or_insert_default().labels.get_or_insert_default();
        let spec = pod.spec.get_or_insert_default();
        if self.target.spec.claim_name().is_some() {
            // The movers of a target run at the same time, and its claim may attach to one node only.
            labels.insert(TARGET_LABEL.into(), uid(self.target).into());
            let affinity =
                spec.affinity.get_or_insert_default().pod_affinity.get_or_insert_default();
            affinity.required_during_scheduling_ignored_during_execution =
                Some(vec![beside_movers_of(self.target)]);
        }
        if let Some(tenant) = self.tenant {
            labels.insert(TENANT_LABEL.into(), tenant.into());
        }
        if !self.local_bytes.is_empty() {
            let affinity =
                spec.affinity.get_or_insert_default().node_affinity.get_or_insert_default();
            affinity.preferred_during_scheduling_ignored_during_execution =
                Some(preferences(&self.local_bytes));
        }
        spec.volumes = Some(self.volumes());
        if let Some(container) = spec.containers.first_mut() {
            self.configure(container, arguments);
        }
        let subject = json!(self.subject).to_string();
        let metadata = ObjectMeta {
            name: Some(self.name.clone()),
            labels: Some(labels.clone()),
            annotations: Some([(certificate::SUBJECT.into(), subject)].into()),
            owner_references: owned_by(self.target),
            ..ObjectMeta::default()
        };
        let spec = JobSpec {
            backoff_limit: Some(self.retries),
            active_deadline_seconds: Some(self.deadline_seconds.cast_signed()),
            ttl_seconds_after_finished: Some(self.kept_seconds),
            pod_failure_policy: Some(failure_policy()),
            template: pod,
            ..JobSpec::default()
        };
        Job { metadata, spec: Some(spec), status: None }
    }

    fn volumes(&self) -> Vec<Volume> {
        let mut volumes = vec![
            secret_volume("certificate", &self.name, self.subject.is_none()),
            // Optional, so that the mover starts and says what is missing.
            secret_volume("secret", &self.target.spec.secret_name, true),
        ];
        if let Some(directory) = &self.target.spec.directory {
            volumes.push(directory_volume(directory.clone()));
        }
        volumes
    }

    fn configure(&self, container: &mut Container, mut arguments: Vec<String>) {
        let target = &self.target.spec;
        if target.directory.is_some() {
            let mount = VolumeMount {
                name: DIRECTORY_VOLUME.into(),
                mount_path: DIRECTORY.into(),
                ..VolumeMount::default()
            };
            container.volume_mounts.get_or_insert_default().push(mount);
        }
        let node_name =
            ObjectFieldSelector { field_path: "spec.nodeName".into(), api_version: None };
        let source = EnvVarSource { field_ref: Some(node_name), ..EnvVarSource::default() };
        let host = EnvVar { name: HOST_VARIABLE.into(), value: None, value_from: Some(source) };
        container.env.get_or_insert_default().push(host);
        arguments.push(format!("--target={}", target.url.as_deref().unwrap_or(DIRECTORY)));
        arguments.push("--s3-credentials=/secret".into());
        arguments.push("--json".into());
        container.args = Some(arguments);
    }
}

fn secret_volume(name: &str, secret_name: &str, optional: bool) -> Volume {
    let secret = SecretVolumeSource {
        secret_name: Some(secret_name.into()),
        optional: Some(optional),
        ..SecretVolumeSource::default()
    };
    Volume { name: name.into(), secret: Some(secret), ..Volume::default() }
}

fn directory_volume(directory: Directory) -> Volume {
    let mut volume = Volume { name: DIRECTORY_VOLUME.into(), ..Volume::default() };
    if let Some(nfs) = directory.nfs {
        volume.nfs = Some(NFSVolumeSource { server: nfs.server, path: nfs.path, read_only: None });
    }
    if let Some(claim) = directory.persistent_volume_claim {
        volume.persistent_volume_claim.get_or_insert_default().claim_name = claim.claim_name;
    }
    volume
}

fn beside_movers_of(target: &BackupTarget) -> PodAffinityTerm {
    let labels = BTreeMap::from([(TARGET_LABEL.into(), uid(target).into())]);
    PodAffinityTerm {
        label_selector: Some(LabelSelector { match_labels: Some(labels), match_expressions: None }),
        topology_key: "kubernetes.io/hostname".into(),
        ..PodAffinityTerm::default()
    }
}

/// Terms of a preferred node affinity. The node with most of the data has the highest weight that there is.
fn preferences(local_bytes: &BTreeMap<String, u64>) -> Vec<PreferredSchedulingTerm> {
    let most = local_bytes.values().copied().max().unwrap_or(0).max(1);
    let mut terms = Vec::new();
    for (node, bytes) in local_bytes {
        let field = NodeSelectorRequirement {
            key: "metadata.name".into(),
            operator: "In".into(),
            values: Some(vec![node.clone()]),
        };
        let preference =
            NodeSelectorTerm { match_fields: Some(vec![field]), match_expressions: None };
        let weight = (100 * bytes / most).max(1) as i32;
        terms.push(PreferredSchedulingTerm { weight, preference });
    }
    terms
}

/// An error that another attempt would repeat or hide ends the Job. An eviction does not count as an attempt.
fn failure_policy() -> PodFailurePolicy {
    let final_codes = PodFailurePolicyOnExitCodesRequirement {
        container_name: None,
        operator: "In".into(),
        values: vec![EXIT_INVALID.into(), EXIT_MISSED_CHANGES.into(), EXIT_NO_BACKUP.into()],
    };
    let evicted = PodFailurePolicyOnPodConditionsPattern {
        type_: "DisruptionTarget".into(),
        status: Some("True".into()),
    };
    let fail = PodFailurePolicyRule {
        action: "FailJob".into(),
        on_exit_codes: Some(final_codes),
        on_pod_conditions: None,
    };
    let ignore = PodFailurePolicyRule {
        action: "Ignore".into(),
        on_exit_codes: None,
        on_pod_conditions: Some(vec![evicted]),
    };
    PodFailurePolicy { rules: vec![fail, ignore] }
}

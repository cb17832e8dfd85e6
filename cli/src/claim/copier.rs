//! The pods that run `copy.sh`. They pass the Pod Security level `baseline`.

use super::record::Record;
use crate::connection::kubectl::Kubectl;
use crate::installation::node_job::mount;
use crate::toolbox::{Toolbox, on_node};
use anyhow::Result;
use health::kubernetes::{container_statuses, has_terminated};
use k8s_openapi::api::core::v1::{
    Container, EmptyDirVolumeSource, PersistentVolumeClaim, PersistentVolumeClaimVolumeSource, Pod,
    PodSecurityContext, PodSpec, ResourceRequirements, SELinuxOptions, SecurityContext, Toleration,
    Volume, VolumeDevice, VolumeMount,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use resources::meta;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// Marks the pods of a move, with its id. They are never held.
pub const LABEL: &str = "holdfast.dev/move";
/// The last line of the log once only the rest remains to be copied.
pub const READY: &str = "ready";

const SCRIPT: &str = include_str!("copy.sh");
const CONTAINER: &str = "copy";
/// The script's exit status if another attempt would fail too.
const FAILED: i32 = 3;
/// Its exit status for [`Task::Provision`], which must not pass for a complete copy.
const PROVISIONED: i32 = 5;
/// For requests to a kubelet, whose node may be down.
const KUBELET_TIMEOUT: Duration = Duration::from_secs(15);

/// What a pod needs to run where the application runs.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PodSettings {
    toolbox: Toolbox,
    tolerations: Option<Vec<Toleration>>,
    /// With another label, the container runtime would relabel the volume under the application.
    selinux: Option<SELinuxOptions>,
}

impl PodSettings {
    pub fn new(toolbox: Toolbox, application: Option<&Pod>) -> Self {
        let spec = application.and_then(|pod| pod.spec.clone()).unwrap_or_default();
        let selinux = spec.security_context.and_then(|context| context.se_linux_options);
        Self { toolbox, tolerations: spec.tolerations, selinux }
    }
}

/// What a pod does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Task {
    /// Prints how much the old volume holds.
    Measure,
    /// Only mounts the new volume, which makes its class provision it.
    Provision,
    Copy,
}

/// The pod for a `task` of the move of `claim`. It must run on `node`, if that is given.
pub fn pod(record: &Record, claim: &PersistentVolumeClaim, task: Task, node: Option<&str>) -> Pod {
    let settings = record.details.pod.clone();
    let old = claim_volume("old", &record.status.claim);
    let new = claim_volume("new", &record.object_name());
    let (name, mut volumes) = match task {
        Task::Measure => ("measure", vec![old]),
        Task::Provision => ("provision", vec![new]),
        Task::Copy => ("copy", vec![old, new]),
    };
    let container = container(&settings.toolbox, name, &volumes, super::claims::is_block(claim));
    let empty_dir = Some(EmptyDirVolumeSource::default());
    volumes.push(Volume { name: "state".into(), empty_dir, ..Default::default() });
    Pod {
        metadata: ObjectMeta {
            namespace: Some(record.status.namespace.clone()),
            name: Some(record.object_name()),
            labels: Some([(LABEL.to_owned(), record.details.id.clone())].into()),
            // Otherwise Holdfast would warn that the pod cannot fail over.
            annotations: Some([("holdfast.dev/placement".into(), "disabled".into())].into()),
            owner_references: Some(vec![record.owner()]),
            ..Default::default()
        },
        spec: Some(PodSpec {
            containers: vec![container],
            volumes: Some(volumes),
            restart_policy: Some("Never".into()),
            termination_grace_period_seconds: Some(1),
            automount_service_account_token: Some(false),
            affinity: node.map(on_node),
            tolerations: settings.tolerations,
            image_pull_secrets: settings.toolbox.pull_secrets,
            security_context: Some(PodSecurityContext {
                se_linux_options: settings.selinux,
                ..Default::default()
            }),
            ..Default::default()
        }),
        status: None,
    }
}

fn claim_volume(name: &str, claim: &str) -> Volume {
    let source = PersistentVolumeClaimVolumeSource { claim_name: claim.into(), read_only: None };
    Volume { name: name.into(), persistent_volume_claim: Some(source), ..Default::default() }
}

/// Each of `claims` appears in the root directory under its volume's name.
fn container(toolbox: &Toolbox, task: &str, claims: &[Volume], is_block: bool) -> Container {
    let mut mounts = vec![mount("state", "/state")];
    let mut devices = Vec::new();
    for Volume { name, .. } in claims {
        let path = format!("/{name}");
        if is_block {
            devices.push(VolumeDevice { name: name.clone(), device_path: path });
        } else {
            mounts.push(VolumeMount { read_only: Some(name == "old"), ..mount(name, &path) });
        }
    }
    let command = ["bash", "-c", SCRIPT, "copy.sh", task, "/old", "/new", "/state"];
    Container {
        name: CONTAINER.into(),
        image: Some(toolbox.image.clone()),
        image_pull_policy: Some("IfNotPresent".into()),
        command: Some(command.map(String::from).into()),
        volume_mounts: Some(mounts),
        volume_devices: Some(devices),
        termination_message_policy: Some("FallbackToLogsOnError".into()),
        // A quota may require limits. rsync needs about 300 bytes for each file.
        resources: Some(ResourceRequirements {
            requests: Some(cpu_and_memory("100m", "64Mi")),
            limits: Some(cpu_and_memory("2", "2Gi")),
            claims: None,
        }),
        // Only root can read all files, and give the copies their owners.
        security_context: Some(SecurityContext {
            run_as_user: Some(0),
            allow_privilege_escalation: Some(false),
            ..Default::default()
        }),
        ..Default::default()
    }
}

fn cpu_and_memory(cpu: &str, memory: &str) -> BTreeMap<String, Quantity> {
    [("cpu".into(), Quantity(cpu.into())), ("memory".into(), Quantity(memory.into()))].into()
}

/// How far a pod is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    Starting,
    Running,
    /// It has mounted the new volume, which was its whole task.
    Provisioned,
    /// Its measurement or its copy is complete.
    Done,
    /// The copy cannot succeed, for this reason.
    Failed(String),
    /// It was killed or evicted, for this reason. A new pod may succeed.
    Interrupted(String),
    /// It is being deleted, so its result does not count.
    Deleting,
}

impl State {
    /// An injected sidecar may keep the pod running, so the container counts, and not the pod's phase.
    pub fn of(pod: &Pod) -> Self {
        if pod.metadata.deletion_timestamp.is_some() {
            return Self::Deleting;
        }
        let status = container_statuses(pod).find(|status| status.name == CONTAINER);
        let state = status.and_then(|status| status.state.clone()).unwrap_or_default();
        match state.terminated {
            Some(end) if end.exit_code == 0 => Self::Done,
            Some(end) if end.exit_code == PROVISIONED => Self::Provisioned,
            Some(end) => {
                let log = end.message.unwrap_or_default();
                let last_line = log.lines().last().unwrap_or_default();
                if end.exit_code == FAILED {
                    return Self::Failed(last_line.to_owned());
                }
                let reason = end.reason.unwrap_or_default();
                Self::Interrupted(format!("{reason}, status {}, after: {last_line}", end.exit_code))
            }
            None if has_terminated(pod) => {
                let message = pod.status.as_ref().and_then(|status| status.message.clone());
                Self::Interrupted(message.unwrap_or_default())
            }
            None if state.running.is_some() => Self::Running,
            None => Self::Starting,
        }
    }
}

/// The last line that the script has printed.
pub async fn last_line(kubectl: &Kubectl, pod: &Pod) -> Result<String> {
    let logs = ["logs", "-n", meta::namespace(pod), meta::name(pod), "-c", CONTAINER, "--tail=1"];
    Ok(kubectl.query(&logs, KUBELET_TIMEOUT).await?.trim().to_owned())
}

/// Tells the script that the old volume no longer changes.
pub async fn announce_stop(kubectl: &Kubectl, pod: &Pod) -> Result<()> {
    let exec = ["exec", "-n", meta::namespace(pod), meta::name(pod), "-c", CONTAINER, "--"];
    let touch = [&exec[..], &["touch", "/state/stopped"]].concat();
    kubectl.query(&touch, KUBELET_TIMEOUT).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::decode;
    use serde_json::{Value, json};

    fn state(metadata: &Value, phase: &str, container: &Value) -> State {
        let statuses = json!([{"name": CONTAINER, "state": container}]);
        let status = json!({"phase": phase, "containerStatuses": statuses, "message": "evicted"});
        State::of(&decode(json!({"metadata": metadata, "status": status})))
    }

    #[test]
    fn only_a_successful_exit_of_a_pod_that_is_kept_counts_as_a_copy() {
        let kept = json!({});
        let success = json!({"terminated": {"exitCode": 0}});
        assert_eq!(state(&kept, "Running", &success), State::Done);
        let deleted = json!({"deletionTimestamp": "2027-01-01T00:00:00Z"});
        assert_eq!(state(&deleted, "Succeeded", &success), State::Deleting);
        let failure = json!({"terminated": {"exitCode": 3, "message": "copying\nno space\n"}});
        assert_eq!(state(&kept, "Failed", &failure), State::Failed("no space".into()));
        let killed = json!({"terminated": {"exitCode": 137}});
        assert!(matches!(state(&kept, "Failed", &killed), State::Interrupted(_)));
        assert_eq!(state(&kept, "Failed", &json!({})), State::Interrupted("evicted".into()));
    }

    #[test]
    fn kubernetes_passes_the_script_on_unchanged() {
        // It would turn two dollar signs into one.
        assert!(!SCRIPT.contains("$$"));
    }
}

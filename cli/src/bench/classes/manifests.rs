//! The objects of a run: one Job, which owns a claim and a pod for each class.

use super::plan::Plan;
use crate::installation::node_job::mount;
use crate::toolbox::{Toolbox, on_node};
use health::kubernetes::{NAME_LABEL, taints};
use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::{
    Capabilities, Container, EmptyDirVolumeSource, Node, PersistentVolumeClaim,
    PersistentVolumeClaimSpec, PersistentVolumeClaimVolumeSource, Pod, PodSecurityContext, PodSpec,
    PodTemplateSpec, ResourceRequirements, SeccompProfile, SecurityContext, Toleration, Volume,
    VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};
use resources::meta;

pub const CONTAINER: &str = "bench";
pub const ACCESS_MODE: &str = "ReadWriteOnce";
/// The label whose value is the name of the run.
pub const RUN_LABEL: &str = "holdfast.dev/bench";
/// An `emptyDir`, and therefore on the disk of kubelet's directory.
pub const NODE_DIRECTORY: &str = "/tmp";
/// The user and the group `postgres` of the toolbox.
const POSTGRES: i64 = 999;

pub struct Manifests<'a> {
    /// The name of the Job, and the prefix of all other names.
    pub run: &'a str,
    pub namespace: &'a str,
    pub node: &'a Node,
    pub toolbox: &'a Toolbox,
    pub plan: &'a Plan,
    /// `None` until the Job exists.
    pub owner: Option<OwnerReference>,
}

/// Where the pod called `name` keeps its files. A volume that existed before may have other files.
pub fn directory(name: &str) -> String {
    format!("/data/{name}")
}

impl Manifests<'_> {
    /// The name of the claim and of the pod for the class at `position` of `--classes`.
    pub fn name(&self, position: usize) -> String {
        format!("{}-{}", self.run, position + 1)
    }

    /// A Job that never starts a pod, and that Kubernetes deletes after `deadline_seconds`.
    pub fn job(&self, deadline_seconds: i64) -> Job {
        let spec = JobSpec {
            parallelism: Some(0),
            completions: Some(1),
            active_deadline_seconds: Some(deadline_seconds),
            ttl_seconds_after_finished: Some(0),
            template: PodTemplateSpec { metadata: None, spec: Some(self.pod_spec(self.run)) },
            ..Default::default()
        };
        Job { metadata: self.metadata(self.run), spec: Some(spec), status: None }
    }

    pub fn claim(&self, name: &str, class: &str) -> PersistentVolumeClaim {
        let requests = [("storage".into(), Quantity(self.plan.claim_bytes.to_string()))];
        let spec = PersistentVolumeClaimSpec {
            access_modes: Some(vec![ACCESS_MODE.into()]),
            storage_class_name: Some(class.into()),
            resources: Some(VolumeResourceRequirements {
                requests: Some(requests.into()),
                limits: None,
            }),
            ..Default::default()
        };
        PersistentVolumeClaim { metadata: self.metadata(name), spec: Some(spec), status: None }
    }

    pub fn pod(&self, name: &str) -> Pod {
        Pod { metadata: self.metadata(name), spec: Some(self.pod_spec(name)), status: None }
    }

    fn metadata(&self, name: &str) -> ObjectMeta {
        let labels =
            [(NAME_LABEL.into(), "holdfast-bench".into()), (RUN_LABEL.into(), self.run.into())];
        ObjectMeta {
            name: Some(name.into()),
            namespace: Some(self.namespace.into()),
            labels: Some(labels.into()),
            owner_references: self.owner.clone().map(|owner| vec![owner]),
            ..Default::default()
        }
    }

    /// Satisfies the Pod Security level `restricted`.
    fn pod_spec(&self, name: &str) -> PodSpec {
        let claim = PersistentVolumeClaimVolumeSource { claim_name: name.into(), read_only: None };
        let empty = EmptyDirVolumeSource::default();
        // Only a node that the user has named can have taints.
        let tolerations = taints(self.node).iter().map(|taint| Toleration {
            key: Some(taint.key.clone()),
            operator: Some("Exists".into()),
            ..Default::default()
        });
        PodSpec {
            containers: vec![self.container(name)],
            volumes: Some(vec![
                Volume {
                    name: "data".into(),
                    persistent_volume_claim: Some(claim),
                    ..Default::default()
                },
                Volume { name: "node".into(), empty_dir: Some(empty), ..Default::default() },
            ]),
            affinity: Some(on_node(meta::name(self.node))),
            tolerations: Some(tolerations.collect()),
            restart_policy: Some("Never".into()),
            automount_service_account_token: Some(false),
            image_pull_secrets: self.toolbox.pull_secrets.clone(),
            security_context: Some(PodSecurityContext {
                run_as_non_root: Some(true),
                run_as_user: Some(POSTGRES),
                run_as_group: Some(POSTGRES),
                fs_group: Some(POSTGRES),
                fs_group_change_policy: Some("OnRootMismatch".into()),
                seccomp_profile: Some(SeccompProfile {
                    type_: "RuntimeDefault".into(),
                    localhost_profile: None,
                }),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    fn container(&self, name: &str) -> Container {
        let memory = ("memory".to_owned(), Quantity(self.plan.memory_bytes.to_string()));
        let cpu = ("cpu".to_owned(), Quantity("100m".into()));
        let command = ["bash", "-c", include_str!("scripts/idle.sh"), "idle.sh", &directory(name)];
        Container {
            name: CONTAINER.into(),
            image: Some(self.toolbox.image.clone()),
            image_pull_policy: Some("IfNotPresent".into()),
            command: Some(command.map(str::to_owned).into()),
            volume_mounts: Some(vec![mount("data", "/data"), mount("node", NODE_DIRECTORY)]),
            resources: Some(ResourceRequirements {
                requests: Some([cpu, memory.clone()].into()),
                limits: Some([memory].into()),
                ..Default::default()
            }),
            security_context: Some(SecurityContext {
                allow_privilege_escalation: Some(false),
                read_only_root_filesystem: Some(true),
                capabilities: Some(Capabilities { add: None, drop: Some(vec!["ALL".into()]) }),
                ..Default::default()
            }),
            ..Default::default()
        }
    }
}

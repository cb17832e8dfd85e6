//! The application's pods: which of them use a claim, and how they are stopped.

use super::copier;
use crate::connection::kubectl::Kubectl;
use crate::provisioning::last_warning;
use anyhow::Result;
use health::kubernetes::{
    claims, container_statuses, has_terminated, node_name, pod_condition, pod_phase,
};
use health::startup::creation_error;
use k8s_openapi::api::core::v1::{Pod, PodSchedulingGate};
use resources::{ResourceExt as _, meta};

/// The controllers that replace a deleted pod, and do not count that as a failure.
const REPLACING: [&str; 4] = ["StatefulSet", "ReplicaSet", "DaemonSet", "ReplicationController"];

/// Those of `pods` that name `claim`, which is `namespace/name`, except for the move's own.
pub fn of_claim(pods: &[Pod], claim: &str) -> Vec<Pod> {
    pods.iter().filter(|pod| uses(pod, claim) && !is_own(pod)).cloned().collect()
}

/// Those of `pods` that name `claim`, and that a move or its plan has created.
pub fn own_of_claim<'p>(pods: &'p [Pod], claim: &str) -> impl Iterator<Item = &'p Pod> {
    pods.iter().filter(move |pod| uses(pod, claim) && is_own(pod))
}

fn uses(pod: &Pod, claim: &str) -> bool {
    claims(pod).any(|name| name == claim)
}

fn is_own(pod: &Pod) -> bool {
    meta::label(pod, copier::LABEL).is_some()
}

pub fn gates(pod: &Pod) -> &[PodSchedulingGate] {
    pod.spec.as_ref().and_then(|spec| spec.scheduling_gates.as_deref()).unwrap_or_default()
}

pub fn has_gate(pod: &Pod, gate: &str) -> bool {
    gates(pod).iter().any(|own| own.name == gate)
}

/// The node of the first pod that is scheduled and has not terminated.
pub fn node(pods: &[Pod]) -> Option<&str> {
    pods.iter().filter(|pod| !has_terminated(pod)).map(node_name).find(|node| !node.is_empty())
}

pub fn is_ready(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_none()
        && pod_condition(pod, "Ready").is_some_and(|condition| condition.status == "True")
}

/// Why a move must not delete `pod`, and what to do instead.
pub fn why_irreplaceable(pod: &Pod) -> Option<String> {
    let name = meta::name(pod);
    let controller = pod.owner_references().iter().find(|owner| owner.controller == Some(true));
    match controller.map(|owner| owner.kind.as_str()) {
        _ if pod.metadata.deletion_timestamp.is_some() => None,
        Some(kind) if REPLACING.contains(&kind) => None,
        Some("Job") => Some(format!("pod {name} belongs to a Job; wait until that has ended")),
        Some(kind) => Some(format!(
            "pod {name} belongs to a {kind}, which may not recreate it; stop it through its {kind}"
        )),
        None => Some(format!("pod {name} has no controller that would recreate it; delete it")),
    }
}

/// Starts the deletion of `pod`, with its own grace period.
pub fn delete(kubectl: &Kubectl, pod: &Pod) -> Result<()> {
    if pod.metadata.deletion_timestamp.is_some() {
        return Ok(());
    }
    kubectl.namespaced::<Pod>(meta::namespace(pod)).start_deletion(meta::name(pod))
}

/// Deletes the `running` pods. Returns what must happen before none is left.
pub fn stop(kubectl: &Kubectl, running: &[&Pod]) -> Result<Option<String>> {
    if let Some(reason) = running.iter().find_map(|pod| why_irreplaceable(pod)) {
        return Ok(Some(reason));
    }
    for pod in running {
        delete(kubectl, pod)?;
    }
    Ok(running.first().map(|pod| stopping(pod)))
}

/// Describes a pod that is being deleted.
pub fn stopping(pod: &Pod) -> String {
    format!("waiting for pod {} to stop on node {}", meta::name(pod), node_name(pod))
}

/// Why `pod` is not ready.
pub async fn delay(kubectl: &Kubectl, pod: &Pod) -> String {
    let scheduling = pod_condition(pod, "PodScheduled").filter(|found| found.status == "False");
    let waiting = container_statuses(pod)
        .find_map(|container| container.state.as_ref()?.waiting.as_ref()?.reason.clone());
    let known = creation_error(pod).or_else(|| scheduling?.message.clone());
    let reason = match known {
        Some(reason) => Some(reason),
        None => last_warning(kubectl, pod).await.or(waiting),
    };
    let reason = reason.unwrap_or_else(|| pod_phase(pod).to_owned());
    format!("waiting for pod {} ({reason})", meta::name(pod))
}

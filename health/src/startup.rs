//! Explains why Holdfast's own pods do not start. No replicator can report that.

use crate::kubernetes::{
    COMPONENT_LABEL, Kubernetes, container_statuses, last_seen, node_name, pod_phase,
};
use crate::observation::Observation;
use client::api::NodeState;
use k8s_openapi::api::core::v1::{ContainerStateWaiting, Event, Pod};
use resources::meta;
use types::ErrorCode;

fn waiting_containers(pod: &Pod) -> impl Iterator<Item = &ContainerStateWaiting> {
    container_statuses(pod).filter_map(|container| container.state.as_ref()?.waiting.as_ref())
}

/// Kubelet's message if it cannot get an image of `pod`, or create a container from it.
#[must_use]
pub fn creation_error(pod: &Pod) -> Option<String> {
    for waiting in waiting_containers(pod) {
        let reason = waiting.reason.as_deref().unwrap_or_default();
        if reason.contains("Image") || reason.ends_with("Error") {
            return Some(format!("{reason}: {}", waiting.message.as_deref().unwrap_or_default()));
        }
    }
    None
}

/// Whether a pod of Holdfast has a problem that the state of the members does not show.
#[must_use]
pub fn is_stuck(seen: &Observation, pod: &Pod) -> bool {
    let state = seen.node(node_name(pod)).map(|node| node.state());
    let has_joined = state.is_some_and(|state| state != NodeState::Unknown);
    let is_up = state == Some(NodeState::Up);
    let fails = waiting_containers(pod)
        .any(|waiting| waiting.reason.as_deref() == Some("CrashLoopBackOff"));
    // During an update, the node's previous pod keeps it up.
    let waits_in_join = !is_up && pod_phase(pod) == "Pending";
    let joins = meta::label(pod, COMPONENT_LABEL) == Some("node")
        && (!has_joined || fails || waits_in_join);
    let runs = pod_phase(pod) == "Running" && waiting_containers(pod).next().is_none();
    if pod.metadata.deletion_timestamp.is_some() {
        return false;
    }
    if creation_error(pod).is_some() {
        return true;
    }
    !runs && (joins || !seen.is_reachable())
}

/// Each of the stuck `pods` with a message. Known causes come first, and pods that only
/// wait for others last.
#[must_use]
pub fn explain<'p>(pods: &[&'p Pod], kubernetes: &Kubernetes) -> Vec<(&'p Pod, String)> {
    let one = |pod: &'p Pod| {
        let name = meta::name(pod);
        let node = node_name(pod);
        let own = |path: &str| path.split('/').next() == Some(name);
        let tails = kubernetes.log_tails.iter().filter(|tail| own(&tail.container));
        let last_line = tails.filter_map(|tail| tail.last_message());
        let last_line = last_line.max_by_key(|line| ErrorCode::find(line).is_some());
        let reason = creation_error(pod)
            .or_else(|| last_line.map(str::to_owned))
            .or_else(|| kubernetes.warnings(pod).into_iter().next())
            .unwrap_or_else(|| "its containers are being created".to_owned());
        let place = if node.is_empty() { String::new() } else { format!(" on {node}") };
        (pod, format!("pod {name}{place} has not started: {reason}"))
    };
    let mut found: Vec<_> = pods.iter().copied().map(one).collect();
    found.sort_by_key(|(_, message)| match ErrorCode::find(message) {
        Some(ErrorCode::WaitingForVoters) => 2,
        None => 1,
        Some(_) => 0,
    });
    found
}

/// The API server's reason for refusing the pods of `daemon_set`, according to `events`.
#[must_use]
pub fn refusal<'e>(events: impl Iterator<Item = &'e Event>, daemon_set: &str) -> Option<String> {
    let refusals = events.filter(|event| {
        event.reason.as_deref() == Some("FailedCreate")
            && event.involved_object.name.as_deref() == Some(daemon_set)
    });
    let event = refusals.max_by_key(|event| last_seen(event))?;
    let message = event.message.as_deref().unwrap_or_default();
    let namespace = meta::namespace(event);
    Some(if message.contains("violates PodSecurity") {
        format!(
            "Pod Security admission refuses Holdfast's pods; run `kubectl label --overwrite \
             namespace {namespace} pod-security.kubernetes.io/enforce=privileged`"
        )
    } else {
        format!("Holdfast's pods cannot be created: {message}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubernetes::LogTail;
    use crate::{Condition, diagnose};
    use serde_json::json;

    #[test]
    fn wrong_argument_is_named_instead_of_the_hint_that_follows_it() {
        let pod = serde_json::from_value(json!({"metadata": {"name": "node"}})).expect("a pod");
        let log = "error: unexpected argument '--fast' found\n\nUsage: replicator\n\n\
                   For more information, try '--help'.\n";
        let tail =
            LogTail { node: "n1".into(), container: "node/replicator".into(), log: log.into() };
        let kubernetes = Kubernetes { log_tails: vec![tail], ..Kubernetes::default() };
        let found = explain(&[&pod], &kubernetes);
        assert!(found[0].1.contains("'--fast'"), "{found:?}");
    }

    #[test]
    fn status_names_the_node_that_the_others_wait_for() {
        let labels = json!({"app.kubernetes.io/name": "holdfast", COMPONENT_LABEL: "node"});
        let pods = ["n1", "n2"]
            .map(|name| json!({"metadata": {"name": name, "labels": labels}, "spec": {"nodeName": name}}))
            .map(|pod| serde_json::from_value::<Pod>(pod).expect("a pod").into());
        let logs = [("n1", ErrorCode::WaitingForVoters), ("n2", ErrorCode::RequirementMissing)];
        let log_tails = logs.map(|(node, code)| LogTail {
            node: node.into(),
            container: format!("{node}/join"),
            log: code.tag("details"),
        });
        let kubernetes = Kubernetes { objects: pods.into(), log_tails: log_tails.into() };
        let reasons = diagnose(&Observation::default(), &kubernetes).findings;
        assert!(reasons.iter().all(|reason| reason.condition == Condition::NotStarted));
        assert!(reasons[0].text.contains("on n2") && reasons[0].next.contains("exclude n2"));
    }
}

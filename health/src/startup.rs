//! Explains why Holdfast's own pods do not start. No replicator can report that.

use crate::kubernetes::{Kubernetes, items, text};
use crate::observation::Observation;
use client::api::NodeState;
use serde_json::Value;
use types::ErrorCode;

fn containers(pod: &Value) -> impl Iterator<Item = &Value> {
    items(pod, "/status/initContainerStatuses")
        .iter()
        .chain(items(pod, "/status/containerStatuses"))
}

/// Kubelet's message if it cannot get an image of `pod`, or create a container from it.
#[must_use]
pub fn creation_error(pod: &Value) -> Option<String> {
    containers(pod).find_map(|container| {
        let reason = text(container, "/state/waiting/reason");
        (reason.contains("Image") || reason.ends_with("Error"))
            .then(|| format!("{reason}: {}", text(container, "/state/waiting/message")))
    })
}

/// Whether a pod of Holdfast has a problem that the state of the members does not show.
#[must_use]
pub fn is_stuck(seen: &Observation, pod: &Value) -> bool {
    let state = seen.node(text(pod, "/spec/nodeName")).map(|node| node.state());
    let has_joined = state.is_some_and(|state| state != NodeState::Unknown);
    let is_up = state == Some(NodeState::Up);
    // During an update, the node's previous pod keeps it up.
    let fails = containers(pod)
        .any(|container| container["state"]["waiting"]["reason"] == "CrashLoopBackOff");
    let joins = pod["metadata"]["labels"]["app.kubernetes.io/component"] == "node"
        && (!has_joined || (is_up && fails));
    let runs = text(pod, "/status/phase") == "Running"
        && containers(pod).all(|container| container["state"]["waiting"].is_null());
    if !pod["metadata"]["deletionTimestamp"].is_null() {
        return false;
    }
    if creation_error(pod).is_some() {
        return true;
    }
    !runs && (joins || !seen.is_reachable())
}

/// The node and a message for each of the stuck `pods`. Known causes come first, and pods that only
/// wait for others last.
#[must_use]
pub fn explain(pods: &[Value], kubernetes: &Kubernetes) -> Vec<(String, String)> {
    let one = |pod: &Value| {
        let name = text(pod, "/metadata/name");
        let node = text(pod, "/spec/nodeName");
        let own = |path: &str| path.split('/').next() == Some(name);
        let tails = kubernetes.log_tails.iter().filter(|tail| own(&tail.container));
        let last_line = tails.filter_map(|tail| tail.log.trim().lines().last());
        let last_line = last_line.max_by_key(|line| ErrorCode::find(line).is_some());
        let reason = creation_error(pod)
            .or_else(|| last_line.map(str::to_owned))
            .or_else(|| kubernetes.warnings(pod).into_iter().next())
            .unwrap_or_else(|| "its containers are being created".to_owned());
        let place = if node.is_empty() { String::new() } else { format!(" on {node}") };
        (node.to_owned(), format!("pod {name}{place} has not started: {reason}"))
    };
    let mut found: Vec<_> = pods.iter().map(one).collect();
    found.sort_by_key(|(_, message)| match ErrorCode::find(message) {
        Some(ErrorCode::WaitingForVoters) => 2,
        None => 1,
        Some(_) => 0,
    });
    found
}

/// The API server's reason for refusing the pods of `daemon_set`, according to `events`.
#[must_use]
pub fn refusal(events: &[Value], daemon_set: &str) -> Option<String> {
    let event = events
        .iter()
        .filter(|event| {
            event["reason"] == "FailedCreate" && event["involvedObject"]["name"] == daemon_set
        })
        .max_by_key(|event| text(event, "/lastTimestamp"))?;
    let message = text(event, "/message");
    let namespace = text(event, "/metadata/namespace");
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
    use crate::{Condition, assess};
    use serde_json::json;

    #[test]
    fn status_names_the_node_that_the_others_wait_for() {
        let pods = ["n1", "n2"]
            .map(|name| json!({"metadata": {"name": name}, "spec": {"nodeName": name}}));
        let logs = [("n1", ErrorCode::WaitingForVoters), ("n2", ErrorCode::RequirementMissing)];
        let log_tails = logs.map(|(node, code)| LogTail {
            node: node.into(),
            container: format!("{node}/join"),
            log: code.tag("details"),
        });
        assert!(is_stuck(&Observation::default(), &pods[0]));
        let kubernetes = Kubernetes { log_tails: log_tails.into(), ..Kubernetes::default() };
        let seen =
            Observation { stuck_pods: explain(&pods, &kubernetes), ..Observation::default() };
        let reasons = assess(&seen).reasons;
        assert!(reasons.iter().all(|reason| reason.condition == Condition::NotStarted));
        assert!(reasons[0].text.contains("on n2") && reasons[0].next.contains("exclude n2"));
    }
}

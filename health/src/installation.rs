//! Finds the problems of Holdfast's own Kubernetes objects.

use crate::condition::Condition;
use crate::finding::Finding;
use crate::kubernetes::{
    COMPONENT_LABEL, Kubernetes, has_own_label, has_terminated, is_ready, node_name, pod_condition,
};
use crate::observation::Observation;
use crate::startup;
use crate::table::recognise;
use k8s_openapi::api::core::v1::{Event, Node, Pod};
use resources::{BackupTarget, TargetState, meta};
use types::ErrorCode;

/// The components that are Deployments.
const DEPLOYMENTS: [&str; 3] = ["controller", "ca", "web"];
/// A pod may take this long to become ready, for example during an update.
const START_MS: i64 = 60_000;
const NO_NODE_PODS: &str = "no holdfast-node pod exists: the DaemonSet was deleted, or the chart's \
    `nodeSelector` and `node.tolerations` fit no node";

fn component(pod: &Pod) -> &str {
    meta::label(pod, COMPONENT_LABEL).unwrap_or_default()
}

fn own_pods(kubernetes: &Kubernetes) -> Vec<&Pod> {
    kubernetes.all::<Pod>().filter(|pod| has_own_label(*pod) && !has_terminated(pod)).collect()
}

/// Whether the findings about Holdfast's pods need their logs and Events.
#[must_use]
pub fn has_stuck_pods(seen: &Observation, kubernetes: &Kubernetes) -> bool {
    let pods = own_pods(kubernetes);
    lacks_node_pods(&pods) || pods.iter().any(|pod| is_stuck(seen, kubernetes, pod))
}

/// On a member that has died, the state of a pod is stale or only a consequence.
fn is_stuck(seen: &Observation, kubernetes: &Kubernetes, pod: &Pod) -> bool {
    let name = node_name(pod);
    let has_died = seen.node(name).is_some()
        && kubernetes.find::<Node>(name).is_some_and(|node| !is_ready(node));
    !has_died && startup::is_stuck(seen, pod)
}

fn lacks_node_pods(pods: &[&Pod]) -> bool {
    !pods.is_empty() && pods.iter().all(|pod| component(pod) != "node")
}

/// The findings about pods that do not exist or do not start.
pub(crate) fn of_stuck_pods(seen: &Observation, kubernetes: &Kubernetes) -> Vec<Finding> {
    let mut pods = own_pods(kubernetes);
    if lacks_node_pods(&pods) {
        // The other pods only wait for these.
        let namespace = meta::namespace(pods[0]);
        // A tenant can write any Event into its own namespace.
        let events = kubernetes.all::<Event>().filter(|event| meta::namespace(*event) == namespace);
        return vec![match startup::refusal(events, "holdfast-node") {
            Some(refusal) => Finding::new(Condition::NotStarted, refusal),
            None => Finding::new(Condition::NodePodMissing, NO_NODE_PODS),
        }];
    }
    let condition =
        if seen.is_reachable() { Condition::PodNotStarted } else { Condition::NotStarted };
    pods.retain(|pod| is_stuck(seen, kubernetes, pod));
    let mut findings = Vec::new();
    for (pod, message) in startup::explain(&pods, kubernetes) {
        let known = ErrorCode::find(&message).and_then(|_| recognise(&message));
        let row = known.unwrap_or(condition.cause());
        let member = seen.node(node_name(pod)).filter(|_| component(pod) == "node");
        findings.push(Finding {
            cause: row.cause,
            next: row.next.replace("NODE", node_name(pod)),
            node: member.map(|node| node.node),
            ..Finding::new(condition, message)
        });
    }
    findings
}

/// The other findings. Those about pods need a user who may list them.
pub(crate) fn findings(seen: &Observation, kubernetes: &Kubernetes) -> Vec<Finding> {
    let mut findings = Vec::from_iter(kubernetes.all().filter_map(of_target));
    for (role, refusal) in &seen.refused_pods {
        let text = format!("no {role} pod can be created: {refusal}");
        findings.push(Finding::new(Condition::PodsRefused, text));
    }
    let pods = own_pods(kubernetes);
    if pods.is_empty() || !seen.is_reachable() {
        return findings;
    }
    for member in &seen.cluster.nodes {
        let Some(node) = kubernetes.find::<Node>(&member.name) else { continue };
        findings.extend(of_node(seen, &pods, member, node).map(|finding| finding.on(member)));
    }
    for name in DEPLOYMENTS {
        if !pods.iter().any(|pod| component(pod) == name && works_or_starts(seen, pod)) {
            let text = format!("no pod of the Deployment holdfast-{name} is ready");
            findings.push(Finding::new(Condition::DeploymentDown, text));
        }
    }
    findings
}

fn of_node(
    seen: &Observation,
    pods: &[&Pod],
    member: &client::api::Node,
    node: &Node,
) -> Option<Finding> {
    let name = &member.name;
    let has =
        |wanted: &str| pods.iter().any(|pod| component(pod) == wanted && node_name(pod) == name);
    if !has("node") && is_ready(node) && seen.report(member.node).is_none() {
        let text = format!("node {name} is ready in Kubernetes, but has no holdfast-node pod");
        return Some(Finding::new(Condition::NodePodMissing, text));
    }
    let is_cordoned = node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true));
    let has_guards = pods.iter().any(|pod| component(pod) == "guard");
    let text = format!("node {name} was drained and is still cordoned");
    (is_cordoned && has_guards && !has("guard")).then(|| Finding::new(Condition::NodeDrained, text))
}

fn works_or_starts(seen: &Observation, pod: &Pod) -> bool {
    pod_condition(pod, "Ready").is_some_and(|ready| ready.status == "True")
        || seen.unix_ms.cast_signed() - meta::created(pod).as_millisecond() < START_MS
}

fn of_target(target: &BackupTarget) -> Option<Finding> {
    let status =
        target.status.as_ref().filter(|status| status.state == Some(TargetState::Failing))?;
    let name = meta::name(target);
    let text = format!("BackupTarget {name} fails: {}", status.error);
    Some(Finding::new(Condition::TargetFailing, text).naming("TARGET", name))
}

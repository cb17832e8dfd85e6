//! Words a diagnosis as Events: one for each node and claim that it concerns, and one for each other cause.
//!
//! A node or a claim hears only of its worst finding, so its newest Event is its present state.

use crate::report::Report;
use health::kubernetes::{COMPONENT_LABEL, has_own_label, node_name, pod_condition};
use health::{Condition, Finding};
use k8s_openapi::api::core::v1::{Event, Pod};
use resources::meta::{label, name};
use std::collections::{BTreeMap, BTreeSet};

/// What an Event is about. Those that come first are announced first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// A root cause that is on no particular node.
    Cluster(Condition),
    Node(String),
    /// `namespace/name`.
    Claim(String),
}

/// Identifies what a message says, apart from figures that keep changing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Topic {
    pub root: Condition,
    node: Option<u64>,
    /// What the root cause does to the subject.
    effect: Condition,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// `None` if the subject is healthy again.
    pub topic: Option<Topic>,
    pub text: String,
}

impl Message {
    /// Says that the `last` finding of a subject has ended.
    pub fn over(last: Topic) -> Self {
        Self { topic: None, text: format!("This is over: {}", last.root.cause().symptom) }
    }

    /// The name of the root cause's condition, or `Healthy`.
    pub fn reason(&self) -> String {
        self.topic.map_or_else(|| "Healthy".into(), |topic| format!("{:?}", topic.root))
    }

    /// Everything that `holdfast status` prints about a root cause itself.
    fn complete(root: &Finding) -> Self {
        Self {
            topic: Some(Topic { root: root.condition, node: root.node, effect: root.condition }),
            text: format!("{}. {}", root.text, root.next),
        }
    }

    /// The evidence may name other claims, so the owner of a claim gets the general description.
    fn general(report: &Report, root: &Finding, effect: &Finding) -> Self {
        let mut text = root.condition.cause().symptom.to_owned();
        if let Some(node) = report.node_name(root) {
            text += &format!(" ({node})");
        }
        if effect.condition != root.condition {
            text = format!("{}, because {text}", effect.condition.cause().symptom);
        }
        Self {
            topic: Some(Topic { root: root.condition, node: root.node, effect: effect.condition }),
            text,
        }
    }
}

/// The message for each subject that has a finding.
pub fn of_report(report: &Report) -> BTreeMap<Subject, Message> {
    let mut messages = BTreeMap::new();
    for (index, root) in report.diagnosis.roots() {
        let owner = match (report.node_name(root), &root.claims[..]) {
            (_, [claim, ..]) if root.condition.is_about_workload() => Subject::Claim(claim.clone()),
            (Some(node), _) => Subject::Node(node.to_owned()),
            (None, _) => Subject::Cluster(root.condition),
        };
        messages.entry(owner).or_insert_with(|| Message::complete(root));
        // The claims of a root cause include those of its consequences.
        let mut told = BTreeSet::new();
        for effect in report.diagnosis.consequences(index).chain([root]) {
            for claim in effect.claims.iter().filter(|claim| told.insert(*claim)) {
                let message = Message::general(report, root, effect);
                let known =
                    messages.entry(Subject::Claim(claim.clone())).or_insert(message.clone());
                if known.topic.is_some_and(|topic| effect.condition < topic.effect) {
                    *known = message;
                }
            }
        }
    }
    messages
}

/// Reads back an Event about a node or a claim. Those about the cluster belong to the pod that wrote them.
pub fn of_event(event: &Event) -> Option<(Subject, Message)> {
    let object = &event.involved_object;
    let name = object.name.as_deref()?;
    let subject = match object.kind.as_deref()? {
        "Node" => Subject::Node(name.to_owned()),
        "PersistentVolumeClaim" => {
            Subject::Claim(format!("{}/{name}", object.namespace.as_deref()?))
        }
        _ => return None,
    };
    let root = Condition::from_reason(event.reason.as_deref()?);
    let topic = root.map(|root| Topic { root, node: None, effect: root });
    Some((subject, Message { topic, text: event.message.clone().unwrap_or_default() }))
}

/// The `holdfast-web` pod that writes the Events: the first that is ready, on a node that has not failed.
/// `None` without Kubernetes' objects.
pub fn speaker(report: &Report) -> Option<&Pod> {
    let pods = report.kubernetes.all::<Pod>().filter(|pod| is_ready_web_pod(pod));
    pods.min_by_key(|pod| {
        let member = report.seen.node(node_name(pod));
        let is_silent = member.is_some_and(|node| report.seen.report(node.node).is_none());
        (is_silent, name(*pod))
    })
}

fn is_ready_web_pod(pod: &Pod) -> bool {
    has_own_label(pod)
        && label(pod, COMPONENT_LABEL) == Some("web")
        && pod.metadata.deletion_timestamp.is_none()
        && pod_condition(pod, "Ready").is_some_and(|ready| ready.status == "True")
}

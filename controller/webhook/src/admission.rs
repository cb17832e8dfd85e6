//! Decides whether a new pod is placed, and adds the placement to its node affinity.

use super::advice::{Advice, advise, volumes};
use super::{PLACEMENT_ANNOTATION, PLACEMENT_DISABLED};
use crate::review::{Reply, Request};
use k8s::{PINNED_NODE, PodView, View};
use k8s_openapi::api::core::v1::{
    NodeAffinity, NodeSelector, NodeSelectorRequirement, NodeSelectorTerm, Pod, PodSpec,
    PreferredSchedulingTerm,
};
use kube::ResourceExt as _;

/// A pod that is eligible for placement.
#[derive(Clone, Debug)]
pub struct Candidate {
    view: PodView,
    /// Without the volumes, which are large and which `view` describes.
    spec: PodSpec,
}

impl Candidate {
    /// `None` if the pod is already tied to a node, has opted out, or mounts no claim.
    pub fn of(mut pod: Pod, namespace: &str) -> Option<Self> {
        pod.metadata.namespace.get_or_insert_with(|| namespace.to_owned());
        let view = PodView::from(&pod);
        let annotations = pod.metadata.annotations.as_ref();
        let disabled = annotations
            .and_then(|all| all.get(PLACEMENT_ANNOTATION))
            .is_some_and(|value| value == PLACEMENT_DISABLED);
        let placed = !view.node.is_empty()
            || view.launcher.is_some()
            || matches!(view.controller.as_deref(), Some("DaemonSet" | "Node"));
        if disabled || placed || view.claims.is_empty() {
            return None;
        }
        let spec = PodSpec { volumes: None, ..pod.spec.unwrap_or_default() };
        Some(Self { view, spec })
    }

    /// Computes the pod's placement. `others` are the pods of its namespace.
    pub fn advice(&self, others: &[PodView], view: &View) -> Advice {
        advise(&self.view, &self.spec, others, view)
    }

    /// Whether any of the pod's claims is bound to a Holdfast volume.
    pub fn has_volumes(&self, view: &View) -> bool {
        volumes(&self.view, view).next().is_some()
    }

    pub const fn id(&self) -> &k8s::PodId {
        &self.view.id
    }
}

/// The response to `request`. It allows the pod, and adds `advice` to its node affinity.
pub fn answer(request: &Request, advice: &Advice) -> Reply {
    if *advice == Advice::default() {
        return request.allow(None);
    }
    let Some(pod) = request.object.decode::<Pod>() else { return request.allow(None) };
    let mut placed = pod.clone();
    place(&mut placed, advice);
    request.allow_changed(&pod, &placed).unwrap_or_else(|| request.allow(None))
}

/// Adds `advice` to the pod's own node affinity, which still applies.
fn place(pod: &mut Pod, advice: &Advice) {
    let affinities = pod.spec.get_or_insert_default().affinity.get_or_insert_default();
    let affinity = affinities.node_affinity.get_or_insert_default();
    for (node, weight) in &advice.preferred {
        let term = PreferredSchedulingTerm { weight: *weight, preference: term_for(node) };
        let preferred = &mut affinity.preferred_during_scheduling_ignored_during_execution;
        preferred.get_or_insert_default().push(term);
    }
    if let Some(node) = &advice.pinned {
        pin(affinity, node);
        pod.annotations_mut().insert(PINNED_NODE.into(), node.clone());
    }
}

fn pin(affinity: &mut NodeAffinity, node: &str) {
    let required = &mut affinity.required_during_scheduling_ignored_during_execution;
    let Some(selector) = required else {
        *required = Some(NodeSelector { node_selector_terms: vec![term_for(node)] });
        return;
    };
    // The terms are ORed, so each of them must name the node.
    for term in &mut selector.node_selector_terms {
        if selects(term) {
            term.match_fields.get_or_insert_default().push(named(node));
        }
    }
}

/// A term that selects only this node.
fn term_for(node: &str) -> NodeSelectorTerm {
    NodeSelectorTerm { match_fields: Some(vec![named(node)]), match_expressions: None }
}

/// A `matchFields` requirement that selects the node with this name.
fn named(node: &str) -> NodeSelectorRequirement {
    NodeSelectorRequirement {
        key: "metadata.name".into(),
        operator: "In".into(),
        values: Some(vec![node.to_owned()]),
    }
}

/// Whether a term has any requirement. An empty term matches no node.
fn selects(term: &NodeSelectorTerm) -> bool {
    let expressions = term.match_expressions.as_deref().unwrap_or_default();
    let fields = term.match_fields.as_deref().unwrap_or_default();
    !expressions.is_empty() || !fields.is_empty()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::{Value, json};

    fn pinned(node: &str) -> Advice {
        Advice { pinned: Some(node.into()), ..Advice::default() }
    }

    fn reply(pod: &Value, advice: &Advice) -> Reply {
        let request = json!({ "uid": "u", "object": pod }).to_string();
        answer(&serde_json::from_str(&request).unwrap(), advice)
    }

    /// The node affinity that a pod ends up with, and its annotations.
    fn patched(mut pod: Value, advice: &Advice) -> (Value, Value) {
        pod["metadata"]["name"] = "p".into();
        let patch = reply(&pod, advice).0.response.unwrap().patch.unwrap();
        let patch: json_patch::Patch = serde_json::from_slice(&patch).unwrap();
        json_patch::patch(&mut pod, &patch).unwrap();
        (pod["spec"]["affinity"]["nodeAffinity"].take(), pod["metadata"]["annotations"].take())
    }

    #[test]
    fn advice_is_merged_with_the_pods_own_affinity() {
        let required = "requiredDuringSchedulingIgnoredDuringExecution";
        let preferred = "preferredDuringSchedulingIgnoredDuringExecution";
        let (affinity, annotations) = patched(json!({ "spec": {} }), &pinned("n1"));
        let term = json!({ "matchFields": [named("n1")] });
        assert_eq!(affinity, json!({ required: { "nodeSelectorTerms": [term] } }));
        assert_eq!(annotations, json!({ PINNED_NODE: "n1" }));

        let disk = json!({ "key": "disk", "operator": "Exists", "new": true });
        let expected = json!([{ "matchExpressions": [disk] }, { "matchFields": [named("n1")] }]);
        let pod = json!({
            "metadata": { "annotations": { "a": "b" } },
            "spec": { "affinity": {
                "podAntiAffinity": {}, "nodeAffinity": { required: { "nodeSelectorTerms": expected } },
            } },
        });
        let (affinity, annotations) = patched(pod, &pinned("n1"));
        assert_eq!(
            affinity[required]["nodeSelectorTerms"],
            json!([
                { "matchExpressions": [disk], "matchFields": [named("n1")] },
                { "matchFields": [named("n1"), named("n1")] },
            ])
        );
        assert_eq!(annotations, json!({ "a": "b", PINNED_NODE: "n1" }));

        let advice = Advice { pinned: None, preferred: [("n2".into(), 50)].into() };
        let (affinity, annotations) = patched(json!({ "spec": { "affinity": null } }), &advice);
        let term = json!({ "weight": 50, "preference": { "matchFields": [named("n2")] } });
        assert_eq!((affinity, annotations), (json!({ preferred: [term] }), Value::Null));
    }

    #[test]
    fn pod_without_advice_is_allowed_unchanged() {
        let review = json!(reply(&json!({ "spec": {} }), &Advice::default()).0);
        assert_eq!(review["apiVersion"], "admission.k8s.io/v1");
        assert_eq!(review["response"], json!({ "uid": "u", "allowed": true, "status": {} }));
    }

    #[test]
    fn scheduled_or_opted_out_pods_are_not_candidates() {
        let table = [
            (json!({}), json!({}), true),
            (json!({}), json!({ "nodeName": "n1" }), false),
            (json!({}), json!({ "volumes": [] }), false),
            (
                json!({ "annotations": { PLACEMENT_ANNOTATION: PLACEMENT_DISABLED } }),
                json!({}),
                false,
            ),
            (
                json!({ "ownerReferences": [
                    { "apiVersion": "apps/v1", "kind": "DaemonSet", "name": "d", "uid": "1", "controller": true }] }),
                json!({}),
                false,
            ),
        ];
        for (metadata, changes, expected) in table {
            let claim = json!({ "name": "data", "persistentVolumeClaim": { "claimName": "data" } });
            let mut spec = json!({ "containers": [], "volumes": [claim] });
            for (key, value) in changes.as_object().into_iter().flatten() {
                spec[key] = value.clone();
            }
            let pod =
                serde_json::from_value(json!({ "metadata": metadata, "spec": spec })).unwrap();
            let found = Candidate::of(pod, "db");
            assert_eq!(found.is_some(), expected, "{metadata} {changes}");
            assert!(found.is_none_or(|found| found.id().namespace == "db"));
        }
    }
}

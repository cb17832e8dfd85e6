//! Parses the AdmissionReview (admission.k8s.io/v1) for a new pod, and builds the response.

use super::advice::{Advice, advise, volumes};
use super::{PLACEMENT_ANNOTATION, PLACEMENT_DISABLED};
use k8s::{PINNED_NODE, PodView, View};
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use serde::Deserialize;
use serde_json::{Value, json};

/// The fields of an AdmissionReview's request that the webhook reads.
#[derive(Debug, Default, Deserialize)]
pub struct Request {
    /// Must be returned in the response.
    pub uid: String,
    /// The pod's namespace, which may be missing from the pod itself.
    #[serde(default)]
    pub namespace: String,
    /// The pod's name, in an eviction.
    #[serde(default)]
    pub name: String,
    /// Whether the request must have no side effects.
    #[serde(default, rename = "dryRun")]
    pub dry_run: bool,
    /// The pod or eviction, with only the fields that the webhooks use. Null if it is too large.
    #[serde(default, deserialize_with = "crate::bounded::used_fields")]
    pub object: Value,
}

/// An incoming AdmissionReview.
#[derive(Debug, Deserialize)]
pub struct Review {
    pub request: Request,
}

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
pub fn answer(request: &Request, advice: &Advice) -> Value {
    let patch = patch(&request.object, advice);
    let mut response = json!({ "uid": request.uid, "allowed": true });
    if !patch.is_empty() {
        response["patchType"] = "JSONPatch".into();
        response["patch"] = json!(ByteString(Value::from(patch).to_string().into_bytes()));
    }
    json!({ "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response })
}

/// A `matchFields` requirement that selects the node with this name.
fn named(node: &str) -> Value {
    json!({ "key": "metadata.name", "operator": "In", "values": [node] })
}

/// A JSON Patch (RFC 6902) that adds `advice` to the pod's own node affinity, which still applies.
fn patch(pod: &Value, advice: &Advice) -> Vec<Value> {
    if *advice == Advice::default() {
        return Vec::new();
    }
    let mut affinity = pod["spec"]["affinity"]["nodeAffinity"].clone();
    if let Some(node) = &advice.pinned {
        let required = &mut affinity["requiredDuringSchedulingIgnoredDuringExecution"];
        match required["nodeSelectorTerms"].as_array_mut().filter(|terms| !terms.is_empty()) {
            // The terms are ORed, so each of them must name the node.
            Some(terms) => {
                for term in terms {
                    if selects(term) {
                        push(&mut term["matchFields"], named(node));
                    }
                }
            }
            None => *required = json!({ "nodeSelectorTerms": [{ "matchFields": [named(node)] }] }),
        }
    }
    for (node, weight) in &advice.preferred {
        let term = json!({ "weight": weight, "preference": { "matchFields": [named(node)] } });
        push(&mut affinity["preferredDuringSchedulingIgnoredDuringExecution"], term);
    }
    let add = |path: &str, value: Value| json!({ "op": "add", "path": path, "value": value });
    let mut patch = vec![if pod["spec"]["affinity"].is_object() {
        add("/spec/affinity/nodeAffinity", affinity)
    } else {
        add("/spec/affinity", json!({ "nodeAffinity": affinity }))
    }];
    if let Some(node) = &advice.pinned {
        patch.push(if pod["metadata"]["annotations"].is_object() {
            // "/" within a name is "~1" in a path.
            add(&format!("/metadata/annotations/{}", PINNED_NODE.replace('/', "~1")), json!(node))
        } else {
            add("/metadata/annotations", json!({ PINNED_NODE: node }))
        });
    }
    patch
}

/// Whether a term has any requirement. An empty term matches no node.
fn selects(term: &Value) -> bool {
    let asks = |kind: &str| term[kind].as_array().is_some_and(|list| !list.is_empty());
    asks("matchExpressions") || asks("matchFields")
}

fn push(list: &mut Value, value: Value) {
    match list {
        Value::Array(list) => list.push(value),
        _ => *list = Value::Array(vec![value]),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn pinned(node: &str) -> Advice {
        Advice { pinned: Some(node.into()), ..Advice::default() }
    }

    /// The node affinity that a pod ends up with, and its annotations.
    fn patched(pod: Value, advice: &Advice) -> (Value, Value) {
        let mut affinity = Value::Null;
        let mut annotations = pod["metadata"]["annotations"].clone();
        for step in patch(&pod, advice) {
            let value = step["value"].clone();
            match step["path"].as_str() {
                Some("/spec/affinity") => affinity = value["nodeAffinity"].clone(),
                Some("/spec/affinity/nodeAffinity") => affinity = value,
                Some("/metadata/annotations") => annotations = value,
                Some("/metadata/annotations/holdfast.dev~1pinned-node") => {
                    annotations[PINNED_NODE] = value
                }
                other => panic!("{other:?}"),
            }
        }
        (affinity, annotations)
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
        assert!(patch(&json!({ "spec": {} }), &Advice::default()).is_empty());
    }

    #[test]
    fn an_answer_carries_the_patch_in_base64() {
        let request = Request {
            uid: "u".into(),
            namespace: "db".into(),
            object: json!({}),
            ..Request::default()
        };
        let response = answer(&request, &Advice::default())["response"].clone();
        assert_eq!(response, json!({ "uid": "u", "allowed": true }));
        let response = answer(&request, &pinned("n1"))["response"].clone();
        let bytes: ByteString = serde_json::from_value(response["patch"].clone()).unwrap();
        let steps: Vec<Value> = serde_json::from_slice(&bytes.0).unwrap();
        assert_eq!((steps.len(), &steps[0]["op"]), (2, &json!("add")));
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

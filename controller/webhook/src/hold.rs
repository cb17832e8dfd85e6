//! Keeps pods off a claim while `holdfast claim move` exchanges its volume
//! (docs/internals/decisions/switching.md).
//!
//! That command creates a webhook configuration which selects the claim and its pods, so nothing is
//! decided here. The answer must never let a pod pass without its gate.

use crate::review::{Reply, Request, Review};
use axum::Json;
use axum::extract::Path;
use k8s_openapi::api::core::v1::{Pod, PodSchedulingGate};
use kube::core::Status;
use serde::Serialize;

/// Adds the scheduling gate `holdfast.dev/NAME` to a new pod.
pub async fn gate_pod(Path(name): Path<String>, Json(Review { request }): Json<Review>) -> Reply {
    let Some(pod) = request.object.decode::<Pod>() else { return refuse(&request) };
    let mut gated = pod.clone();
    let gates = gated.spec.get_or_insert_default().scheduling_gates.get_or_insert_default();
    let gate = PodSchedulingGate { name: format!("holdfast.dev/{name}") };
    if !gates.contains(&gate) {
        gates.push(gate);
    }
    change_or_refuse(&request, &pod, &gated)
}

fn change_or_refuse<K: Serialize>(request: &Request, read: &K, changed: &K) -> Reply {
    request.allow_changed(read, changed).unwrap_or_else(|| refuse(request))
}

/// Refuses a new claim. A StatefulSet or a reconciler would otherwise create an empty one under the name.
pub async fn refuse_claim(Json(Review { request }): Json<Review>) -> Reply {
    refuse(&request)
}

fn refuse(request: &Request) -> Reply {
    let message =
        "`holdfast claim move` is exchanging the volume of this claim; try again when it has ended";
    request.deny(Status::failure(message, "Conflict").with_code(409))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use kube::core::admission::AdmissionResponse;
    use serde_json::{Value, json};
    use std::collections::BTreeMap;

    async fn answer(pod: &Value) -> AdmissionResponse {
        let review = json!({"request": {"uid": "u", "object": pod}}).to_string();
        let review = Json(serde_json::from_str(&review).unwrap());
        gate_pod(Path("move-1".into()), review).await.0.response.unwrap()
    }

    #[tokio::test]
    async fn pod_keeps_its_own_gates() {
        let gates = json!([{"name": "own"}]);
        let mut pod = json!({"metadata": {}, "spec": {"containers": [], "schedulingGates": gates}});
        let patch = answer(&pod).await.patch.unwrap();
        let patch: json_patch::Patch = serde_json::from_slice(&patch).unwrap();
        json_patch::patch(&mut pod, &patch).unwrap();
        let expected = json!([{"name": "own"}, {"name": "holdfast.dev/move-1"}]);
        assert_eq!(pod["spec"]["schedulingGates"], expected);
    }

    #[test]
    fn object_whose_patch_cannot_be_encoded_is_refused() {
        let request = serde_json::from_str(r#"{"uid": "u"}"#).unwrap();
        // A key in JSON cannot be a list.
        let changed = BTreeMap::from([([1], 1)]);
        let reply = change_or_refuse(&request, &BTreeMap::new(), &changed);
        assert!(!reply.0.response.unwrap().allowed);
    }

    #[tokio::test]
    async fn pod_that_cannot_be_decoded_is_refused() {
        assert!(!answer(&json!({"spec": {"volumes": 1}})).await.allowed);
    }
}

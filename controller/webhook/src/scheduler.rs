//! A second webhook, which hands pods to the default scheduler. The chart's `replaceStork` sends it
//! the pods that name Portworx's scheduler, and which would otherwise stay pending.

use crate::admission::Review;
use axum::Json;
use k8s_openapi::ByteString;
use serde_json::{Value, json};

/// Allows the pod, and replaces its `schedulerName`.
pub async fn use_default(Json(Review { request }): Json<Review>) -> Json<Value> {
    let step = json!({ "op": "add", "path": "/spec/schedulerName", "value": "default-scheduler" });
    let patch = ByteString(json!([step]).to_string().into_bytes());
    Json(json!({
        "apiVersion": "admission.k8s.io/v1",
        "kind": "AdmissionReview",
        "response": { "uid": request.uid, "allowed": true, "patchType": "JSONPatch", "patch": patch },
    }))
}

//! A second webhook, which hands pods to the default scheduler. The chart's `replaceStork` sends it
//! the pods that name Portworx's scheduler, and which would otherwise stay pending.

use crate::review::{Reply, Review};
use axum::Json;
use k8s_openapi::api::core::v1::{Pod, PodSpec};

/// Allows the pod, and replaces its `schedulerName`.
pub async fn use_default(Json(Review { request }): Json<Review>) -> Reply {
    // The pod need not be decoded: a patch that adds a field replaces its present value.
    let blank = Pod { spec: Some(PodSpec::default()), ..Pod::default() };
    let mut changed = blank.clone();
    changed.spec.get_or_insert_default().scheduler_name = Some("default-scheduler".into());
    request.allow_changed(&blank, &changed).unwrap_or_else(|| request.allow(None))
}

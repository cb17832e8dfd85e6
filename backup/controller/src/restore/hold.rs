//! Keeps a claim that is restored in place from disappearing before another claim has its volume.
//!
//! The user has to scale the workload down, and a StatefulSet with `whenScaled: Delete` then deletes the
//! claim. With our finalizer the claim stays bound, so Kubernetes does not reclaim the volume.

use crate::api::{Api, Result, namespace};
use crate::temporary::claims_in;
use health::kubernetes::{items, text};
use serde_json::{Value, json};

const FINALIZER: &str = "holdfast.dev/restore-in-place";

pub fn is_held(claim: &Value) -> bool {
    items(claim, "/metadata/finalizers").contains(&json!(FINALIZER))
}

/// Adds the finalizer, if the claim has a volume.
pub async fn hold(api: &Api, claim: &Value) -> Result<()> {
    // Kubernetes refuses a new finalizer on an object that is being deleted.
    let is_deleted = claim["metadata"]["deletionTimestamp"].is_string();
    if is_held(claim) || is_deleted || text(claim, "/spec/volumeName").is_empty() {
        return Ok(());
    }
    let mut finalizers = items(claim, "/metadata/finalizers").to_vec();
    finalizers.push(json!(FINALIZER));
    set_finalizers(api, claim, &finalizers).await
}

/// Removes the finalizer, if the claim has it.
pub async fn release(api: &Api, claim: &Value) -> Result<()> {
    if !is_held(claim) {
        return Ok(());
    }
    let mut finalizers = items(claim, "/metadata/finalizers").to_vec();
    finalizers.retain(|finalizer| finalizer != FINALIZER);
    set_finalizers(api, claim, &finalizers).await
}

async fn set_finalizers(api: &Api, claim: &Value, finalizers: &[Value]) -> Result<()> {
    let patch = json!({ "metadata": { "finalizers": finalizers } });
    api.patch(&claims_in(namespace(claim)), claim, patch).await
}

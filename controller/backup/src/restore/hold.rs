//! Keeps a claim that is restored in place from disappearing before another claim has its volume.
//!
//! The user has to scale the workload down, and a StatefulSet with `whenScaled: Delete` then deletes the
//! claim. With our finalizer the claim stays bound, so Kubernetes does not reclaim the volume.

use crate::api::{Api, Result};
use crate::fields::volume_name;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use resources::{Resource, ResourceExt as _};

const FINALIZER: &str = "holdfast.dev/restore-in-place";

/// Has the `namespace/name` of each claim that [`is_held`] as a key.
pub type HeldClaims = k8s::Cache<()>;

pub fn is_held(claim: &impl Resource) -> bool {
    claim.finalizers().iter().any(|finalizer| finalizer == FINALIZER)
}

/// Adds the finalizer, if the claim has a volume.
pub async fn hold(api: &Api, claim: &PersistentVolumeClaim) -> Result<()> {
    // Kubernetes refuses a new finalizer on an object that is being deleted.
    let is_deleted = claim.metadata.deletion_timestamp.is_some();
    if is_held(claim) || is_deleted || volume_name(claim).is_none() {
        return Ok(());
    }
    let mut changed = claim.clone();
    changed.finalizers_mut().push(FINALIZER.into());
    api.update(claim, &changed).await
}

/// Removes the finalizer, if the claim has it.
pub async fn release(api: &Api, claim: &PersistentVolumeClaim) -> Result<()> {
    if !is_held(claim) {
        return Ok(());
    }
    let mut changed = claim.clone();
    changed.finalizers_mut().retain(|finalizer| finalizer != FINALIZER);
    api.update(claim, &changed).await
}

//! A merge patch that can remove annotations, which the types of Kubernetes' objects cannot express.

use serde::Serialize;
use std::collections::BTreeMap;

/// Changes an object's metadata, and the fields of its spec that are set in `S`.
#[derive(Serialize)]
pub struct Patch<S> {
    pub metadata: Metadata,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spec: Option<S>,
}

#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Metadata {
    /// If this is set, the patch fails unless the object still has that version.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resource_version: Option<String>,
    /// `None` removes an annotation.
    pub annotations: BTreeMap<&'static str, Option<String>>,
}

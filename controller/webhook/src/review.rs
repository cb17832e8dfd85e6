//! The request and the response of an AdmissionReview (admission.k8s.io/v1).
//!
//! The response is kube's type. Its request is not used, because any pod can call the webhook, and that
//! type decodes `options`, `userInfo` and unknown fields without a limit on memory.

use crate::bounded::BoundedObject;
use axum::Json;
use kube::core::admission::{AdmissionResponse, AdmissionReview};
use kube::core::{DynamicObject, Status};
use serde::{Deserialize, Serialize};

/// The body of a webhook's response.
pub type Reply = Json<AdmissionReview<DynamicObject>>;

/// An incoming AdmissionReview.
#[derive(Debug, Deserialize)]
pub struct Review {
    pub request: Request,
}

/// The fields of an AdmissionReview's request that the webhooks read.
#[derive(Debug, Deserialize)]
pub struct Request {
    /// Must be returned in the response.
    uid: String,
    /// The pod's namespace, which may be missing from the pod itself.
    #[serde(default)]
    pub namespace: String,
    /// The pod's name, in an eviction.
    #[serde(default)]
    pub name: String,
    /// Whether the request must have no side effects.
    #[serde(default, rename = "dryRun")]
    pub dry_run: bool,
    /// The pod or eviction.
    #[serde(default)]
    pub object: BoundedObject,
}

impl Request {
    /// Allows the request. The client shows `warning` to its user.
    pub fn allow(&self, warning: Option<String>) -> Reply {
        let mut response = self.allowing_response();
        response.warnings = warning.map(|warning| vec![warning]);
        Json(response.into_review())
    }

    pub fn deny(&self, status: Status) -> Reply {
        let mut response = self.allowing_response();
        response.allowed = false;
        response.result = status;
        Json(response.into_review())
    }

    /// Allows the object, with a JSON Patch (RFC 6902) of the difference between `read` and `changed`. It
    /// therefore keeps the fields that were not decoded. Returns `None` if the patch cannot be encoded.
    pub fn allow_changed<K: Serialize>(&self, read: &K, changed: &K) -> Option<Reply> {
        let response = self.patching_response(read, changed);
        let response =
            response.inspect_err(|error| tracing::warn!(%error, "cannot encode a patch"));
        Some(Json(response.ok()?.into_review()))
    }

    fn patching_response<K: Serialize>(
        &self,
        read: &K,
        changed: &K,
    ) -> Result<AdmissionResponse, axum::BoxError> {
        let patch = json_patch::diff(&serde_json::to_value(read)?, &serde_json::to_value(changed)?);
        Ok(self.allowing_response().with_patch(patch)?)
    }

    fn allowing_response(&self) -> AdmissionResponse {
        // This is the only constructor that does not need kube's request.
        let mut response = AdmissionResponse::invalid("");
        response.uid.clone_from(&self.uid);
        response.allowed = true;
        response.result = Status::default();
        response
    }
}

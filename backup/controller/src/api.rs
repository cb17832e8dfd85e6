//! Calls to Kubernetes, with objects as JSON.

use client::api::ClusterView;
use client::backup::{CLUSTER_VERSION, NOT_FINALIZED};
use core::time::Duration;
use health::kubernetes::text;
use jiff::Timestamp;
use jiff::fmt::rfc2822::DateTimeParser;
use k8s::{EventSpec, EventTarget};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::api::{
    DeleteParams, GetParams, ListParams, LogParams, Patch, PatchParams, PostParams, Preconditions,
};
use kube::core::{Request, Selector, SelectorExt as _};
use serde::Deserialize;
use serde_json::{Value, json};
use thiserror::Error;

pub const HOLDFAST: &str = "/apis/holdfast.dev/v1alpha1";
pub const VOLUMES: &str = "/api/v1/persistentvolumes";
pub const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// How long one pass works on a step of a schedule, or on the restores of one namespace.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// The most bytes in the name of an object.
const MAX_NAME: usize = 253;
/// The field of a BackupTarget that says which namespaces may restore from it.
const NAMESPACE_SELECTOR: &str = "restoreNamespaceSelector";

pub type Result<T> = core::result::Result<T, Error>;

#[derive(Debug, Error)]
pub enum Error {
    /// The work has failed, and the user has to act.
    #[error("{0}")]
    Failed(String),
    /// The backup is complete, but has shown that earlier ones may be wrong. The user has to act.
    #[error("{0}")]
    Suspicious(String),
    #[error(transparent)]
    Kubernetes(Box<kube::Error>),
    #[error("the Kubernetes API did not answer")]
    Timeout(#[from] tokio::time::error::Elapsed),
    #[error("the step has not finished within {} s", STEP_TIMEOUT.as_secs())]
    StepTimeout,
    #[error("{}", .0.message())]
    Cluster(#[from] client::Error),
    #[error("cannot issue a certificate: {0}")]
    Certificate(Box<client::credentials::Error>),
}

impl Error {
    /// Whether the user has to act, for example because a quota or a policy refuses an object.
    pub fn is_lasting(&self) -> bool {
        matches!(self, Self::Failed(_) | Self::Suspicious(_))
            || [400, 403, 413, 422].into_iter().any(|code| self.has_status(code))
    }

    pub fn has_status(&self, code: u16) -> bool {
        matches!(self, Self::Kubernetes(error) if matches!(&**error, kube::Error::Api(status) if status.code == code))
    }
}

/// A `path` is that of a collection, such as `/api/v1/pods`.
pub struct Api {
    pub kubernetes: k8s::Kubernetes,
    pub cluster: client::Client,
    pub namespace: String,
    pub here: String,
}

async fn send(
    kubernetes: &k8s::Kubernetes,
    request: core::result::Result<http::Request<Vec<u8>>, kube::core::request::Error>,
) -> Result<Value> {
    let call = async {
        let request = request.map_err(kube::Error::BuildRequest)?;
        let json = kubernetes.client().request_text(request).await?;
        k8s::parse_untyped(&json).map_err(kube::Error::SerdeError)
    };
    tokio::time::timeout(CALL_TIMEOUT, call).await?.map_err(|error| Error::Kubernetes(error.into()))
}

pub async fn list_with(
    kubernetes: &k8s::Kubernetes,
    path: &str,
    parameters: &ListParams,
) -> Result<Vec<Value>> {
    let mut list = send(kubernetes, Request::new(path).list(parameters)).await?;
    Ok(list["items"].as_array_mut().map(core::mem::take).unwrap_or_default())
}

impl Api {
    pub async fn list(&self, path: &str, labels: &str) -> Result<Vec<Value>> {
        list_with(&self.kubernetes, path, &ListParams::default().labels(labels)).await
    }

    pub async fn list_by_fields(&self, path: &str, fields: &str) -> Result<Vec<Value>> {
        list_with(&self.kubernetes, path, &ListParams::default().fields(fields)).await
    }

    /// The time by the API server's clock, in whole seconds. Controllers that each used their own
    /// would keep starting runs while their clocks differ.
    pub async fn now(&self) -> Result<Timestamp> {
        let mut request = http::Request::new(kube::client::Body::empty());
        *request.uri_mut() = http::Uri::from_static("/version");
        let response = tokio::time::timeout(CALL_TIMEOUT, self.kubernetes.client().send(request))
            .await?
            .map_err(|error| Error::Kubernetes(error.into()))?;
        let date = response.headers().get(http::header::DATE);
        let time = date.and_then(|date| DateTimeParser::new().parse_timestamp(date).ok());
        Ok(time.unwrap_or_else(Timestamp::now))
    }

    /// Records an Event about a claim or one of our own objects. A failure is only logged.
    pub async fn emit(
        &self,
        kind: &'static str,
        object: &Value,
        reason: &'static str,
        message: String,
        warning: bool,
    ) {
        let uid = text(object, "/metadata/uid").into();
        let subject = match namespace(object) {
            "" => EventTarget::Custom { kind, name: name(object).into(), uid },
            namespace => EventTarget::Claim(namespace.into(), name(object).into(), uid),
        };
        let event = EventSpec { subject, reason: reason.into(), text: message, warning };
        if let Err(error) = self.kubernetes.emit(&event, &self.here, Timestamp::now()).await {
            tracing::warn!(%error, "cannot emit an Event");
        }
    }

    /// The log of a pod with one container, or its last `lines`.
    pub async fn log(&self, pod: &Value, lines: Option<i64>) -> Result<String> {
        let parameters = LogParams { tail_lines: lines, ..LogParams::default() };
        let pods = Request::new(within(namespace(pod), "pods"));
        let call = async {
            let request = pods.logs(name(pod), &parameters);
            self.kubernetes.client().request_text(request.map_err(kube::Error::BuildRequest)?).await
        };
        tokio::time::timeout(CALL_TIMEOUT, call)
            .await?
            .map_err(|error| Error::Kubernetes(error.into()))
    }

    pub async fn get(&self, path: &str, name: &str) -> Result<Option<Value>> {
        if !is_object_name(name) {
            return Ok(None);
        }
        let request = Request::new(path).get(name, &GetParams::default());
        none_on_status(404, send(&self.kubernetes, request).await)
    }

    /// Returns the new object, or `None` if one of that name exists already.
    pub async fn create(&self, path: &str, object: &Value) -> Result<Option<Value>> {
        let request = Request::new(path).create(&PostParams::default(), object.to_string().into());
        none_on_status(409, send(&self.kubernetes, request).await)
    }

    /// Whether an object has this name. A dry run finds that out without the right to read it.
    pub async fn is_taken(&self, path: &str, name: &str) -> Result<bool> {
        let dry_run = PostParams { dry_run: true, ..PostParams::default() };
        let object = json!({ "metadata": { "name": name } });
        let request = Request::new(path).create(&dry_run, object.to_string().into());
        Ok(none_on_status(409, send(&self.kubernetes, request).await)?.is_none())
    }

    /// Merges `patch` into `object`, or into its status, unless it has changed since it was read.
    pub async fn patch(&self, path: &str, object: &Value, mut patch: Value) -> Result<()> {
        patch["metadata"]["resourceVersion"] = object["metadata"]["resourceVersion"].clone();
        let subresource = if patch["status"].is_null() { "" } else { "/status" };
        let name = format!("{}{subresource}", name(object));
        let request =
            Request::new(path).patch(&name, &PatchParams::default(), &Patch::Merge(patch));
        send(&self.kubernetes, request).await?;
        Ok(())
    }

    /// Fails with status 409 if another object has taken its name.
    pub async fn delete(&self, path: &str, object: &Value) -> Result<()> {
        let uid = Some(text(object, "/metadata/uid").to_owned());
        let parameters =
            DeleteParams::background().preconditions(Preconditions { uid, resource_version: None });
        let request = Request::new(path).delete(name(object), &parameters);
        none_on_status(404, send(&self.kubernetes, request).await)?;
        Ok(())
    }

    pub async fn targets(&self) -> Result<Vec<Value>> {
        self.list(&format!("{HOLDFAST}/backuptargets"), "").await
    }

    /// The BackupTarget that `object` names, once the cluster and the object's namespace may use it.
    pub async fn target_of(&self, object: &Value) -> Result<Value> {
        if self.cluster.view_cluster(ClusterView::Members).await?.version < CLUSTER_VERSION {
            return Err(Error::Failed(NOT_FINALIZED.into()));
        }
        let name = text(object, "/spec/target");
        let found = self.get(&format!("{HOLDFAST}/backuptargets"), name).await?;
        let target = found.ok_or_else(|| {
            Error::Failed(format!("spec.target: there is no BackupTarget {name:?}"))
        })?;
        if !namespace(object).is_empty() && target["spec"][NAMESPACE_SELECTOR].is_object() {
            let own = self.get("/api/v1/namespaces", namespace(object)).await?;
            check_may_restore(&target, &own.unwrap_or_default())?;
        }
        Ok(target)
    }
}

/// Fails unless the selector of `target` matches the Namespace `own`. An invalid one matches none.
fn check_may_restore(target: &Value, own: &Value) -> Result<()> {
    let refused = |cause: String| {
        Error::Failed(format!(
            "{NAMESPACE_SELECTOR} of BackupTarget {} {cause}; ask an administrator",
            name(target)
        ))
    };
    let selector = LabelSelector::deserialize(&target["spec"][NAMESPACE_SELECTOR])
        .map_err(|error| refused(format!("is invalid: {error}")))?;
    let selector =
        Selector::try_from(selector).map_err(|error| refused(format!("is invalid: {error}")))?;
    let labels = Deserialize::deserialize(&own["metadata"]["labels"]).unwrap_or_default();
    if !selector.matches(&labels) {
        return Err(refused(format!("does not select namespace {}", name(own))));
    }
    Ok(())
}

/// Keeps `work` from holding up the rest of a pass. It must be safe to interrupt and repeat.
pub async fn with_deadline<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(STEP_TIMEOUT, work).await.unwrap_or(Err(Error::StepTimeout))
}

fn none_on_status(status: u16, result: Result<Value>) -> Result<Option<Value>> {
    match result {
        Err(error) if error.has_status(status) => Ok(None),
        result => result.map(Some),
    }
}

/// The path of a core kind in a namespace.
pub fn within(namespace: &str, kind: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/{kind}")
}

pub fn name(object: &Value) -> &str {
    text(object, "/metadata/name")
}

pub fn namespace(object: &Value) -> &str {
    text(object, "/metadata/namespace")
}

pub fn created(object: &Value) -> Timestamp {
    text(object, "/metadata/creationTimestamp").parse().unwrap_or_default()
}

/// Changes with the object's spec.
pub fn revision(object: &Value) -> String {
    format!("{}.{}", text(object, "/metadata/uid"), object["metadata"]["generation"])
}

pub fn owned_by(api: &str, kind: &str, owner: &Value) -> Value {
    json!([{ "apiVersion": api, "kind": kind, "name": name(owner), "uid": owner["metadata"]["uid"] }])
}

/// A name may come from a tenant's object, and becomes a part of a URL.
fn is_object_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-.".contains(&byte);
    name.len() <= MAX_NAME
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_is_put_into_a_url() {
        assert!(is_object_name("pvc-0a.data"));
        for text in ["", "a b", "a/b", "a?b", "..", &"a".repeat(MAX_NAME + 1)] {
            assert!(!is_object_name(text), "{text}");
        }
    }

    #[test]
    fn namespace_restores_only_if_the_target_selects_it() {
        let own = json!({ "metadata": { "name": "shop", "labels": { "team": "a" } } });
        for (selector, expected) in [
            (json!({}), true),
            (json!({ "matchLabels": { "team": "a" } }), true),
            (json!({ "matchLabels": { "team": "b" } }), false),
            (json!({ "matchExpressions": [{ "key": "team", "operator": "NotIn" }] }), false),
        ] {
            let target = json!({ "spec": { NAMESPACE_SELECTOR: selector } });
            assert_eq!(check_may_restore(&target, &own).is_ok(), expected, "{selector}");
        }
    }
}

//! The clients of Kubernetes and of the cluster, and the errors of a step.

use core::time::Duration;
use jiff::Timestamp;
use k8s::{CallError, EventSpec, EventTarget, Kind, Objects};
use k8s_openapi::api::core::v1::{Namespace, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::api::ListParams;
use kube::core::object::HasStatus;
use kube::core::{Selector, SelectorExt as _};
use resources::meta::{name, namespace, uid};
use resources::{BackupTarget, ResourceExt as _};
use thiserror::Error;

pub const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// How long one pass works on a step of a schedule, or on the restores of one namespace.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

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
    Kubernetes(#[from] CallError),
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
        matches!(self, Self::Kubernetes(error) if error.code() == Some(code))
    }
}

pub struct Api {
    pub kubernetes: k8s::Kubernetes,
    pub cluster: client::Client,
    pub namespace: String,
    pub here: String,
}

impl Api {
    /// The objects of a kind in Holdfast's namespace.
    pub fn own<K: Kind>(&self) -> Objects<K> {
        self.kubernetes.namespaced(&self.namespace)
    }

    /// All objects of a kind, except those that cannot be decoded.
    pub async fn list<K: Kind>(&self) -> Result<Vec<K>> {
        Ok(self.kubernetes.all().list(&ListParams::default()).await?)
    }

    /// The objects of a kind in one namespace, except those that cannot be decoded.
    pub async fn list_in<K: Kind>(&self, namespace: &str) -> Result<Vec<K>> {
        Ok(self.kubernetes.namespaced(namespace).list(&ListParams::default()).await?)
    }

    /// The time by the API server's clock, in whole seconds. Controllers that each used their own
    /// would keep starting runs while their clocks differ.
    pub async fn now(&self) -> Result<Timestamp> {
        Ok(self.kubernetes.now().await?)
    }

    /// Records an Event about a claim or one of our own objects. A failure is only logged.
    pub async fn emit(
        &self,
        subject: EventTarget,
        reason: &'static str,
        message: String,
        warning: bool,
    ) {
        let event = EventSpec { subject, reason: reason.into(), text: message, warning };
        if let Err(error) = self.kubernetes.emit(&event, &self.here, Timestamp::now()).await {
            tracing::warn!(%error, "cannot emit an Event");
        }
    }

    /// The cluster-scoped object with this name.
    pub async fn find<K: Kind>(&self, name: &str) -> Result<Option<K>> {
        Ok(self.kubernetes.all().find(name).await?)
    }

    pub async fn find_claim(
        &self,
        namespace: &str,
        name: &str,
    ) -> Result<Option<PersistentVolumeClaim>> {
        Ok(self.kubernetes.namespaced(namespace).find(name).await?)
    }

    /// Creates `object` in its namespace, unless one of that name exists already.
    pub async fn create<K: Kind>(&self, object: &K) -> Result<()> {
        self.kubernetes.namespaced(namespace(object)).create_if_absent(object).await?;
        Ok(())
    }

    /// Stores what differs in `changed`. Fails with status 409 if the object is no longer as it was `read`.
    pub async fn update<K: Kind>(&self, read: &K, changed: &K) -> Result<()> {
        self.kubernetes.namespaced(namespace(read)).update(read, changed).await?;
        Ok(())
    }

    /// Stores the status of one of our objects. Fails with status 409 if it is no longer as it was `read`.
    pub async fn set_status<K: Kind + HasStatus>(&self, read: &K, status: K::Status) -> Result<()> {
        let mut changed = read.clone();
        *changed.status_mut() = Some(status);
        self.kubernetes.namespaced(namespace(read)).update_status(read, &changed).await?;
        Ok(())
    }

    /// Fails with status 409 if another object has taken its name.
    pub async fn delete<K: Kind>(&self, object: &K) -> Result<()> {
        Ok(self.kubernetes.namespaced(namespace(object)).delete(object).await?)
    }

    /// The BackupTarget called `name`. `tenant` is the namespace that
    /// wants to restore from it, or `None` for an administrator.
    pub async fn target(&self, name: &str, tenant: Option<&str>) -> Result<BackupTarget> {
        let found = self.find::<BackupTarget>(name).await?;
        let target = found.ok_or_else(|| {
            Error::Failed(format!("spec.target: there is no BackupTarget {name:?}"))
        })?;
        if let Some(tenant) = tenant
            && target.spec.restore_namespace_selector.is_some()
        {
            let own = self.find::<Namespace>(tenant).await?;
            check_may_restore(&target, &own.unwrap_or_default())?;
        }
        Ok(target)
    }
}

/// Fails unless the selector of `target` matches the Namespace `own`. An invalid one matches none.
fn check_may_restore(target: &BackupTarget, own: &Namespace) -> Result<()> {
    let refused = |cause: String| {
        Error::Failed(format!(
            "restoreNamespaceSelector of BackupTarget {} {cause}; ask an administrator",
            name(target)
        ))
    };
    let selector = target.spec.restore_namespace_selector.clone().unwrap_or_default();
    let selector =
        Selector::try_from(selector).map_err(|error| refused(format!("is invalid: {error}")))?;
    if !selector.matches(own.labels()) {
        return Err(refused(format!("does not select namespace {}", name(own))));
    }
    Ok(())
}

/// Keeps `work` from holding up the rest of a pass. It must be safe to interrupt and repeat.
pub async fn with_deadline<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(STEP_TIMEOUT, work).await.unwrap_or(Err(Error::StepTimeout))
}

/// Changes with the object's spec.
pub fn revision(object: &impl Kind) -> String {
    format!("{}.{}", uid(object), object.meta().generation.unwrap_or_default())
}

/// The `ownerReferences` of an object that is deleted with `owner`.
pub fn owned_by(owner: &impl Kind) -> Option<Vec<OwnerReference>> {
    owner.owner_ref(&()).map(|reference| vec![reference])
}

/// The subject of an Event about a claim.
pub fn about_claim(claim: &PersistentVolumeClaim) -> EventTarget {
    EventTarget::Claim(namespace(claim).into(), name(claim).into(), uid(claim).into())
}

/// The subject of an Event about one of our cluster-scoped objects.
pub fn about(kind: &'static str, object: &impl Kind) -> EventTarget {
    EventTarget::Custom { kind, name: name(object).into(), uid: uid(object).into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::parse;
    use serde_json::json;

    #[test]
    fn namespace_restores_only_if_the_target_selects_it() {
        let own = parse(json!({ "metadata": { "name": "shop", "labels": { "team": "a" } } }));
        for (selector, expected) in [
            (json!({}), true),
            (json!({ "matchLabels": { "team": "a" } }), true),
            (json!({ "matchLabels": { "team": "b" } }), false),
            (json!({ "matchExpressions": [{ "key": "team", "operator": "NotIn" }] }), false),
        ] {
            let mut target = BackupTarget::default();
            target.spec.restore_namespace_selector = parse(selector.clone());
            assert_eq!(check_may_restore(&target, &own).is_ok(), expected, "{selector}");
        }
    }
}

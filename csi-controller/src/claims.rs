//! The Kubernetes side of CreateVolume: reads the claim and its class, and tells the claim's owner
//! which parameters had no effect.

use crate::create::Spec;
use client::api::{Node, Volume};
use csi_common::RequestError;
use k8s::{EventSpec, NewClaim, Published};
use k8s_openapi::jiff::Timestamp;
use proto::control::Pool;
use tokio::sync::watch;
use tonic::Status;

/// With either of these parameters, kubelet passes a Secret to NodeStageVolume.
const STAGE_SECRETS: [&str; 2] =
    ["csi.storage.k8s.io/node-stage-secret-name", "csi.storage.k8s.io/secret-name"];

/// Access to claims, through the failover controller's connection to Kubernetes.
#[derive(Clone)]
pub struct Claims {
    pub seen: watch::Receiver<Published>,
    /// The name of this node.
    pub here: String,
}

impl Claims {
    /// Reads the claim `namespace/name`. `None` if the request names no claim.
    ///
    /// # Errors
    /// UNAVAILABLE if Kubernetes does not answer. FAILED_PRECONDITION if the claim or its class is
    /// gone, which tells csi-provisioner that no volume is being created.
    pub(crate) async fn read(&self, claim: &str) -> Result<Option<NewClaim>, Status> {
        let Some((namespace, name)) = claim.split_once('/') else { return Ok(None) };
        let kubernetes = self.seen.borrow().kubernetes.clone();
        let found = kubernetes.new_claim(namespace, name).await.map_err(|error| {
            let error = anyhow::Error::from(error);
            Status::unavailable(format!("cannot read the claim {claim}: {error:#}"))
        })?;
        found.map(Some).ok_or_else(|| {
            Status::failed_precondition(format!("the claim {claim} or its class no longer exists"))
        })
    }

    /// Emits an Event on the claim. A failure is only logged.
    pub(crate) async fn notify(&self, claim: &NewClaim, reason: &'static str, text: String) {
        let kubernetes = self.seen.borrow().kubernetes.clone();
        let subject = claim.target.clone();
        let event = EventSpec { subject, reason: reason.into(), text, warning: false };
        if let Err(error) = kubernetes.emit(&event, &self.here, Timestamp::now()).await {
            tracing::warn!(reason, %error, "cannot emit an Event");
        }
    }
}

/// Refuses a claim that asks for encryption and would not get it, or could never be unlocked.
pub(crate) fn check_encryption(claim: &NewClaim, encrypted: bool) -> Result<(), RequestError> {
    let secure = claim.annotations.get("px/secure");
    if !encrypted && secure.is_some_and(|value| !value.eq_ignore_ascii_case("false")) {
        return Err(RequestError::Unsupported {
            what: "the annotation px/secure".into(),
            instead: "use a StorageClass with encrypted: \"true\"",
        });
    }
    if encrypted && !STAGE_SECRETS.iter().any(|key| claim.parameters.contains_key(*key)) {
        return Err(RequestError::Unsupported {
            what: "encryption (encrypted, secure) without a Secret".into(),
            instead: "name the passphrase's Secret in the StorageClass, as in \
                      examples/storageclass-encrypted.yaml",
        });
    }
    Ok(())
}

/// The reason and text of an Event about the tuning hints in `spec`, if it has any.
pub(crate) fn ignored_parameters(spec: &Spec) -> Option<(&'static str, String)> {
    let keys = spec.parameters.ignored.join(", ");
    let text = format!("These StorageClass parameters have no effect in Holdfast: {keys}");
    (!keys.is_empty()).then_some(("ParametersIgnored", text))
}

/// The same about replicas in pools of another class than the preferred one.
pub(crate) fn other_class(volume: &Volume, nodes: &[Node]) -> Option<(&'static str, String)> {
    let class = Some(&volume.priority_io).filter(|class| !class.is_empty())?;
    let other = |pool: &Pool| {
        pool.priority_io != *class && volume.replicas.iter().any(|it| it.pool_id == pool.pool_id)
    };
    let others: Vec<_> = nodes
        .iter()
        .filter(|node| node.pools.iter().any(other))
        .map(|node| node.name.as_str())
        .collect();
    let others = others.join(", ");
    let text = format!("The volume prefers pools of class {class}, but uses others on {others}");
    (!others.is_empty()).then_some(("PoolClassUnavailable", text))
}

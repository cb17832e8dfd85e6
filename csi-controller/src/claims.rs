//! The Kubernetes side of CreateVolume: reads the claim and its class, and tells the claim's owner
//! which parameters had no effect.

use crate::create::Spec;
use client::Endpoint;
use client::api::{Node, Volume};
use csi_common::RequestError;
use proto::claims::claims_client::ClaimsClient;
use proto::claims::{ClaimEvent, GetClaimRequest, NewClaim};
use proto::control::Pool;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// With either of these parameters, kubelet passes a Secret to NodeStageVolume.
const STAGE_SECRETS: [&str; 2] =
    ["csi.storage.k8s.io/node-stage-secret-name", "csi.storage.k8s.io/secret-name"];

/// Access to claims, through `holdfast-controller`.
#[derive(Clone)]
pub struct Claims(ClaimsClient<Channel>);

impl Claims {
    /// Connects to the `holdfast-controller` at `endpoint` on first use.
    #[must_use]
    pub fn new(endpoint: &Endpoint) -> Self {
        Self(ClaimsClient::new(endpoint.channel(None)))
    }

    /// Reads the claim `namespace/name`. `None` if the request names no claim.
    ///
    /// # Errors
    /// UNAVAILABLE if the controller or Kubernetes does not answer. FAILED_PRECONDITION if the claim
    /// or its class is gone, which tells csi-provisioner that no volume is being created.
    /// INVALID_ARGUMENT if it has an annotation that is reserved for Holdfast's own claims.
    pub(crate) async fn read(&self, claim: &str) -> Result<Option<NewClaim>, Status> {
        let Some((namespace, name)) = claim.split_once('/') else { return Ok(None) };
        let request = GetClaimRequest { namespace: namespace.into(), name: name.into() };
        match self.0.clone().get_claim(request).await {
            Ok(found) => Ok(Some(found.into_inner())),
            Err(status) if status.code() == Code::NotFound => Err(Status::failed_precondition(
                format!("the claim {claim} or its class no longer exists"),
            )),
            Err(status) if status.code() == Code::InvalidArgument => {
                Err(Status::invalid_argument(status.message()))
            }
            Err(status) => Err(Status::unavailable(format!(
                "cannot read the claim {claim} through holdfast-controller: {}",
                status.message()
            ))),
        }
    }

    /// Emits an Event on the claim. A failure is only logged.
    pub(crate) async fn notify(&self, claim: &NewClaim, reason: &'static str, text: String) {
        let event = ClaimEvent {
            namespace: claim.namespace.clone(),
            name: claim.name.clone(),
            uid: claim.uid.clone(),
            reason: reason.into(),
            text,
        };
        if let Err(error) = self.0.clone().emit_event(event).await {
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
    if keys.is_empty() {
        return None;
    }
    let text = format!("These StorageClass parameters have no effect in Holdfast: {keys}");
    Some(("ParametersIgnored", text))
}

/// The reason and text of an Event, if `volume` has replicas outside its preferred class of pools.
pub(crate) fn other_class(volume: &Volume, nodes: &[Node]) -> Option<(&'static str, String)> {
    let class = &volume.priority_io;
    if class.is_empty() {
        return None;
    }
    let other = |pool: &Pool| {
        pool.priority_io != *class
            && volume.replicas.iter().any(|replica| replica.pool_id == pool.pool_id)
    };
    let others: Vec<_> = nodes
        .iter()
        .filter(|node| node.pools.iter().any(other))
        .map(|node| node.name.as_str())
        .collect();
    let others = others.join(", ");
    if others.is_empty() {
        return None;
    }
    let text = format!("The volume prefers pools of class {class}, but uses others on {others}");
    Some(("PoolClassUnavailable", text))
}

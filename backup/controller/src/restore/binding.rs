//! Gives a restored volume to its claim.
//!
//! The volume of a claim cannot be changed, so a claim that is restored in place is deleted and created
//! again. Two rules make that safe wherever it is interrupted, and with several controllers at once:
//!
//! - A claim is deleted only after its PersistentVolume has been reserved for another, so Kubernetes
//!   reclaims neither volume.
//! - The restored PersistentVolume is reserved for the name first. If a StatefulSet or a GitOps tool
//!   creates the claim again before the controller does, that claim gets it.

use super::{hold, manifests};
use crate::api::{Api, Error, Result, VOLUMES, name, namespace, within};
use crate::temporary::{claims_in, rebind, volume_of};
use health::kubernetes::{claims, full_name, text};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The claim that a restore in place deletes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Replaced {
    uid: String,
    /// The manifest of the claim that keeps its volume. Null if it had none.
    kept_claim: Value,
}

impl Replaced {
    pub async fn of(api: &Api, claim: &Value, request: &Value) -> Result<Self> {
        let kept_claim = match volume_of(api, claim).await? {
            Some(volume) => manifests::kept_claim(claim, &volume, request),
            None => Value::Null,
        };
        Ok(Self { uid: text(claim, "/metadata/uid").into(), kept_claim })
    }

    /// The `namespace/name` of the claim that keeps the former data.
    pub fn kept_as(&self) -> Option<String> {
        self.kept_claim.is_object().then(|| full_name(&self.kept_claim))
    }
}

/// A message that names a pod that has `claim`, if there is one. Even a pod that has ended keeps
/// Kubernetes from deleting its claim.
pub async fn waits_for_pods(api: &Api, claim: &Value) -> Result<Option<String>> {
    let wanted = full_name(claim);
    let pods = api.list(&within(namespace(claim), "pods"), "").await?;
    let user = pods
        .iter()
        .find(|pod| pod["spec"]["nodeName"].is_string() && claims(pod).any(|used| used == wanted));
    Ok(user.map(|pod| {
        format!(
            "the data are ready, but pod {} uses claim {wanted}; scale its workload to zero",
            name(pod)
        )
    }))
}

pub struct Binding<'a> {
    pub api: &'a Api,
    /// The name of the temporary claim.
    pub temporary: String,
    /// The name of the restored PersistentVolume.
    pub volume: &'a str,
    /// The manifest of its claim.
    pub claim: &'a Value,
    pub replaced: Option<&'a Replaced>,
}

impl Binding<'_> {
    /// Takes the steps that are possible now. Returns what it waits for, or `None` at the end.
    pub async fn advance(&self) -> Result<Option<String>> {
        let Self { api, volume, claim, .. } = *self;
        let path = claims_in(namespace(claim));
        let gone = || Error::Failed(format!("the restored PersistentVolume {volume} was deleted"));
        let restored = api.get(VOLUMES, volume).await?.ok_or_else(gone)?;
        if restored["spec"]["claimRef"]["name"] == self.temporary {
            rebind(api, &restored, name(claim), None).await?;
        }
        if let Some(temporary) = api.get(&path, &self.temporary).await? {
            api.delete(&path, &temporary).await?;
        }
        let waiting = Some(format!("binding claim {}", full_name(claim)));
        let Some(present) = api.get(&path, name(claim)).await? else {
            let mut manifest = claim.clone();
            manifest["spec"]["volumeName"] = json!(volume);
            api.create(&path, &manifest).await?;
            return Ok(waiting);
        };
        let bound_to = text(&present, "/spec/volumeName");
        if bound_to == volume {
            return Ok(if present["status"]["phase"] == "Bound" { None } else { waiting });
        }
        match self.replaced {
            Some(replaced) if present["metadata"]["uid"] == replaced.uid => {
                Ok(self.remove(&present, &replaced.kept_claim).await?.or(waiting))
            }
            _ if bound_to.is_empty() => Ok(waiting),
            _ => Err(Error::Failed(format!(
                "claim {} was created again with another volume; delete it, and it gets {volume}",
                full_name(claim)
            ))),
        }
    }

    /// Deletes the `old` claim, and keeps its volume. Returns a message while a pod prevents that.
    async fn remove(&self, old: &Value, kept_claim: &Value) -> Result<Option<String>> {
        let api = self.api;
        let path = claims_in(namespace(old));
        if let Some(message) = waits_for_pods(api, old).await? {
            return Ok(Some(message));
        }
        if let Some(volume) = volume_of(api, old).await? {
            if kept_claim["spec"]["volumeName"] != name(&volume) {
                return Err(Error::Failed(format!(
                    "claim {} has got a volume meanwhile; delete the claim if you do not need its data",
                    full_name(old)
                )));
            }
            // If a quota refuses this claim, the old one is still usable.
            api.create(&path, kept_claim).await?;
            rebind(api, &volume, name(kept_claim), None).await?;
        }
        hold::release(api, old).await?;
        api.delete(&path, old).await.map(|()| None)
    }
}

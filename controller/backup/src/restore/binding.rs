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
use crate::api::{Api, Error, Result};
use crate::fields::{claim_ref, is_bound, volume_name};
use crate::temporary::{rebind, volume_of};
use health::kubernetes::claims;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use resources::meta::{full_name, name, namespace, uid};
use resources::{BackupRestore, ReplacedClaim};

/// What `request` must remember about the `claim` that it is going to delete.
pub async fn replaced(
    api: &Api,
    claim: &PersistentVolumeClaim,
    request: &BackupRestore,
) -> Result<ReplacedClaim> {
    let volume = volume_of(api, claim).await?;
    let kept_claim = volume.map(|volume| manifests::kept_claim(claim, &volume, request));
    Ok(ReplacedClaim { uid: uid(claim).into(), kept_claim })
}

/// A message that names a pod that has `claim`, if there is one. Even a pod that has ended keeps
/// Kubernetes from deleting its claim.
pub async fn waits_for_pods(api: &Api, claim: &PersistentVolumeClaim) -> Result<Option<String>> {
    let wanted = full_name(claim);
    let pods = api.list_in::<Pod>(namespace(claim)).await?;
    let is_scheduled = |pod: &Pod| pod.spec.as_ref().is_some_and(|spec| spec.node_name.is_some());
    let user = pods.iter().find(|pod| is_scheduled(pod) && claims(pod).any(|used| used == wanted));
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
    pub claim: &'a PersistentVolumeClaim,
    pub replaced: Option<&'a ReplacedClaim>,
}

impl Binding<'_> {
    /// Takes the steps that are possible now. Returns what it waits for, or `None` at the end.
    pub async fn advance(&self) -> Result<Option<String>> {
        let Self { api, volume, claim, .. } = *self;
        let gone = || Error::Failed(format!("the restored PersistentVolume {volume} was deleted"));
        let restored = api.find(volume).await?.ok_or_else(gone)?;
        if claim_ref(&restored).and_then(|bound| bound.name.as_ref()) == Some(&self.temporary) {
            rebind(api, &restored, name(claim), None).await?;
        }
        if let Some(temporary) = api.find_claim(namespace(claim), &self.temporary).await? {
            api.delete(&temporary).await?;
        }
        let waiting = Some(format!("binding claim {}", full_name(claim)));
        let Some(present) = api.find_claim(namespace(claim), name(claim)).await? else {
            let mut manifest = claim.clone();
            manifest.spec.get_or_insert_default().volume_name = Some(volume.into());
            api.create(&manifest).await?;
            return Ok(waiting);
        };
        let bound_to = volume_name(&present);
        if bound_to == Some(volume) {
            return Ok(if is_bound(&present) { None } else { waiting });
        }
        match self.replaced {
            Some(replaced) if uid(&present) == replaced.uid => {
                Ok(self.remove(&present, replaced.kept_claim.as_ref()).await?.or(waiting))
            }
            _ if bound_to.is_none() => Ok(waiting),
            _ => Err(Error::Failed(format!(
                "claim {} was created again with another volume; delete it, and it gets {volume}",
                full_name(claim)
            ))),
        }
    }

    /// Deletes the `old` claim, and keeps its volume. Returns a message while a pod prevents that.
    async fn remove(
        &self,
        old: &PersistentVolumeClaim,
        kept_claim: Option<&PersistentVolumeClaim>,
    ) -> Result<Option<String>> {
        let api = self.api;
        if let Some(message) = waits_for_pods(api, old).await? {
            return Ok(Some(message));
        }
        if let Some(volume) = volume_of(api, old).await? {
            let kept_claim = kept_claim.filter(|kept| volume_name(kept) == Some(name(&volume)));
            let Some(kept_claim) = kept_claim else {
                return Err(Error::Failed(format!(
                    "claim {} has got a volume meanwhile; delete the claim if you do not need its data",
                    full_name(old)
                )));
            };
            // If a quota refuses this claim, the old one is still usable.
            api.create(kept_claim).await?;
            rebind(api, &volume, name(kept_claim), None).await?;
        }
        hold::release(api, old).await?;
        api.delete(old).await.map(|()| None)
    }
}

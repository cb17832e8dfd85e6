//! Gives the claim's name to another volume. A claim's volume is immutable, so the claim is deleted and
//! created again.
//!
//! No volume may lose its claim before its reclaim policy is `Retain`. For the old volume, the record
//! ensures that.

use super::patch::{Metadata, Patch};
use super::record::{Exchange, RETAIN, Record};
use super::seen::Seen;
use super::{claims, pods};
use crate::connection::kubectl::Kubectl;
use anyhow::{Context as _, Result, ensure};
use health::kubernetes::{claim_ref, has_terminated, reclaim_policy, volume_name};
use k8s_openapi::api::core::v1::{
    ObjectReference, PersistentVolume, PersistentVolumeClaim as Claim, PersistentVolumeSpec,
};
use resources::meta;

/// Describes the exchange of the volumes of `original` and of the temporary claim.
pub async fn prepare(kubectl: &Kubectl, seen: &Seen, original: &Claim) -> Result<Exchange> {
    let claim = claims::manifest(original);
    // The volumes no longer have their own policies if the move has been at this point before.
    if let Some(earlier) = &seen.record.details.exchange {
        return Ok(Exchange { claim, ..earlier.clone() });
    }
    let temporary = seen.temporary.as_ref().context("the temporary claim has disappeared")?;
    let new = kubectl.all::<PersistentVolume>().query(volume_name(temporary)).await?;
    let new_claim_ref = claim_ref(&new).cloned().unwrap_or_default();
    // A tenant can create a claim that names another tenant's volume.
    ensure!(
        new_claim_ref.uid == temporary.metadata.uid,
        "volume {} does not belong to claim {}; undo the move",
        meta::name(&new),
        meta::full_name(temporary)
    );
    Ok(Exchange {
        claim,
        old_reclaim_policy: reclaim_policy(&seen.record.volume).to_owned(),
        new_volume: meta::name(&new).to_owned(),
        new_reclaim_policy: reclaim_policy(&new).to_owned(),
        new_claim_ref,
    })
}

/// Takes the next step towards a claim like `wanted`, which names its volume. Returns what must happen
/// before that is bound. The hold must be in effect, and no pod may be running.
pub async fn bind(kubectl: &Kubectl, seen: &Seen, wanted: &Claim) -> Result<Option<String>> {
    let volume = volume_name(wanted);
    let name = meta::full_name(wanted);
    match &seen.claim {
        Some(_) if seen.is_bound_to(volume) => return Ok(None),
        Some(claim) if volume_name(claim) == volume && !is_deleted(claim) => {}
        Some(_) => return remove_claims(kubectl, seen).map(Some),
        None if seen.temporary.is_some() => return remove_claims(kubectl, seen).map(Some),
        None => {
            if let Some(awaited) = reserve(kubectl, wanted).await? {
                return Ok(Some(awaited));
            }
            kubectl.query_create(wanted).await?;
        }
    }
    Ok(Some(format!("waiting for Kubernetes to bind claim {name} to volume {volume}")))
}

fn is_deleted(claim: &Claim) -> bool {
    claim.metadata.deletion_timestamp.is_some()
}

/// Deletes the application's claim first, because no pod can start on it from then on. Returns what is awaited.
fn remove_claims(kubectl: &Kubectl, seen: &Seen) -> Result<String> {
    let new_volume = &seen.record.exchange()?.new_volume;
    let name = seen.record.status.full_name();
    if let Some(other) = seen.claim.as_ref().map(volume_name)
        && !["", seen.record.old_volume(), new_volume].contains(&other)
    {
        return Ok(format!(
            "claim {name} was created again, with volume {other}; delete the claim if its data are \
             not needed"
        ));
    }
    let claims = Vec::from_iter(seen.claim.iter().chain(&seen.temporary));
    if claims.iter().any(|claim| volume_name(claim) == new_volume && !is_deleted(claim)) {
        set_reclaim_policy(kubectl, new_volume, RETAIN)?;
    }
    for claim in claims.iter().filter(|claim| !is_deleted(claim)) {
        kubectl.delete_unchanged(*claim)?;
    }
    // Kubernetes keeps a claim while a scheduled pod names it, even one that has terminated.
    let terminated = seen.pods.iter().filter(|pod| has_terminated(pod));
    let blocking = terminated.chain(&seen.copier).chain(&seen.surveyors);
    for pod in blocking.clone() {
        pods::delete(kubectl, pod)?;
    }
    Ok(match blocking.chain(seen.writers()).next() {
        Some(pod) => pods::stopping(pod),
        None => format!("waiting for Kubernetes to delete claim {name} and the temporary claim"),
    })
}

/// Makes the volume of `claim` available again, but only to a claim of that name. Returns what must happen first.
async fn reserve(kubectl: &Kubectl, claim: &Claim) -> Result<Option<String>> {
    let volume = kubectl.all::<PersistentVolume>().query(volume_name(claim)).await?;
    // Another command may have bound it since the claims were read, or an administrator who inspects it.
    if let Some(ObjectReference { namespace: Some(namespace), name: Some(name), .. }) =
        claim_ref(&volume)
        && kubectl.namespaced::<Claim>(namespace).exists(name)?
    {
        return Ok(Some(format!(
            "volume {} belongs to claim {namespace}/{name}",
            meta::name(&volume)
        )));
    }
    // Without a UID, the reference stands for any claim of that name.
    let any_claim = ObjectReference {
        namespace: claim.metadata.namespace.clone(),
        name: claim.metadata.name.clone(),
        uid: Some(String::new()),
        resource_version: Some(String::new()),
        ..Default::default()
    };
    let patch = Patch {
        metadata: Metadata {
            resource_version: volume.metadata.resource_version,
            ..Default::default()
        },
        spec: Some(PersistentVolumeSpec { claim_ref: Some(any_claim), ..Default::default() }),
    };
    kubectl.all::<PersistentVolume>().patch(volume_name(claim), &patch)?;
    Ok(None)
}

pub fn set_reclaim_policy(kubectl: &Kubectl, volume: &str, policy: &str) -> Result<()> {
    change_volume(kubectl, volume, policy, None)
}

/// Retains the new volume, and keeps any later claim from binding it. It may be the only usable one: that a
/// claim is bound to the old volume does not show that a pod can mount that.
pub fn set_aside_new_volume(kubectl: &Kubectl, record: &Record) -> Result<()> {
    let Some(exchange) = &record.details.exchange else { return Ok(()) };
    if !kubectl.all::<PersistentVolume>().exists(&exchange.new_volume)? {
        return Ok(());
    }
    let claim_ref = Some(exchange.new_claim_ref.clone());
    change_volume(kubectl, &exchange.new_volume, RETAIN, claim_ref)
}

fn change_volume(
    kubectl: &Kubectl,
    volume: &str,
    policy: &str,
    claim_ref: Option<ObjectReference>,
) -> Result<()> {
    let spec = PersistentVolumeSpec {
        persistent_volume_reclaim_policy: Some(policy.to_owned()),
        claim_ref,
        ..Default::default()
    };
    let changes = PersistentVolume { spec: Some(spec), ..Default::default() };
    kubectl.all::<PersistentVolume>().patch(volume, &changes)
}

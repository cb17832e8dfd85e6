//! The claims that a move creates: the temporary one, and the application's on either volume.

use super::record::Record;
use anyhow::Result;
use health::kubernetes::{CLASS_ANNOTATION, volume_name};
use health::moves::ANNOTATION;
use k8s_openapi::api::core::v1::{
    PersistentVolumeClaim as Claim, PersistentVolumeClaimSpec, VolumeResourceRequirements,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use resources::ResourceExt as _;

/// The prefixes of the annotations with which Kubernetes records how a claim was provisioned and bound.
const BINDING_ANNOTATIONS: [&str; 3] =
    ["pv.kubernetes.io/", "volume.kubernetes.io/", "volume.beta.kubernetes.io/storage-provisioner"];

pub fn is_block(claim: &Claim) -> bool {
    claim.spec.as_ref().and_then(|spec| spec.volume_mode.as_deref()) == Some("Block")
}

pub fn access_modes(claim: &Claim) -> &[String] {
    claim.spec.as_ref().and_then(|spec| spec.access_modes.as_deref()).unwrap_or_default()
}

/// The size of the claim's volume in bytes, which may exceed the request; 0 if it is not known.
pub fn capacity(claim: &Claim) -> u64 {
    let quantity =
        claim.status.as_ref().and_then(|status| status.capacity.as_ref()?.get("storage"));
    quantity.and_then(|quantity| types::parse_size(&quantity.0).ok()).unwrap_or(0)
}

/// Whether the copying pod cannot mount the claim beside the application.
pub fn is_exclusive(claim: &Claim) -> bool {
    access_modes(claim).iter().any(|mode| mode == "ReadWriteOncePod")
}

/// Whether pods on several nodes can mount the claim.
pub fn is_shared(claim: &Claim) -> bool {
    access_modes(claim).iter().any(|mode| mode.ends_with("Many"))
}

/// Whether `claim` is bound to `volume`, and is not being deleted.
pub fn is_bound_to(claim: &Claim, volume: &str) -> bool {
    volume_name(claim) == volume
        && claim.metadata.deletion_timestamp.is_none()
        && claim.status.as_ref().and_then(|status| status.phase.as_deref()) == Some("Bound")
}

/// The claim for which the new volume is provisioned. It has none of the labels of `original`, by which
/// a reconciler would take it for its own.
pub fn temporary(record: &Record, original: &Claim) -> Claim {
    let metadata = ObjectMeta {
        namespace: Some(record.status.namespace.clone()),
        name: Some(record.object_name()),
        owner_references: Some(vec![record.owner()]),
        ..Default::default()
    };
    Claim { metadata, spec: Some(new_spec(record, original)), status: None }
}

/// A selector, a data source and a VolumeAttributesClass belong to the old volume, and are left out.
fn new_spec(record: &Record, original: &Claim) -> PersistentVolumeClaimSpec {
    let spec = original.spec.clone().unwrap_or_default();
    let requests = [("storage".to_owned(), Quantity(record.details.size.clone()))];
    PersistentVolumeClaimSpec {
        access_modes: spec.access_modes,
        volume_mode: spec.volume_mode,
        storage_class_name: Some(record.status.to.clone()),
        resources: Some(VolumeResourceRequirements {
            requests: Some(requests.into()),
            limits: None,
        }),
        ..Default::default()
    }
}

/// What the user and the controllers have written into `claim`, from which it can be created again.
pub fn manifest(claim: &Claim) -> Claim {
    let mut annotations = claim.annotations().clone();
    annotations.retain(|key, _| !BINDING_ANNOTATIONS.iter().any(|own| key.starts_with(own)));
    let own = claim.metadata.clone();
    let metadata = ObjectMeta {
        namespace: own.namespace,
        name: own.name,
        labels: own.labels,
        annotations: Some(annotations),
        owner_references: own.owner_references,
        ..Default::default()
    };
    Claim { metadata, spec: claim.spec.clone(), status: None }
}

/// The application's claim on the old volume. The [`ANNOTATION`] lets it pass the hold.
pub fn on_old_volume(record: &Record) -> Result<Claim> {
    let mut claim = record.exchange()?.claim.clone();
    claim.annotations_mut().insert(ANNOTATION.into(), record.notice().unwrap_or_default());
    Ok(claim)
}

/// The application's claim on the new volume.
pub fn on_new_volume(record: &Record) -> Result<Claim> {
    let mut claim = in_new_class(record, on_old_volume(record)?);
    claim.spec.get_or_insert_default().volume_name = Some(record.exchange()?.new_volume.clone());
    Ok(claim)
}

/// Changes the [`manifest`] of the application's claim to the new class, without a volume.
pub fn in_new_class(record: &Record, mut claim: Claim) -> Claim {
    claim.annotations_mut().remove(CLASS_ANNOTATION);
    claim.spec = Some(new_spec(record, &claim));
    claim
}

//! Predicts where a new claim would get its volume, and finds out why a claim or its pod still waits.

use crate::connection::kubectl::Kubectl;
use health::kubernetes::{Kubernetes, claim_ref};
use k8s_openapi::api::core::v1::{Event, PersistentVolume};
use k8s_openapi::api::storage::v1::{CSIStorageCapacity, StorageClass};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use resources::{Resource, meta};

/// What a new claim asks for.
pub struct Request<'a> {
    pub class: &'a StorageClass,
    pub bytes: u64,
    pub access_modes: &'a [String],
    pub is_block: bool,
}

impl Request<'_> {
    /// Whether the claim could get the existing `volume`. Kubernetes prefers that to provisioning one.
    pub fn would_bind(&self, volume: &PersistentVolume) -> bool {
        let Some(spec) = &volume.spec else { return false };
        let capacity = spec.capacity.as_ref().and_then(|capacity| capacity.get("storage"));
        let modes = spec.access_modes.as_deref().unwrap_or_default();
        spec.storage_class_name.as_deref() == Some(meta::name(self.class))
            && claim_ref(volume).is_none()
            && capacity.is_some_and(|capacity| bytes(capacity) >= self.bytes)
            && (spec.volume_mode.as_deref() == Some("Block")) == self.is_block
            && self.access_modes.iter().all(|mode| modes.contains(mode))
    }
}

/// Whether the volumes of `class` are created by hand.
pub fn is_static(class: &StorageClass) -> bool {
    class.provisioner == "kubernetes.io/no-provisioner"
}

/// The size of the largest volume for which one of the `published` capacities of `class` has space.
/// `None` if its driver has published none.
pub fn largest_volume<'c>(
    class: &StorageClass,
    published: impl IntoIterator<Item = &'c CSIStorageCapacity>,
) -> Option<u64> {
    let own = published.into_iter().filter(|entry| entry.storage_class_name == meta::name(class));
    own.filter_map(|entry| entry.capacity.iter().chain(&entry.maximum_volume_size).map(bytes).min())
        .max()
}

/// The API server writes every fraction with the suffix `m`. It also refuses what is not a quantity, so
/// only one that is too large fails to parse.
pub fn thousandths(Quantity(text): &Quantity) -> u128 {
    match text.strip_suffix('m') {
        Some(number) => number.parse().unwrap_or(u64::MAX.into()),
        None => u128::from(types::parse_size(text).unwrap_or(u64::MAX)) * 1000,
    }
}

fn bytes(quantity: &Quantity) -> u64 {
    (thousandths(quantity) / 1000) as u64
}

/// The newest Warning Event about `object`, if one can be read.
pub async fn last_warning(kubectl: &Kubectl, object: &impl Resource) -> Option<String> {
    let own = format!("type=Warning,involvedObject.uid={}", meta::uid(object));
    let events = kubectl.namespaced::<Event>(meta::namespace(object)).with_fields(&own);
    let objects = events.query_list().await.ok()?.into_iter().map(Into::into).collect();
    Kubernetes { objects, log_tails: Vec::new() }.warnings(object).into_iter().next()
}

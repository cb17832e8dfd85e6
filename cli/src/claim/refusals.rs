//! Finds out from a cluster's objects why a claim cannot be moved. Each refusal says what to do instead.

use super::record::Record;
use super::{claims, pods};
use health::kubernetes::{claim_ref, has_terminated};
use health::size;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim as Claim, Pod};
use k8s_openapi::api::storage::v1::{CSIStorageCapacity, StorageClass};
use resources::{ResourceExt as _, meta};
use types::parse_size;

const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
const PROTECTION: &str = "kubernetes.io/pvc-protection";
const GIB: u64 = 1 << 30;

/// The class that claims are moved to.
pub struct Target {
    pub class: StorageClass,
    /// Its volumes that have no claim.
    pub free_volumes: Vec<PersistentVolume>,
    /// The free space that its driver has published.
    pub capacities: Vec<CSIStorageCapacity>,
}

/// What is wrong with the claim itself, or with its `pods`. `volume` is the one that it names.
pub fn of_claim(claim: &Claim, volume: &PersistentVolume, pods: &[Pod]) -> Option<String> {
    let is_owner = claim_ref(volume).is_some_and(|owner| owner.uid == claim.metadata.uid);
    if !claims::is_bound_to(claim, meta::name(volume)) || !is_owner {
        return Some("it is not bound, or is being deleted".into());
    }
    // A StatefulSet owns its claims if they are to be deleted with it, but does not watch them.
    let mut owners = claim.owner_references().iter();
    if let Some(owner) = owners.find(|owner| owner.kind != "StatefulSet") {
        return Some(format!(
            "it belongs to {} {}, which may react to its deletion; change the class there, and let \
             the operator replace one instance at a time",
            owner.kind, owner.name
        ));
    }
    if let Some(finalizer) = claim.finalizers().iter().find(|finalizer| *finalizer != PROTECTION) {
        return Some(format!(
            "the finalizer {finalizer} would keep it from being recreated; wait until its owner \
             has removed that"
        ));
    }
    if claims::access_modes(claim) == ["ReadOnlyMany"] {
        return Some("it is ReadOnlyMany, so no copy could be written; fill a new claim".into());
    }
    pods.iter().filter(|pod| !has_terminated(pod)).find_map(pods::why_irreplaceable)
}

/// Why `claim` cannot be moved again yet, if one of `moves` has moved it.
pub fn of_earlier_move(claim: &Claim, moves: &[Record]) -> Option<String> {
    let name = meta::full_name(claim);
    let earlier = moves.iter().find(|record| record.status.full_name() == name)?;
    Some(format!(
        "its move to class {} has not ended; first run `holdfast claim move {name}` with --finish \
         or --undo",
        earlier.status.to
    ))
}

/// Why `used` bytes do not fit into a new volume of `bytes`.
pub fn of_size(claim: &Claim, used: u64, bytes: u64) -> Option<String> {
    // A filesystem needs up to a tenth for itself.
    let needed = if claims::is_block(claim) { used } else { used + used / 10 };
    (needed > bytes).then(|| {
        format!(
            "it holds {}, which does not fit into {}; move it alone, with --size {}Gi or more",
            size(used),
            size(bytes),
            needed.div_ceil(GIB)
        )
    })
}

impl Target {
    /// Why the class cannot provide a volume of `bytes` for `claim`. A static volume that can is no longer
    /// offered to other claims.
    pub fn take_volume(&mut self, claim: &Claim, bytes: u64) -> Option<String> {
        let class = meta::name(&self.class);
        let mut parameters = self.class.parameters.iter().flatten();
        if let Some((key, _)) = parameters.find(|(_, value)| depends_on_claim(value)) {
            return Some(format!(
                "the parameter {key} of class {class} depends on the claim's name or annotations, \
                 which the temporary claim lacks; use a class that names one Secret"
            ));
        }
        if self.class.provisioner == NO_PROVISIONER {
            let found = self.free_volumes.iter().position(|volume| suits(volume, claim, bytes));
            let Some(index) = found else {
                return Some(format!(
                    "class {class} has no free PersistentVolume of {} with the claim's access modes \
                     and volume mode; create one",
                    size(bytes)
                ));
            };
            self.free_volumes.remove(index);
        }
        let largest = self.capacities.iter().filter_map(largest_volume).max()?;
        (largest < bytes).then(|| {
            format!(
                "class {class} has space for {}, not for {}; add space, or pass a smaller --size",
                size(largest),
                size(bytes)
            )
        })
    }
}

/// The templates of the CSI provisioner for the names of Secrets.
fn depends_on_claim(parameter: &str) -> bool {
    parameter.contains("${pvc.name}") || parameter.contains("${pvc.annotations")
}

fn suits(volume: &PersistentVolume, claim: &Claim, bytes: u64) -> bool {
    let spec = volume.spec.clone().unwrap_or_default();
    let capacity = spec.capacity.unwrap_or_default().remove("storage").unwrap_or_default();
    let modes = spec.access_modes.unwrap_or_default();
    parse_size(&capacity.0).is_ok_and(|capacity| capacity >= bytes)
        && (spec.volume_mode.as_deref() == Some("Block")) == claims::is_block(claim)
        && claims::access_modes(claim).iter().all(|mode| modes.contains(mode))
}

fn largest_volume(published: &CSIStorageCapacity) -> Option<u64> {
    let quantity = published.maximum_volume_size.as_ref().or(published.capacity.as_ref())?;
    parse_size(&quantity.0).ok()
}

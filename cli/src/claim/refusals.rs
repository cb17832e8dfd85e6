//! Finds out from a cluster's objects why a claim cannot be moved. Each refusal says what to do instead.

use super::record::Record;
use super::{claims, pods};
use crate::provisioning::{Request, is_static, largest_volume};
use health::kubernetes::{claim_ref, has_terminated};
use health::size;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim as Claim, Pod};
use k8s_openapi::api::storage::v1::{CSIStorageCapacity, StorageClass};
use resources::{ResourceExt as _, meta};

const PROTECTION: &str = "kubernetes.io/pvc-protection";
const GIB: u64 = 1 << 30;

/// The class that claims are moved to.
pub struct Target {
    pub class: StorageClass,
    /// The volumes of all classes, except those that are planned for another claim.
    pub volumes: Vec<PersistentVolume>,
    /// The free space that the drivers of all classes have published.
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
        if is_static(&self.class) {
            let request = Request {
                class: &self.class,
                bytes,
                access_modes: claims::access_modes(claim),
                is_block: claims::is_block(claim),
            };
            let found = self.volumes.iter().position(|volume| request.would_bind(volume));
            let Some(index) = found else {
                return Some(format!(
                    "class {class} has no free PersistentVolume of {} with the claim's access modes \
                     and volume mode; create one",
                    size(bytes)
                ));
            };
            self.volumes.remove(index);
        }
        let largest = largest_volume(&self.class, &self.capacities)?;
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

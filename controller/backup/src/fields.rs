//! Reads the fields of claims and PersistentVolumes that several modules need.

use k8s_openapi::api::core::v1::{ObjectReference, PersistentVolume, PersistentVolumeClaim};

/// The PersistentVolume that `claim` names. A user can name any.
pub fn volume_name(claim: &PersistentVolumeClaim) -> Option<&str> {
    claim.spec.as_ref()?.volume_name.as_deref()
}

pub fn is_bound(claim: &PersistentVolumeClaim) -> bool {
    claim.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Bound"))
}

/// The claim that `volume` is bound to, or reserved for.
pub fn claim_ref(volume: &PersistentVolume) -> Option<&ObjectReference> {
    volume.spec.as_ref()?.claim_ref.as_ref()
}

/// A claim or PersistentVolume that gets restored data.
pub trait Destination {
    fn volume_mode(&self) -> Option<&str>;

    /// Whether nodes mount its volume.
    fn is_mounted(&self) -> bool {
        self.volume_mode() != Some("Block")
    }
}

impl Destination for PersistentVolumeClaim {
    fn volume_mode(&self) -> Option<&str> {
        self.spec.as_ref()?.volume_mode.as_deref()
    }
}

impl Destination for PersistentVolume {
    fn volume_mode(&self) -> Option<&str> {
        self.spec.as_ref()?.volume_mode.as_deref()
    }
}

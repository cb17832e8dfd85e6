//! Remembers the devices of the previous daemon that could not be resumed. Their volumes are detached and
//! intact, so nothing else shows that a process on this node gets only I/O errors.

use metadata::State;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use types::{Epoch, VolumeId};

struct Lost {
    /// The volume's epoch at that time.
    epoch: Epoch,
    reason: String,
}

#[derive(Default)]
pub(super) struct LostDevices(Mutex<BTreeMap<VolumeId, Lost>>);

impl LostDevices {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<VolumeId, Lost>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn insert(&self, volume: VolumeId, epoch: Epoch, reason: String) {
        self.lock().insert(volume, Lost { epoch, reason });
    }

    /// Called when the volume's user has detached it, and so has no use for the device.
    pub(super) fn remove(&self, volume: VolumeId) {
        self.lock().remove(&volume);
    }

    /// Forgets the volumes that have been deleted, or have a new device on any node.
    pub(super) fn forget_replaced(&self, state: &State) {
        self.lock().retain(|volume, lost| {
            let record = state.volumes.get(volume);
            record.is_some_and(|record| record.user().is_none() || record.epoch <= lost.epoch)
        });
    }

    /// The reasons, by volume id.
    pub(super) fn reasons(&self) -> Vec<(String, String)> {
        self.lock().iter().map(|(volume, lost)| (volume.to_string(), lost.reason.clone())).collect()
    }
}

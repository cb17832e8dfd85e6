//! The locks by which comparisons of one volume wait for each other.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tokio::sync::RwLock;
use types::VolumeId;

#[derive(Default)]
pub(super) struct Comparisons(Mutex<BTreeMap<VolumeId, Weak<RwLock<()>>>>);

impl Comparisons {
    /// The lock of `volume`, which exists for as long as a caller keeps it.
    pub(super) fn of(&self, volume: VolumeId) -> Arc<RwLock<()>> {
        let mut locks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(&volume).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(volume, Arc::downgrade(&lock));
        lock
    }
}

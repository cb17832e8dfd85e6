//! The grace period during which unstage fails while a volume is still in use.

use core::time::Duration;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use types::VolumeId;

/// After this time, unstage proceeds despite remaining users.
const GRACE_PERIOD: Duration = Duration::from_secs(30);

/// Records when the unstage of each volume was first refused because it was in use. This is not
/// persisted, so a restart extends the grace period.
#[derive(Clone, Debug)]
pub(crate) struct UnstageGrace {
    since: Arc<Mutex<BTreeMap<VolumeId, Instant>>>,
    pub(crate) period: Duration,
}

impl Default for UnstageGrace {
    fn default() -> Self {
        Self { since: Arc::default(), period: GRACE_PERIOD }
    }
}

impl UnstageGrace {
    fn since(&self) -> MutexGuard<'_, BTreeMap<VolumeId, Instant>> {
        self.since.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn begin(&self, volume: VolumeId) {
        self.since().entry(volume).or_insert_with(Instant::now);
    }

    /// Whether the grace period of `volume` has expired.
    pub(crate) fn has_expired(&self, volume: VolumeId) -> bool {
        self.since().get(&volume).is_some_and(|since| since.elapsed() >= self.period)
    }

    /// Call this when the volume has been unstaged or is published again.
    pub(crate) fn end(&self, volume: VolumeId) {
        self.since().remove(&volume);
    }
}

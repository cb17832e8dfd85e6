//! Owns the attachments of this node. Other code gets copies of them, and changes them only by events.

use super::device::Device;
use super::state::{Attachment, Event, Role, Route};
use core::time::Duration;
use runtime::Instant;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use tokio::sync::{Notify, watch};
use types::{EngineInstance, Epoch, VolumeId};

/// Checking a device reads sysfs, which is too expensive to do for every heartbeat.
const DEVICE_CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Identifies an engine in Raft's record.
pub(super) struct Engine {
    pub epoch: Epoch,
    pub instance: EngineInstance,
}

#[derive(Default)]
pub(super) struct Attachments {
    by_volume: watch::Sender<BTreeMap<VolumeId, Attachment>>,
    /// When [`Self::failed`] next checks that the devices still exist.
    device_check: Mutex<Option<Instant>>,
    switched: Notify,
}

impl Attachments {
    /// Begins an attachment. The caller has the volume's lock, and has torn down any earlier one.
    pub fn insert(&self, volume: VolumeId, attachment: Attachment) {
        self.by_volume.send_modify(|all| drop(all.insert(volume, attachment)));
    }

    /// Changes the state of an attachment, and returns the attachment as it was before. Returns `None`, and
    /// changes nothing, if there is none or `event` does not apply to it.
    pub fn apply(&self, volume: VolumeId, event: Event) -> Option<Attachment> {
        let is_switch = matches!(event, Event::Switch(_));
        let mut before = None;
        self.by_volume.send_if_modified(|all| {
            if let Some(current) = all.get_mut(&volume)
                && let Some(next) = current.after(event)
            {
                before = Some(core::mem::replace(current, next));
            }
            before.is_some()
        });
        if is_switch {
            self.switched.notify_one();
        }
        before
    }

    /// Ends an attachment whose device and engine are gone.
    pub fn remove(&self, volume: VolumeId) {
        self.by_volume.send_modify(|all| drop(all.remove(&volume)));
    }

    /// Applies [`Event::Fail`]. Returns false if the attachment had failed already, or is gone.
    pub fn fail(&self, volume: VolumeId, epoch: Epoch, reason: &str) -> bool {
        self.apply(volume, Event::Fail { epoch, reason: reason.to_owned() }).is_some()
    }

    pub fn get(&self, volume: VolumeId) -> Option<Attachment> {
        self.by_volume.borrow().get(&volume).cloned()
    }

    /// The device of `volume`, even if it has failed.
    pub fn device(&self, volume: VolumeId) -> Option<Arc<dyn Device>> {
        self.get(volume)?.device().cloned()
    }

    /// See [`Attachment::writable_device`].
    pub fn writable_device(&self, volume: VolumeId) -> Option<Arc<dyn Device>> {
        self.get(volume)?.writable_device().cloned()
    }

    pub fn role(&self, volume: VolumeId) -> Option<Role> {
        self.get(volume)?.role()
    }

    /// The volumes that are attached here, or being attached.
    pub fn volumes(&self) -> Vec<VolumeId> {
        self.by_volume.borrow().keys().copied().collect()
    }

    /// Those of the attachments that [have one](Attachment::has_engine).
    pub fn engines(&self) -> BTreeMap<VolumeId, Engine> {
        let mut engines = BTreeMap::new();
        for (volume, attachment) in self.by_volume.borrow().iter() {
            if attachment.has_engine() {
                let Attachment { epoch, instance, .. } = *attachment;
                engines.insert(*volume, Engine { epoch, instance });
            }
        }
        engines
    }

    /// The volumes with an engine here on which all I/O fails. A device that was detached by hand is
    /// noticed within [`DEVICE_CHECK_INTERVAL`].
    pub fn failed(&self) -> BTreeSet<VolumeId> {
        let mut due = self.device_check.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = due.is_none_or(|due| due <= Instant::now());
        let mut failed = BTreeSet::new();
        let all = self.by_volume.borrow();
        for (volume, attachment) in all.iter().filter(|(_, attachment)| attachment.has_engine()) {
            let is_gone = is_due && attachment.device().is_some_and(|device| !device.is_there());
            if is_gone || attachment.failure().is_some() {
                failed.insert(*volume);
            }
        }
        // A missing device must be in every heartbeat.
        if is_due && failed.is_empty() {
            *due = Some(Instant::now() + DEVICE_CHECK_INTERVAL);
        }
        failed
    }

    /// See [`Attachment::route`].
    pub fn route(&self, volume: VolumeId, migration: EngineInstance) -> Route {
        let all = self.by_volume.borrow();
        all.get(&volume).map_or(Route::Fail, |attachment| attachment.route(migration))
    }

    /// Completes once [`Self::route`] is no longer `route`.
    pub async fn route_changed(&self, volume: VolumeId, migration: EngineInstance, route: Route) {
        let mut changes = self.by_volume.subscribe();
        while self.route(volume, migration) == route {
            // The sender is a part of `self`, so the channel cannot close.
            let _ = changes.changed().await;
        }
    }

    /// Completes when the target of a migration may have got an engine. Only one task may wait for this.
    pub async fn switched(&self) {
        self.switched.notified().await;
    }
}

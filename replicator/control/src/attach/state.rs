//! The states of an attachment on this node, and the transitions between them.
//!
//! ```text
//!  with an engine    Engine ──AddDevice──▶ Serving ◀──EndDiversion── Switching
//!                      │  ◀──RemoveDevice──  │  │                       ▲
//!                      └─Fail─▶ Failed ◀─Fail┘  │ HandOver              │ Switch
//!  ─────────────────────────────────────────────┼───────────────────────┼──────
//!  without one (R36)                            ▼                       │
//!                     Source ◀──EngineStopped── HandingOver           Target
//!                       │                       │                       │
//!                       └──EndMigration──▶ Stranded ◀──EndMigration, Fail
//! ```
//!
//! An attachment begins as `Engine` or `Target`. A detach removes its device, and then the attachment
//! itself. A shutdown leaves it `Suspended`. The tests have the complete table.
//!
//! Whether the volume still belongs to an attachment is for Raft's record to say, and is not kept here.

#[cfg(test)]
mod tests;

use super::device::Device;
use policy::attachment::is_ours;
use std::sync::Arc;
use types::{EngineInstance, Epoch, VolumeId};

const MIGRATED: &str = "the volume has migrated to another node";

/// One attachment. `D` is its device.
#[derive(Clone)]
pub(super) struct Attachment<D = Arc<dyn Device>> {
    /// Until a target has switched, this is an epoch of the source.
    pub epoch: Epoch,
    /// For a target, this is also the id of its migration.
    pub instance: EngineInstance,
    pub state: State<D>,
}

#[derive(Clone)]
pub(super) enum State<D> {
    /// The attachment is internal, or its device is being created or removed.
    Engine,
    Serving(D),
    /// All I/O fails until the volume is detached.
    Failed {
        device: Option<D>,
        reason: String,
    },
    /// Reads go to the source, and a write waits for an engine. The kernel already reads while it creates
    /// the device.
    Target {
        device: Option<D>,
    },
    /// The target's engine is active, but the device's requests are still diverted.
    Switching(D),
    /// Requests wait until the engine has stopped.
    HandingOver {
        device: D,
        migration: EngineInstance,
    },
    /// Reads go to the target, and writes fail. `flushed` says whether all writes of this device are durable.
    Source {
        device: D,
        migration: EngineInstance,
        flushed: bool,
    },
    /// The migration has ended without giving the device an engine, so all I/O fails.
    Stranded {
        device: Option<D>,
        reason: String,
    },
    /// The device and its requests wait for the next daemon (R14).
    Suspended,
}

pub(super) enum Event<D = Arc<dyn Device>> {
    AddDevice(D),
    /// A detach takes the device, in order to remove it.
    RemoveDevice,
    /// A late report about another epoch than the attachment's is refused.
    Fail {
        epoch: Epoch,
        reason: String,
    },
    /// The target has an active engine of this epoch.
    Switch(Epoch),
    EndDiversion,
    HandOver {
        migration: EngineInstance,
    },
    EngineStopped {
        clean: bool,
    },
    EndMigration {
        migration: EngineInstance,
        reason: String,
    },
    Suspend,
}

/// The part of a device that works without an engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Source,
    Target,
}

/// What happens to a request that was diverted for a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Route {
    Wait,
    /// A read goes to the other node. A flush succeeds if `flushed`.
    Forward {
        flushed: bool,
    },
    Engine,
    Fail,
}

impl<D: Clone> Attachment<D> {
    /// The attachment after `event`, or `None` if the event does not apply to its state.
    pub fn after(&self, event: Event<D>) -> Option<Self> {
        let mut epoch = self.epoch;
        let state = match (self.state.clone(), event) {
            (_, Event::Suspend) => State::Suspended,
            (_, Event::Fail { epoch, .. }) if epoch != self.epoch => return None,
            (_, Event::EndMigration { migration, .. }) if self.migration() != Some(migration) => {
                return None;
            }

            (State::Engine, Event::AddDevice(device)) => State::Serving(device),
            (State::Target { device: None }, Event::AddDevice(device)) => {
                State::Target { device: Some(device) }
            }
            // The failure came while the device was being created. A detach must still remove it.
            (State::Failed { device: None, reason }, Event::AddDevice(device)) => {
                State::Failed { device: Some(device), reason }
            }
            (State::Stranded { device: None, reason }, Event::AddDevice(device)) => {
                State::Stranded { device: Some(device), reason }
            }

            (State::Engine, Event::Fail { reason, .. }) => State::Failed { device: None, reason },
            (State::Serving(device) | State::Switching(device), Event::Fail { reason, .. }) => {
                State::Failed { device: Some(device), reason }
            }
            (
                State::Target { device },
                Event::Fail { reason, .. } | Event::EndMigration { reason, .. },
            ) => State::Stranded { device, reason },

            (State::Target { device: Some(device) }, Event::Switch(granted)) => {
                epoch = granted;
                State::Switching(device)
            }
            (State::Switching(device), Event::EndDiversion) => State::Serving(device),
            // A failed source hands over too, because the target is what keeps the guest running.
            (
                State::Serving(device) | State::Failed { device: Some(device), .. },
                Event::HandOver { migration },
            ) => State::HandingOver { device, migration },
            (State::HandingOver { device, migration }, Event::EngineStopped { clean }) => {
                State::Source { device, migration, flushed: clean }
            }
            (
                State::HandingOver { device, .. } | State::Source { device, .. },
                Event::EndMigration { .. },
            ) => State::Stranded { device: Some(device), reason: MIGRATED.into() },

            (State::Engine | State::Serving(_) | State::Switching(_), Event::RemoveDevice) => {
                State::Engine
            }
            (State::Failed { reason, .. }, Event::RemoveDevice) => {
                State::Failed { device: None, reason }
            }
            (State::Suspended, Event::RemoveDevice) => return None,
            (_, Event::RemoveDevice) => {
                State::Stranded { device: None, reason: "it is being detached".into() }
            }

            _ => return None,
        };
        Some(Self { epoch, instance: self.instance, state })
    }

    /// The device, even if it has failed.
    pub fn device(&self) -> Option<&D> {
        match &self.state {
            State::Engine | State::Suspended => None,
            State::Serving(device)
            | State::Switching(device)
            | State::HandingOver { device, .. }
            | State::Source { device, .. } => Some(device),
            State::Failed { device, .. }
            | State::Target { device }
            | State::Stranded { device, .. } => device.as_ref(),
        }
    }

    /// The device, unless it can never write again. Only such a device may be left to the next daemon (R4).
    pub fn writable_device(&self) -> Option<&D> {
        self.device().filter(|_| self.failure().is_none())
    }

    /// Why the device can never write again.
    pub fn failure(&self) -> Option<&str> {
        match &self.state {
            State::Failed { reason, .. } | State::Stranded { reason, .. } => Some(reason),
            State::HandingOver { .. } | State::Source { .. } => Some(MIGRATED),
            _ => None,
        }
    }

    /// Whether it has an engine, which may be starting or have failed, and has not begun to give that up.
    pub fn has_engine(&self) -> bool {
        matches!(
            self.state,
            State::Engine | State::Serving(_) | State::Switching(_) | State::Failed { .. }
        )
    }

    /// Whether the record in `state` grants `volume` to this attachment's engine.
    pub fn is_granted(&self, state: &metadata::State, volume: VolumeId) -> bool {
        is_ours(state, volume, self.epoch, self.instance)
    }

    pub fn role(&self) -> Option<Role> {
        match self.state {
            State::Target { .. } => Some(Role::Target),
            State::HandingOver { .. } | State::Source { .. } => Some(Role::Source),
            _ => None,
        }
    }

    /// The id of the migration in which it has a [role](Self::role).
    pub fn migration(&self) -> Option<EngineInstance> {
        match self.state {
            State::Target { .. } => Some(self.instance),
            State::HandingOver { migration, .. } | State::Source { migration, .. } => {
                Some(migration)
            }
            _ => None,
        }
    }

    /// The route of a request that was diverted for `migration`, which may have ended since.
    pub fn route(&self, migration: EngineInstance) -> Route {
        if self.migration().unwrap_or(self.instance) != migration {
            return Route::Fail;
        }
        match self.state {
            State::Target { .. } => Route::Forward { flushed: true },
            State::Source { flushed, .. } => Route::Forward { flushed },
            State::Switching(_) | State::HandingOver { .. } | State::Suspended => Route::Wait,
            State::Engine | State::Serving(_) => Route::Engine,
            State::Failed { .. } | State::Stranded { .. } => Route::Fail,
        }
    }
}

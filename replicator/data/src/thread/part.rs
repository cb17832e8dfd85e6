//! What a panic is confined to: the pool, volume or connection whose code was running.
//!
//! A panic elsewhere, or while a part is being discarded, still ends the thread and with it the daemon.

use crate::command::Command;
use store::SessionId;
use types::VolumeId;

/// A part of the thread whose state can be discarded.
#[derive(Clone, Copy, Debug)]
pub(super) enum Part {
    Store,
    /// The store, while it handles an input of this session.
    Session(SessionId),
    Engine(VolumeId),
    /// By owner number.
    Frontend(u32),
    /// By owner number.
    Connection(u32),
}

impl Part {
    pub(super) const fn stepped_by(input: &store::Input) -> Self {
        match input {
            store::Input::Open { session, .. } | store::Input::Request { session, .. } => {
                Self::Session(*session)
            }
            _ => Self::Store,
        }
    }

    /// The state machine that `command` calls at once. Other commands only queue its inputs.
    pub(super) const fn called_by(command: &Command) -> Option<Self> {
        match command {
            Command::Suspects { .. }
            | Command::Unverified { .. }
            | Command::Replicas { .. }
            | Command::ReplicasAmong { .. }
            | Command::Catalog { .. }
            | Command::Pool { .. }
            | Command::Statistics { .. } => Some(Self::Store),
            Command::StartEngine { spec, .. } => Some(Self::Engine(spec.volume)),
            Command::Status { volume, .. } => Some(Self::Engine(*volume)),
            _ => None,
        }
    }
}

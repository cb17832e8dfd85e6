//! Confines a panic to the pool, volume or connection whose code was running.
//!
//! A panic elsewhere, or during this clean-up, still ends the thread and with it the daemon.

use super::Thread;
use crate::command::{Command, DataEvent, Victim};
use store::SessionId;
use tracing::error;
use types::{Panic, VolumeId, catch_panic};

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
            Command::Unverified { .. }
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

impl Thread {
    /// Runs `work`, and fails `part` if it panics.
    #[inline]
    pub(super) fn run_as(&mut self, part: Part, work: impl FnOnce(&mut Self)) {
        if let Err(panic) = catch_panic(|| work(self)) {
            self.fail(part, &panic);
        }
    }

    #[cold]
    fn fail(&mut self, part: Part, panic: &Panic) {
        error!(?part, %panic, "caught a panic on a data thread");
        let victim = match part {
            Part::Store => self.fail_store(),
            Part::Session(session) => {
                if let Some(attachment) = self.cx.session_attachment(session) {
                    self.store.blame(attachment);
                }
                self.fail_store()
            }
            Part::Engine(volume) => Some(self.fail_engine(volume, panic)),
            Part::Frontend(owner) => {
                // Its requests may never be answered, so the volume must not look healthy.
                let volume = self.frontends.discard(&mut self.cx, owner);
                volume.map(|volume| self.fail_engine(volume, panic))
            }
            Part::Connection(owner) => {
                self.net.abort(&mut self.cx, owner);
                self.resume_connection(owner);
                Some(Victim::Connection)
            }
        };
        if let Some(victim) = victim {
            self.cx.report(DataEvent::PanicContained { victim, panic: panic.clone() });
        }
    }

    fn fail_store(&mut self) -> Option<Victim> {
        self.store_outputs.clear();
        self.close_pool().map(Victim::Pool)
    }

    fn fail_engine(&mut self, volume: VolumeId, panic: &Panic) -> Victim {
        let mut outputs = Vec::new();
        self.volumes.replace_panicked(&mut self.cx, volume, &panic.to_string(), &mut outputs);
        self.route_engine_outputs(volume, &mut outputs);
        Victim::Volume(volume)
    }
}

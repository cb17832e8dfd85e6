//! Takes a member out of Raft when it cannot apply a committed entry, so that its daemon and its
//! devices keep running (R32).
//!
//! Skipping the entry would make this member diverge. It keeps the state from before that entry, and
//! returns like any suspended member: with the state of a leader that could apply the entry, or by a
//! forced recovery. Unlike a suspension, a halt is not stored. The log is intact, so a build that can
//! apply the entry simply continues from it.

use super::{Driver, DriverError, open};
use crate::apply::Applied;
use crate::command::Command;
use crate::outcome::Refused;
use crate::state::State;
use crate::storage::{AppliedStore, HardState, LogStore};
use types::catch_panic;

impl<L: LogStore, A: AppliedStore> Driver<L, A> {
    /// Runs `work`, and halts this member if it fails or panics. A failed write of the log (R13) and an
    /// unsupported cluster version (R33) stay fatal.
    pub(super) fn or_halt(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<(), DriverError>,
    ) -> Result<(), DriverError> {
        if !self.config.contain_bugs {
            return work(self);
        }
        match catch_panic(|| work(self)).unwrap_or_else(|panic| Err(panic.into())) {
            result @ (Ok(()) | Err(DriverError::Log(_) | DriverError::Version(_))) => result,
            Err(error) => self.halt(&error),
        }
    }

    fn halt(&mut self, error: &DriverError) -> Result<(), DriverError> {
        let reason = match core::error::Error::source(error) {
            Some(source) => format!("{error}: {source}"),
            None => error.to_string(),
        };
        tracing::error!(reason, "this node has left Raft; see `holdfast status`");
        let mut memory = self.raw.store().clone();
        let commit = self.durable.commit.max(self.state.applied);
        memory.set_hard_state(HardState { commit, ..self.durable });
        memory.set_membership(self.state.membership.clone());
        // A new instance of raft-rs forgets its role, and all that was not persisted yet.
        self.restart_halted(open::raw_node(&self.config, memory, self.state.applied)?, reason);
        Ok(())
    }

    /// Applies the command of entry `index` to a copy of the state, which a panic cannot leave half
    /// changed.
    pub(super) fn state_after(
        &self,
        index: u64,
        term: u64,
        data: &[u8],
    ) -> Result<(State, Command, Applied), DriverError> {
        let (unix_ms, command) = Command::from_entry(data)
            .map_err(|source| DriverError::Unreadable { index, source })?;
        let mut state = State::clone(&self.state);
        let mut apply = || state.apply(index, term, unix_ms, &command);
        let applied = if self.config.contain_bugs {
            catch_panic(apply).map_err(|source| DriverError::Unappliable { index, source })?
        } else {
            apply()
        };
        Ok((state, command, applied))
    }

    /// Refuses a proposal that would halt all members if it were the next entry. Its caller may well
    /// repeat it, also after a forced recovery.
    pub(super) fn dry_run(&self, data: &[u8]) -> Result<(), Refused> {
        if !self.config.contain_bugs {
            return Ok(());
        }
        let Err(error) = self.state_after(self.state.applied + 1, self.raw.raft.term, data) else {
            return Ok(());
        };
        let cause = core::error::Error::source(&error).map(ToString::to_string).unwrap_or_default();
        tracing::error!(cause, "refused a command that cannot be applied");
        Err(Refused::Invalid {
            field: "command".into(),
            value: format!("one that cannot be applied ({cause})"),
            accepted: "others; report this bug with an archive from `holdfast support`".into(),
        })
    }
}

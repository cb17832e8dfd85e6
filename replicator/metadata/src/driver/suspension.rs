//! Keeps a member whose log cannot be trusted out of Raft, until it is given a new log (R32).
//!
//! Such a member may have forgotten votes and acknowledgements. It can safely return under its old
//! id with a snapshot that includes an entry which the others committed *without it, after it was
//! suspended*: that snapshot covers all that it ever acknowledged, and no election that it voted in
//! can still succeed. This is the recovery protocol of Viewstamped Replication (Liskov and Cowling,
//! 2012, section 4.3).

use super::{Driver, DriverError, Output, open};
use crate::generation;
use crate::state::State;
use crate::storage::{AppliedStore, HardState, LogBatch, LogContents, LogStore, Suspension};
use crate::timeline::Position;
use raft::prelude::{Entry, Message, MessageType};
use types::plant::{Bug, planted};

impl<L: LogStore, A: AppliedStore> Driver<L, A> {
    pub(super) fn suspension(&self) -> Option<Suspension> {
        self.raw.store().hard_state().suspended
    }

    /// Durably leaves Raft. From now on, only a state of the generation of `term` or a later one
    /// lets this member return.
    pub(super) fn suspend(&mut self, reason: Suspension, term: u64) -> Result<(), DriverError> {
        let term = term.max(self.raw.raft.term);
        let hard_state =
            HardState { term, vote: self.config.node.0, suspended: Some(reason), ..self.durable };
        if hard_state == self.durable {
            return Ok(());
        }
        let batch = LogBatch { hard_state: Some(hard_state), entries: Vec::new() };
        self.log.persist(&batch).map_err(DriverError::Log)?;
        let mut memory = self.raw.store().clone();
        let commit = hard_state.commit.max(self.state.applied);
        memory.set_hard_state(HardState { commit, ..hard_state });
        // A new instance of raft-rs forgets its role, and all that was not persisted yet.
        self.restart(open::raw_node(&self.config, memory, self.state.applied)?, hard_state);
        Ok(())
    }

    fn is_new_node(&self) -> bool {
        self.raw.raft.raft_log.last_index() == 0 && self.suspension().is_none()
    }

    /// Suspends this member if `term` belongs to a later generation than its log.
    pub(super) fn observe_term(&mut self, term: u64) -> Result<(), DriverError> {
        if !self.is_new_node() && generation::of(term) > generation::of(self.raw.raft.term) {
            self.suspend(Suspension::Superseded, term)?;
        }
        Ok(())
    }

    /// Suspends this member if the log that it started with ended before `applied`.
    pub(super) fn expect_index(&mut self, applied: u64) -> Result<(), DriverError> {
        if self.opened_at < applied && !planted(Bug::TrustOlderLog) {
            let reason = self.suspension().unwrap_or(Suspension::LogLost);
            self.suspend(reason, generation::lowest_term_at(applied))?;
        }
        Ok(())
    }

    /// Suspends this member if its state has diverged from `position`. Its log was then restored from
    /// an image, and has grown since without the entries that led there.
    pub(super) fn expect_history(&mut self, position: &Position) -> Result<(), DriverError> {
        if self.suspension().is_none() && self.state.position().diverges_from(position) {
            self.suspend(Suspension::LogLost, self.raw.raft.term)?;
        }
        Ok(())
    }

    /// Whether the sender of `response` lacks committed entries that it acknowledged to this leader.
    fn denies_acknowledged_entries(&self, response: &Message) -> bool {
        let raft = &self.raw.raft;
        let matched = raft.prs().get(response.from).map_or(0, |progress| progress.matched);
        response.reject
            && response.term == raft.term
            && response.reject_hint < matched.min(raft.raft_log.committed)
    }

    /// Returns `message` if raft-rs may see it. raft-rs assumes that no log ever goes back in
    /// time, and panics or silently diverges otherwise.
    pub(super) fn screen(&mut self, mut message: Message) -> Result<Option<Message>, DriverError> {
        let ours = generation::of(self.raw.raft.term);
        let theirs = generation::of(message.term);
        // Every recovery supersedes generation 0. For any other, only the sender's lineage can tell.
        if ours == 0 {
            self.observe_term(message.term)?;
        }
        let term = self.raw.raft.term;
        let log = &self.raw.raft.raft_log;
        if self.suspension().is_some() || theirs < ours || (theirs > ours && !self.is_new_node()) {
            return Ok(None);
        }
        let contradicts = |index: u64, theirs: u64| {
            let differs = log.term(index).is_ok_and(|ours| ours != 0 && ours != theirs);
            let too_late = log.term(log.committed).is_ok_and(|newest| theirs > newest);
            index <= log.committed && (differs || too_late)
        };
        // A quorum that was rolled back can use a term again, for other entries.
        let rewrites = |entry: &Entry| {
            let context = raft::GetEntriesContext::empty(false);
            (log.first_index()..=log.last_index()).contains(&entry.index)
                && log.slice(entry.index, entry.index + 1, None, context).is_ok_and(|ours| {
                    ours.iter().any(|ours| ours.term == entry.term && ours.data != entry.data)
                })
        };
        let reason = match message.get_msg_type() {
            _ if message.term < term => None,
            // Only a member from another history acknowledges entries that do not exist here.
            MessageType::MsgAppendResponse
                if message.term == term && message.index > log.last_index() =>
            {
                return Ok(None);
            }
            // Appends would repair that member's log and so hide that its machine, replicas
            // included, went back in time. Left alone, it notices at the next heartbeat.
            MessageType::MsgAppendResponse if self.denies_acknowledged_entries(&message) => {
                return Ok(None);
            }
            // A heartbeat's commit index is never beyond what this member has acknowledged to
            // that leader.
            MessageType::MsgHeartbeat => {
                let forgot_term = message.commit > 0 && message.term > term;
                let forgot = forgot_term || message.commit > log.last_index();
                if log.last_term() != message.term {
                    // The log's tail may be one that the leader believes it has overwritten.
                    message.commit = message.commit.min(log.committed);
                }
                forgot.then_some(Suspension::RolledBack)
            }
            MessageType::MsgAppend => {
                let mut entries = message.entries.iter();
                let diverged = contradicts(message.index, message.log_term)
                    || entries.any(|entry| contradicts(entry.index, entry.term) || rewrites(entry));
                diverged.then_some(Suspension::Diverged)
            }
            _ => None,
        };
        if let Some(reason) = reason {
            self.suspend(reason, message.term)?;
            return Ok(None);
        }
        Ok(Some(message))
    }

    /// Replaces the whole log with a snapshot of `state`; see [`super::Input::Reset`].
    pub(super) fn reset(&mut self, state: State, out: &mut Vec<Output>) -> Result<(), DriverError> {
        let term = self.raw.raft.term;
        let ours = generation::of(term);
        let theirs = generation::of(state.applied_term);
        if theirs < ours || (theirs == ours && self.status().suspended.is_none()) {
            return Ok(());
        }
        self.config.versions.check(state.version)?;
        let index = state.applied;
        let mut contents = LogContents::starting_at(&state)
            .map_err(|source| DriverError::Unreadable { index, source })?;
        // This member may already have voted in that term.
        let term = term.max(state.applied_term);
        let vote = self.config.node.0;
        let hard_state = HardState { term, vote, ..contents.hard_state };
        contents.hard_state = hard_state;
        self.log.rewrite(&contents).map_err(DriverError::Log)?;
        let memory = super::MemoryLog::new(contents, state.membership.clone())
            .map_err(DriverError::BrokenLog)?;
        self.restart(open::raw_node(&self.config, memory, index)?, hard_state);
        self.replace_state(state, out);
        self.applied_store.flush();
        Ok(())
    }
}

//! Handles raft-rs' `Ready`: first persist, then send, then apply.

use super::{
    ChangeError, Driver, DriverError, Output, Pending, ProposeError, memory::MemoryLog, message,
};
use crate::codec;
use crate::command::Command;
use crate::outcome::Outcome;
use crate::state::{Membership, State};
use crate::storage::{AppliedStore, HardState, LogBatch, LogSnapshot, LogStore};
use raft::prelude::{Entry, EntryType, Message, Snapshot};
use std::collections::BTreeSet;
use std::sync::Arc;
use types::NodeId;
use types::plant::{Bug, planted};

/// The cost of a snapshot up to this size is mostly that of its syncs.
const SMALL_SNAPSHOT_BYTES: usize = 1 << 20;

impl<L: LogStore, A: AppliedStore> Driver<L, A> {
    /// Processes all inputs so far. Entries and hard state are durable before any message or answer
    /// that depends on them is appended to `out`.
    ///
    /// # Errors
    /// After a [`DriverError`], the caller must stop using the driver and must discard the outputs
    /// of this call.
    pub fn flush(&mut self, out: &mut Vec<Output>) -> Result<(), DriverError> {
        if self.halted.is_none() {
            self.or_halt(|driver| driver.advance(out))?;
        }
        if self.halted.is_some() {
            self.drop_superseded(out);
            self.start_reads(out);
        }
        Ok(())
    }

    fn advance(&mut self, out: &mut Vec<Output>) -> Result<(), DriverError> {
        self.submit_batch(out);
        self.drop_superseded(out);
        self.start_reads(out);
        let mut erase = false;
        while self.raw.has_ready() {
            let mut ready = self.raw.ready();
            let hard_state = ready.hs().map(|hs| HardState {
                term: hs.term,
                vote: hs.vote,
                commit: hs.commit,
                suspended: self.suspension(),
            });
            if let Some(hard_state) = hard_state {
                self.raw.mut_store().set_hard_state(hard_state);
            }
            let snapshot = ready.snapshot().clone();
            if snapshot.is_empty() {
                self.persist(ready.take_entries(), ready.must_sync())?;
            } else {
                let entries = ready.take_entries();
                self.install(snapshot, entries, out)?;
            }
            send(ready.take_messages(), out);
            send(ready.take_persisted_messages(), out);
            for read in ready.take_read_states() {
                let number = self.number(&read.request_ctx);
                for ticket in number.and_then(|n| self.reads.remove(&n)).unwrap_or_default() {
                    out.push(Output::Read { ticket, result: Ok(read.index) });
                }
            }
            erase |= self.apply(ready.take_committed_entries(), out)?;

            let mut light = self.raw.advance(ready);
            if let Some(commit) = light.commit_index() {
                // The commit index needs no sync of its own; it is written with the next one.
                let hard_state = HardState { commit, ..self.raw.store().hard_state() };
                self.raw.mut_store().set_hard_state(hard_state);
            }
            send(light.take_messages(), out);
            erase |= self.apply(light.take_committed_entries(), out)?;
            self.raw.advance_apply();
        }
        self.drop_superseded(out);
        self.start_reads(out);
        self.compact(erase)
    }

    fn persist(&mut self, entries: Vec<Entry>, must_sync: bool) -> Result<(), DriverError> {
        if (!must_sync || planted(Bug::ForgetVote)) && entries.is_empty() {
            return Ok(());
        }
        let hard_state = self.raw.store().hard_state();
        let batch = LogBatch {
            hard_state: (hard_state != self.durable).then_some(hard_state),
            entries: entries.iter().map(message::encode_entry).collect(),
        };
        self.log.persist(&batch).map_err(DriverError::Log)?;
        self.durable = hard_state;
        self.raw.mut_store().append(entries);
        Ok(())
    }

    /// Replaces the log and the state with a snapshot from the leader.
    fn install(
        &mut self,
        snapshot: Snapshot,
        entries: Vec<Entry>,
        out: &mut Vec<Output>,
    ) -> Result<(), DriverError> {
        let metadata = snapshot.get_metadata();
        let index = metadata.index;
        let term = metadata.term;
        let state = State::decode(&snapshot.data)
            .map_err(|source| DriverError::Unreadable { index, source })?;
        let membership = message::membership(metadata.get_conf_state());
        if state.applied != index || state.membership != membership {
            return Err(DriverError::BrokenLog("a received snapshot does not match its index"));
        }
        let log = self.raw.mut_store();
        log.install(LogSnapshot { index, term, membership, state: snapshot.data });
        log.append(entries);
        self.rewrite()?;
        self.replace_state(state, out);
        Ok(())
    }

    pub(super) fn replace_state(&mut self, state: State, out: &mut Vec<Output>) {
        self.applied_store.replace(&state);
        let seen = self.state.last_event;
        out.extend(state.events_after(seen).cloned().map(Output::Event));
        self.state = Arc::new(state);
    }

    fn rewrite(&mut self) -> Result<(), DriverError> {
        let contents = self.raw.store().contents();
        self.log.rewrite(&contents).map_err(DriverError::Log)?;
        self.durable = contents.hard_state;
        Ok(())
    }

    /// Applies committed entries. Returns whether they must be erased from the log, because they contain
    /// an obsolete wrapped key or belong to a former cluster version.
    fn apply(&mut self, entries: Vec<Entry>, out: &mut Vec<Output>) -> Result<bool, DriverError> {
        let mut erase = false;
        for entry in entries {
            let index = entry.index;
            let term = entry.term;
            let unreadable = |source| DriverError::Unreadable { index, source };
            match entry.get_entry_type() {
                EntryType::EntryNormal if entry.data.is_empty() => {
                    Arc::make_mut(&mut self.state).apply_empty(index, term, None);
                    self.applied_store.write(&self.state, &BTreeSet::new());
                    // Raft turns a second concurrent membership change into an empty entry.
                    if let Some(pending) = self.take_pending(&entry) {
                        let result = Err(ChangeError::InProgress);
                        out.push(Output::Changed { ticket: pending.ticket, result });
                    }
                }
                EntryType::EntryNormal => {
                    let (state, command, applied) = self.state_after(index, term, &entry.data)?;
                    self.config.versions.check(state.version)?;
                    erase |= match &command {
                        Command::FinalizeUpgrade { .. } => applied.outcome.is_ok(),
                        Command::SetKey { key, .. } => {
                            key.generation > 1 || applied.outcome.is_err()
                        }
                        _ => state.keys.len() < self.state.keys.len(),
                    };
                    self.state = Arc::new(state);
                    self.applied_store.write(&self.state, &applied.changed);
                    out.extend(applied.events.into_iter().map(Output::Event));
                    answer(self.take_pending(&entry), index, applied.outcome, out);
                }
                EntryType::EntryConfChange => {
                    let change = message::decode_conf_change(&entry.data)
                        .ok_or_else(|| codec::CodecError::Malformed("membership change".into()))
                        .map_err(unreadable)?;
                    let conf = self.raw.apply_conf_change(&change).map_err(DriverError::Raft)?;
                    let membership = message::membership(&conf);
                    self.raw.mut_store().set_membership(membership.clone());
                    self.step_down_without(&membership);
                    Arc::make_mut(&mut self.state).apply_empty(index, term, Some(membership));
                    self.applied_store.write(&self.state, &BTreeSet::new());
                    if let Some(pending) = self.take_pending(&entry) {
                        out.push(Output::Changed { ticket: pending.ticket, result: Ok(index) });
                    }
                }
                EntryType::EntryConfChangeV2 => {
                    let source = codec::CodecError::Malformed("joint membership change".into());
                    return Err(unreadable(source));
                }
            }
        }
        Ok(erase)
    }

    /// The proposal that `entry` answers. Until its entry is applied it stays pending, so that a halt
    /// answers it.
    fn take_pending(&mut self, entry: &Entry) -> Option<Pending> {
        self.pending.remove(&self.number(&entry.context)?)
    }

    /// Steps down if this node is no longer a voter. A new leader can commit its own removal if an
    /// earlier leader proposed it. raft-rs leaves such a node as leader, where it prevents
    /// elections but accepts no proposals.
    fn step_down_without(&mut self, membership: &Membership) {
        if self.leads() && !membership.voters.contains(&self.config.node) {
            let term = self.raw.raft.term;
            self.raw.raft.become_follower(term, raft::INVALID_ID);
            // Only a leader may have queued messages that do not wait for persistence.
            self.raw.raft.msgs.clear();
        }
    }

    /// Fails the proposals from a leadership that has ended. A later leader may or may not commit
    /// them.
    fn drop_superseded(&mut self, out: &mut Vec<Output>) {
        if self.pending.is_empty() {
            return;
        }
        let leads = self.leads();
        let term = self.raw.raft.term;
        self.pending.retain(|_, pending| {
            let current = leads && pending.term == term;
            if !current {
                let ticket = pending.ticket;
                out.push(if pending.change {
                    let result = Err(ChangeError::Propose(ProposeError::Dropped));
                    Output::Changed { ticket, result }
                } else {
                    Output::Proposed { ticket, result: Err(ProposeError::Dropped) }
                });
            }
            current
        });
    }

    /// Replaces old entries with a snapshot once there are enough of them. With `erase`, it does so
    /// now and keeps no applied entry.
    fn compact(&mut self, erase: bool) -> Result<(), DriverError> {
        let log: &MemoryLog = self.raw.store();
        let entries = self.state.applied.saturating_sub(log.snapshot_index());
        let long =
            entries >= self.config.snapshot_entries || log.bytes() >= self.config.snapshot_bytes;
        // A snapshot costs as much as the state is large, so that cost is spread over as much log.
        let amortised = log.bytes() + SMALL_SNAPSHOT_BYTES >= log.snapshot_bytes();
        let due = log.take_snapshot_request() || erase || (long && amortised);
        if !due || entries == 0 {
            return Ok(());
        }
        let state = &self.state;
        let index = state.applied;
        let snapshot = LogSnapshot {
            index,
            term: state.applied_term,
            membership: state.membership.clone(),
            state: codec::encode(&**state)
                .map_err(|source| DriverError::Unreadable { index, source })?,
        };
        // Flush the applied state first, so that a later loss of the log is detected.
        self.applied_store.flush();
        self.raw.mut_store().compact(snapshot, if erase { 0 } else { self.config.keep_entries });
        self.rewrite()
    }
}

fn answer(pending: Option<Pending>, index: u64, outcome: Outcome, out: &mut Vec<Output>) {
    if let Some(pending) = pending {
        out.push(Output::Proposed { ticket: pending.ticket, result: Ok((index, outcome)) });
    }
}

fn send(messages: Vec<Message>, out: &mut Vec<Output>) {
    out.extend(messages.iter().map(|message| Output::Send {
        to: NodeId(message.to),
        message: message::encode_message(message),
    }));
}

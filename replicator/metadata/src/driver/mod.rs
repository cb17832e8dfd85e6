//! One Raft member: a state machine around raft-rs that persists through [`LogStore`] and
//! [`AppliedStore`].
//!
//! The caller passes any number of inputs to [`Driver::step`], then calls [`Driver::flush`]. That
//! makes their effects durable with a single sync, and only then returns messages and answers.

mod api;
mod flush;
mod halt;
mod logger;
mod membership;
mod memory;
mod message;
mod open;
mod suspension;

pub use api::{
    Change, ChangeError, Input, MAX_VOTERS, Output, Predecessor, ProposeError, RaftStatus, Role,
};
pub use message::sender_of;

use crate::codec::{self, CodecError};
use crate::outcome::Refused;
use crate::state::State;
use crate::storage::{AppliedStore, HardState, LogStore, StoreError, Suspension};
use crate::version::{UnsupportedVersion, Versions};
use core::mem;
use core::time::Duration;
use memory::MemoryLog;
use raft::prelude::{Entry, Message, MessageType};
use raft::{RawNode, SnapshotStatus, StateRole};
use std::collections::BTreeMap;
use std::sync::Arc;
use thiserror::Error;
use types::plant::{Bug, planted};
use types::{EngineInstance, NodeId, Panic};

/// The interval of ticks at the default failure timeout.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// The minimum number of ticks without a leader before a node starts an election. The actual
/// timeout is 10 to 19 ticks.
const ELECTION_TICKS: usize = 10;
/// Ticks between a leader's heartbeats.
const HEARTBEAT_TICKS: usize = 2;
/// Bytes of entries in one message, unless a single entry is larger.
const MESSAGE_BYTES: u64 = 1 << 20;
/// The maximum number of append messages in flight to one follower.
const MESSAGES_IN_FLIGHT: usize = 64;
/// Bytes of uncommitted entries on a leader; beyond that proposals are refused as busy.
const UNCOMMITTED_BYTES: u64 = 8 << 20;
/// An unacknowledged snapshot is sent again after this long.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(5);
/// How many entries a learner may be behind and still be promoted.
const MAX_LEARNER_LAG: u64 = 16;

/// The configuration of one Raft member.
#[derive(Clone, Copy, Debug)]
pub struct DriverConfig {
    /// This node's id, which must not be 0.
    pub node: NodeId,
    /// Identifies this run of the member, to distinguish its proposals from those of an earlier
    /// run.
    pub instance: EngineInstance,
    /// Take a snapshot after this many entries. A large state waits longer, here and below.
    pub snapshot_entries: u64,
    /// Take a snapshot after this many bytes of encoded entries.
    pub snapshot_bytes: usize,
    /// How many entries to keep before a snapshot, for followers that lag slightly.
    pub keep_entries: u64,
    /// A fixed election timeout of 10 to 19 ticks, which replaces raft-rs' thread-local randomness
    /// in tests and simulation.
    pub election_ticks: Option<usize>,
    /// The member stops rather than use a state of any other version.
    pub versions: Versions,
    /// Whether a panic or an unreadable entry only halts the member. Simulations let them through.
    pub contain_bugs: bool,
}

impl DriverConfig {
    /// The production defaults.
    #[must_use]
    pub const fn new(node: NodeId, instance: EngineInstance) -> Self {
        Self {
            node,
            instance,
            snapshot_entries: 4096,
            snapshot_bytes: 4 << 20,
            keep_entries: 512,
            election_ticks: None,
            versions: Versions::SUPPORTED,
            contain_bugs: true,
        }
    }
}

/// Why a member cannot start or continue. A running member returns only `Log` and `Version`, which
/// are fatal, and halts after the others ([`RaftStatus::halted`]).
#[derive(Debug, Error)]
pub enum DriverError {
    #[error("the Raft log is inconsistent: {0}")]
    BrokenLog(&'static str),
    /// This build cannot decode a snapshot or a committed command. Skipping it would make this node
    /// diverge from the others.
    #[error("entry or snapshot {index} cannot be read")]
    Unreadable {
        index: u64,
        #[source]
        source: CodecError,
    },
    #[error("entry {index} cannot be applied")]
    Unappliable {
        index: u64,
        #[source]
        source: Panic,
    },
    /// raft-rs panics when its invariants are violated.
    #[error(transparent)]
    Panicked(#[from] Panic),
    #[error(transparent)]
    Version(#[from] UnsupportedVersion),
    /// raft-rs rejected its configuration or an input.
    #[error("Raft failed")]
    Raft(#[source] raft::Error),
    #[error("the Raft log could not be written")]
    Log(#[source] StoreError),
}

struct Pending {
    ticket: u64,
    term: u64,
    change: bool,
}

/// One member of the metadata group.
pub struct Driver<L, A> {
    config: DriverConfig,
    /// The wall-clock time that is attached to proposals.
    unix_ms: u64,
    raw: RawNode<MemoryLog>,
    log: L,
    applied_store: A,
    state: Arc<State>,
    /// The last hard state that was written durably.
    durable: HardState,
    /// The last index of the log that this run started with, or got with an [`Input::Reset`].
    opened_at: u64,
    /// Why this member has halted, until an [`Input::Reset`].
    halted: Option<String>,
    /// Proposals by their number.
    pending: BTreeMap<u64, Pending>,
    last_number: u64,
    /// Proposals that raft-rs has yet to see. It sends one message to each member for each batch.
    batch: Vec<Entry>,
    /// Reads that wait until this leader has committed an entry of its term.
    reads_waiting: Vec<u64>,
    /// Reads in progress by their number, and the term in which they were started.
    reads: BTreeMap<u64, Vec<u64>>,
    reads_term: u64,
    /// For each follower that was sent a snapshot, the time since then.
    snapshots_sent: BTreeMap<u64, Duration>,
    /// The last other node that led. Its silence is counted in ticks, so a stall of this node does not add
    /// to it.
    last_leader: Option<Predecessor>,
}

impl<L: LogStore, A: AppliedStore> Driver<L, A> {
    /// Handles one input. Answers that depend on nothing durable are appended to `out` immediately.
    ///
    /// # Errors
    /// After a [`DriverError`], the caller must stop using the driver.
    pub fn step(&mut self, input: Input, out: &mut Vec<Output>) -> Result<(), DriverError> {
        self.or_halt(|driver| driver.handle(input, out))
    }

    fn handle(&mut self, input: Input, out: &mut Vec<Output>) -> Result<(), DriverError> {
        if !matches!(input, Input::Propose { .. } | Input::Message(_) | Input::ReadIndex { .. }) {
            self.submit_batch(out);
        }
        match input {
            Input::Tick | Input::Campaign | Input::Message(_) if self.halted.is_some() => {}
            Input::Tick | Input::Campaign if self.suspension().is_some() => {}
            Input::Tick => {
                self.count_leaders_silence();
                self.raw.tick();
                self.retry_timed_out_snapshots();
            }
            Input::Message(bytes) => self.receive(&bytes)?,
            Input::ExpectIndex(applied) => self.expect_index(applied)?,
            Input::ExpectHistory(position) => self.expect_history(&position)?,
            Input::ObserveTerm(term) => self.observe_term(term)?,
            Input::Reset(state) => self.reset(*state, out)?,
            Input::Propose { ticket, command }
                if self.leads() && command.since() > self.state.version =>
            {
                let refused =
                    Refused::NotFinalized { needed: command.since(), current: self.state.version };
                out.push(Output::Proposed {
                    ticket,
                    result: Ok((self.state.applied, Err(refused))),
                });
            }
            Input::Propose { ticket, command } => {
                if let Some(result) = self.propose(ticket, &command).transpose() {
                    let result = result.map(|refused| (self.state.applied, Err(refused)));
                    out.push(Output::Proposed { ticket, result });
                }
            }
            Input::ReadIndex { ticket } => {
                if self.leads() {
                    self.reads_waiting.push(ticket);
                } else {
                    let result = Err(self.not_leader());
                    out.push(Output::Read { ticket, result });
                }
            }
            Input::ChangeMembership { ticket, change } => {
                if let Some(result) = self.change_membership(ticket, change).transpose() {
                    out.push(Output::Changed { ticket, result });
                }
            }
            Input::TransferLeadership(to) => {
                if self.leads() && to != self.config.node {
                    self.raw.transfer_leader(to.0);
                }
            }
            Input::Unreachable(node) => self.raw.report_unreachable(node.0),
            Input::Campaign => self.raw.campaign().map_err(DriverError::Raft)?,
        }
        if let Some(ticks) = self.config.election_ticks {
            self.raw.raft.set_randomized_election_timeout(ticks);
        }
        Ok(())
    }

    /// The time until the next [`Input::Tick`] is due. An election starts after 10 to 19 of them.
    #[must_use]
    pub fn tick_interval(&self) -> Duration {
        self.state.pace().scale(TICK_INTERVAL)
    }

    /// Replaces [`DriverConfig::election_ticks`] from the next step on.
    pub fn set_election_ticks(&mut self, ticks: usize) {
        self.config.election_ticks = Some(ticks);
    }

    /// Sets the time, in Unix milliseconds, that is recorded with later proposals. It only dates
    /// events, identically on all nodes.
    pub fn set_time(&mut self, unix_ms: u64) {
        self.unix_ms = unix_ms;
    }

    /// The state as of the last applied entry.
    #[must_use]
    pub fn state(&self) -> &Arc<State> {
        &self.state
    }

    /// This node's view of Raft.
    #[must_use]
    pub fn status(&self) -> RaftStatus {
        let raft = &self.raw.raft;
        let leader = raft.leader_id;
        let role = match raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
            StateRole::Follower if self.state.membership.learners.contains(&self.config.node) => {
                Role::Learner
            }
            StateRole::Follower => Role::Follower,
        };
        RaftStatus {
            node: self.config.node,
            leader: (leader != 0).then_some(NodeId(leader)),
            term: raft.term,
            last_index: raft.raft_log.last_index(),
            commit: raft.raft_log.committed,
            applied: self.state.applied,
            role,
            membership: self.state.membership.clone(),
            suspended: self.suspension().or(self.halted.as_ref().map(|_| Suspension::Halted)),
            halted: self.halted.clone(),
            predecessor: self.last_leader.filter(|_| self.leads()),
        }
    }

    /// The log store.
    pub fn log_store(&self) -> &L {
        &self.log
    }

    /// Consumes the driver and returns its stores.
    pub fn into_stores(self) -> (L, A) {
        (self.log, self.applied_store)
    }

    fn leads(&self) -> bool {
        self.raw.raft.state == StateRole::Leader
    }

    fn not_leader(&self) -> ProposeError {
        let leader = self.raw.raft.leader_id;
        let known = leader != 0 && leader != self.config.node.0;
        ProposeError::NotLeader { leader: known.then_some(NodeId(leader)) }
    }

    fn receive(&mut self, bytes: &[u8]) -> Result<(), DriverError> {
        let Some(message) = message::decode_message(bytes) else {
            tracing::warn!(bytes = bytes.len(), "dropped an undecodable Raft message");
            return Ok(());
        };
        if message.to != self.config.node.0 {
            tracing::warn!(
                to = message.to,
                from = message.from,
                "dropped a Raft message addressed to another node"
            );
            return Ok(());
        }
        // A snapshot that this build cannot decode must not replace the log.
        if let Some(snapshot) = message.snapshot.as_ref().filter(|snapshot| !snapshot.is_empty()) {
            self.config.versions.check_encoded(&snapshot.data)?;
            if let Err(error) = State::decode(&snapshot.data) {
                tracing::error!(from = message.from, %error, "dropped an undecodable Raft snapshot");
                return Ok(());
            }
        }
        let from = message.from;
        if let Some(message) = self.screen(message)?
            && let Err(error) = self.raw.step(message)
        {
            // For example, the peer is unknown. Raft's state is unchanged.
            tracing::debug!(from, %error, "Raft rejected a message");
        }
        let node = NodeId(from);
        if self.raw.raft.leader_id == from || self.last_leader.is_some_and(|last| last.node == node)
        {
            self.last_leader = Some(Predecessor { node, silence: Duration::ZERO });
        }
        Ok(())
    }

    /// The count stops while this node leads, so that its status does not change with every tick.
    fn count_leaders_silence(&mut self) {
        let tick = self.tick_interval();
        if !self.leads()
            && let Some(last) = &mut self.last_leader
        {
            last.silence += tick;
        }
    }

    /// Continues with a new instance of raft-rs, whose hard state is `durable`.
    fn restart(&mut self, raw: RawNode<MemoryLog>, durable: HardState) {
        self.raw = raw;
        self.durable = durable;
        if durable.suspended.is_none() {
            self.opened_at = self.raw.raft.raft_log.last_index();
            self.halted = None;
        }
    }

    /// Continues with a new instance of raft-rs, which gets no input until a reset.
    fn restart_halted(&mut self, raw: RawNode<MemoryLog>, reason: String) {
        self.raw = raw;
        self.halted = Some(reason);
    }

    /// Builds the context that is stored with an entry, so that its outcome can be matched to the
    /// proposal.
    fn context(&self, number: u64) -> Vec<u8> {
        let mut context = self.config.instance.as_bytes().to_vec();
        context.extend_from_slice(&number.to_le_bytes());
        context
    }

    /// Extracts the number from a context that [`Self::context`] built during this run.
    fn number(&self, context: &[u8]) -> Option<u64> {
        let rest = context.strip_prefix(self.config.instance.as_bytes().as_slice())?;
        rest.try_into().ok().map(u64::from_le_bytes)
    }

    fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Adds `command` to the batch, or returns why it is refused without an entry.
    fn propose(
        &mut self,
        ticket: u64,
        command: &crate::Command,
    ) -> Result<Option<Refused>, ProposeError> {
        if !self.leads() {
            return Err(self.not_leader());
        }
        // No proposals are accepted during a leadership transfer.
        if self.raw.raft.lead_transferee.is_some() {
            return Err(ProposeError::NotLeader { leader: None });
        }
        // Every command can be encoded today. One that cannot is not proposed.
        let Ok(data) = codec::encode(&(self.unix_ms, command)) else {
            return Err(ProposeError::Busy);
        };
        if let Err(refused) = self.dry_run(&data) {
            return Ok(Some(refused));
        }
        let number = self.next_number();
        let context = self.context(number);
        let term = self.raw.raft.term;
        self.batch.push(Entry { term, data, context, ..Entry::default() });
        self.pending.insert(number, Pending { ticket, term, change: false });
        Ok(None)
    }

    /// Appends the collected proposals to the log, unless the leadership that accepted them has ended.
    fn submit_batch(&mut self, out: &mut Vec<Output>) {
        let mut entries = mem::take(&mut self.batch);
        entries.retain(|entry| self.leads() && entry.term == self.raw.raft.term);
        if entries.is_empty() {
            return;
        }
        let numbers =
            Vec::from_iter(entries.iter().filter_map(|entry| self.number(&entry.context)));
        let mut message = Message { from: self.config.node.0, entries, ..Message::default() };
        message.set_msg_type(MessageType::MsgPropose);
        if self.raw.raft.step(message).is_err() {
            for Pending { ticket, .. } in
                numbers.iter().filter_map(|number| self.pending.remove(number))
            {
                out.push(Output::Proposed { ticket, result: Err(ProposeError::Busy) });
            }
        }
    }

    /// Requests one read index for all waiting reads, as soon as this leader may serve reads.
    fn start_reads(&mut self, out: &mut Vec<Output>) {
        if !self.leads() {
            let error = self.not_leader();
            let waiting = mem::take(&mut self.reads_waiting);
            let started = mem::take(&mut self.reads).into_values().flatten();
            for ticket in waiting.into_iter().chain(started) {
                out.push(Output::Read { ticket, result: Err(error) });
            }
            return;
        }
        let term = self.raw.raft.term;
        if self.reads_term != term {
            // Raft has dropped the reads from the earlier term.
            self.reads_waiting.extend(mem::take(&mut self.reads).into_values().flatten());
            self.reads_term = term;
        }
        // A leader knows the commit index only after committing an entry of its own term.
        let known = self.raw.raft.commit_to_current_term();
        if planted(Bug::StaleReadIndex) {
            let index = self.raw.raft.raft_log.committed;
            let answer = |ticket| Output::Read { ticket, result: Ok(index) };
            out.extend(mem::take(&mut self.reads_waiting).into_iter().map(answer));
        }
        if self.reads_waiting.is_empty() || !known {
            return;
        }
        let number = self.next_number();
        self.reads.insert(number, mem::take(&mut self.reads_waiting));
        let context = self.context(number);
        self.raw.read_index(context);
    }

    /// raft-rs sends nothing else to a follower while a snapshot is in flight. The transport may
    /// have dropped the snapshot, so after a timeout it is reported as failed and sent again.
    fn retry_timed_out_snapshots(&mut self) {
        let waiting: Vec<u64> = if self.leads() {
            let prs = self.raw.raft.prs().iter();
            let mut ids: Vec<u64> = prs
                .filter(|(_, progress)| progress.state == raft::ProgressState::Snapshot)
                .map(|(id, _)| *id)
                .collect();
            ids.sort_unstable();
            ids
        } else {
            Vec::new()
        };
        self.snapshots_sent.retain(|id, _| waiting.contains(id));
        let tick = self.tick_interval();
        for id in waiting {
            let waited = self.snapshots_sent.entry(id).or_default();
            *waited += tick;
            if *waited >= SNAPSHOT_TIMEOUT {
                *waited = Duration::ZERO;
                self.raw.report_snapshot(id, SnapshotStatus::Failure);
            }
        }
    }
}

#[cfg(test)]
mod tests;

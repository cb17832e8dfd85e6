//! Starts a Raft member from its stored log and applied state.

use super::memory::MemoryLog;
use super::{
    Driver, DriverConfig, DriverError, ELECTION_TICKS, HEARTBEAT_TICKS, MESSAGE_BYTES,
    MESSAGES_IN_FLIGHT, UNCOMMITTED_BYTES, logger,
};
use crate::codec::{self, CodecError};
use crate::state::{Membership, State};
use crate::storage::{AppliedStore, HardState, LogContents, LogSnapshot, LogStore, Suspension};
use raft::{Config, RawNode, ReadOnlyOption};
use std::collections::BTreeMap;
use std::sync::Arc;
use types::NodeId;

impl LogContents {
    /// The initial log of a new cluster's voters: a snapshot at index 1 that contains only the
    /// membership, identical on all of them. Nodes that join later start with an empty log and
    /// receive the membership in a snapshot.
    ///
    /// # Errors
    /// [`CodecError`] if the state cannot be encoded.
    pub fn bootstrap(voters: &[NodeId]) -> Result<Self, CodecError> {
        let membership =
            Membership { voters: voters.iter().copied().collect(), learners: Default::default() };
        Self::starting_at(&State { applied: 1, applied_term: 1, membership, ..State::default() })
    }

    /// The empty log of a member whose real one is missing or damaged.
    #[must_use]
    pub fn lost() -> Self {
        let hard_state = HardState { suspended: Some(Suspension::LogLost), ..HardState::default() };
        Self { hard_state, ..Self::default() }
    }

    /// A log that consists of a snapshot of `state`.
    pub(super) fn starting_at(state: &State) -> Result<Self, CodecError> {
        let index = state.applied;
        let term = state.applied_term;
        let membership = state.membership.clone();
        Ok(Self {
            hard_state: HardState { term, commit: index, ..HardState::default() },
            snapshot: LogSnapshot { index, term, membership, state: codec::encode(state)? },
            entries: Vec::new(),
        })
    }
}

/// Decodes the state in the log's snapshot.
fn snapshot_state(snapshot: &LogSnapshot) -> Result<State, DriverError> {
    if snapshot.index == 0 {
        return Ok(State::default());
    }
    let state = State::decode(&snapshot.state)
        .map_err(|source| DriverError::Unreadable { index: snapshot.index, source })?;
    if state.applied != snapshot.index || state.membership != snapshot.membership {
        return Err(DriverError::BrokenLog("its snapshot has the wrong index or membership"));
    }
    Ok(state)
}

impl<L: LogStore, A: AppliedStore> Driver<L, A> {
    /// Starts from the log's `contents` and, if available, the cached applied state. A cached state
    /// that does not match the log is replaced through [`AppliedStore::replace`].
    ///
    /// # Errors
    /// [`DriverError`] if the log is inconsistent. If it has merely lost entries that were applied,
    /// the member starts suspended.
    pub fn open(
        config: DriverConfig,
        contents: LogContents,
        applied: Option<State>,
        log: L,
        mut applied_store: A,
    ) -> Result<Self, DriverError> {
        config.versions.check_encoded(&contents.snapshot.state)?;
        let mut state = snapshot_state(&contents.snapshot)?;
        let snapshot_index = contents.snapshot.index;
        let mut memory =
            MemoryLog::new(contents, Membership::default()).map_err(DriverError::BrokenLog)?;
        let (last, last_term) = memory.last();
        let cached = applied.as_ref().map_or(0, |applied| applied.applied);
        // The cache stores no keys, so with encrypted volumes the state is always rebuilt from the
        // log.
        match applied.filter(|applied| applied.keys.is_empty()) {
            Some(applied)
                if applied.applied >= snapshot_index
                    && memory.term_at(applied.applied) == Some(applied.applied_term) =>
            {
                config.versions.check(applied.version)?;
                state = applied;
            }
            stale => {
                if let Some(stale) = stale {
                    let index = stale.applied;
                    tracing::warn!(index, snapshot_index, "applied state does not match the log");
                }
                applied_store.replace(&state);
            }
        }
        let durable = memory.hard_state();
        if durable.commit > last || durable.term < last_term {
            return Err(DriverError::BrokenLog("its hard state does not match its entries"));
        }
        // An applied entry is committed, even if the last stored hard state is older.
        let commit = durable.commit.max(state.applied);
        memory.set_hard_state(HardState { commit, ..durable });
        memory.set_membership(state.membership.clone());

        let raw = raw_node(&config, memory, state.applied)?;
        let mut driver = Self {
            config,
            unix_ms: 0,
            raw,
            log,
            applied_store,
            state: Arc::new(state),
            durable,
            halted: None,
            pending: BTreeMap::new(),
            last_number: 0,
            batch: Vec::new(),
            reads_waiting: Vec::new(),
            reads: BTreeMap::new(),
            reads_term: 0,
            snapshots_sent: BTreeMap::new(),
            last_leader: None,
            opened_at: last,
        };
        driver.expect_index(cached)?;
        Ok(driver)
    }
}

/// Starts raft-rs as a follower on `memory`.
pub(super) fn raw_node(
    config: &DriverConfig,
    memory: MemoryLog,
    applied: u64,
) -> Result<RawNode<MemoryLog>, DriverError> {
    let raft_config = Config {
        id: config.node.0,
        election_tick: ELECTION_TICKS,
        heartbeat_tick: HEARTBEAT_TICKS,
        applied,
        max_size_per_msg: MESSAGE_BYTES,
        max_inflight_msgs: MESSAGES_IN_FLIGHT,
        max_uncommitted_size: UNCOMMITTED_BYTES,
        max_committed_size_per_ready: MESSAGE_BYTES,
        check_quorum: true,
        pre_vote: true,
        read_only_option: ReadOnlyOption::Safe,
        ..Config::default()
    };
    raft_config.validate().map_err(DriverError::Raft)?;
    let mut raw =
        RawNode::new(&raft_config, memory, &logger::logger()).map_err(DriverError::Raft)?;
    if let Some(ticks) = config.election_ticks {
        raw.raft.set_randomized_election_timeout(ticks);
    }
    Ok(raw)
}

//! Checks Raft's safety properties.
//!
//! Checked:
//! - Each term has at most one leader.
//! - A member sends no message in a term before that term, and with it the vote, is durable.
//! - All nodes apply the same entry at each index, and reach the same digest.
//! - The applied index of a process never decreases.
//! - An acknowledged command is at its index, above every command acknowledged before it was
//!   proposed.
//! - A read index is not below any command acknowledged before it was requested.
//! - A change of the ISR is refused once its epoch is over.
//! - At the end of the run, states with the same applied index are equal in all fields.
//!
//! A forced recovery starts a new history, so acknowledgements count only within a generation.
//!
//! Not checked: corruption of the log file (the WAL's own tests cover that), and that each event is
//! emitted once.

use crate::meta::{Logged, RaftDisk};
use metadata::{LogContents, RaftStatus, Role, State, generation};
use std::collections::BTreeMap;

/// The state of the Raft checker.
#[derive(Debug, Default)]
pub struct Metadata {
    leaders: BTreeMap<u64, usize>,
    entries: BTreeMap<u64, Logged>,
    states: BTreeMap<u64, (u64, u64)>,
    /// The applied entries, from the first until one is missed.
    pub log: LogContents,
    /// Whether a leader has proposed to raise the cluster version.
    pub finalized: bool,
    /// The highest index that was acknowledged to any caller, by generation.
    acknowledged: BTreeMap<u64, u64>,
}

impl Metadata {
    pub fn finalizing(&mut self) {
        self.finalized = true;
    }

    /// Forgets the history, because all logs have lost a part of it.
    pub(super) fn roll_back(&mut self) {
        self.leaders.clear();
        self.entries.clear();
        self.states.clear();
        self.acknowledged.clear();
    }

    /// The highest acknowledged index in the generation of `log`.
    #[must_use]
    pub fn acknowledged(&self, log: &RaftDisk) -> u64 {
        self.acknowledged.get(&generation::of(log.term())).copied().unwrap_or(0)
    }

    /// Checks node `n` after a flush of its Raft driver, and returns any violation. `before` is its
    /// previous applied index, and `sends` says whether it is about to send messages.
    pub fn flushed(
        &mut self,
        n: usize,
        status: &RaftStatus,
        sends: bool,
        before: u64,
        state: &State,
        log: &RaftDisk,
    ) -> Option<String> {
        if sends && log.term() < status.term {
            let node = n + 1;
            let term = status.term;
            let durable = log.term();
            return Some(format!(
                "metadata: node {node} sends messages in term {term}, but only term {durable} is durable"
            ));
        }
        if status.role == Role::Leader {
            let leader = *self.leaders.entry(status.term).or_insert(n);
            if leader != n {
                let a = leader + 1;
                let b = n + 1;
                let term = status.term;
                return Some(format!("metadata: nodes {a} and {b} both lead term {term}"));
            }
        }
        if state.applied < before {
            return Some(format!(
                "metadata: the applied index of node {} went back from {before} to {}",
                n + 1,
                state.applied
            ));
        }
        let oldest = log.last_index().saturating_sub(log.len() as u64);
        for index in before.max(oldest) + 1..=state.applied {
            // Not there if it came with a snapshot.
            let Some(entry) = log.entry(index) else { continue };
            let known = *self.entries.entry(index).or_insert(entry);
            if known != entry {
                return Some(format!(
                    "metadata: node {} applied a different entry at {index}: {entry:?}, not {known:?}",
                    n + 1
                ));
            }
        }
        if state.applied > before {
            log.copy_to(&mut self.log, state.applied);
            let digest = (state.digest(), state.last_event);
            let known = *self.states.entry(state.applied).or_insert(digest);
            if known != digest {
                return Some(format!(
                    "metadata: node {} has a different state at index {}",
                    n + 1,
                    state.applied
                ));
            }
        }
        None
    }

    /// Checks a command, encoded as `bytes`, that the node with `log` acknowledged at `index`, and
    /// returns any violation. `floor` was the highest acknowledged index when the command was
    /// proposed.
    pub fn command_done(
        &mut self,
        index: u64,
        floor: u64,
        bytes: &[u8],
        log: &RaftDisk,
    ) -> Option<String> {
        let highest = self.acknowledged.entry(generation::of(index)).or_default();
        *highest = index.max(*highest);
        if index <= floor {
            return Some(format!(
                "metadata: a command was committed at {index}, but {floor} was acknowledged before it was proposed"
            ));
        }
        if !log.holds(index, bytes) {
            return Some(format!(
                "metadata: the command acknowledged at {index} is not in the log"
            ));
        }
        None
    }
}

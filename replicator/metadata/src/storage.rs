//! The storage that the Raft driver needs. The daemon implements it with files, and tests implement
//! it in memory.
//!
//! The log is authoritative. The applied state can always be discarded and rebuilt from the log's
//! snapshot and entries.

use crate::apply::Changed;
use crate::state::{Membership, State};
use core::error::Error;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The part of Raft's state that must survive a crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HardState {
    pub term: u64,
    /// The node voted for in `term`, or 0 for none.
    pub vote: u64,
    /// The highest index known to be committed.
    pub commit: u64,
    /// Set while the member takes no part in Raft.
    pub suspended: Option<Suspension>,
}

/// Why a member takes no part in Raft (R32).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum Suspension {
    #[error("its Raft log is missing, damaged or older than its pool")]
    LogLost,
    /// The pool may have been rolled back, too.
    #[error("it was rolled back and has forgotten Raft entries that it had acknowledged")]
    RolledBack,
    #[error("the other nodes were rolled back and have lost Raft entries that it has applied")]
    Diverged,
    #[error("its Raft log is from before a forced recovery of the cluster")]
    Superseded,
    /// Only reported, and never stored.
    #[error("it cannot apply its Raft log")]
    Halted,
}

/// One log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEntry {
    pub index: u64,
    pub term: u64,
    /// The entry as encoded by raft-rs; opaque to the store.
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
}

/// The state at one index, which replaces all entries up to that index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogSnapshot {
    /// The index of the last entry that it includes, or 0 if there is no snapshot.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// Members as of `index`.
    pub membership: Membership,
    /// [`crate::encode`]d [`State`]; empty if `index` is 0.
    #[serde(with = "serde_bytes")]
    pub state: Vec<u8>,
}

/// The complete contents of a log. The entries are contiguous. They may start before
/// `snapshot.index + 1`, because some older ones are kept for followers that lag slightly.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogContents {
    pub hard_state: HardState,
    pub snapshot: LogSnapshot,
    pub entries: Vec<LogEntry>,
}

/// One write to the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogBatch {
    /// The new hard state, if it has changed.
    pub hard_state: Option<HardState>,
    /// Entries to append. An entry at or below the last index replaces the existing one and all
    /// that follow it.
    pub entries: Vec<LogEntry>,
}

/// An error from a store, with its source chain intact.
pub type StoreError = Box<dyn Error + Send + Sync>;

/// The durable Raft log of one node.
pub trait LogStore {
    /// Writes `batch` durably, with a single sync. Once this returns, the batch survives a power
    /// failure.
    ///
    /// # Errors
    /// Any error is fatal and stops the driver, because the contents of the disk are then unknown
    /// (R13).
    fn persist(&mut self, batch: &LogBatch) -> Result<(), StoreError>;

    /// Atomically and durably replaces the whole log with `contents`, after a compaction or when a
    /// snapshot was received.
    ///
    /// # Errors
    /// As for [`Self::persist`].
    fn rewrite(&mut self, contents: &LogContents) -> Result<(), StoreError>;
}

/// A durable cache of the applied state, which only speeds up restarts. It reports no errors and
/// may simply stop writing after one, because a stale or missing cache is rebuilt from the log.
///
/// For [`State::keys`] it must store which volumes have a key, but not the keys themselves: only
/// the log can erase them reliably.
pub trait AppliedStore {
    /// Stores `state` atomically, but not necessarily durably. Only the records in `changed` and
    /// the applied index differ from the previous call.
    fn write(&mut self, state: &State, changed: &BTreeSet<Changed>);

    /// Replaces everything stored with `state`.
    fn replace(&mut self, state: &State);

    /// Makes all earlier writes durable. Called before the log is truncated.
    fn flush(&mut self);
}

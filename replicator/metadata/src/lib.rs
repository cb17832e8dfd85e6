//! The cluster's replicated state (nodes, volumes, replicas, in-sync sets, epochs, attachments and
//! snapshots) and the Raft member that replicates it.
//!
//! This crate performs no I/O and uses no clock, thread or randomness. [`State::apply`] executes a
//! [`Command`], and is the only way to change nodes, volumes and snapshots. [`Driver`] wraps
//! raft-rs and persists through [`LogStore`] and [`AppliedStore`], which the daemon implements with
//! files and the tests implement in memory.
#![forbid(unsafe_code)]

mod apply;
mod backup;
mod byte_ranges;
mod catalog;
mod codec;
mod command;
mod constraints;
mod driver;
mod event;
mod failover;
pub mod generation;
mod group;
mod history;
mod index;
mod key;
mod loss;
mod migration;
mod node;
mod outcome;
pub mod placement;
mod share;
mod state;
mod storage;
mod table;
mod timeline;
mod version;
mod words;

pub use apply::{Applied, Changed, orphaned_by_salvage};
pub use backup::{BackupTimes, Restore};
pub use byte_ranges::ByteRanges;
pub use catalog::{Amendment, Catalog, CatalogEntry};
pub use codec::{CodecError, decode, encode};
pub use command::{Adoption, Command, FoundReplica, NewReplica};
pub use constraints::{Constraints, Segment};
pub use driver::{
    Change, ChangeError, Driver, DriverConfig, DriverError, Input, MAX_VOTERS, Output, Predecessor,
    ProposeError, RaftStatus, Role, sender_of,
};
pub use event::{Event, EventKind};
pub use failover::FailoverStep;
pub use generation::Lineage;
pub use group::{GroupSnapshot, MAX_GROUP_MEMBERS};
pub use history::{Changes, History};
pub use index::{SnapshotKey, VolumeKey, stateful_set};
pub use key::WrappedKey;
pub use loss::{LossReport, Losses};
pub use migration::Migration;
pub use node::{Location, MAX_POOLS, Node, NodeInfo, NodeStatus, PoolInfo};
pub use outcome::{Done, NotGrown, Outcome, Refused};
pub use share::{Session, Share, ShareClient, ShareServer};
pub use state::{
    Attachment, BANDWIDTH_LIMITS, IOPS_LIMITS, Left, Lifecycle, Limits, Membership, Replica,
    ReplicaState, Revert, Snapshot, SnapshotState, Source, State, Vacated, Volume,
};
pub use storage::{
    AppliedStore, HardState, LogBatch, LogContents, LogEntry, LogSnapshot, LogStore, StoreError,
    Suspension,
};
pub use table::{Shared, Table};
pub use timeline::{Position, Timeline};
pub use version::{Build, ClusterVersion, RELEASE, UnsupportedVersion, Versions};
pub use words::{FsType, ParseWordError, PoolClass, PoolMode};

//! This node's pools. This part decides which disk is served as which pool (R11), when a closed
//! pool is reopened (R13), and which data are orphans (R31).
//!
//! It alone opens, formats, expands and erases disks, writes their catalogs (R30), and creates and
//! deletes replicas on them. It proposes only changes to this node's own pools and to what is in
//! them, and never touches an engine or a device.

mod add;
pub(crate) mod catalog;
mod disks;
mod epochs;
mod error;
mod features;
mod free_space;
mod growth;
pub(crate) mod orphans;
mod part;
mod reconcile;
mod remove;
mod reopen;
mod replace_disk;
pub(crate) mod salvage;
pub(crate) mod scrub;
pub(crate) mod search;
pub(crate) mod shutdown;
pub(crate) mod statistics;
mod storage;
mod tasks;

pub(crate) use add::add;
pub use disks::DiskError;
pub(crate) use part::{COMMAND_TIMEOUT, Pools};
pub(crate) use remove::{find, remove};
pub(crate) use reopen::{close_wrong_pools, never_had_pool};
pub(crate) use replace_disk::replace_disk;
pub use storage::{Gauge, RecoveredPool, Space, Storage};
pub(crate) use tasks::start;

//! This node's disks, and which pool is on which (docs/internals/decisions/data-path.md).
//!
//! A disk is a path, from the configuration or from the node's record. A pool is known by the id in
//! its superblock, and may appear at any of those paths. The daemon keeps running and voting while
//! pools are closed (R13).

mod disk;
mod error;
mod open;
mod set;

pub(super) use disk::{Disk, Origin, WrittenCatalog};
pub use error::DiskError;
pub(crate) use open::may_be_ahead;
pub(super) use set::{Disks, Entry};

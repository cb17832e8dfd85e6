//! The data mover: copies snapshots into a restic repository, and backups into volumes.
//!
//! A backup is a restic snapshot with one file for each MiB of data (`layout`) and a [`Manifest`].
//! `rustic_core` reads and writes the format. This crate adds what it lacks for a target that cannot be
//! trusted (decision 86): it must never list a backup that is incomplete, never return bytes that it
//! has not verified, and never delete data because a listing lacked something.
//!
//! All calls block. Use them in `spawn_blocking` of a multi-threaded tokio runtime.
#![forbid(unsafe_code)]

mod backend;
mod check;
mod cluster;
mod create;
mod error;
mod layout;
mod lock;
mod manifest;
mod packs;
mod probe;
mod repository;
mod restore;
mod serve;
mod target;
#[cfg(test)]
mod tests;

pub use check::{Depth, Problem};
pub use cluster::SnapshotSource;
pub use create::{Created, Segment, Source};
pub use error::Error;
pub use manifest::{Backup, Manifest, Parameters, newest};
pub use packs::Pruned;
pub use probe::Probe;
pub use repository::{Progress, Repository};
pub use serve::Disk;
pub use target::Target;

//! The data mover: copies snapshots into a restic repository, and backups into volumes.
//!
//! A backup is a restic snapshot with one file for each MiB of data (`layout`) and a [`Manifest`].
//! `rustic_core` reads and writes the format. This crate adds what it lacks for a target that cannot be
//! trusted (docs/internals/decisions/backups.md): it must never list a backup that is incomplete,
//! never return bytes that it has not verified, and never delete data because a listing lacked
//! something.
//!
//! All calls block. Use them in `spawn_blocking` of a multi-threaded tokio runtime.
#![forbid(unsafe_code)]

mod abandoned_threads;
mod archive;
mod backend;
mod backup;
mod check;
mod cipher;
mod cluster;
mod clusters;
mod create;
mod damage;
mod error;
mod files;
mod layout;
mod lock;
mod order;
mod pack_list;
mod packer;
mod packs;
mod plan;
mod probe;
mod repair;
mod repository;
mod restore;
mod resume;
mod segment_file;
mod select;
mod serve;
mod source;
mod target;
#[cfg(test)]
mod tests;
mod verify;

pub use backup::Backup;
pub use check::{Depth, Problem};
pub use cluster::SnapshotSource;
pub use clusters::of_clusters;
pub use create::Created;
pub use error::Error;
pub use manifest::{Manifest, Parameters, report};
pub use order::expired;
pub use packs::Pruned;
pub use probe::probe;
pub use repository::{Progress, Repository};
pub use restore::{OnDamage, Restored};
pub use select::{Choice, Selection, choose, taken_with_restored};
pub use serve::Disk;
pub use source::{Segment, Source};
pub use target::Target;
pub use verify::Verified;

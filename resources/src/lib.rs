//! Holdfast's custom resources, and those of Kubernetes' snapshot API, as types.
//!
//! The controllers, the web UI and the CLI share them, so this crate has no client and makes no
//! decisions. The chart's CustomResourceDefinitions are [generated](definitions) from it, and the doc
//! comments of a spec are what `kubectl explain` shows.
#![forbid(unsafe_code)]
// Clippy takes two printer columns of the same type for a repeated attribute.
#![allow(clippy::duplicated_attributes)]

mod definitions;
mod listing;
pub mod meta;
mod restore;
mod schedule;
mod schedule_status;
mod schema;
pub mod snapshots;
mod target;
#[cfg(test)]
mod tests;

pub use definitions::definitions;
pub use kube_core::{Resource, ResourceExt};
pub use listing::{BackupListing, ListedBackup, ListingSpec};
pub use restore::{
    BackupRestore, BackupSource, ReplacedClaim, RestorePhase, RestoreSpec, RestoreStatus,
    SourceSpec, SourceStatus,
};
pub use schedule::{
    BackupSchedule, BackupScheduleSpec, RetentionSpec, ScheduleSpec, SnapshotSchedule,
    SnapshotScheduleSpec,
};
pub use schedule_status::{Group, ScheduleState, ScheduleStatus, Step, Work};
pub use target::{
    BackupTarget, ClaimDirectory, Directory, ListingStatus, NfsDirectory, TargetSpec, TargetState,
    TargetStatus,
};

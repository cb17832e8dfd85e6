//! The CSI controller plugin: creates, deletes, lists, expands and modifies volumes and snapshots
//! through the replicators' control API.
//!
//! The plugin keeps no state of its own: Raft's metadata is the only record of what exists. Every
//! call has a deadline.
//!
//! It has no Kubernetes client. On Kubernetes, `holdfast-controller` runs in the same pod, issues
//! the plugin's certificate, and answers its questions about claims (`claims.proto`).
#![forbid(unsafe_code)]

mod capacity;
mod check;
mod claims;
mod controller;
mod convert;
mod create;
mod foreign;
mod groups;
mod keys;
mod limits;
mod parameters;
mod portworx;
mod snapshot_limit;
mod snapshot_metadata;
mod snapshots;
mod source;
#[cfg(test)]
mod tests;
mod topology;

pub use claims::Claims;
pub use controller::ControllerService;
pub use groups::GroupService;
pub use snapshot_metadata::MetadataService;

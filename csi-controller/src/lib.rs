//! The CSI controller plugin: creates, deletes, lists, expands and modifies volumes and snapshots
//! through the replicators' control API.
//!
//! The plugin keeps no state of its own: Raft's metadata is the only record of what exists. Every
//! call has a deadline.
//!
//! The `csi-controller` program also runs the crates under `controller/` (failover, the admission
//! webhook, the CA, metrics and the web UI). `main.rs` wires them up.
#![forbid(unsafe_code)]

mod bindings;
mod capacity;
mod check;
mod claims;
mod controller;
mod convert;
mod create;
mod foreign;
mod groups;
mod limits;
mod members;
mod parameters;
mod portworx;
mod readiness;
mod snapshot_metadata;
mod snapshots;
mod source;
#[cfg(test)]
mod tests;
mod topology;

pub use bindings::record_bindings;
pub use claims::Claims;
pub use controller::ControllerService;
pub use groups::GroupService;
pub use members::follow_members;
pub use readiness::LeaderReachable;
pub use snapshot_metadata::MetadataService;

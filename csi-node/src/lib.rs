//! The CSI node plugin. It manages the devices, filesystems and mounts of the volumes on one node.
//!
//! The plugin keeps no state of its own: the kernel's mount table and the local replicator
//! determine what is staged and published. It must never format over existing data, never hang on a
//! dead device, and never give a pod a mount from a superseded epoch.
//!
//! The crate `share` runs shared volumes and keeps their sessions. `share_client` translates CSI
//! calls for it, and `share_server` mounts the filesystem that it exports.
#![forbid(unsafe_code)]

mod bounded;
mod claim;
mod command;
mod content;
mod dead_mounts;
mod error;
mod events;
mod expand;
mod file_search;
mod filesystem;
mod free_space;
mod health;
mod jobs;
mod lost_blocks;
mod maintenance;
mod mounts;
mod publish;
mod read_only;
mod readiness;
mod registration;
mod service;
mod share_client;
mod share_server;
mod share_settings;
mod stage;
mod stale_devices;
mod superblock;
mod sync;
mod sync_requests;
mod threads;
mod trim;
mod unstage;
mod unstage_grace;
mod unsynced;
mod usage;

#[cfg(test)]
mod tests;

pub use error::Error;
pub use readiness::NodeReady;
pub use registration::register;
pub use service::{NodeIdentity, NodeService};

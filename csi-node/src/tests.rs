//! The node service on real loop devices, filesystems and mounts, over an in-process Control server.
#![allow(clippy::unwrap_used)]

mod claims;
mod clones;
mod dead_devices;
mod dead_mounts;
mod errors;
mod expand;
pub(crate) mod fixture;
mod free_space;
mod lifecycle;
mod lost_blocks;
mod migration;
mod options;
mod share_server;
mod signatures;
mod stale_devices;
mod sync;
mod unstage;

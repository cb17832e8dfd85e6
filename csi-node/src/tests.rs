//! The node service on real loop devices, filesystems and mounts, over an in-process Control server.
#![allow(clippy::unwrap_used)]

mod claims;
mod copies;
mod dead;
pub(crate) mod fixture;
mod grow;
mod leave;
mod life;
mod options;
mod refusals;
mod room;
mod signatures;
mod stranded;
mod sweep;
mod sync;

//! The replicator daemon: connects the Raft metadata, the pool, the engines and the front-ends of
//! one node.
#![forbid(unsafe_code)]

// Bugs can be planted in the simulator's builds only.
const _: () = assert!(!types::plant::ENABLED, "the daemon must not be built with planted bugs");

pub mod config;
pub mod control;
mod crash_reason;
pub mod daemon;
pub mod meta;
pub mod offline;
pub mod preflight;

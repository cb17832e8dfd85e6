//! The replicator daemon: connects the Raft metadata, the pool, the engines and the front-ends of
//! one node.
#![forbid(unsafe_code)]

// Bugs can be planted in the simulator's builds only.
const _: () = assert!(!types::plant::ENABLED, "the daemon must not be built with planted bugs");

pub mod arguments;
pub mod config;
mod crash_reason;
pub mod daemon;
mod device;
pub mod diagnostics;
pub mod meta;
mod net;
pub mod offline;
pub mod preflight;
mod scrub;
mod storage;

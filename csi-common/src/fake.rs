//! An in-process Control server for tests: volumes in a map, attachments as loop devices over sparse files.
//!
//! Only the replicator's responses are faked; the block devices that it returns are real.
#![allow(missing_docs, clippy::unwrap_used)]

mod devices;
mod server;
mod snapshots;
mod state;

pub use devices::LoopDevice;
pub use server::{FakeControl, FakeServer};
pub use state::State;

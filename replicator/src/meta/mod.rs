//! This node's member of the metadata Raft group: a thread with its own write-ahead log, a sled
//! cache of the applied state, and [`MetaHandle`] as the interface.
//!
//! Only that thread appends to the log. No message or response is sent before it is durable, and a
//! failed write of the log ends the thread (R13).

mod applied;
mod error;
mod scrub;
mod thread;
pub mod wal;

pub use control::raft::MetaHandle;
pub use error::MetaError;
pub use scrub::LogScrub;
pub use thread::{MetaConfig, Started, start};

#[cfg(test)]
mod tests;

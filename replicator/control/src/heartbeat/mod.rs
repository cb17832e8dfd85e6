//! Tells the leader that this node is alive, with its pools' usage, its jobs, its failed volumes and
//! a digest of its state.
//!
//! This part proposes nothing, and changes only the tables in `reports`. What follows from a missing
//! heartbeat is decided in `leader`.

mod digest;
mod jobs;
mod part;
mod send;

pub(crate) use digest::compare_digest;
pub(crate) use part::{Heartbeat, Reports};

use runtime::JoinSet;
use std::sync::Arc;

/// Spawns the background tasks of this part.
pub(crate) fn start(heartbeat: &Arc<Heartbeat>, tasks: &mut JoinSet<()>) {
    tasks.spawn(send::run(Arc::clone(heartbeat)));
    tasks.spawn(jobs::run(Arc::clone(heartbeat)));
    tasks.spawn(digest::run(Arc::clone(heartbeat)));
}

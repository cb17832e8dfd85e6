//! Brings nodes and clusters back whose Raft logs are lost or cannot be trusted (R32). This part
//! decides whether a node may rejoin or take the place of another, and whether there is a split brain.
//!
//! It alone replaces this node's Raft log. On the leader, it registers a rejoining node, and fences
//! and removes the node that this one replaces. It never changes the data of a volume.

mod admit;
mod approvals;
mod force;
mod part;
mod probe;
mod rejoin;

pub(crate) use admit::admit;
pub(crate) use force::{inventory, recover_cluster};
pub(crate) use part::Recovery;
pub(crate) use probe::lineage;
pub(crate) use rejoin::check_log_against_pool;

use runtime::JoinSet;
use std::sync::Arc;

/// Spawns the background tasks of this part.
pub(crate) fn start(recovery: &Arc<Recovery>, tasks: &mut JoinSet<()>) {
    tasks.spawn(probe::watch_generation(Arc::clone(recovery)));
    tasks.spawn(rejoin::report_halts(Arc::clone(recovery)));
    tasks.spawn(rejoin::rejoin_when_suspended(Arc::clone(recovery)));
}

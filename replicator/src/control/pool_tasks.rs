//! Runs the background tasks of each disk, so that no disk waits for another, and keeps the set of
//! disks in step with the node's record.

use super::disks::{Disk, Entry, Origin};
use super::node::Node;
use super::orphans::COMMAND_TIMEOUT;
use super::{catalog, free_space, orphans, pool_features, pool_growth, reconcile, reopen};
use core::time::Duration;
use metadata::{Command, PoolMode};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::Status;
use types::PoolId;

/// Interval of a pass without a change of the state, which retries a removal.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Runs the tasks of every disk for as long as it is in the set.
pub(super) async fn run(node: Arc<Node>) {
    let mut list = node.disks.watch();
    let mut known = Vec::new();
    let mut tasks = JoinSet::new();
    loop {
        let disks = list.borrow_and_update().clone();
        for disk in
            disks.iter().filter(|disk| !known.iter().any(|served| Arc::ptr_eq(served, disk)))
        {
            tasks.spawn(serve(Arc::clone(&node), Arc::clone(disk)));
        }
        known = disks;
        tokio::select! {
            _ = list.changed() => {}
            Some(ended) = tasks.join_next() => if let Err(Ok(panic)) = ended.map_err(tokio::task::JoinError::try_into_panic) {
                std::panic::resume_unwind(panic);
            },
        }
    }
}

async fn serve(node: Arc<Node>, disk: Arc<Disk>) {
    let mut list = node.disks.watch();
    tokio::select! {
        biased;
        _ = list.wait_for(|all| !all.iter().any(|listed| Arc::ptr_eq(listed, &disk))) => {}
        () = reopen::run(&node, &disk) => {}
        () = reconcile::run(&node, &disk) => {}
        () = catalog::run(&node, &disk) => {}
        () = orphans::run(&node, &disk) => {}
        () = pool_features::run(&node, &disk) => {}
        () = pool_growth::run(&node, &disk) => {}
        () = free_space::watch_pool(&disk, &node.events) => {}
    }
}

/// Looks for the pools that only the record names, and drops those that are no longer wanted.
pub(super) async fn follow_record(node: Arc<Node>) {
    let mut applied = node.meta.watch();
    let mut sought = BTreeSet::new();
    loop {
        applied.borrow_and_update();
        let change = node.pool_changes.lock().await;
        let state = node.meta.state();
        let current = !node.meta.is_suspended() && state.nodes.contains_key(&node.config.node);
        let entries = if current { node.disks.entries() } else { Vec::new() };
        for Entry { disk, pool } in entries {
            let unlisted =
                disk.as_ref().is_none_or(|disk| matches!(disk.origin, Origin::Unlisted(_)));
            match (disk, pool) {
                (None, Some(pool)) if sought.insert(pool.id) => {
                    node.disks.insert_recorded(&pool).await;
                }
                (disk, Some(pool)) if unlisted => {
                    let at = node.location(pool.id);
                    let drained = state
                        .pool(at)
                        .is_some_and(|record| record.mode == PoolMode::Draining)
                        && state.replicas_in(at).all(|(_, replica)| !state.blocks_removal(replica))
                        && state.check_pool_removal(at).is_ok();
                    if drained && let Err(error) = remove(&node, pool.id, disk).await {
                        tracing::warn!(pool = %pool.id, %error, "a drained pool is not removed yet");
                    }
                }
                (Some(disk), None) if disk.origin != Origin::Configured => {
                    node.disks.release(&disk).await;
                }
                _ => {}
            }
        }
        drop(change);
        if let Ok(Err(_)) = timeout(RECHECK_INTERVAL, applied.changed()).await {
            return;
        }
    }
}

/// Drops the record of an empty pool, and stops serving its disk. The caller holds
/// [`Node::pool_changes`].
pub(super) async fn remove(
    node: &Node,
    pool: PoolId,
    disk: Option<Arc<Disk>>,
) -> Result<(), Status> {
    let at = node.location(pool);
    let mut applied = node.meta.watch();
    node.proposer.propose(Command::RemovePool { at }, COMMAND_TIMEOUT).await?;
    node.disks.set_removed(pool, true);
    let dropped = applied.wait_for(|_| node.meta.state().pool(at).is_none());
    if !matches!(timeout(COMMAND_TIMEOUT, dropped).await, Ok(Ok(_))) {
        node.disks.set_removed(pool, false);
        return Err(Status::unavailable("the leader has not recorded the removal; try again"));
    }
    if let Some(disk) = disk {
        node.disks.release(&disk).await;
    }
    Ok(())
}

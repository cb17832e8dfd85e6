//! Runs the background tasks of each disk, so that no disk waits for another, and keeps the set of
//! disks in step with the node's record.

use super::disks::{Disk, Entry, Origin};
use super::part::Pools;
use super::remove::drop_record;
use super::{catalog, epochs, features, free_space, growth, orphans, reconcile, reopen, scrub};
use core::time::Duration;
use metadata::{Location, PoolMode, State};
use runtime::{JoinError, JoinSet, timeout};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Interval of a pass without a change of the state, which retries a removal.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Spawns the background tasks of this part.
pub(crate) fn start(pools: &Arc<Pools>, tasks: &mut JoinSet<()>) {
    tasks.spawn(free_space::watch_log(Arc::clone(pools)));
    tasks.spawn(serve_all(Arc::clone(pools)));
    tasks.spawn(super::search::run(Arc::clone(pools)));
    tasks.spawn(follow_record(Arc::clone(pools)));
}

/// Runs the tasks of every disk for as long as it is in the set.
async fn serve_all(pools: Arc<Pools>) {
    let mut list = pools.disks.watch();
    let mut known = Vec::new();
    let mut tasks = JoinSet::new();
    loop {
        let disks = list.borrow_and_update().clone();
        for disk in
            disks.iter().filter(|disk| !known.iter().any(|served| Arc::ptr_eq(served, disk)))
        {
            tasks.spawn(serve(Arc::clone(&pools), Arc::clone(disk)));
        }
        known = disks;
        tokio::select! {
            biased;
            _ = list.changed() => {}
            Some(ended) = tasks.join_next() => if let Err(JoinError::Panicked(message)) = ended {
                std::panic::resume_unwind(Box::new(message));
            },
        }
    }
}

async fn serve(pools: Arc<Pools>, disk: Arc<Disk>) {
    let node = &pools.node;
    let mut list = pools.disks.watch();
    tokio::select! {
        biased;
        _ = list.wait_for(|all| !all.iter().any(|listed| Arc::ptr_eq(listed, &disk))) => {}
        () = reopen::run(&pools, &disk) => {}
        () = reconcile::run(&pools, &disk) => {}
        () = catalog::run(node, &disk) => {}
        () = epochs::run(node, &disk) => {}
        () = orphans::run(node, &disk) => {}
        () = features::run(node, &disk) => {}
        () = scrub::run(&disk) => {}
        () = growth::run(node, &disk) => {}
        () = free_space::watch_pool(&pools, &disk) => {}
    }
}

/// Looks for the pools that only the record names, and drops those that are no longer wanted.
async fn follow_record(pools: Arc<Pools>) {
    let node = &pools.node;
    let mut applied = node.meta.watch();
    let mut sought = BTreeSet::new();
    loop {
        applied.borrow_and_update();
        let change = pools.changes.lock().await;
        let state = node.meta.state();
        let current = !node.meta.is_suspended() && state.nodes.contains_key(&node.config.node);
        let entries = if current { pools.disks.entries() } else { Vec::new() };
        for Entry { disk, pool } in entries {
            let unlisted =
                disk.as_ref().is_none_or(|disk| matches!(disk.origin, Origin::Unlisted(_)));
            match (disk, pool) {
                // Each pool is looked for only once.
                (None, Some(pool)) if sought.insert(pool.id) => {
                    pools.disks.insert_recorded(&pool).await;
                }
                (disk, Some(pool)) if unlisted => {
                    if is_drained(&state, node.location(pool.id))
                        && let Err(error) = drop_record(&pools, pool.id, disk).await
                    {
                        tracing::warn!(pool = %pool.id, %error, "a drained pool is not removed yet");
                    }
                }
                (Some(disk), None) if disk.origin != Origin::Configured => {
                    pools.disks.release(&disk).await;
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

/// Whether the pool `at` is draining, and nothing is left that keeps it from being removed.
fn is_drained(state: &State, at: Location) -> bool {
    state.pool(at).is_some_and(|record| record.mode == PoolMode::Draining)
        && state.replicas_in(at).all(|(_, replica)| !state.blocks_removal(replica))
        && state.check_pool_removal(at).is_ok()
}

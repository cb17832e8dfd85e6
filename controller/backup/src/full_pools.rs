//! Deletes the snapshots of backups from pools that are about to fill up.
//!
//! Such a snapshot keeps all that was overwritten since it was taken. Without it, the next backup
//! reads everything, which is better than applications that wait for space.

use crate::api::{Api, CALL_TIMEOUT, Result, about_claim};
use client::api::{ClusterView, NodeState, PoolStatistics, ReplicaStatistics};
use client::backup::BASE_PREFIX;
use core::cmp::Reverse;
use core::time::Duration;
use health::{NodeResolver, label};
use std::collections::{BTreeMap, BTreeSet};

const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// From this usage of a pool, in percent, snapshots are deleted.
const LIMIT_PERCENT: u64 = 90;
/// They stay if together they take less of the pool than this, in percent. Otherwise a pool that
/// its volumes have filled would lose each new one at once.
const WORTHWHILE_PERCENT: u64 = 1;

/// A snapshot of a backup.
struct Base {
    group_id: String,
    /// Whether its backup is complete. Until then, a mover may be reading it or continue with it.
    is_backed_up: bool,
}

/// Runs forever.
pub async fn watch(api: &Api) {
    let resolver = NodeResolver::new(&api.cluster);
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if let Err(error) = relieve(api, &resolver).await {
            tracing::warn!(%error, "cannot check whether the snapshots of backups fill a pool");
        }
    }
}

async fn relieve(api: &Api, resolver: &NodeResolver) -> Result<()> {
    let mut pools = Vec::new();
    for node in api.cluster.view_cluster(ClusterView::NeedsAttention).await?.nodes {
        let is_filling = node.pools.iter().any(|pool| {
            pool.bytes > 0 && pool.free_bytes <= wanted_free_bytes(pool.bytes, pool.reserve_bytes)
        });
        if !is_filling || node.state() != NodeState::Up {
            continue;
        }
        let ask = async { resolver.resolve(&node, CALL_TIMEOUT).await?.get_statistics().await };
        match ask.await {
            Ok(statistics) => pools.extend(statistics.pools),
            Err(error) => tracing::debug!(%error, node = node.name, "cannot measure a pool"),
        }
    }
    if pools.is_empty() {
        return Ok(());
    }

    let volumes = api.cluster.get_cluster().await?.volumes;
    let volumes = BTreeMap::from_iter(volumes.iter().map(|volume| (&volume.volume_id, volume)));
    let mut bases = BTreeMap::new();
    let mut owners = BTreeMap::new();
    for snapshot in api.cluster.all_snapshots("").await? {
        if snapshot.group_name.starts_with(BASE_PREFIX)
            && let Some(volume) = volumes.get(&snapshot.volume_id)
        {
            let is_backed_up = snapshot.created_unix_ms <= volume.backup_unix_ms;
            owners.insert(snapshot.group_id.clone(), *volume);
            bases.insert(snapshot.snapshot_id, Base { group_id: snapshot.group_id, is_backed_up });
        }
    }
    for group_id in BTreeSet::from_iter(pools.iter().flat_map(|pool| choose(pool, &bases))) {
        api.cluster.delete_group_snapshot(group_id).await?;
        let volume = owners[group_id];
        let message = "a pool is nearly full, so the snapshot of a backup was deleted; \
            the next backup reads everything";
        tracing::warn!(volume = label(volume), "{message}");
        let (namespace, name) = volume.claim.split_once('/').unwrap_or_default();
        // The Event is not worth leaving the other snapshots in a full pool.
        if let Ok(Some(claim)) = api.find_claim(namespace, name).await {
            api.emit(about_claim(&claim), "BackupSnapshotDeleted", message.into(), true).await;
        }
    }
    Ok(())
}

fn wanted_free_bytes(capacity_bytes: u64, reserve_bytes: u64) -> u64 {
    reserve_bytes.max(capacity_bytes / 100 * (100 - LIMIT_PERCENT))
}

/// The ids of the groups to delete: the largest, until `pool` is below the limit. `bases` is by
/// snapshot id. Those of unfinished backups go only from a pool that is full.
fn choose<'a>(pool: &PoolStatistics, bases: &'a BTreeMap<String, Base>) -> BTreeSet<&'a str> {
    let is_full = pool.free_bytes <= pool.reserve_bytes;
    let expendable = |id: &str| bases.get(id).filter(|base| base.is_backed_up || is_full);
    let freed = |replica: &ReplicaStatistics| freed_bytes(replica, |id| expendable(id).is_some());
    let mut chosen = BTreeSet::new();
    let all: u64 = pool.replicas.iter().map(freed).sum();
    if !is_full && all < pool.capacity_bytes / 100 * WORTHWHILE_PERCENT {
        return chosen;
    }
    let mut replicas = Vec::from_iter(pool.replicas.iter().filter(|replica| freed(replica) > 0));
    replicas.sort_by_key(|replica| Reverse(freed(replica)));
    let mut free_bytes = pool.free_bytes;
    for replica in replicas {
        if free_bytes > wanted_free_bytes(pool.capacity_bytes, pool.reserve_bytes) {
            break;
        }
        free_bytes += freed(replica);
        for base in replica.snapshots.keys().filter_map(|id| expendable(id)) {
            chosen.insert(base.group_id.as_str());
        }
    }
    chosen
}

/// How much the deletion of some snapshots of `replica` frees, at least.
fn freed_bytes(replica: &ReplicaStatistics, is_deleted: impl Fn(&str) -> bool) -> u64 {
    // What two snapshots share is exclusive to neither.
    if let Some(current) = replica.usage
        && replica.snapshots.len() > 1
        && replica.snapshots.keys().all(|id| is_deleted(id))
    {
        return replica.allocated_bytes.saturating_sub(current.used_bytes);
    }
    let deleted = replica.snapshots.iter().filter(|(id, _)| is_deleted(id));
    deleted.map(|(_, usage)| usage.exclusive_bytes).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::api::Usage;

    /// A replica whose snapshots keep `kept` bytes, of which each has some for itself.
    fn replica(kept: u64, snapshots: &[(&str, u64)]) -> ReplicaStatistics {
        let usage = |exclusive_bytes| Usage { used_bytes: 100, exclusive_bytes };
        ReplicaStatistics {
            allocated_bytes: 100 + kept,
            usage: Some(usage(0)),
            snapshots: snapshots.iter().map(|(id, bytes)| ((*id).into(), usage(*bytes))).collect(),
            ..ReplicaStatistics::default()
        }
    }

    #[test]
    fn only_what_frees_needed_space_is_deleted() {
        let base = |id: &str| (id.into(), Base { group_id: id.into(), is_backed_up: id != "new" });
        let bases = BTreeMap::from(["a", "b", "new"].map(base));
        let two = || vec![replica(20, &[("a", 20)]), replica(50, &[("b", 50)])];
        // The pool has 1000 bytes, of which 10 are its reserve.
        for (free_bytes, replicas, expected) in [
            (101, two(), &[][..]),
            (100, two(), &["b"]),
            (40, two(), &["a", "b"]),
            (40, vec![replica(5, &[("a", 5)])], &[]),
            (10, vec![replica(5, &[("a", 5)])], &["a"]),
            (10, vec![replica(50, &[("a", 0), ("user's", 0)])], &[]),
            (40, vec![replica(50, &[("a", 0), ("b", 0)])], &["a", "b"]),
            (40, vec![replica(90, &[("a", 40), ("new", 50)])], &["a"]),
            (10, vec![replica(90, &[("a", 40), ("new", 50)])], &["a", "new"]),
        ] {
            let pool = PoolStatistics {
                capacity_bytes: 1000,
                reserve_bytes: 10,
                free_bytes,
                replicas,
                ..PoolStatistics::default()
            };
            assert_eq!(Vec::from_iter(choose(&pool, &bases)), expected, "{pool:?}");
        }
    }
}

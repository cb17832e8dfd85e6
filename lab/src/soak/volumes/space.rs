//! Checks that no space has leaked: everything in a pool belongs to something that is listed.
//!
//! Space is freed in the background, so the caller repeats the check until it passes. Extents that
//! clones share count once for each replica, which can hide a leak until all of them are deleted.

use anyhow::{Context as _, Result, ensure};
use client::api::{GetClusterResponse, PoolStatistics, Snapshot};

/// Checks one pool of `node` against the cluster's volumes and `snapshots`.
pub(super) fn check_pool(
    cluster: &GetClusterResponse,
    snapshots: &[Snapshot],
    node: u64,
    pool: &PoolStatistics,
) -> Result<()> {
    let mut allocated = 0;
    for replica in &pool.replicas {
        let id = &replica.volume_id;
        let mut volumes = cluster.volumes.iter().chain(&cluster.deleted_volumes);
        let volume = volumes.find(|volume| volume.volume_id == *id);
        let volume =
            volume.with_context(|| format!("it has a replica of the unknown volume {id}"))?;
        ensure!(
            volume.replicas.iter().any(|listed| listed.node == node),
            "it has a surplus replica of {id}"
        );
        let mut used = replica.usage.map_or(0, |usage| usage.used_bytes);
        if cluster.deleted_volumes.contains(volume) {
            ensure!(used == 0, "the deleted volume {id} still uses {used} bytes");
            ensure!(!replica.snapshots.is_empty(), "the deleted volume {id} has no snapshots");
        }
        for (snapshot_id, usage) in &replica.snapshots {
            ensure!(
                snapshots.iter().any(|listed| listed.snapshot_id == *snapshot_id),
                "the replica of {id} has the unknown snapshot {snapshot_id}"
            );
            used += usage.used_bytes;
        }
        ensure!(
            replica.allocated_bytes <= used,
            "the replica of {id} has allocated {} bytes, but uses {used}",
            replica.allocated_bytes
        );
        allocated += replica.allocated_bytes;
    }
    let taken = pool.capacity_bytes - pool.free_bytes;
    ensure!(taken <= allocated, "{taken} bytes are taken, but its replicas have {allocated}");
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use client::api::{Replica, ReplicaStatistics, Usage, Volume};

    struct Scene {
        cluster: GetClusterResponse,
        snapshots: Vec<Snapshot>,
        pool: PoolStatistics,
    }

    /// A replica on node 1 with two extents, of which its snapshot has one.
    fn scene() -> Scene {
        let usage = Usage { used_bytes: 1, exclusive_bytes: 1 };
        let replica = ReplicaStatistics {
            volume_id: "volume".into(),
            allocated_bytes: 2,
            usage: Some(usage),
            snapshots: [("snapshot".into(), usage)].into(),
            ..Default::default()
        };
        let replicas = vec![Replica { node: 1, ..Default::default() }];
        let volume = Volume { volume_id: "volume".into(), replicas, ..Default::default() };
        Scene {
            cluster: GetClusterResponse { volumes: vec![volume], ..Default::default() },
            snapshots: vec![Snapshot { snapshot_id: "snapshot".into(), ..Default::default() }],
            pool: PoolStatistics {
                capacity_bytes: 10,
                free_bytes: 8,
                replicas: vec![replica],
                ..Default::default()
            },
        }
    }

    fn check(scene: &Scene) -> Result<()> {
        check_pool(&scene.cluster, &scene.snapshots, 1, &scene.pool)
    }

    #[test]
    fn each_kind_of_leak_is_found() {
        type Leak = fn(&mut Scene);
        let leaks: &[(Leak, &str)] = &[
            (|scene| scene.cluster.volumes.clear(), "unknown volume"),
            (|scene| scene.cluster.volumes[0].replicas[0].node = 2, "surplus replica"),
            (|scene| scene.snapshots.clear(), "unknown snapshot"),
            (|scene| scene.pool.replicas[0].allocated_bytes = 3, "but uses 2"),
            (|scene| scene.pool.free_bytes = 7, "3 bytes are taken"),
            (
                |scene| scene.cluster.deleted_volumes.append(&mut scene.cluster.volumes),
                "still uses",
            ),
        ];
        check(&scene()).unwrap();
        for (leak, words) in leaks {
            let mut scene = scene();
            leak(&mut scene);
            let error = check(&scene).unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        }
    }
}

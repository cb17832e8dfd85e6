//! R11 with complete daemons: a node returns with the wrong pool, or with an old image of its pool.

use crate::common::{Cluster, create_blank_disk, failure_of, nbd, until, volume_of};
use client::api::{CreateVolumeRequest, NodeState, PoolState, ReplicaStatus};
use types::PoolId;
use uuid::Uuid;

/// The node returns with another pool of the same cluster, before it has learned that it has a
/// replica.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn no_replica_is_created_in_a_swapped_pool() {
    let mut cluster = Cluster::start().await;
    let one = cluster.client(1);
    let leader = until("all three are known", async || {
        let found = one.get_cluster().await.ok()?;
        let up = found
            .nodes
            .iter()
            .filter(|node| node.state() == NodeState::Up && !node.pools.is_empty());
        (up.count() == 3).then_some(found.leader)
    })
    .await;
    let away = if leader == 3 { 2 } else { 3 };
    let pool = cluster.node(away).pool.clone();
    // After a graceful shutdown the node counts as up for a grace period, so it is given a replica.
    cluster.node(away).stop().unwrap();
    let request =
        CreateVolumeRequest { repl: 3, preferred_nodes: Vec::new(), ..volume_of("v", 16 << 20) };
    let creating = tokio::spawn(async move { one.create_volume(request).await });
    let one = cluster.client(1);
    let recorded = until("the volume is recorded", async || {
        one.list_volumes(0, "").await.ok()?.volumes.into_iter().next()
    })
    .await;
    // A caller that is still waiting when the node is marked down would delete the volume.
    creating.abort();
    let right = pool.with_extension("right");
    std::fs::rename(&pool, &right).unwrap();
    create_blank_disk(&pool);
    let id = cluster.id;
    let other = PoolId(Uuid::new_v4());
    data::init_pool(&pool, id, other, false).unwrap();
    cluster.node(away).start().unwrap();
    let refused = failure_of(cluster.node(away)).await;
    assert!(refused.contains(&other.to_string()) && refused.contains("pool"), "{refused}");
    let status = async || {
        let volume = one.get_volume(&recorded.volume_id).await.ok()?;
        let replica = volume.replicas.into_iter().find(|replica| replica.node == away as u64)?;
        Some(replica.status())
    };
    let found = until("the volume is found", async || status().await).await;
    assert_eq!(found, ReplicaStatus::Creating, "no replica was created in the other pool");

    std::fs::rename(&right, &pool).unwrap();
    cluster.node(away).start().unwrap();
    until("the replica is created in the right pool", async || {
        status().await.filter(|status| *status == ReplicaStatus::InSync)
    })
    .await;
}

/// A pool is restored from an image taken before the volume was first written, so all its ids are
/// right.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn old_image_of_a_pool_is_detected() {
    const SIZE: u64 = 16 << 20;
    let mut cluster = Cluster::start().await;
    let one = cluster.client(1);
    let volume = one.create_volume(volume_of("v", SIZE)).await.unwrap();
    let id = volume.volume_id.as_str();
    let replica = volume.replicas.iter().find(|replica| replica.node != 1).unwrap();
    let at = replica.node as usize;
    let pool = cluster.node(at).pool.clone();
    let image = pool.with_extension("image");
    cluster.node(at).stop().unwrap();
    std::fs::copy(&pool, &image).unwrap();
    cluster.node(at).start().unwrap();
    cluster.ready(at).await;

    let in_sync = async || {
        let volume = one.get_volume(id).await.ok()?;
        let ids = || volume.replicas.iter().filter(|r| r.in_sync).map(|r| r.replica_id.clone());
        (!volume.degraded).then(|| ids().collect::<Vec<_>>())
    };
    let attached = until("it is attached", async || one.attach_volume(id, "nbd").await.ok()).await;
    let device = nbd::Client::connect(attached.nbd_socket.as_ref(), SIZE);
    let both = until("both replicas are in sync", in_sync).await;
    assert!(both.contains(&replica.replica_id));
    device.write(0, 7, 4096).await.unwrap();
    device.flush().await.unwrap();
    one.detach_volume(id).await.unwrap();

    cluster.node(at).stop().unwrap();
    std::fs::rename(&image, &pool).unwrap();
    cluster.node(at).start().unwrap();
    cluster.ready(at).await;
    let there = cluster.client(at);
    let attached =
        until("it is attached there", async || there.attach_volume(id, "nbd").await.ok()).await;
    let device = nbd::Client::connect(attached.nbd_socket.as_ref(), SIZE);
    assert_eq!(device.read(0, 4096).await.unwrap(), vec![7; 4096], "the stale image was served");
    let others = until("the replica is replaced", in_sync).await;
    assert!(!others.contains(&replica.replica_id), "{others:?}");
    // The engine learns of the new replica shortly after the record has it.
    let compared = until("both are compared", async || {
        there.compare_replicas(id).await.ok().filter(|compared| compared.replicas == 2)
    });
    assert_eq!(compared.await.different_blocks, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn blank_disk_at_another_path_stands_for_the_lost_pool() {
    let mut cluster = Cluster::start_with(1, |_| {}).await;
    let client = cluster.client(1);
    let request = CreateVolumeRequest { repl: 1, ..volume_of("v", 16 << 20) };
    let lost = client.create_volume(request).await.unwrap().replicas.remove(0).pool_id;

    let daemon = cluster.node(1);
    daemon.stop().unwrap();
    std::fs::remove_file(&daemon.pool).unwrap();
    daemon.pool.set_extension("blank");
    create_blank_disk(&daemon.pool);
    daemon.start().unwrap();

    let pools = until("the node lists the lost pool", async || {
        let pools = client.get_node().await.ok()?.pools;
        pools.iter().any(|pool| pool.pool_id == lost).then_some(pools)
    })
    .await;
    assert_eq!(pools.len(), 1, "{pools:?}");
    assert_eq!(pools[0].state(), PoolState::Blank);
    assert_eq!(pools[0].path, daemon.pool.display().to_string());
}

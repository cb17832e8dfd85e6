//! A node without a pool votes and attaches volumes, and a node can give up its pool.

use crate::common::{Cluster, failure_of, nbd, until, volume_of};
use client::api::{CreateVolumeRequest, PoolMode};

const SIZE: u64 = 16 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn with_a_witness_either_storage_node_may_fail() {
    let mut cluster = Cluster::start_with(3, |daemon| {
        if daemon.node == 3 {
            daemon.pool = "none".into();
        }
    })
    .await;
    let witness = cluster.client(3);
    assert_eq!(witness.get_node().await.unwrap().pools, []);
    assert_eq!(witness.get_statistics().await.unwrap().pools, [], "no alert about its pool");
    let id = witness.create_volume(volume_of("v", SIZE)).await.unwrap().volume_id;
    let attached = until("it is attached", async || witness.attach_volume(&id, "nbd").await.ok());
    let device = nbd::Client::connect(attached.await.nbd_socket.as_ref(), SIZE);
    device.write(0, 0, 4096).await.unwrap();
    for node in [1_u8, 2] {
        until("both replicas are in sync", async || {
            witness.get_volume(&id).await.ok().filter(|volume| !volume.degraded)
        })
        .await;
        cluster.node(node.into()).kill().unwrap();
        assert_eq!(device.read(0, 4096).await.unwrap(), vec![node - 1; 4096]);
        // The write needs a smaller ISR, and that needs the witness's vote.
        device.write(0, node, 4096).await.unwrap();
        cluster.node(node.into()).start().unwrap();
        cluster.ready(node.into()).await;
    }

    let alone = cluster.add();
    alone.pool = "none".into();
    alone.peers.clear();
    alone.start().unwrap();
    let refused = failure_of(alone).await;
    assert!(refused.contains("cannot start a cluster"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn pool_that_is_taken_out_of_the_configuration_is_drained_and_released() {
    let mut cluster = Cluster::start().await;
    let volume = cluster.client(1).create_volume(volume_of("v", SIZE)).await.unwrap();
    let attached = cluster.client(2).attach_volume(&volume.volume_id, "nbd").await.unwrap();
    let device = nbd::Client::connect(attached.nbd_socket.as_ref(), SIZE);
    device.write(0, 7, 4096).await.unwrap();
    cluster.node(1).stop().unwrap();
    cluster.node(1).pool = "none".into();
    cluster.node(1).start().unwrap();
    let client = cluster.client(1);
    let seen = until("the pool is gone", async || {
        client.get_cluster().await.ok().filter(|view| view.nodes[0].pools.is_empty())
    })
    .await;
    assert!(!seen.volumes[0].degraded);
    assert_eq!(device.read(0, 4096).await.unwrap(), [7; 4096]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn pool_that_is_taken_out_together_with_its_disk_counts_as_draining() {
    let mut cluster = Cluster::start().await;
    let client = cluster.client(2);
    let request =
        CreateVolumeRequest { repl: 1, placement: "local".into(), ..volume_of("v", SIZE) };
    client.create_volume(request).await.unwrap();

    let daemon = cluster.node(1);
    daemon.stop().unwrap();
    std::fs::remove_file(&daemon.pool).unwrap();
    daemon.pool = "none".into();
    daemon.start().unwrap();
    until("the pool is draining", async || {
        let nodes = client.get_cluster().await.ok()?.nodes;
        (nodes[0].pools[0].mode() == PoolMode::Draining).then_some(())
    })
    .await;
}

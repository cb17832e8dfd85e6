//! A node without a pool votes and attaches volumes, and a node can give up its pool.
#![allow(clippy::unwrap_used, missing_docs)]

mod common;

use client::api::PoolState;
use common::{Cluster, nbd, serve, until, volume_of};

const SIZE: u64 = 16 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn with_a_witness_either_storage_node_may_fail() {
    let mut cluster = Cluster::start_with(|settings| {
        if settings.node == Some(3) {
            settings.pool = Some("none".into());
        }
    })
    .await;
    let witness = cluster.client(3);
    assert_eq!(witness.get_node().await.unwrap().pool_state(), PoolState::None);
    assert_eq!(witness.get_statistics().await.unwrap().pool, None, "no alert about its pool");
    let id = witness.create_volume(volume_of("v", SIZE)).await.unwrap().volume_id;
    let attached = until("it is attached", async || witness.attach_volume(&id, "nbd").await.ok());
    let device = nbd::Client::connect(attached.await.nbd_socket.as_ref(), SIZE);
    device.write(0, 0, 4096).await.unwrap();
    for node in [1_u8, 2] {
        until("both replicas are in sync", async || {
            witness.get_volume(&id).await.ok().filter(|volume| !volume.degraded)
        })
        .await;
        cluster.node(node.into()).kill();
        assert_eq!(device.read(0, 4096).await.unwrap(), vec![node - 1; 4096]);
        // The write needs a smaller ISR, and that needs the witness's vote.
        device.write(0, node, 4096).await.unwrap();
        cluster.node(node.into()).start();
        cluster.ready(node.into()).await;
    }

    let mut alone = cluster.node(3).settings.clone();
    (alone.peers, alone.data_dir) = (None, alone.data_dir.map(|path| path.join("new")));
    let (_stop, stopped) = tokio::sync::watch::channel(false);
    let refused = serve(alone.check().unwrap(), stopped).await.unwrap_err();
    assert!(refused.to_string().contains("cannot start a cluster"), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn pool_stays_on_record_only_while_it_has_replicas() {
    let mut cluster = Cluster::start().await;
    let volume = cluster.client(1).create_volume(volume_of("v", SIZE)).await.unwrap();
    let unused = (2..=3).find(|node| volume.replicas.iter().all(|it| it.node != *node)).unwrap();
    for (node, recorded) in [(unused as usize, false), (1, true)] {
        cluster.node(node).stop().await;
        cluster.node(node).settings.pool = Some("none".into());
        cluster.node(node).start();
        cluster.ready(node).await;
        let report = cluster.client(node).get_node().await.unwrap();
        assert_eq!(!report.pool_id.is_empty(), recorded);
    }
}

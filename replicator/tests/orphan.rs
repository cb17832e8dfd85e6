//! A pool holds a replica that neither the cluster nor the pool's catalog knows (R31).

use crate::common::data_nodes::{DataNodes, SIZE};
use crate::common::{Cluster, nbd, until};
use client::api::AdoptOrphanRequest;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn replica_without_any_record_is_adopted_with_its_data() {
    let mut former = DataNodes::new(1).await;
    former.attach(0, 1).await.write(0, 7, 4096).await.unwrap();
    former.halt(0);

    let cluster = Cluster::start_with(1, |daemon| {
        daemon.set("cluster", former.cluster);
        daemon.pool.clone_from(&former.nodes[0].pool);
    })
    .await;
    let client = cluster.client(1);
    let orphan =
        until("it is reported", async || client.get_node().await.ok()?.orphans.pop()).await;
    let request = AdoptOrphanRequest {
        id: orphan.id,
        name: "found".into(),
        user: "test".into(),
        ..AdoptOrphanRequest::default()
    };
    client.adopt_orphan(AdoptOrphanRequest { dry_run: true, ..request.clone() }).await.unwrap();
    assert_eq!(client.list_volumes(0, "").await.unwrap().volumes, []);

    assert_eq!(client.adopt_orphan(request).await.unwrap().name, "found");
    assert_eq!(client.get_node().await.unwrap().orphans, []);
    let id = orphan.volume_id;
    let attached =
        until("it is attached", async || client.attach_volume(&id, "nbd").await.ok()).await;
    let device = nbd::Client::connect(attached.nbd_socket.as_ref(), SIZE);
    assert_eq!(device.read(0, 4096).await.unwrap(), [7; 4096]);
}

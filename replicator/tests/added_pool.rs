//! A pool that is added to a running daemon, and is not in its configuration.

use crate::common::{Cluster, create_blank_disk, nbd, until, volume_of};
use client::api::{AddPoolRequest, CreateVolumeRequest, PoolMode};

const SIZE: u64 = 16 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn added_pool_takes_a_replica_and_is_opened_again_after_a_restart() {
    let mut cluster = Cluster::start_with(1, |_| {}).await;
    let client = cluster.client(1);
    let configured = client.get_node().await.unwrap().pools.remove(0);
    let path = cluster.node(1).pool.with_extension("added");
    create_blank_disk(&path);
    let request = AddPoolRequest { path: path.display().to_string(), ..AddPoolRequest::default() };
    let added = client.add_pool(request.clone()).await.unwrap();
    assert!(!added.configured);
    let refusal = client.add_pool(request).await.unwrap_err().message();
    assert!(refusal.contains("already a pool"), "{refusal}");

    client.set_pool_mode(&configured.pool_id, PoolMode::Cordoned).await.unwrap();
    let request = CreateVolumeRequest { repl: 1, ..volume_of("v", SIZE) };
    let volume = client.create_volume(request).await.unwrap();
    assert_eq!(volume.replicas[0].pool_id, added.pool_id);
    let attach = async || {
        let attached = client.attach_volume(&volume.volume_id, "nbd").await.ok()?;
        Some(nbd::Client::connect(attached.nbd_socket.as_ref(), SIZE))
    };
    let device = until("it is attached", attach).await;
    device.write(0, 7, 4096).await.unwrap();
    device.flush().await.unwrap();

    cluster.node(1).kill().unwrap();
    cluster.node(1).start().unwrap();
    cluster.ready(1).await;
    let device = until("it is attached again", attach).await;
    assert_eq!(device.read(0, 4096).await.unwrap(), [7; 4096]);
}

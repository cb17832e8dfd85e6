//! The only in-sync replica of a volume reboots while another node uses it, with all writes flushed (R10).

use crate::common::{Cluster, nbd, until, volume_of};
use client::api::{CreateVolumeRequest, ModifyVolumeRequest, MoveReplicaRequest};

const SIZE: u64 = 16 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn another_replica_can_be_moved_afterwards_without_a_new_attach() {
    let mut cluster = Cluster::start().await;
    let client = cluster.client(2);
    let request = CreateVolumeRequest { repl: 1, ..volume_of("v", SIZE) };
    let mut volume = client.create_volume(request).await.unwrap();
    let id = volume.volume_id;
    let rebooted = volume.replicas.remove(0);
    let user = cluster.client(if rebooted.node == 2 { 3 } else { 2 });
    let attached =
        until("it is attached", async || user.attach_volume(&id, "nbd").await.ok()).await;
    let device = nbd::Client::connect(attached.nbd_socket.as_ref(), SIZE);
    device.write(0, 7, 4096).await.unwrap();

    let daemon = cluster.node(rebooted.node as usize);
    daemon.kill().unwrap();
    // Without this file, the pool gets a new boot id.
    let boot_file = format!("data/pool-{}.boot", rebooted.pool_id);
    std::fs::remove_file(daemon.pool.with_file_name(boot_file)).unwrap();
    daemon.start().unwrap();
    device.write(4096, 8, 4096).await.unwrap();

    let two = ModifyVolumeRequest { volume_id: id.clone(), repl: Some(2), ..Default::default() };
    until("a second replica is requested", async || user.modify_volume(two.clone()).await.ok())
        .await;
    let second = until("it is in sync", async || {
        let replicas = user.get_volume(&id).await.ok()?.replicas;
        replicas.into_iter().find(|replica| replica.in_sync && replica.node != rebooted.node)
    })
    .await;
    let away = MoveReplicaRequest { volume_id: id.clone(), from: second.node, to: 0 };
    until("its move starts", async || user.move_replica(away.clone()).await.ok()).await;
    let moved = until("it is released", async || {
        let volume = user.get_volume(&id).await.ok()?;
        volume.replicas.iter().all(|replica| replica.node != second.node).then_some(volume)
    })
    .await;
    assert_eq!(moved.epoch, attached.epoch);
    assert_eq!(device.read(0, 4096).await.unwrap(), [7; 4096]);
}

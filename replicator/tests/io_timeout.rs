//! The only replica of a volume stays away for longer than the I/O timeout (R4).

use crate::common::{Cluster, nbd, until, volume_of};
use client::api::{ClusterView, CreateVolumeRequest, ModifyVolumeRequest, NodeState};
use types::ErrorCode;

const SIZE: u64 = 16 << 20;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn pause_is_reported_and_the_failed_volume_needs_attention_after_its_replica_returns() {
    let mut cluster = Cluster::start().await;
    let one = cluster.client(1);
    let request = CreateVolumeRequest {
        repl: 1,
        preferred_nodes: vec![2],
        placement: "local".into(),
        ..volume_of("v", SIZE)
    };
    let id = one.create_volume(request).await.unwrap().volume_id;
    let short_timeout = ModifyVolumeRequest {
        volume_id: id.clone(),
        io_timeout_seconds: Some(15),
        ..ModifyVolumeRequest::default()
    };
    one.modify_volume(short_timeout).await.unwrap();
    let attached = until("it is attached", async || one.attach_volume(&id, "nbd").await.ok()).await;
    let device = nbd::Client::connect(attached.nbd_socket.as_ref(), SIZE);

    cluster.node(2).kill().unwrap();
    device.write(0, 7, 4096).await.unwrap_err();
    let events = one.last_events(100, &id).await.unwrap();
    let pauses = events.iter().filter(|event| event.reason == ErrorCode::IoPaused.name());
    assert_eq!(pauses.count(), 1, "{events:?}");

    cluster.node(2).start().unwrap();
    until("the volume is listed although its replica is back", async || {
        let view = one.view_cluster(ClusterView::NeedsAttention).await.ok()?;
        let is_listed = view.volumes.iter().any(|volume| volume.failed);
        (is_listed && view.nodes[1].state() == NodeState::Up).then_some(())
    })
    .await;
}

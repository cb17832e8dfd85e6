//! Replicas spread, and move by themselves.

use client::api::{ClusterVersion, CreateVolumeRequest};
use e2e::{eventually, lab_with, plan};
use lab::Plan;
use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt as _;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn volumes_spread_and_a_remote_user_gets_a_replica() {
    let lab = lab_with(Plan { rebalance_after_seconds: Some(1), ..plan(3) }).await.unwrap();
    let client = lab.client(1).unwrap();
    // A pool that has not reported yet would look emptier than the others.
    eventually("all pools have reported", async || {
        Ok(client
            .get_cluster()
            .await?
            .nodes
            .iter()
            .all(|node| node.pools.iter().any(|pool| pool.free_bytes > 0)))
    })
    .await
    .unwrap();
    let create = |name: &str| {
        client.create_volume(CreateVolumeRequest {
            name: name.into(),
            size_bytes: 16 << 20,
            repl: 2,
            ..CreateVolumeRequest::default()
        })
    };
    let (a, b, c) = tokio::try_join!(create("a"), create("b"), create("c")).unwrap();
    let mut nodes: Vec<_> = [&a, &b, &c]
        .iter()
        .flat_map(|volume| &volume.replicas)
        .map(|replica| replica.node)
        .collect();
    nodes.sort_unstable();
    assert_eq!(nodes, [1, 1, 2, 2, 3, 3]);

    // The failover controller is sent only what has changed, as long as the leader stays.
    let before = client.get_cluster().await.unwrap();
    client.delete_volume(&c.volume_id).await.unwrap();
    let since = ClusterVersion {
        cluster_id: before.cluster_id,
        term: before.term,
        applied: before.applied,
        impaired: Vec::new(),
    };
    eventually("the deletion is reported", async || {
        let changes = client.cluster_changes(since.clone()).await?;
        assert_eq!(changes.partial, changes.term == since.term);
        Ok(!changes.partial || changes.removed_volumes == [c.volume_id.as_str()])
    })
    .await
    .unwrap();

    let user = (1..=3).find(|node| a.replicas.iter().all(|replica| replica.node != *node)).unwrap();
    let local = lab.local_client(user).unwrap();
    let path = local.attach_volume(&a.volume_id, "").await.unwrap().device;
    let device = OpenOptions::new().write(true).open(&path).unwrap();
    device.write_all_at(&[7; 8192], 1 << 20).unwrap();
    device.sync_all().unwrap();
    drop(device);
    eventually("a replica has moved to its user", async || {
        let replicas = client.get_volume(&a.volume_id).await?.replicas;
        Ok(replicas.len() == 2
            && replicas.iter().any(|replica| replica.node == user && replica.in_sync))
    })
    .await
    .unwrap();
    assert_eq!(e2e::differing_blocks(&lab, 1, &local, &a.volume_id, 2).await.unwrap(), 0);
    let mut read = [0; 8192];
    File::open(&path).unwrap().read_exact_at(&mut read, 1 << 20).unwrap();
    assert_eq!(read, [7; 8192]);
}

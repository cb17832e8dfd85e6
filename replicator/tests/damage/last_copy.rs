//! One bad block and one ordinary event never cost data that another replica has (R37).

use super::*;
use client::api::{ModifyVolumeRequest, MoveReplicaRequest};
use metadata::ClusterVersion;
use types::ErrorCode;

/// Waits until the volume has `count` replicas, all in sync. Returns their nodes.
async fn settled(client: &Client, id: &str, count: usize) -> Vec<u64> {
    until("the surplus replicas are gone", async || {
        let volume = client.get_volume(id).await.ok()?;
        let nodes = in_sync(&volume);
        (volume.replicas.len() == count && nodes.len() == count).then_some(nodes)
    })
    .await
}

/// A volume on nodes 1 and 2. Node 2 is down, and the second block has rotted on node 1.
async fn damaged_while_node_2_is_down(cluster: &mut Cluster) -> (String, nbd::Client) {
    let one = cluster.client(1);
    let id = create(&one, &[1, 2]).await;
    let disk = attach(&one, &id).await;
    write(&disk, 4096, 2).await;
    cluster.node(2).kill().unwrap();
    write(&disk, 0, 1).await;
    corrupt(cluster, 1, 2);
    (id, disk)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn replaced_replica_supplies_a_lost_block_when_it_returns() {
    let mut cluster = Cluster::start_with(3, |daemon| {
        daemon.set("replace-after-seconds", 5);
    })
    .await;
    let one = cluster.client(1);
    let (id, disk) = damaged_while_node_2_is_down(&mut cluster).await;
    until("the rebuild has ended with a loss", async || {
        let volume = one.get_volume(&id).await.ok()?;
        (in_sync(&volume) == [1, 3] && !volume.lost.is_empty()).then_some(())
    })
    .await;
    assert!(disk.read(4096, BLOCK).await.is_err());

    cluster.node(2).start().unwrap();
    settled(&one, &id, 2).await;
    assert_eq!(disk.read(0, 2 * BLOCK).await.unwrap(), [block(1), block(2)].concat());
    let found = one.compare_replicas(&id).await.unwrap();
    assert_eq!((found.repaired_blocks, found.unrepairable_blocks), (0, 0));
    assert_eq!(losses(&one, &id).await, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn loss_is_not_accepted_while_the_other_replica_reboots() {
    let mut cluster = Cluster::start().await;
    let one = cluster.client(1);
    let (id, disk) = damaged_while_node_2_is_down(&mut cluster).await;
    let refusal = one.accept_loss(&id, false).await.unwrap_err().to_string();
    assert!(refusal.contains("nothing was changed") && refusal.contains("--force"), "{refusal}");

    cluster.node(2).start().unwrap();
    settled(&one, &id, 2).await;
    assert_eq!(disk.read(4096, BLOCK).await.unwrap(), block(2));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn loss_of_a_clone_is_not_accepted_while_a_replica_of_its_source_is_away() {
    let mut cluster = Cluster::start().await;
    let one = cluster.client(1);
    let (id, _disk) = damaged_while_node_2_is_down(&mut cluster).await;
    let snapshot = one.create_snapshot("image", &id).await.unwrap().snapshot_id;
    let source = Some(Source::SourceSnapshotId(snapshot));
    let request = CreateVolumeRequest { source, repl: 1, ..volume_of("clone", SIZE) };
    let clone = one.create_volume(request).await.unwrap().volume_id;
    let refusal = one.accept_loss(&clone, false).await.unwrap_err().to_string();
    assert!(refusal.contains("the replica of volume data on"), "{refusal}");

    cluster.node(2).start().unwrap();
    settled(&one, &id, 2).await;
    assert_eq!(attach(&one, &clone).await.read(4096, BLOCK).await.unwrap(), block(2));
}

/// A block like `pg_control`, whose checksum cannot show a resync that a returning replica's copy is current.
fn block_with_own_crc() -> Vec<u8> {
    let mut content = block(2);
    let crc = types::crc32c(&content[..288]);
    content[288..292].copy_from_slice(&crc.to_le_bytes());
    content
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn replica_that_lacks_a_damaged_snapshot_is_given_up_only_after_finalizing() {
    // The absent fifth voter keeps the cluster at the version of 0.4.0.
    let mut cluster = Cluster::create(5);
    for node in 1..=4 {
        cluster.node(node).start().unwrap();
    }
    for node in 1..=4 {
        cluster.ready(node).await;
    }
    let one = cluster.client(1);
    let id = create(&one, &[1, 2]).await;
    let disk = attach(&one, &id).await;
    disk.put(4096, block_with_own_crc()).await.unwrap();
    disk.flush().await.unwrap();
    cluster.node(2).kill().unwrap();
    write(&disk, 0, 1).await;
    corrupt_content(&mut cluster, 1, &block_with_own_crc());
    one.create_snapshot("damaged", &id).await.unwrap();
    cluster.node(2).start().unwrap();
    cluster.ready(2).await;

    let refusal = one.accept_loss(&id, true).await.unwrap_err();
    assert_eq!(refusal.error_code(), Some(ErrorCode::VersionMismatch), "{refusal}");
    assert!(disk.read(4096, BLOCK).await.is_err());

    cluster.node(5).start().unwrap();
    let finalize = async || one.finalize_upgrade(ClusterVersion::LAST_COPY.0, false).await.ok();
    until("the upgrade is finalized", finalize).await;
    one.accept_loss(&id, true).await.unwrap();
    settled(&one, &id, 2).await;
    assert_eq!(disk.read(0, 2 * BLOCK).await.unwrap(), [block(1), vec![0; BLOCK]].concat());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn moved_clone_does_not_trust_the_relative_in_its_new_pool() {
    let mut cluster = Cluster::start().await;
    let one = cluster.client(1);
    let image = create(&one, &[1, 2]).await;
    let disk = attach(&one, &image).await;
    write(&disk, 0, 1).await;
    let snapshot = one.create_snapshot("image", &image).await.unwrap().snapshot_id;
    let request = CreateVolumeRequest {
        source: Some(Source::SourceSnapshotId(snapshot)),
        repl: 1,
        ..volume_of("clone", SIZE)
    };
    let clone = one.create_volume(request).await.unwrap().volume_id;
    let from = settled(&one, &clone, 1).await[0];
    let to = 3 - from;
    corrupt(&mut cluster, to as usize, 1);

    one.move_replica(MoveReplicaRequest { volume_id: clone.clone(), from, to }).await.unwrap();
    assert_eq!(settled(&one, &clone, 1).await, [to]);
    assert_eq!(attach(&one, &clone).await.read(0, BLOCK).await.unwrap(), block(1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn lower_replica_count_keeps_what_either_replica_has() {
    let mut cluster = Cluster::start().await;
    let one = cluster.client(1);
    let id = create(&one, &[1, 2]).await;
    let disk = attach(&one, &id).await;
    write(&disk, 0, 1).await;
    write(&disk, 4096, 2).await;
    corrupt(&mut cluster, 1, 1);
    corrupt(&mut cluster, 2, 2);

    let request =
        ModifyVolumeRequest { volume_id: id.clone(), repl: Some(1), ..Default::default() };
    one.modify_volume(request).await.unwrap();
    settled(&one, &id, 1).await;
    assert_eq!(disk.read(0, 2 * BLOCK).await.unwrap(), [block(1), block(2)].concat());
}

//! Bit rot under complete daemons, where it meets snapshots, rebuilds, backups and restarts.

mod last_copy;
mod reports;

use crate::common::{Cluster, nbd, until, volume_of};
use clap::{Args as _, FromArgMatches as _};
use client::Client;
use client::api::create_volume_request::Source;
use client::api::import_request::Part;
use client::api::{
    CreateVolumeRequest, ImageEnd, ReadSnapshotRequest, ReplicaStatus, RestoreBegin,
    RevertVolumeRequest, Volume,
};
use replicator::config::Settings;
use std::os::unix::fs::FileExt;
use std::time::Duration;

const SIZE: u64 = 4 << 20;
const BLOCK: usize = 4096;

/// The content of a block, which no other block of a pool has.
fn block(tag: u8) -> Vec<u8> {
    [b"damage test ....".as_slice(), &[tag; 16]].concat().repeat(BLOCK / 32)
}

fn corrupt(cluster: &mut Cluster, node: usize, tag: u8) {
    corrupt_content(cluster, node, &block(tag));
}

/// Changes three bytes of each block with the `wanted` content in a node's pool.
fn corrupt_content(cluster: &mut Cluster, node: usize, wanted: &[u8]) {
    let path = cluster.node(node).pool.clone();
    let file = std::fs::File::options().read(true).write(true).open(path).unwrap();
    let mut chunk = vec![0; 1 << 20];
    let mut found = 0;
    for start in (0..file.metadata().unwrap().len()).step_by(chunk.len()) {
        file.read_exact_at(&mut chunk, start).unwrap();
        for (nth, _) in chunk.chunks(BLOCK).enumerate().filter(|(_, bytes)| *bytes == wanted) {
            file.write_all_at(b"rot", start + (nth * BLOCK) as u64 + 100).unwrap();
            found += 1;
        }
    }
    file.sync_data().unwrap();
    assert!(found > 0, "node {node} has no such block");
}

async fn attach(client: &Client, id: &str) -> nbd::Client {
    let attached = client.attach_volume(id, "nbd").await.unwrap();
    nbd::Client::connect(attached.nbd_socket.as_ref(), SIZE)
}

async fn write(disk: &nbd::Client, offset: u64, tag: u8) {
    disk.put(offset, block(tag)).await.unwrap();
    disk.flush().await.unwrap();
}

async fn create(client: &Client, nodes: &[u64]) -> String {
    let request = CreateVolumeRequest {
        repl: nodes.len() as u32,
        preferred_nodes: nodes.to_vec(),
        ..volume_of("data", SIZE)
    };
    client.create_volume(request).await.unwrap().volume_id
}

fn in_sync(volume: &Volume) -> Vec<u64> {
    let replicas =
        volume.replicas.iter().filter(|replica| replica.status() == ReplicaStatus::InSync);
    let mut nodes: Vec<u64> = replicas.map(|replica| replica.node).collect();
    nodes.sort_unstable();
    nodes
}

/// The snapshot's name and the offset of each entry.
async fn losses(client: &Client, id: &str) -> Vec<(String, u64)> {
    let lost = client.get_volume(id).await.unwrap().lost;
    lost.into_iter().map(|run| (run.snapshot_name, run.offset)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn scrub_of_a_detached_volume_repairs_its_snapshot() {
    let mut cluster = Cluster::start().await;
    let one = cluster.client(1);
    let id = create(&one, &[1, 2]).await;
    let disk = attach(&one, &id).await;
    write(&disk, 0, 1).await;
    write(&disk, 2 << 20, 2).await;
    one.create_snapshot("first", &id).await.unwrap();
    write(&disk, 0, 3).await;
    drop(disk);
    one.detach_volume(&id).await.unwrap();

    // Only the snapshot has the first block, and it shares the second with the volume.
    corrupt(&mut cluster, 1, 1);
    corrupt(&mut cluster, 2, 2);
    for repaired in [2, 0] {
        let found = cluster.client(2).compare_replicas(&id).await.unwrap();
        assert_eq!(
            (found.repaired_blocks, found.unrepairable_blocks, found.different_blocks),
            (repaired, 0, 0)
        );
    }
    let nodes = [cluster.client(1), cluster.client(2)];
    for damaged in [1, 2] {
        let pool = format!(" in pool {} of ", cluster.node(damaged).pool.display());
        until("a repair names the pool", async || {
            let mut events = nodes[0].last_events(100, &id).await.ok()?;
            events.extend(nodes[1].last_events(100, &id).await.ok()?);
            events.iter().any(|event| event.message.contains(&pool)).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_lost_block_costs_only_that_block() {
    let mut cluster = Cluster::start().await;
    let one = cluster.client(1);
    let id = create(&one, &[1]).await;
    let disk = attach(&one, &id).await;
    write(&disk, 0, 1).await;
    write(&disk, 4096, 2).await;
    let snapshot = one.create_snapshot("first", &id).await.unwrap();
    corrupt(&mut cluster, 1, 2);

    // A backup continues, and reports it.
    let request = ReadSnapshotRequest {
        snapshot_id: snapshot.snapshot_id.clone(),
        regions: vec![0],
        bandwidth_limit: 0,
        list_lost: true,
    };
    let chunk =
        one.for_images().read_snapshot(&request).await.unwrap().message().await.unwrap().unwrap();
    assert_eq!((&chunk.data[..BLOCK], &chunk.lost_offsets[..]), (&block(1)[..], &[4096][..]));
    // The volume shares the block, and the periodic check of known losses may have added that already.
    let only_snapshot = [("first".to_owned(), 4096)];
    let both = [(String::new(), 4096), ("first".to_owned(), 4096)];
    let recorded = losses(&one, &id).await;
    assert!(recorded == only_snapshot || recorded == both, "{recorded:?}");

    // So does a move.
    one.move_replica(client::api::MoveReplicaRequest { volume_id: id.clone(), from: 1, to: 2 })
        .await
        .unwrap();
    until("the replica has moved", async || {
        let volume = one.get_volume(&id).await.ok()?;
        (volume.replicas.len() == 1 && in_sync(&volume) == [2]).then_some(())
    })
    .await;
    assert_eq!(disk.read(0, BLOCK).await.unwrap(), block(1));
    assert!(disk.read(4096, BLOCK).await.is_err());
    until("both losses are recorded", async || (losses(&one, &id).await == both).then_some(()))
        .await;

    assert_eq!(one.accept_loss(&id, false).await.unwrap().unrepairable_blocks, 1);
    assert_eq!(disk.read(4096, BLOCK).await.unwrap(), [0; BLOCK]);
    one.compare_replicas(&id).await.unwrap();
    assert_eq!(losses(&one, &id).await, []);
    assert_eq!(one.get_attachment(&id).await.unwrap().unrepairable_blocks, 0);

    // A clone and a revert bring the block back, which is reported before anything reads it.
    let snapshot_id = snapshot.snapshot_id;
    let source = Some(Source::SourceSnapshotId(snapshot_id.clone()));
    let clone = CreateVolumeRequest { source, repl: 1, ..volume_of("clone", SIZE) };
    let clone = one.create_volume(clone).await.unwrap().volume_id;
    assert_eq!(losses(&one, &clone).await, [(String::new(), 4096)]);
    drop(disk);
    one.detach_volume(&id).await.unwrap();
    let revert =
        RevertVolumeRequest { volume_id: id.clone(), snapshot_id, undo_name: "undo".into() };
    one.revert_volume(revert).await.unwrap();
    until("the reverted volume has the loss", async || {
        (losses(&one, &id).await == [(String::new(), 4096)]).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn reads_that_are_in_flight_beside_a_bad_block_keep_their_order() {
    let mut cluster = Cluster::start().await;
    let one = cluster.client(1);
    let id = create(&one, &[1, 2]).await;
    let disk = attach(&one, &id).await;
    for region in 0..4 {
        write(&disk, u64::from(region) << 20, region + 1).await;
    }
    let snapshot_id = one.create_snapshot("first", &id).await.unwrap().snapshot_id;
    corrupt(&mut cluster, 1, 1);
    corrupt(&mut cluster, 2, 3);

    let regions = vec![0, 1, 2, 3];
    let request = ReadSnapshotRequest { snapshot_id, regions, ..Default::default() };
    let mut chunks = one.for_images().read_snapshot(&request).await.unwrap();
    for tag in 1..=4 {
        assert_eq!(chunks.message().await.unwrap().unwrap().data[..BLOCK], block(tag));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_restored_volume_has_the_lost_blocks_of_its_backup() {
    let cluster = Cluster::start().await;
    let one = cluster.client(1);
    let source = Some(Source::SourceBackupBytes(4096));
    let id = one
        .create_volume(CreateVolumeRequest { source, ..volume_of("data", SIZE) })
        .await
        .unwrap()
        .volume_id;
    let begin = RestoreBegin {
        volume_id: id.clone(),
        backup: "0123456789abcdef".into(),
        ..RestoreBegin::default()
    };
    let (parts, mut response) = one.for_images().restore_volume(&begin).await.unwrap();
    let chunk = client::image::chunks(0, &block(1)).remove(0);
    for part in
        [Part::Chunk(chunk), Part::LostOffset(4096), Part::End(ImageEnd { data_bytes: 4096 })]
    {
        parts.send(part).await.unwrap();
    }
    response.message().await.unwrap().unwrap();

    assert_eq!(losses(&one, &id).await, [(String::new(), 4096)]);
    let disk = attach(&one, &id).await;
    assert_eq!(disk.read(0, BLOCK).await.unwrap(), block(1));
    assert!(disk.read(4096, BLOCK).await.is_err());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn checksums_outlive_a_planned_restart_and_are_recovered_after_a_crash() {
    let mut cluster = Cluster::start().await;
    let one = cluster.client(1);
    let id = create(&one, &[2]).await;
    let disk = attach(&one, &id).await;
    write(&disk, 0, 1).await;
    cluster.node(2).stop().unwrap();
    corrupt(&mut cluster, 2, 1);
    cluster.node(2).start().unwrap();
    cluster.ready(2).await;
    assert!(disk.read(0, BLOCK).await.is_err(), "the corrupt block was served");

    // The volume is detached while its only replica is down, so its era stays open.
    write(&disk, 0, 2).await;
    cluster.node(2).kill().unwrap();
    drop(disk);
    one.detach_volume(&id).await.unwrap();
    cluster.node(2).start().unwrap();
    cluster.ready(2).await;
    let two = cluster.client(2);
    until("the detached volume has been verified", async || {
        two.get_node().await.ok()?.unverified_bytes.is_empty().then_some(())
    })
    .await;
    corrupt(&mut cluster, 2, 2);
    assert!(attach(&one, &id).await.read(0, BLOCK).await.is_err(), "the corrupt block was served");
}

/// Creates a volume on nodes 2 and 3 whose scrub falls to node 3, which has the replica with the lowest id.
async fn create_scrubbed_by_node_3(client: &Client) -> Volume {
    for attempt in 0..64 {
        let request = CreateVolumeRequest {
            preferred_nodes: vec![2, 3],
            ..volume_of(&format!("other-{attempt}"), SIZE)
        };
        let volume = client.create_volume(request).await.unwrap();
        let first = volume.replicas.iter().min_by_key(|replica| &replica.replica_id).unwrap();
        if first.node == 3 {
            return volume;
        }
        client.delete_volume(&volume.volume_id).await.unwrap();
    }
    panic!("the ids of replicas are not random");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn detached_volume_is_scrubbed_by_one_node_without_a_request() {
    let mut cluster = Cluster::start().await;
    let one = cluster.client(1);
    let id = create(&one, &[2]).await;
    let disk = attach(&one, &id).await;
    write(&disk, 3 << 20, 1).await;
    drop(disk);
    one.detach_volume(&id).await.unwrap();
    let other = create_scrubbed_by_node_3(&one).await;

    cluster.node(2).stop().unwrap();
    corrupt(&mut cluster, 2, 1);
    // The program accepts no scrub interval below a day, so the test calls the library instead.
    let command = Settings::augment_args(clap::Command::new("replicator").no_binary_name(true));
    let arguments = command.get_matches_from(cluster.node(2).arguments());
    let mut config = Settings::from_arg_matches(&arguments).unwrap().check().unwrap();
    config.scrub = Duration::from_secs(10);
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let daemon = tokio::spawn(replicator::daemon::serve(config, stopped));
    until("the scrub has found the block", async || {
        (losses(&one, &id).await == [(String::new(), 3 << 20)]).then_some(())
    })
    .await;

    // Between two scrubs of one volume, node 2 considers all the others.
    let epoch = one.get_volume(&id).await.unwrap().epoch;
    until("the next scrub begins", async || {
        (one.get_volume(&id).await.ok()?.epoch > epoch).then_some(())
    })
    .await;
    assert_eq!(one.get_volume(&other.volume_id).await.unwrap().epoch, other.epoch);

    // A requested scrub displaces one that has just begun, which takes only milliseconds here.
    let two = cluster.client(2);
    let epoch = two.get_volume(&id).await.unwrap().epoch;
    let next_scrub = async { while two.get_volume(&id).await.unwrap().epoch == epoch {} };
    tokio::time::timeout(Duration::from_secs(120), next_scrub).await.unwrap();
    assert_eq!(two.compare_replicas(&id).await.unwrap().unrepairable_blocks, 1);
    stop.send(true).unwrap();
    daemon.await.unwrap().unwrap();
}

//! A loss is reported for everything that shares the block, for as long as it lasts.

use super::{BLOCK, SIZE, attach, block, corrupt, create, losses, write};
use crate::common::{Cluster, until, volume_of};
use client::Client;
use client::api::create_volume_request::Source;
use client::api::{CreateVolumeRequest, ReadSnapshotRequest};
use health::{Condition, Finding, Observer, diagnose};

/// What the web page says about lost blocks. `status` must agree.
async fn reported(client: &Client) -> Option<Vec<Finding>> {
    let about_losses =
        [Condition::BlocksUnreadable, Condition::BlocksLost, Condition::LossSuspected];
    let mut observer = Observer::new(client.clone());
    let mut answers = Vec::new();
    for seen in [observer.observe_summary().await, observer.observe().await] {
        if seen.leader_error.is_some() {
            return None;
        }
        let mut reasons = diagnose(&seen, &Default::default()).findings;
        reasons.retain(|reason| about_losses.contains(&reason.condition));
        answers.push(reasons);
    }
    (answers[0] == answers[1]).then(|| answers.remove(0))
}

/// Waits until the only report about losses is `condition`, for exactly these volumes.
async fn until_reported(client: &Client, condition: Condition, volumes: &[&str]) -> Finding {
    let mut volumes = volumes.to_vec();
    volumes.sort_unstable();
    until(&format!("{condition:?} is reported for {volumes:?}"), async || {
        let [reason] = <[Finding; 1]>::try_from(reported(client).await?).ok()?;
        (reason.condition == condition && reason.volumes == volumes).then_some(reason)
    })
    .await
}

async fn until_nothing_is_reported(client: &Client) {
    until("no loss is reported", async || reported(client).await?.is_empty().then_some(())).await;
}

/// Reads the first region of a snapshot as a backup does.
async fn back_up(client: &Client, snapshot_id: &str) {
    let request = ReadSnapshotRequest {
        snapshot_id: snapshot_id.to_owned(),
        regions: vec![0],
        bandwidth_limit: 0,
        list_lost: true,
    };
    let mut chunks = client.for_images().read_snapshot(&request).await.unwrap();
    assert_eq!(chunks.message().await.unwrap().unwrap().lost_offsets, [0]);
}

async fn restore(client: &Client, name: &str, snapshot_id: &str) -> String {
    let source = Some(Source::SourceSnapshotId(snapshot_id.to_owned()));
    let request = CreateVolumeRequest { source, repl: 1, ..volume_of(name, SIZE) };
    client.create_volume(request).await.unwrap().volume_id
}

async fn overwrite(client: &Client, id: &str, tag: u8) {
    write(&attach(client, id).await, 0, tag).await;
    client.detach_volume(id).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn loss_that_a_backup_finds_is_reported_for_the_detached_volume_and_its_clones() {
    let mut cluster = Cluster::start().await;
    let one = cluster.client(1);
    let id = create(&one, &[1]).await;
    overwrite(&one, &id, 1).await;
    let snapshot = one.create_snapshot("backup", &id).await.unwrap().snapshot_id;
    let sharing = restore(&one, "sharing", &snapshot).await;
    let rewritten = restore(&one, "rewritten", &snapshot).await;
    overwrite(&one, &rewritten, 2).await;
    corrupt(&mut cluster, 1, 1);

    back_up(&one, &snapshot).await;
    one.delete_snapshot(&snapshot).await.unwrap();
    until_reported(&one, Condition::BlocksLost, &[&id, &sharing]).await;

    overwrite(&one, &id, 3).await;
    until_reported(&one, Condition::BlocksLost, &[&sharing]).await;
    until("the clone's block is listed", async || {
        (losses(&one, &sharing).await == [(String::new(), 0)]).then_some(())
    })
    .await;
    one.delete_volume(&sharing).await.unwrap();
    until_nothing_is_reported(&one).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn loss_in_a_snapshot_alone_is_reported_until_the_snapshot_is_deleted() {
    let mut cluster = Cluster::start().await;
    let one = cluster.client(1);
    let id = create(&one, &[1]).await;
    overwrite(&one, &id, 1).await;
    let snapshot = one.create_snapshot("monday", &id).await.unwrap().snapshot_id;
    overwrite(&one, &id, 2).await;
    corrupt(&mut cluster, 1, 1);

    one.compare_replicas(&id).await.unwrap();
    let reason = until_reported(&one, Condition::BlocksLost, &[&id]).await;
    assert!(reason.text.ends_with("at byte 0 of snapshot monday"), "{reason:?}");
    assert!(reason.next.starts_with("Only snapshots"), "{reason:?}");
    assert_eq!(one.all_snapshots(&id).await.unwrap()[0].lost_blocks, 1);

    one.delete_volume(&id).await.unwrap();
    let reason = until_reported(&one, Condition::BlocksLost, &[&id]).await;
    assert!(reason.text.contains("only snapshots are left"), "{reason:?}");
    one.delete_snapshot(&snapshot).await.unwrap();
    until_nothing_is_reported(&one).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn status_names_the_absent_replica_that_has_the_block() {
    let mut cluster = Cluster::start().await;
    let one = cluster.client(1);
    let id = create(&one, &[1, 2]).await;
    let disk = attach(&one, &id).await;
    write(&disk, 0, 1).await;
    cluster.node(2).stop().unwrap();
    write(&disk, 2 << 20, 2).await;
    let replicas = until("the replica has left the ISR", async || {
        let replicas = one.get_volume(&id).await.ok()?.replicas;
        replicas.iter().any(|replica| !replica.in_sync).then_some(replicas)
    })
    .await;
    let absent = &replicas.iter().find(|replica| replica.node == 2).unwrap().node_name;
    corrupt(&mut cluster, 1, 1);

    assert!(disk.read(0, BLOCK).await.is_err());
    let reason = until_reported(&one, Condition::BlocksUnreadable, &[&id]).await;
    assert!(reason.next.contains(&format!("bring back the replica on {absent},")), "{reason:?}");

    cluster.node(2).start().unwrap();
    until_nothing_is_reported(&one).await;
    assert_eq!(disk.read(0, BLOCK).await.unwrap(), block(1));
}

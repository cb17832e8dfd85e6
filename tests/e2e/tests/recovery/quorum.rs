//! Clusters that have permanently lost their quorum or their Raft logs.

use super::support::{SIZE, copy, create, healthy, read, runbook, status_says, use_file, write};
use client::api::ModifyVolumeRequest;
use e2e::{eventually, holdfast, lab};
use lab::Lab;
use std::fs;
use std::time::Duration;

const MOST_NODES: &str = "1. Recover the cluster from the survivors";
const ALL_LOGS: &str = "Rebuild the metadata";

/// Crashes all nodes, calls `change` for each, and starts them again.
fn restart_all(lab: &Lab, change: impl Fn(u64)) {
    (1..=lab.nodes).for_each(|node| lab.crash(node).unwrap());
    (1..=lab.nodes).for_each(change);
    (1..=lab.nodes).for_each(|node| lab.start(node).unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn one_survivor_recovers_and_former_members_rejoin_it() {
    let lab = lab(3).await.unwrap();
    let db = create(&lab, "db", &[2, 1]).await;
    let single = create(&lab, "single", &[3]).await;
    write(&lab, 2, &db, 1).await;
    write(&lab, 3, &single, 3).await;
    let refused = holdfast(&lab, &["cluster", "recover", "--yes"]).unwrap_err();
    assert!(refused.to_string().contains("needs no recovery"), "{refused}");

    lab.crash(2).unwrap();
    lab.crash(3).unwrap();
    status_says(&lab, "holdfast cluster recover").await;
    let printed = runbook(&lab, MOST_NODES, 0);
    assert!(printed.contains("n2, n3") && printed.contains("unavailable"), "{printed}");
    assert_eq!(read(&lab, 1, &db).await, 1);
    write(&lab, 1, &db, 2).await;
    lab.client(1).unwrap().detach_volume(&db).await.unwrap();

    // Together, these two are a quorum of the former cluster.
    lab.start(2).unwrap();
    lab.start(3).unwrap();
    lab.wait_ready([2, 3]).await.unwrap();
    assert_eq!(read(&lab, 2, &db).await, 2);
    assert_eq!(read(&lab, 3, &single).await, 3);
    status_says(&lab, "orphan").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn removed_former_members_do_not_form_a_second_cluster() {
    let lab = lab(3).await.unwrap();
    let db = create(&lab, "db", &[1, 2, 3]).await;
    write(&lab, 1, &db, 1).await;
    lab.crash(2).unwrap();
    lab.crash(3).unwrap();
    runbook(&lab, MOST_NODES, 0);
    runbook(&lab, "2. Replace the absent nodes", 0);

    let suspension =
        async |node| lab.local_client(node).unwrap().get_node().await.unwrap().suspended;
    [2, 3].into_iter().for_each(|node| lab.start(node).unwrap());
    for node in [2, 3] {
        eventually("suspended", async || Ok(!suspension(node).await.is_empty())).await.unwrap();
    }
    // They remember it without the survivor.
    (1..=3).for_each(|node| lab.crash(node).unwrap());
    for node in [2, 3] {
        lab.start(node).unwrap();
        assert!(suspension(node).await.contains("forced recovery"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pools_alone_bring_back_the_newest_replica() {
    let lab = lab(3).await.unwrap();
    let db = create(&lab, "db", &[1, 2]).await;
    write(&lab, 2, &db, 1).await;
    holdfast(&lab, &["snapshot", "create", "monday", "--volume", "db"]).unwrap();
    lab.crash(1).unwrap();
    write(&lab, 2, &db, 2).await;

    restart_all(&lab, |node| fs::remove_dir_all(lab.layout.data_dir(node).join("meta")).unwrap());
    for node in 1..=3 {
        lab.local_client(node).unwrap().get_node().await.unwrap();
    }
    status_says(&lab, "Do not wipe any pool").await;
    let printed = runbook(&lab, ALL_LOGS, 0);
    assert!(printed.contains("intact  n2\n"), "{printed}");
    assert_eq!(read(&lab, 1, &db).await, 2);
    holdfast(&lab, &["volume", "create", "old", "--size", "64Mi", "--from-snapshot", "monday"])
        .unwrap();
    let old = lab.client(1).unwrap().find_volume("old").await.unwrap().volume_id;
    assert_eq!(read(&lab, 1, &old).await, 1);
    healthy(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn rolled_back_logs_lose_no_snapshot_volume_or_expansion() {
    let lab = lab(3).await.unwrap();
    let db = create(&lab, "db", &[1, 2]).await;
    let meta = |node| lab.layout.data_dir(node).join("meta");
    restart_all(&lab, |node| copy(&meta(node), &meta(node).with_extension("image")));
    lab.wait_ready(1..=3).await.unwrap();
    let later = create(&lab, "later", &[3]).await;
    write(&lab, 3, &later, 3).await;
    holdfast(&lab, &["snapshot", "create", "monday", "--volume", "db"]).unwrap();
    holdfast(&lab, &["volume", "expand", "db", "--size", "128Mi"]).unwrap();
    write(&lab, 1, &db, 1).await;

    restart_all(&lab, |node| copy(&meta(node).with_extension("image"), &meta(node)));
    for node in 1..=3 {
        lab.local_client(node).unwrap().get_node().await.unwrap();
    }
    status_says(&lab, "older than its pool").await;
    runbook(&lab, ALL_LOGS, 0);
    assert_eq!(lab.client(1).unwrap().get_volume(&db).await.unwrap().size_bytes, 2 * SIZE);
    assert!(holdfast(&lab, &["snapshot", "list"]).unwrap().contains("monday"));
    assert_eq!((read(&lab, 2, &db).await, read(&lab, 2, &later).await), (1, 3));
    healthy(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn old_logs_that_have_outgrown_the_pools_serve_no_stale_replica() {
    let lab = e2e::lab_with_pools(3, 256 << 20).await.unwrap();
    let db = create(&lab, "db", &[1, 2]).await;
    write(&lab, 1, &db, 1).await;
    lab.client(1).unwrap().detach_volume(&db).await.unwrap();
    let meta = |node| lab.layout.data_dir(node).join("meta");
    restart_all(&lab, |node| copy(&meta(node), &meta(node).with_extension("image")));
    lab.wait_ready(1..=3).await.unwrap();
    holdfast(&lab, &["snapshot", "create", "monday", "--volume", "db"]).unwrap();
    lab.crash(2).unwrap();
    write(&lab, 1, &db, 2).await;
    let applied = async || anyhow::Ok(lab.client(1)?.get_cluster().await?.applied);
    let lost = applied().await.unwrap();

    let disk = |node| lab.layout.node_dir(node).join("disk");
    (1..=3).for_each(|node| use_file(&lab, node, &disk(node)));
    restart_all(&lab, |node| copy(&meta(node).with_extension("image"), &meta(node)));
    let outgrow = async || {
        for limit in 1000..1010 {
            let request = ModifyVolumeRequest {
                volume_id: db.clone(),
                iops_limit: Some(limit),
                ..ModifyVolumeRequest::default()
            };
            let _ = lab.client(1)?.modify_volume(request).await;
        }
        Ok(applied().await? > lost + 5)
    };
    eventually("the old log is the longer one", outgrow).await.unwrap();

    // The stale replica returns first, while the other nodes have a quorum.
    let connect = |node| {
        lab.crash(node).unwrap();
        std::os::unix::fs::symlink(lab.layout.pool_file(node), disk(node)).unwrap();
        lab.start(node).unwrap();
    };
    connect(2);
    status_says(&lab, "node n2 is rejoining: its Raft log is missing, damaged or older").await;
    let impatient = lab.client(3).unwrap().with_deadline(Duration::from_secs(15));
    assert!(impatient.attach_volume(&db, "").await.is_err());
    // Only a recovery lets node 2 rejoin, so the quorum is no reason to refuse one.
    let plan = holdfast(&lab, &["cluster", "recover", "--dry-run"]).unwrap();
    assert!(plan.contains("Running nodes: n1, n2, n3"), "{plan}");
    [1, 3].into_iter().for_each(connect);
    for node in 1..=3 {
        lab.local_client(node).unwrap().get_node().await.unwrap();
    }
    runbook(&lab, ALL_LOGS, 0);
    assert_eq!(read(&lab, 2, &db).await, 2);
    assert!(holdfast(&lab, &["snapshot", "list"]).unwrap().contains("monday"));
    healthy(&lab).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn separately_recovered_nodes_keep_their_data_until_the_operator_chooses() {
    let lab = lab(3).await.unwrap();
    let db = create(&lab, "db", &[1, 2]).await;
    write(&lab, 3, &db, b'x').await;
    (1..=3).for_each(|node| lab.crash(node).unwrap());
    // The node with the lower id gets the newer data.
    for node in [2, 1] {
        lab.crash(3 - node).unwrap();
        lab.start(node).unwrap();
        lab.local_client(node).unwrap().get_node().await.unwrap();
        holdfast(&lab, &["cluster", "recover", "--yes"]).unwrap();
        // The volume is fenced off node 3, and has not been attached since.
        let client = lab.client(node).unwrap();
        let sealed = async || Ok(!client.get_volume(&db).await?.fence_sealed_by.is_empty());
        eventually("the fence is sealed", sealed).await.unwrap();
        let image = holdfast(&lab, &["volume", "export", "db", "-o", "-"]).unwrap();
        assert!(image.starts_with("xxxx"));
        write(&lab, node, &db, node as u8).await;
    }
    lab.start(3).unwrap();
    lab.wait_ready([3]).await.unwrap();

    lab.start(2).unwrap();
    for node in [1, 2] {
        let client = lab.local_client(node).unwrap();
        let knows = async || Ok(!client.get_node().await?.split_from.is_empty());
        eventually("the split brain is noticed", knows).await.unwrap();
    }
    status_says(&lab, "split brain: n1 was recovered separately from n2").await;
    assert!(!lab.local_client(1).unwrap().get_attachment(&db).await.unwrap().failed);
    let refused = holdfast(&lab, &["cluster", "recover", "--yes"]).unwrap_err();
    assert!(refused.to_string().contains("--keep n1"), "{refused}");
    let other = holdfast(&lab, &["cluster", "recover", "--keep", "n2", "--dry-run"]).unwrap();
    assert!(other.contains("recovery of n1, n3 is superseded"), "{other}");

    runbook(&lab, "Choose the side to keep", 0);
    status_says(&lab, "the pool of n2 holds orphans").await;
    lab.wait_ready(1..=3).await.unwrap();
    assert_eq!(read(&lab, 2, &db).await, 1);
    holdfast(&lab, &["orphan", "adopt", "db", "--name", "other", "--yes"]).unwrap();
    let other = lab.client(1).unwrap().find_volume("other").await.unwrap().volume_id;
    assert_eq!(read(&lab, 3, &other).await, 2);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn a_device_from_before_the_recovery_blocks_neither_export_nor_attach() {
    let lab = lab(3).await.unwrap();
    let db = create(&lab, "db", &[1, 2, 3]).await;
    write(&lab, 1, &db, 1).await;
    [2, 3].into_iter().for_each(|node| lab.crash(node).unwrap());
    runbook(&lab, MOST_NODES, 0);
    let image = lab.layout.dir.join("db.img");
    let export = ["volume", "export", "db", "--output", image.to_str().unwrap()];
    eventually("the export succeeds", async || Ok(holdfast(&lab, &export).is_ok())).await.unwrap();
    assert_eq!(fs::read(&image).unwrap()[0], 1);
    [2, 3].into_iter().for_each(|node| lab.start(node).unwrap());
    lab.wait_ready([2, 3]).await.unwrap();
    assert_eq!(read(&lab, 1, &db).await, 1);
    // The two could have continued without node 1, so their replicas are kept.
    status_says(&lab, "the pool of n2 holds orphans: a replica of db").await;
}

//! Single nodes that are reinstalled, rolled back, replaced or removed.

use super::support::{copy, create, healthy, read, runbook, status_says, write};
use client::api::RaftRole;
use e2e::{differing_blocks, eventually, holdfast, lab};
use lab::{Lab, daemons};
use std::fs;

async fn voters_are(lab: &Lab, expected: &[u64]) {
    let are = async || {
        let nodes = lab.client(expected[0])?.get_cluster().await?.nodes.into_iter();
        let voters = nodes.filter(|node| node.raft_role() == RaftRole::Voter);
        Ok(voters.map(|node| node.node).eq(expected.iter().copied()))
    };
    eventually("the voters", are).await.unwrap();
}

/// Runs `holdfast status` in the network of `node` until it prints `text`.
async fn status_on(lab: &Lab, node: u64, options: &[String], text: &str) {
    let mut status = std::process::Command::new("ip");
    status.args(["netns", "exec", &lab.layout.namespace(node)]);
    status.arg(lab.programs.join(daemons::HOLDFAST)).arg("status").args(options);
    let says = async || Ok(String::from_utf8(status.output()?.stdout)?.contains(text));
    assert!(eventually(text, says).await.is_ok(), "{:?}", status.output());
}

/// Waits until `db` is in sync, and checks that it still has the replicas that it had `before`.
async fn resynced_in_place(lab: &Lab, db: &str, before: &client::api::Volume) {
    let client = lab.client(1).unwrap();
    assert_eq!(differing_blocks(lab, 1, &client, db, 2).await.unwrap(), 0);
    let ids = |volume: &client::api::Volume| {
        Vec::from_iter(volume.replicas.iter().map(|r| r.replica_id.clone()))
    };
    assert_eq!(ids(&client.get_volume(db).await.unwrap()), ids(before));
}

/// Node 4, which runs on the machine of node 2, replaces that node only once an administrator agrees.
async fn approve_node_4(lab: &Lab) {
    let address = lab.layout.control_address(2);
    let command = format!("node add 4 --name NAME --control-address {address}");
    let client = lab.client(1).unwrap();
    let is_asked = async || Ok(holdfast(lab, &["events"])?.contains(&command));
    eventually("the request for approval", is_asked).await.unwrap();
    assert!(client.get_cluster().await.unwrap().removed_nodes.is_empty());
    let is_replaced = async || {
        holdfast(lab, &Vec::from_iter(command.replace("NAME", "n4").split(' ')))?;
        Ok(client.get_cluster().await?.removed_nodes == [2])
    };
    eventually("the replacement", is_replaced).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_a_lost_or_damaged_log_or_a_new_id_brings_its_pool_back() {
    let lab = lab(3).await.unwrap();
    let db = create(&lab, "db", &[1, 2]).await;
    let single = create(&lab, "single", &[2]).await;
    let client = lab.client(1).unwrap();
    let before = client.get_volume(&db).await.unwrap();
    write(&lab, 1, &single, 9).await;
    let meta = lab.layout.data_dir(2).join("meta");
    let reinstall = || fs::remove_dir_all(&meta).unwrap();
    let damage = || {
        for file in ["raft.wal", "raft.wal.new"] {
            fs::write(meta.join(file), [0x55; 4096]).unwrap();
        }
    };
    let move_disk = || {
        reinstall();
        fs::create_dir_all(lab.layout.node_dir(4)).unwrap();
        lab::ca::enrol(&lab.layout, &lab.cluster, 4).unwrap();
        fs::copy(lab.layout.credentials(4), lab.layout.credentials(2)).unwrap();
        let file = daemons::config_file(&lab.layout, 2);
        let config = fs::read_to_string(&file).unwrap();
        fs::write(file, config.replacen("node = 2\nname = \"n2\"", "node = 4\nname = \"n4\"", 1))
            .unwrap();
    };
    let accidents: [&dyn Fn(); 3] = [&reinstall, &damage, &move_disk];
    for (byte, accident) in (1..).zip(accidents) {
        client.detach_volume(&single).await.unwrap();
        lab.crash(2).unwrap();
        write(&lab, 1, &db, byte).await;
        accident();
        lab.start(2).unwrap();
        if lab.layout.credentials(4).exists() {
            approve_node_4(&lab).await;
        }
        resynced_in_place(&lab, &db, &before).await;
        healthy(&lab).await;
        assert_eq!(read(&lab, 1, &single).await, 9);
    }
    voters_are(&lab, &[1, 3, 4]).await;
    runbook(&lab, "Let the new node take over", 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn rolled_back_machine_rejoins_and_serves_no_old_data() {
    let lab = e2e::lab_with_pools(3, 512 << 20).await.unwrap();
    let db = create(&lab, "db", &[1, 2, 3]).await;
    write(&lab, 1, &db, 1).await;
    let disks = [lab.layout.data_dir(2).join("meta"), lab.layout.pool_file(2)];
    lab.crash(2).unwrap();
    disks.iter().for_each(|disk| copy(disk, &disk.with_extension("image")));
    lab.start(2).unwrap();
    healthy(&lab).await;
    let client = lab.client(1).unwrap();
    // The image is from the last attachment at first, and then from an earlier one.
    for byte in [2, 3] {
        write(&lab, 1, &db, byte).await;
        client.detach_volume(&db).await.unwrap();
        lab.crash(2).unwrap();
        disks.iter().for_each(|disk| copy(&disk.with_extension("image"), disk));
        lab.start(2).unwrap();
        lab.wait_ready([2]).await.unwrap();
        assert_eq!(read(&lab, 2, &db).await, byte);
        let engine = lab.client(2).unwrap();
        assert_eq!(differing_blocks(&lab, 1, &engine, &db, 3).await.unwrap(), 0);
        engine.detach_volume(&db).await.unwrap();
    }
    healthy(&lab).await;
    runbook(&lab, "Start the node with its pool", 0);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn cluster_shrinks_to_one_node_by_removing_its_leaders() {
    let lab = lab(3).await.unwrap();
    let first = lab.client(1).unwrap().get_cluster().await.unwrap().leader;
    let db = create(&lab, "db", &[first]).await;
    let rest: Vec<u64> = lab.others(first).collect();
    write(&lab, first, &db, 1).await;
    lab.client(first).unwrap().detach_volume(&db).await.unwrap();
    for (leader, next) in [(first, rest[0]), (rest[0], rest[1])] {
        holdfast(&lab, &["node", "drain", &leader.to_string()]).unwrap();
        holdfast(&lab, &["node", "remove", &leader.to_string()]).unwrap();
        lab.crash(leader).unwrap();
        voters_are(&lab, &[next]).await;
    }
    assert_eq!(read(&lab, rest[1], &db).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn dead_node_is_removed_unless_it_has_the_last_replica() {
    let lab = lab(3).await.unwrap();
    let db = create(&lab, "db", &[1, 2, 3]).await;
    create(&lab, "single", &[3]).await;
    write(&lab, 1, &db, 1).await;
    lab.client(1).unwrap().detach_volume(&db).await.unwrap();
    let refusal =
        || holdfast(&lab, &["node", "remove", "n3", "--force", "--yes"]).unwrap_err().to_string();
    assert!(refusal().contains("is not down"));
    lab.crash(3).unwrap();
    assert!(!status_says(&lab, "node n3 is down").await.contains("--force"));
    assert!(refusal().contains("volume \"single\"") && !refusal().contains("salvage"));
    holdfast(&lab, &["volume", "delete", "single"]).unwrap();
    assert!(status_says(&lab, "holdfast node remove n3 --force").await.contains("add a node"));
    runbook(&lab, "Remove the node at once", 0);

    // The removed node has no quorum, but must not take over.
    lab.start(3).unwrap();
    let plan = lab.local_client(3).unwrap().recover_cluster(Default::default()).await;
    assert!(plan.unwrap_err().message().contains("was removed"));
    let socket = |node| format!("--endpoints=unix://{}", lab.layout.control_socket(node).display());
    let credentials = format!("--credentials={}", lab.layout.credentials(3).display());
    status_on(&lab, 3, &[socket(3), credentials], "this node was removed").await;
    status_on(&lab, 1, &[socket(1)], "cannot be checked without credentials").await;
    let port = format!("--endpoints={}", lab.layout.control_address(2));
    status_on(&lab, 1, &[port], "if the cluster uses TLS, pass --credentials").await;
    lab.crash(3).unwrap();

    // Of the two that are left, the learner can take over from the voter.
    voters_are(&lab, &[1]).await;
    lab.crash(1).unwrap();
    runbook(&lab, "1. Recover the cluster from the survivors", 0);
    assert_eq!(read(&lab, 2, &db).await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn forced_detach_and_removal_fence_the_volumes_of_a_dead_node() {
    let lab = lab(3).await.unwrap();
    let volumes = [create(&lab, "one", &[1, 2]).await, create(&lab, "two", &[1, 3]).await];
    for volume in &volumes {
        write(&lab, 3, volume, 1).await;
    }
    lab.crash(3).unwrap();
    status_says(&lab, "node n3 is down").await;
    for command in [&["volume", "detach", "one"][..], &["volume", "export", "one", "-o", "-"]] {
        let refusal = holdfast(&lab, command).unwrap_err().to_string();
        assert!(refusal.contains("which is down") && refusal.contains("--force"), "{refusal}");
    }
    holdfast(&lab, &["volume", "detach", "one", "--force"]).unwrap();
    assert_eq!(lab.client(1).unwrap().get_volume(&volumes[0]).await.unwrap().fenced_node, 3);
    holdfast(&lab, &["node", "remove", "n3", "--force", "--yes"]).unwrap();
    for volume in &volumes {
        assert_eq!(read(&lab, 1, volume).await, 1);
    }
}

//! Disks that fail briefly, keep failing, run out of space or are replaced (R13).

use super::support::{SIZE, create, healthy, read, runbook, status_says, use_file, write};
use client::api::{PoolState, ReplicaStatus};
use e2e::{differing_blocks, eventually, holdfast, lab_with_disks, lab_with_pools};
use lab::Lab;
use lab::daemons::REPLICATOR;
use lab::disk::{self, Mode};
use lab::exec::run;
use nix::sys::signal::Signal;
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::FileExt as _;
use std::process::{Child, Command};

const POOL_BYTES: u64 = 512 << 20;

async fn pool_is(lab: &Lab, node: u64, state: PoolState) {
    let client = lab.local_client(node).unwrap();
    let reached =
        async || Ok(client.get_node().await.is_ok_and(|node| node.pools[0].state() == state));
    eventually(&format!("the pool of node {node} is {state:?}"), reached).await.unwrap();
}

/// Starts direct writes of random data, after the part that [`write`] uses.
async fn dd(lab: &Lab, node: u64, volume: &str, options: &str) -> Child {
    let device = lab.client(node).unwrap().attach_volume(volume, "").await.unwrap().device;
    let arguments =
        format!("if=/dev/urandom of={device} bs=1M seek=4 oflag=direct status=none {options}");
    Command::new("dd").args(arguments.split(' ')).spawn().unwrap()
}

/// Reads through a new attachment, so that no page cache answers.
async fn reread(lab: &Lab, node: u64, volume: &str) -> u8 {
    lab.client(node).unwrap().detach_volume(volume).await.unwrap();
    read(lab, node, volume).await
}

async fn fails(lab: &Lab, node: u64, volume: &str) {
    let client = lab.local_client(node).unwrap();
    let failed = async || Ok(client.get_attachment(volume).await?.failed);
    eventually("the device is poisoned", failed).await.unwrap();
}

async fn identical(lab: &Lab, volume: &str, replicas: u32) {
    let engine = lab.local_client(1).unwrap();
    assert_eq!(differing_blocks(lab, 1, &engine, volume, replicas).await.unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn brief_errors_of_all_disks_lose_no_flushed_write() {
    let lab = lab_with_disks(None).await.unwrap();
    let detached = create(&lab, "detached", &[1, 2, 3]).await;
    let idle = create(&lab, "idle", &[1, 2, 3]).await;
    let busy = create(&lab, "busy", &[1, 2, 3]).await;
    let single = create(&lab, "single", &[2]).await;
    for volume in [&detached, &idle, &busy, &single] {
        write(&lab, 1, volume, 7).await;
    }
    lab.client(1).unwrap().detach_volume(&detached).await.unwrap();
    assert!(dd(&lab, 1, &busy, "count=1").await.wait().unwrap().success());
    for node in 1..=3 {
        disk::cut_power(&lab.layout, node, node).unwrap();
    }
    let mut writer = dd(&lab, 1, &busy, "count=1 conv=fsync").await;
    for node in 1..=3 {
        pool_is(&lab, node, PoolState::Failing).await;
    }
    status_says(&lab, "the disk of n2 is failing").await;
    // A daemon that is killed before it reopens its pool must not forget the error.
    lab.signal(3, REPLICATOR, Signal::SIGKILL, Some(e2e::TIMEOUT)).unwrap();
    (1..=3).for_each(|node| lab.set_disk(node, Mode::Healthy).unwrap());
    lab.start(3).unwrap();

    assert!(!writer.wait().unwrap().success(), "a flush succeeded although writes were lost");
    fails(&lab, 1, &busy).await;
    assert_eq!(reread(&lab, 1, &busy).await, 7);
    healthy(&lab).await;
    for volume in [&idle, &single] {
        assert!(dd(&lab, 1, volume, "count=1 conv=fsync").await.wait().unwrap().success());
        assert_eq!(reread(&lab, 1, volume).await, 7);
    }
    assert_eq!(read(&lab, 3, &detached).await, 7);
    identical(&lab, &busy, 3).await;
    assert!(runbook(&lab, "See what happened to the disk", 0).contains("PoolReopened"));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn a_disk_that_keeps_failing_stays_out_until_it_works() {
    let lab = lab_with_disks(Some(5)).await.unwrap();
    let mirrored = create(&lab, "mirrored", &[1, 2]).await;
    let single = create(&lab, "single", &[2]).await;
    write(&lab, 1, &single, 3).await;
    let client = lab.client(1).unwrap();
    client.detach_volume(&single).await.unwrap();
    write(&lab, 1, &mirrored, 1).await;
    lab.set_disk(2, Mode::Errors).unwrap();
    write(&lab, 1, &mirrored, 2).await;
    lab.kill(2).unwrap();
    lab.start(2).unwrap();
    lab.wait_ready([2]).await.unwrap();
    status_says(&lab, "holdfast node replace-disk n2").await;
    eventually("the replica is rebuilt on node 3", async || {
        let replicas = client.get_volume(&mirrored).await?.replicas;
        Ok(replicas.iter().any(|r| r.node == 3 && r.status() == ReplicaStatus::InSync))
    })
    .await
    .unwrap();
    assert!(holdfast(&lab, &["why", "single"]).unwrap().contains("the disk of n2 is failing"));
    assert!(
        holdfast(&lab, &["volume", "create", "new", "--size", "8Mi", "--repl", "3"])
            .unwrap_err()
            .to_string()
            .contains("only 2 nodes")
    );
    assert_eq!(reread(&lab, 1, &mirrored).await, 2);

    lab.set_disk(2, Mode::Healthy).unwrap();
    healthy(&lab).await;
    assert_eq!(read(&lab, 2, &single).await, 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_wait_while_the_filesystem_under_sparse_pools_is_full() {
    let lab = lab_with_pools(3, POOL_BYTES).await.unwrap();
    let small = lab.layout.dir.join("small");
    fs::create_dir(&small).unwrap();
    run("mount", &["-t", "tmpfs", "-o", "size=256m", "tmpfs", small.to_str().unwrap()]).unwrap();
    for node in [1, 2] {
        let old = lab.layout.pool_file(node);
        let new = small.join(node.to_string());
        use_file(&lab, node, &new);
        run("cp", &["--sparse=always", old.to_str().unwrap(), new.to_str().unwrap()]).unwrap();
        lab.start(node).unwrap();
    }
    healthy(&lab).await;
    let volume = create(&lab, "db", &[1, 2]).await;
    write(&lab, 1, &volume, 5).await;
    let mut filler = File::create(small.join("filler")).unwrap();
    while filler.write_all(&[1; 4096]).is_ok() {}
    let mut writer = dd(&lab, 1, &volume, &format!("count={} conv=fsync", SIZE >> 21)).await;
    status_says(&lab, "the storage below the pool of n1 is out of space").await;
    assert!(runbook(&lab, "The storage below a pool is out of space", 0).contains("Free up space"));
    // The fault lasts longer than a single disk may stall.
    tokio::time::sleep(types::Timeouts::DEFAULT.disk.mul_f32(1.3)).await;
    filler.set_len(0).unwrap();
    drop(filler);

    assert!(writer.wait().unwrap().success());
    pool_is(&lab, 1, PoolState::InService).await;
    identical(&lab, &volume, 2).await;
    assert_eq!(reread(&lab, 1, &volume).await, 5);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blank_disk_replaces_a_dead_one() {
    let lab = lab_with_pools(3, POOL_BYTES).await.unwrap();
    // The disk must really die: a pool that is only missing from the configuration is found and drained.
    let path = lab.layout.node_dir(2).join("disk-file");
    use_file(&lab, 2, &path);
    run("cp", &[&lab.layout.pool_file(2), &path]).unwrap();
    lab.start(2).unwrap();
    e2e::eventually("the pool's new path is recorded", async || {
        let nodes = lab.client(1)?.get_cluster().await?.nodes;
        Ok(nodes.iter().flat_map(|node| &node.pools).any(|pool| path.ends_with(&pool.path)))
    })
    .await
    .unwrap();
    healthy(&lab).await;
    let volume = create(&lab, "db", &[1, 2, 3]).await;
    let single = create(&lab, "single", &[2]).await;
    write(&lab, 1, &volume, 9).await;
    let replace = |option| holdfast(&lab, &["node", "replace-disk", "n2", option]);
    assert!(replace("--yes").unwrap_err().to_string().contains("the pool of n2 works"));

    lab.kill(2).unwrap();
    fs::remove_file(&path).unwrap();
    lab.start(2).unwrap();
    status_says(&lab, "the disk of n2 is failing or missing").await;
    let disk = File::create(&path).unwrap();
    disk.write_all_at(&[0x5a; 4096], 0).unwrap();
    disk.set_len(POOL_BYTES).unwrap();
    assert!(replace("--yes").unwrap_err().to_string().contains("no blank disk"));
    disk.write_all_at(&[0; 4096], 0).unwrap();
    assert!(replace("--dry-run").unwrap().contains("ONLY REPLICA LOST: single"));
    status_says(&lab, "the disk of n2 is blank").await;
    let printed = runbook(&lab, "If the new disk has the path of the old disk", 0);
    assert!(printed.contains("Rebuilt from other replicas: db"));
    status_says(&lab, "no in-sync replica is reachable: single").await;
    lab.client(1).unwrap().delete_volume(&single).await.unwrap();
    healthy(&lab).await;
    identical(&lab, &volume, 3).await;

    // The Raft log dies together with the next disk.
    lab.kill(2).unwrap();
    fs::remove_dir_all(lab.layout.data_dir(2).join("meta")).unwrap();
    fs::remove_file(&path).unwrap();
    File::create(&path).unwrap().set_len(POOL_BYTES).unwrap();
    lab.start(2).unwrap();
    lab.wait_ready([2]).await.unwrap();
    replace("--yes").unwrap();
    healthy(&lab).await;
    lab.client(1).unwrap().detach_volume(&volume).await.unwrap();
    assert_eq!(read(&lab, 2, &volume).await, 9);
}

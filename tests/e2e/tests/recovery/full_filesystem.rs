//! Another program fills the filesystem that holds a node's pool file and Raft log.

use super::support::{create, healthy, read, runbook, status_says, write};
use client::api::RecordActionRequest;
use e2e::{eventually, holdfast, in_sync, lab_with_pools};
use hostio::space::{Filesystem, allocate, disable_copy_on_write, unallocated};
use lab::Lab;
use lab::exec::run;
use lab::state::State;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;
use tokio::task::JoinSet;

const SECTION: &str = "The filesystem under a pool or a Raft log is full";
const POOL: u64 = 256 << 20;

/// Moves a node's data directory and pool to a small filesystem, and returns the pool's file.
fn install_on(lab: &Lab, node: u64, kind: &str, sparse: bool, on_loop: bool) -> PathBuf {
    lab.kill(node).unwrap();
    let sh = |script: String| run("sh", &["-ec", &script]).unwrap();
    let data = lab.layout.data_dir(node);
    let at = data.display();
    let file = data.join("pool");
    sh(format!(
        "truncate -s 600M {at}.img; mkfs.{kind} -q {at}.img; mv {at} {at}.old; mkdir {at}
         mount -o loop {at}.img {at}; cp -aT {at}.old {at}"
    ));
    let pool = File::create(&file).unwrap();
    disable_copy_on_write(&pool).unwrap();
    pool.set_len(POOL).unwrap();
    if !sparse {
        allocate(&pool, POOL).unwrap();
    }
    let old = lab.layout.pool_file(node);
    sh(format!("dd if={} of={at}/pool bs=64k conv=sparse,notrunc,fsync", old.display()));
    let mut state = State::load(&lab.layout.dir).unwrap().unwrap();
    state
        .pools
        .insert(node, vec![if on_loop { lab::pool::attach(&file).unwrap() } else { file.clone() }]);
    state.save(&lab.layout.dir).unwrap();
    lab::daemons::configure(&lab.layout, &state, node).unwrap();
    lab.start(node).unwrap();
    file
}

/// Fills the filesystem of `node`, and takes whatever is freed, until the result is dropped.
fn keep_full(lab: &Lab, node: u64) -> Sender<()> {
    let path = lab.layout.data_dir(node).join("runaway.log");
    let file = File::create(&path).unwrap();
    fs::remove_file(path).unwrap();
    let mut len = 0;
    let mut fill = move || {
        for step in [4 << 20, 256 << 10, 4096] {
            while nix::fcntl::posix_fallocate(&file, len, step).is_ok() {
                len += step;
            }
        }
    };
    fill();
    let (running, stopped) = channel();
    std::thread::spawn(move || {
        while stopped.recv_timeout(Duration::from_millis(200)) == Err(RecvTimeoutError::Timeout) {
            fill();
        }
    });
    running
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn allocated_pools_and_raft_keep_working_on_full_filesystems() {
    let lab = lab_with_pools(3, POOL).await.unwrap();
    let has_btrfs = fs::read_to_string("/proc/filesystems").unwrap().contains("btrfs")
        || run("modprobe", &["btrfs"]).is_ok();
    if !has_btrfs {
        e2e::skipped("a full btrfs", "the kernel has no btrfs");
    }
    let pools = [(1, "ext4"), (2, "xfs"), (3, if has_btrfs { "btrfs" } else { "ext4" })]
        .map(|(node, kind)| install_on(&lab, node, kind, false, node == 2));
    healthy(&lab).await;
    let mut fillers = Vec::new();
    for node in 1..=3 {
        eventually("the reserve is complete", async || {
            let report = lab.local_client(node)?.get_node().await?;
            Ok([report.log_filesystem, report.pools[0].filesystem.clone()]
                .into_iter()
                .all(|pool| pool.is_some_and(|pool| pool.unallocated_bytes == 0)))
        })
        .await
        .unwrap();
        fillers.push(keep_full(&lab, node));
    }
    assert!(!status_says(&lab, "below the Raft log of n1").await.contains("below the pool"));
    assert!(runbook(&lab, SECTION, 0).contains("Free up space"));

    // Enough entries to outgrow the log's allocation and to have it rewritten.
    let log = lab.layout.data_dir(3).join("meta/raft.wal");
    let first = log.metadata().unwrap().ino();
    let client = lab.client(1).unwrap();
    while log.metadata().unwrap().ino() == first {
        lab.local_client(3).unwrap().get_node().await.unwrap();
        let record = |client: client::Client| async move {
            let request = RecordActionRequest { message: "x".repeat(1024), ..Default::default() };
            client.record_action(request).await.unwrap();
        };
        vec![client.clone(); 64].into_iter().map(record).collect::<JoinSet<_>>().join_all().await;
    }

    // The restarts and the deletion make the pools zero extents that held data.
    let old = create(&lab, "old", &[1, 2, 3]).await;
    write(&lab, 1, &old, 9).await;
    client.detach_volume(&old).await.unwrap();
    client.delete_volume(&old).await.unwrap();
    let volume = create(&lab, "db", &[1, 2, 3]).await;
    for node in 1..=3 {
        lab.kill(node).unwrap();
        lab.start(node).unwrap();
        lab.wait_ready(1..=3).await.unwrap();
    }
    for node in 1..=3 {
        assert_eq!(read(&lab, node, &volume).await, node as u8 - 1);
        write(&lab, node, &volume, node as u8).await;
        in_sync(&lab, node, &volume).await.unwrap();
        lab.client(node).unwrap().detach_volume(&volume).await.unwrap();
    }
    for (node, pool) in (1..).zip(pools) {
        assert_eq!(unallocated(&pool.metadata().unwrap()), 0, "{pool:?}");
        let statistics = lab.local_client(node).unwrap().get_statistics().await.unwrap();
        let io = statistics.pools[0].io.clone().unwrap();
        assert_eq!(
            [io.write, io.discard].map(|counters| counters.unwrap().errors),
            [0, 0],
            "{pool:?}"
        );
        let below = statistics.log_filesystem.unwrap();
        println!("{below:?}");
        assert!(below.low && !below.exhausted);
    }
    drop(fillers);
    healthy(&lab).await;
    runbook(&lab, SECTION, 1);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn a_sparse_pool_is_warned_of_before_its_filesystem_is_full() {
    let lab = lab_with_pools(1, POOL).await.unwrap();
    let pool = install_on(&lab, 1, "ext4", true, true);
    healthy(&lab).await;
    let other = File::create(pool.with_file_name("other")).unwrap();
    allocate(&other, Filesystem::of(&pool).unwrap().available - (100 << 20)).unwrap();
    let printed = status_says(&lab, "below the pool of n1").await;
    assert!(printed.contains("may still need") && !printed.contains("in danger"), "{printed}");
    assert!(holdfast(&lab, &["events"]).unwrap().contains("FilesystemNearlyFull"));
    let _filler = keep_full(&lab, 1);
    status_says(&lab, "Deleting volumes frees nothing").await;
}

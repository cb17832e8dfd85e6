//! fio writes and verifies blocks on a filesystem through three faults: the local daemon is killed,
//! the other replica's daemon is killed, and that replica's node is partitioned.

use e2e::{TIMEOUT, differing_blocks, in_sync, lab};
use lab::Lab;
use lab::daemons::REPLICATOR;
use lab::kubelet::{Claim, Kubelet};
use lab::net::Cut;
use nix::sys::signal::Signal;
use std::collections::HashMap;
use std::path::Path;
use std::time::Duration;
use tokio::process::Command;
use tokio::time::sleep;

/// Writes the same 48 MiB on every run, in blocks of 4 to 32 KiB.
fn fio(directory: &Path, more: &[&str]) -> Command {
    let mut fio = Command::new("fio");
    fio.args(["--name=verified", "--size=48m", "--rw=randwrite", "--bsrange=4k-32k"])
        .args(["--ioengine=libaio", "--iodepth=8", "--direct=1", "--fsync=32"])
        .args(["--randseed=7", "--verify=crc32c", "--verify_fatal=1", "--verify_state_save=0"])
        .arg(format!("--directory={}", directory.display()))
        .args(more);
    fio
}

/// Injects the faults while fio writes. The volume recovers from each before the next.
async fn faults(lab: &Lab, volume: &str) {
    let engine = lab.local_client(1).unwrap();
    let writes = async || engine.get_attachment(volume).await.map(|found| found.writes);
    let before = writes().await.unwrap();
    e2e::eventually("fio writes", async || Ok(writes().await? > before + 200)).await.unwrap();
    e2e::restart_replicator(lab, 1, Signal::SIGKILL).await.unwrap();
    in_sync(lab, 1, volume).await.unwrap();

    lab.signal(2, REPLICATOR, Signal::SIGKILL, Some(TIMEOUT)).unwrap();
    sleep(Duration::from_secs(1)).await;
    lab.start(2).unwrap();
    lab.wait_ready([2]).await.unwrap();
    in_sync(lab, 1, volume).await.unwrap();

    lab.cut_some(2, Cut::All).unwrap();
    sleep(Duration::from_secs(4)).await;
    lab.heal(2).unwrap();
    in_sync(lab, 1, volume).await.unwrap();
}

async fn verified(fs_type: &str) {
    let lab = lab(3).await.unwrap();
    let kubelet = Kubelet::new(&lab.layout, lab.controller_node);
    let claim = Claim {
        name: format!("pvc-{fs_type}"),
        size: 512 << 20,
        fs_type: fs_type.into(),
        parameters: HashMap::from([("repl".into(), "2".into())]),
        node: 1,
    };
    let volume = kubelet.create_volume(&claim).await.unwrap();
    let id = &volume.volume_id;
    let target = kubelet.mount(1, &volume, fs_type, TIMEOUT).await.unwrap();
    let replicas = lab.client(1).unwrap().get_volume(id).await.unwrap().replicas;
    let other = replicas.iter().map(|replica| replica.node).find(|node| *node != 1).unwrap();
    assert_eq!(other, 2, "the faults are for the replicas on nodes 1 and 2");

    // The rate limit makes fio run long enough to overlap the three faults.
    let write = fio(&target, &["--rate=3m", "--do_verify=1"]);
    let (wrote, ()) = tokio::join!(lab::exec::run_async(write), faults(&lab, id));
    wrote.unwrap();
    let engine = lab.local_client(1).unwrap();
    assert_eq!(differing_blocks(&lab, 1, &engine, id, 2).await.unwrap(), 0);

    kubelet.unmount(1, &volume, TIMEOUT).await.unwrap();
    let target = kubelet.mount(2, &volume, fs_type, TIMEOUT).await.unwrap();
    lab::exec::run_async(fio(&target, &["--verify_only"])).await.unwrap();
    kubelet.unmount(2, &volume, TIMEOUT).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn fio_verifies_every_block_through_three_faults_on_ext4() {
    verified("ext4").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fio_verifies_every_block_through_three_faults_on_xfs() {
    verified("xfs").await;
}

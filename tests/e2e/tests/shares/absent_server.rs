//! A node that reaches neither the server nor a quorum must still be able to let go of a share.

use super::support::{lab, mounted, ready, stop_plugin};
use e2e::eventually;
use lab::clock;
use lab::machine::Job;
use lab::shares::{Share, isolate, reconnect, sh};

/// A container, with its own control group and mount namespace, that has unsynced writes. Like a
/// pod, it has the volume at a path of its own: an inherited copy of the host's mount is not a use.
const CONTAINER: &str =
    "mkdir /run/groups; mount -t cgroup2 none /run/groups; mkdir /run/groups/pod
    echo $$ >/run/groups/pod/cgroup.procs
    exec unshare --mount sh -ec 'mkdir /run/data; mount --bind . /run/data; cd /run/data
        echo ready; exec >dirty; echo unsynced; exec sleep 1000'";
const HAS_WRITTEN: &str = "read pid </run/groups/pod/cgroup.procs; until grep -q sleep /proc/$pid/comm; do sleep 0.1; done";

/// Cuts node 2 off, and kills a container on it, which cannot exit before its writes have ended.
async fn kill_container_without_server(share: &Share) -> Job {
    let container = share.start(2, CONTAINER).unwrap();
    ready(&container).await;
    sh(&share.lab, 2, HAS_WRITTEN).await.unwrap();
    isolate(&share.lab, 2).unwrap();
    sh(&share.lab, 2, "echo 1 >/run/groups/pod/cgroup.kill").await.unwrap();
    container
}

async fn assert_released(share: &Share) {
    let mounts = sh(&share.lab, 2, "sync; cat /proc/mounts").await.unwrap();
    assert!(!mounts.contains("nfs4"), "{mounts}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn pod_with_unsynced_writes_can_be_deleted() {
    let Some(lab) = lab().await else { return };
    let share = mounted(&lab, "shared", "ext4").await;
    let container = kill_container_without_server(&share).await;
    let start = clock::now();
    eventually("the container exits", async || Ok(container.has_ended())).await.unwrap();
    share.unmount(2).await.unwrap();
    assert_released(&share).await;
    println!("deleted after {:.1?}", clock::now().since(start));

    reconnect(&lab, 2).unwrap();
    share.mount(2).await.unwrap();
    share.sh(2, "echo again >file").await.unwrap();
    isolate(&lab, 2).unwrap();
    println!("an unused mount was removed after {:.1?}", share.unmount(2).await.unwrap());
    assert_released(&share).await;
}

/// Kubelet examines and unmounts a `subPath` before it calls the plugin.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn pod_with_a_sub_path_can_be_deleted() {
    let Some(lab) = lab().await else { return };
    let share = mounted(&lab, "shared", "ext4").await;
    let point = "/run/pods/1b4e28ba/volume-subpaths/shared/app/0";
    share.sh(2, &format!("mkdir -p part {point}; mount --bind part {point}")).await.unwrap();
    isolate(&lab, 2).unwrap();
    let start = clock::now();
    sh(&lab, 2, &format!("stat --cached=never {point} || umount {point}")).await.unwrap();
    share.unmount(2).await.unwrap();
    assert_released(&share).await;
    println!("deleted after {:.1?}", clock::now().since(start));
}

/// The machine has no systemd, so a script gives its answer.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn node_with_unsynced_writes_can_shut_down() {
    let Some(lab) = lab().await else { return };
    let share = mounted(&lab, "shared", "ext4").await;
    let stopping = "mkdir -p /run/current-system/sw/bin; cd /run/current-system/sw/bin
        printf '#!/bin/sh\\necho stopping\\n' >systemctl; chmod +x systemctl
        [ ! -e /bin/systemctl ] || mount --bind systemctl /bin/systemctl";
    sh(&lab, 2, stopping).await.unwrap();
    let container = kill_container_without_server(&share).await;
    let start = clock::now();
    stop_plugin(&lab, 2).await;
    eventually("the container exits", async || Ok(container.has_ended())).await.unwrap();
    assert_released(&share).await;
    println!("ready to power off after {:.1?}", clock::now().since(start));
}

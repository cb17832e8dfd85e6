//! SIGKILL of daemons at bad moments.

use client::api::CreateVolumeRequest;
use e2e::{Stamped, Stamper, differing_blocks, eventually, in_sync, lab, volume};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::sleep;

const BLOCKS: u64 = 16_384;
const SIZE: u64 = 128 << 20;

#[tokio::test(flavor = "multi_thread")]
async fn no_acknowledged_create_is_lost_when_any_node_is_killed() {
    let lab = Arc::new(lab(3).await.unwrap());
    let stop = Arc::new(AtomicBool::new(false));
    let created = Arc::new(AtomicUsize::new(0));
    let creator = tokio::spawn({
        let lab = Arc::clone(&lab);
        let stop = Arc::clone(&stop);
        let created = Arc::clone(&created);
        async move {
            let mut acknowledged = BTreeSet::new();
            let client = lab.client(1).unwrap().with_deadline(Duration::from_secs(20));
            let mut number = 0;
            while !stop.load(Ordering::Relaxed) {
                number += 1;
                let request = CreateVolumeRequest {
                    name: format!("v{number}"),
                    size_bytes: 1 << 20,
                    repl: 2,
                    ..CreateVolumeRequest::default()
                };
                if let Ok(volume) = client.create_volume(request).await {
                    acknowledged.insert((volume.volume_id, volume.name));
                    created.fetch_add(1, Ordering::Relaxed);
                }
            }
            acknowledged
        }
    });
    // Every node is killed twice, which includes the leader.
    for node in [1, 2, 3, 1, 2, 3] {
        let before = created.load(Ordering::Relaxed);
        let progress = async || Ok(created.load(Ordering::Relaxed) > before);
        eventually("another volume is created", progress).await.unwrap();
        sleep(Duration::from_millis(700)).await;
        lab.kill(node).unwrap();
        sleep(Duration::from_millis(500)).await;
        lab.start(node).unwrap();
        lab.wait_ready(1..=3).await.unwrap();
    }
    stop.store(true, Ordering::Relaxed);
    let acknowledged = creator.await.unwrap();
    assert!(acknowledged.len() >= 5, "only {} volumes were created", acknowledged.len());
    // The nodes also agree after all are killed at once.
    for node in 1..=3 {
        lab.kill(node).unwrap();
    }
    for node in 1..=3 {
        lab.start(node).unwrap();
    }
    lab.wait_ready(1..=3).await.unwrap();
    let listed = lab.client(2).unwrap().list_volumes(0, "").await.unwrap().volumes;
    let listed: Vec<_> = listed.into_iter().map(|v| (v.volume_id, v.name)).collect();
    let unique: BTreeSet<_> = listed.iter().cloned().collect();
    assert_eq!(unique.len(), listed.len());
    let lost: Vec<_> = acknowledged.difference(&unique).collect();
    assert!(lost.is_empty(), "acknowledged and gone: {lost:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_moves_when_its_node_crashes_under_load() {
    let lab = lab(3).await.unwrap();
    let id = volume(&lab, "moving", SIZE).await.unwrap().volume_id;
    // Only then do even the unflushed writes survive the loss of their node (R28).
    e2e::holdfast(&lab, &["volume", "modify", &id, "--write-through=true"]).unwrap();
    let device = lab.local_client(1).unwrap().attach_volume(&id, "").await.unwrap().device;
    let stamper = Stamper::start(&PathBuf::from(device), BLOCKS, Stamped::default()).unwrap();
    eventually("some writes", || async { Ok(stamper.writes() > 2_000) }).await.unwrap();
    // The crash includes the fd store, so the device cannot be resumed.
    lab.crash(1).unwrap();
    let stamped = stamper.stop().unwrap();
    assert!(stamped.error.is_some(), "a device without its daemon fails, it does not hang");

    // The attach is refused while node 1 counts as up, then waits for the fence, then succeeds.
    let second = lab.local_client(2).unwrap();
    eventually("attached on node 2", || {
        let second = second.clone();
        let id = id.clone();
        async move { Ok(second.attach_volume(&id, "").await.is_ok()) }
    })
    .await
    .unwrap();
    let device = PathBuf::from(second.get_attachment(&id).await.unwrap().device);
    stamped.check(&device).unwrap();

    let stamper = Stamper::start(&device, BLOCKS, stamped).unwrap();
    lab.start(1).unwrap();
    lab.wait_ready([1]).await.unwrap();
    in_sync(&lab, 2, &id).await.unwrap();
    let stamped = stamper.stop().unwrap();
    assert_eq!(stamped.error, None);
    stamped.check(&device).unwrap();
    assert_eq!(differing_blocks(&lab, 2, &second, &id, 2).await.unwrap(), 0);
    second.detach_volume(&id).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_continue_when_a_replica_is_killed_and_it_resyncs() {
    let lab = lab(3).await.unwrap();
    let id = volume(&lab, "shrinking", SIZE).await.unwrap().volume_id;
    let first = lab.local_client(1).unwrap();
    let device = PathBuf::from(first.attach_volume(&id, "").await.unwrap().device);
    let stamper = Stamper::start(&device, BLOCKS, Stamped::default()).unwrap();
    eventually("some writes", || async { Ok(stamper.writes() > 1_000) }).await.unwrap();

    lab.kill(2).unwrap();
    eventually("the volume is degraded", || async {
        let volume = lab.client(1)?.get_volume(&id).await;
        Ok(volume.is_ok_and(|volume| volume.degraded))
    })
    .await
    .unwrap();
    let before = stamper.writes();
    eventually("writes on one replica", || async { Ok(stamper.writes() > before + 1_000) })
        .await
        .unwrap();

    lab.start(2).unwrap();
    lab.wait_ready([2]).await.unwrap();
    in_sync(&lab, 1, &id).await.unwrap();
    let stamped = stamper.stop().unwrap();
    assert_eq!(stamped.error, None);
    println!("longest stall: {} ms", stamped.longest_stall_ms);
    stamped.check(&device).unwrap();
    assert_eq!(differing_blocks(&lab, 1, &first, &id, 2).await.unwrap(), 0);
    first.detach_volume(&id).await.unwrap();
}

/// An exiting process releases its locks and sockets in no defined order.
#[tokio::test(flavor = "multi_thread")]
async fn daemon_waits_until_predecessor_releases_lock_and_socket() {
    let lab = lab(1).await.unwrap();
    lab.kill(1).unwrap();
    let lock = std::fs::File::open(lab.layout.data_dir(1).join("meta/lock")).unwrap();
    lock.lock().unwrap();
    let path = lab.layout.control_socket(1);
    let _ = std::fs::remove_file(&path);
    let socket = std::os::unix::net::UnixListener::bind(path).unwrap();
    let ending = std::thread::spawn(move || {
        for held in [std::os::fd::OwnedFd::from(socket), lock.into()] {
            std::thread::sleep(Duration::from_millis(700));
            drop(held);
        }
    });
    lab.start(1).unwrap();
    ending.join().unwrap();
    lab.wait_ready([1]).await.unwrap();
}

//! Unsynced writes reach the volume.

use super::fixture::{Fixture, mount};
use crate::jobs::jobs;
use csi_common::{CONTEXT_SYNC, SyncWithin};
use proto::csi::NodeStageVolumeRequest;
use proto::csi::node_server::Node;
use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::sleep;
use tonic::{Code, Request, Status};

/// Ends a test that hangs.
const TIMEOUT: Duration = Duration::from_secs(120);

async fn stage(node: &Fixture, volume: &str, fs_type: &str, sync: &str) -> Result<(), Status> {
    let request = NodeStageVolumeRequest {
        volume_id: volume.into(),
        staging_target_path: node.path("stage").to_string_lossy().into_owned(),
        volume_capability: Some(mount(fs_type)),
        volume_context: [(CONTEXT_SYNC.to_owned(), sync.to_owned())].into(),
        ..NodeStageVolumeRequest::default()
    };
    node.service.node_stage_volume(Request::new(request)).await.map(|_| ())
}

/// Writes `text`, waits for the next sync by the plugin, and checks that the volume has the text.
async fn written_out(node: &Fixture, volume: &str, text: &str) {
    let id = volume.parse().unwrap();
    let synced_after = async |time: Option<Instant>| {
        let begun = Instant::now();
        while node.service.syncs.accounted(id) <= time {
            assert!(begun.elapsed() < TIMEOUT, "{text} was never synced");
            sleep(Duration::from_millis(100)).await;
        }
    };
    // The start of the sync job counts as a sync, so it has to precede the write.
    synced_after(None).await;
    fs::write(node.path("stage/file"), text.repeat(1000)).unwrap();
    synced_after(Some(Instant::now())).await;
    let content = fs::read(node.path(volume)).unwrap();
    // File data starts at a block boundary.
    let found = content.chunks(4096).any(|block| block.starts_with(text.as_bytes()));
    assert!(found, "{text} is not on the volume");
}

#[tokio::test]
async fn writes_are_synced_periodically_also_after_restart() {
    for fs_type in ["ext4", "xfs"] {
        let Some(mut node) = Fixture::new().await else { return };
        let volume = node.volume(300);
        stage(&node, &volume, fs_type, "1").await.unwrap();
        written_out(&node, &volume, "first row").await;
        // A new process that kubelet has not called yet.
        node.restart();
        let scan = tokio::spawn(node.service.clone().maintain_all());
        written_out(&node, &volume, "second row").await;
        node.unstage(&volume).await.unwrap();
        scan.abort();
    }
}

#[tokio::test]
async fn sync_interval_is_validated_and_survives_restart() {
    let Some(mut node) = Fixture::new().await else { return };
    let volume = node.volume(32);
    let status = stage(&node, &volume, "ext4", "61").await.unwrap_err();
    assert_eq!(status.code(), Code::InvalidArgument);
    assert!(status.message().contains("volume_context holdfast.dev/sync-seconds"), "{status}");
    let id = volume.parse().unwrap();
    for (given, seconds) in [("0", 0), ("7", 7), ("1", 1)] {
        stage(&node, &volume, "ext4", given).await.unwrap();
        for _ in 0..2 {
            let (staged, _) = node.service.maintenance.lock(id).await.unwrap();
            assert_eq!(staged.sync.seconds(), seconds);
            // One of the jobs is the trim.
            let jobs = jobs(&staged, &Arc::default(), &Default::default());
            assert_eq!(jobs.len(), if staged.sync == SyncWithin(None) { 1 } else { 2 });
            node.restart();
            let attachment = node.fake.control.state().attachments[&volume].clone();
            node.service.maintain(id, &attachment).await;
        }
        node.unstage(&volume).await.unwrap();
        assert!(node.service.maintenance.lock(id).await.is_none());
    }
}

/// The replicator takes snapshots, but has no mounts to sync.
#[tokio::test]
async fn replicator_can_request_sync_and_pause() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(32);
    let following = tokio::spawn(node.service.clone().serve_sync_requests());
    assert_eq!(node.fake.control.request_sync(&volume).await, "", "nothing is mounted");
    stage(&node, &volume, "ext4", "0").await.unwrap();
    fs::write(node.path("stage/file"), "a row of the ledger").unwrap();
    let has_row = || {
        let content = fs::read(node.path(&volume)).unwrap();
        content.windows(19).any(|window| window == b"a row of the ledger")
    };
    assert!(!has_row(), "the row is only in the page cache");
    assert_eq!(node.fake.control.request_sync(&volume).await, "");
    assert!(has_row());
    // Before the replicator exits it pauses all jobs, so that none hangs on a stopped device. The
    // pause lasts until a replicator is back.
    assert_eq!(node.fake.control.request_sync("").await, "");
    let id = volume.parse().unwrap();
    let now = node.service.maintenance.lock(id);
    tokio::pin!(now);
    assert!(tokio::time::timeout(Duration::from_millis(50), &mut now).await.is_err());
    node.fake.control.state().listener = None;
    node.fake.control.arrived("SyncFilesystems", 2).await;
    assert!(now.await.is_some());
    following.abort();
}

/// A hung device blocks neither other filesystems nor its own unstage.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_that_hangs_holds_up_its_own_filesystem_only() {
    let Some(mut hung) = Fixture::freezable().await else { return };
    let volume = hung.volume(32);
    stage(&hung, &volume, "ext4", "1").await.unwrap();
    fs::write(hung.path("stage/file"), vec![1; 1 << 20]).unwrap();
    hung.freeze();
    let begun = Instant::now();
    // Wait until a sync hangs in the kernel.
    while tokio::time::timeout(Duration::from_millis(500), hung.service.maintenance.pause())
        .await
        .is_ok()
    {
        assert!(begun.elapsed() < TIMEOUT, "it was never synced");
    }
    let Some(node) = Fixture::new().await else { return };
    let other = node.volume(32);
    stage(&node, &other, "ext4", "1").await.unwrap();
    written_out(&node, &other, "a row").await;
    hung.fake.control.fail(&volume);
    // The device stays frozen until the fixture is dropped, so an unstage that waited would fail.
    hung.unstage(&volume).await.unwrap();
    assert!(!hung.mounted("stage"));
}

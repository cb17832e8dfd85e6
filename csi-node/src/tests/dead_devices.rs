//! Epochs that ended and devices that do not answer.

use super::fixture::{Fixture, block, mount, run};
use super::stale_devices::DRIVER;
use hostio::mountinfo::MountTable;
use std::fs;
use tonic::Code;

/// Stages the volume, publishes it at `pod`, and durably writes one row to a file there.
async fn run_pod(node: &Fixture, volume: &str, fs_type: &str) {
    node.stage(volume, mount(fs_type)).await.unwrap();
    node.publish(volume, "pod", mount(fs_type), false).await.unwrap();
    fs::write(node.path("pod/ledger"), "row 1").unwrap();
    run("sync", &["-f", &node.path("pod/ledger").to_string_lossy()]);
}

/// Kubelet does not stage a volume again while any pod on the node uses it.
#[tokio::test]
async fn a_pod_never_gets_a_mount_of_a_dead_epoch() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(32);
    run_pod(&node, &volume, "ext4").await;
    let number = |name| MountTable::read().unwrap().top(&node.path(name)).unwrap().device;
    let old = number("pod");
    for round in 0..2 {
        let lost = if round == 0 {
            node.fake.control.fail(&volume);
            None
        } else {
            // The replicator was killed with its devices.
            let mut state = node.fake.control.state();
            state.attachments.remove(&volume);
            state.devices.remove(&volume)
        };
        let before = number("stage");
        node.publish(&volume, "other", mount("ext4"), false).await.unwrap();
        assert_eq!(fs::read(node.path("other/ledger")).unwrap(), b"row 1");
        assert_ne!(number("other"), before, "staged again");
        assert_eq!(
            number("pod"),
            old,
            "a restarting container must get errors, not an empty directory"
        );
        drop(lost);
    }
    for target in ["pod", "other"] {
        node.unpublish(&volume, target).await.unwrap();
    }
    node.unstage(&volume).await.unwrap();
    assert!(!node.mounted("stage") && node.fake.control.state().attachments.is_empty());
    let status = node.publish(&volume, "pod", mount("ext4"), false).await.unwrap_err();
    assert_eq!(status.code(), Code::FailedPrecondition, "{status}");
}

/// If restaging fails, kubelet retries only the publish.
#[tokio::test]
async fn failed_restage_is_retried_by_next_publish() {
    for capability in [mount("ext4"), block()] {
        let Some(node) = Fixture::new().await else { return };
        let volume = node.volume(32);
        // vol_data.json lies next to the staging path.
        node.kubelet("", DRIVER, &volume);
        node.stage(&volume, capability.clone()).await.unwrap();
        node.publish(&volume, "pod", capability.clone(), false).await.unwrap();
        node.fake.control.fail(&volume);
        let refused = (Code::Aborted, "taken over meanwhile".into());
        node.fake.control.state().refuse.insert("AttachVolume", refused);
        for _ in 0..2 {
            let status = node.publish(&volume, "other", capability.clone(), false).await;
            assert_eq!(status.unwrap_err().code(), Code::Aborted);
        }
        node.fake.control.state().refuse.clear();
        node.publish(&volume, "other", capability, false).await.unwrap();
        assert!(node.mounted("other"));
    }
}

/// Otherwise it would reject writes for as long as any pod on the node uses the volume.
#[tokio::test]
async fn filesystem_stopped_by_error_is_remounted_for_next_pod() {
    for fs_type in ["ext4", "xfs"] {
        let Some(node) = Fixture::new().await else { return };
        let volume = node.volume(300);
        run_pod(&node, &volume, fs_type).await;
        if fs_type == "xfs" {
            run("xfs_io", &["-x", "-c", "shutdown", &node.path("pod").to_string_lossy()]);
        } else {
            let device = node.device(&volume);
            let name = device.file_name().unwrap().to_string_lossy();
            fs::write(format!("/sys/fs/ext4/{name}/trigger_fs_error"), "1").unwrap();
        }
        fs::write(node.path("pod/more"), "row 2").unwrap_err();
        node.publish(&volume, "pod", mount(fs_type), false).await.unwrap();
        let status = node.publish(&volume, "other", mount(fs_type), false).await.unwrap_err();
        assert_eq!(status.code(), Code::FailedPrecondition, "{status}");
        assert!(status.message().contains("pod"), "{status}");
        node.unpublish(&volume, "pod").await.unwrap();
        node.publish(&volume, "other", mount(fs_type), false).await.unwrap();
        assert_eq!(fs::read(node.path("other/ledger")).unwrap(), b"row 1");
        fs::write(node.path("other/more"), "row 2").unwrap();
    }
}

#[tokio::test]
async fn unstage_of_dead_volume_removes_remaining_pod_mounts() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(32);
    node.stage(&volume, mount("ext4")).await.unwrap();
    node.publish(&volume, "pod", mount("ext4"), false).await.unwrap();
    node.fake.control.fail(&volume);
    node.unstage(&volume).await.unwrap();
    assert!(!node.mounted("stage") && !node.mounted("pod"));
    assert!(node.fake.control.state().attachments.is_empty());
    node.unpublish(&volume, "pod").await.unwrap();
    node.unstage(&volume).await.unwrap();
}

#[tokio::test]
async fn dead_volume_is_restaged_while_old_mount_is_held() {
    for fs_type in ["ext4", "xfs"] {
        let Some(node) = Fixture::new().await else { return };
        let volume = node.volume(300);
        run_pod(&node, &volume, fs_type).await;
        // A process holds a file open on the dead mount, so XFS still considers the UUID mounted.
        let held = fs::File::open(node.path("pod/ledger")).unwrap();
        let old = node.device(&volume);
        node.fake.control.fail(&volume);
        node.stage(&volume, mount(fs_type)).await.unwrap();
        assert_ne!(node.device(&volume), old);
        node.publish(&volume, "pod", mount(fs_type), false).await.unwrap();
        assert_eq!(fs::read(node.path("pod/ledger")).unwrap(), b"row 1");
        let table = MountTable::read().unwrap();
        assert_eq!(table.at(&node.path("stage")).count(), 1);
        drop(held);
    }
}

#[tokio::test]
async fn a_mount_that_outlived_its_attachment_is_cleared() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(32);
    node.stage(&volume, mount("ext4")).await.unwrap();
    // The replicator was restarted and no longer knows the attachment.
    let lost = {
        let mut state = node.fake.control.state();
        state.attachments.remove(&volume);
        state.devices.remove(&volume).unwrap()
    };
    node.stage(&volume, mount("ext4")).await.unwrap();
    let table = MountTable::read().unwrap();
    assert_eq!(table.at(&node.path("stage")).count(), 1);
    let (number, _) = crate::mounts::device_number(&node.device(&volume)).unwrap();
    assert_eq!(table.top(&node.path("stage")).unwrap().device, number);
    node.unstage(&volume).await.unwrap();
    drop(lost);
}

#[tokio::test]
async fn unstage_detaches_volume_whose_device_is_gone() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(32);
    node.stage(&volume, mount("ext4")).await.unwrap();
    // The replicator died with its devices. The metadata still shows the volume as attached here.
    let lost = {
        let mut state = node.fake.control.state();
        state.attachments.remove(&volume);
        state.calls.clear();
        state.devices.remove(&volume).unwrap()
    };
    node.unstage(&volume).await.unwrap();
    assert!(!node.mounted("stage"));
    assert!(node.fake.control.state().calls.contains(&"DetachVolume"));
    // If the detach fails, unstage must fail too, so that kubelet retries.
    let refused = (Code::FailedPrecondition, "refused".into());
    node.fake.control.state().refuse.insert("DetachVolume", refused);
    assert!(node.unstage(&volume).await.is_err());
    drop(lost);
}

#[tokio::test]
async fn a_dead_block_volume_leaves_no_device_node_behind() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(16);
    node.stage(&volume, block()).await.unwrap();
    node.publish(&volume, "disk", block(), false).await.unwrap();
    node.publish(&volume, "reader", block(), true).await.unwrap();
    node.fake.control.fail(&volume);
    node.publish(&volume, "next", block(), false).await.unwrap();
    assert!(!node.mounted("disk") && !node.mounted("reader") && node.mounted("next"));
    node.fake.control.fail(&volume);
    node.unstage(&volume).await.unwrap();
    assert!(!node.mounted("next"));
    assert!(!node.mounted("disk"), "the next owner of that loop device would be seen there");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_that_hangs_does_not_hang_unstage() {
    let Some(mut node) = Fixture::freezable().await else { return };
    let volume = node.volume(32);
    node.stage(&volume, mount("ext4")).await.unwrap();
    node.publish(&volume, "pod", mount("ext4"), false).await.unwrap();
    fs::write(node.path("pod/dirty"), vec![1; 1 << 20]).unwrap();
    node.freeze();
    node.fake.control.fail(&volume);
    // The device stays frozen until the fixture is dropped, so a call that waited for it would fail.
    node.unpublish(&volume, "pod").await.unwrap();
    node.unstage(&volume).await.unwrap();
    assert!(!node.mounted("stage") && !node.mounted("pod"));
    // Again, while the kernel still waits for the device.
    node.unstage(&volume).await.unwrap();
}

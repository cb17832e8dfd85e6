//! At startup, stale device nodes are removed. Mounts in use and foreign mounts are kept.

use super::fixture::{Fixture, block, mount, run};
use std::fs;
use std::time::Duration;
use tonic::Code;

pub(super) const DRIVER: &str = "csi.holdfast.dev";

impl Fixture {
    /// Creates `directory` with a `vol_data.json`, as kubelet does before it calls the plugin.
    pub(super) fn kubelet(&self, directory: &str, driver: &str, volume: &str) {
        let directory = self.path(directory);
        fs::create_dir_all(&directory).unwrap();
        let data = format!(
            r#"{{"attachmentID":"x","driverName":"{driver}","nodeName":"n1","volumeHandle":"{volume}"}}"#
        );
        fs::write(directory.join("vol_data.json"), data).unwrap();
    }

    async fn remove_stale_devices(&self) {
        self.service.clone().remove_stale_devices(self.directory.path().to_owned()).await;
    }
}

#[tokio::test]
async fn filesystems_are_left_alone() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(32);
    node.kubelet("pods/u1/pv", DRIVER, &volume);
    node.kubelet("pods/u2/pv", "csi.example.com", &volume);
    node.stage(&volume, mount("ext4")).await.unwrap();
    fs::create_dir_all(node.path("pods/u3/pv")).unwrap();
    let targets = ["pods/u1/pv/mount", "pods/u2/pv/mount", "pods/u3/pv/mount"];
    for target in targets {
        node.publish(&volume, target, mount("ext4"), false).await.unwrap();
    }
    node.remove_stale_devices().await;
    assert!(targets.iter().all(|target| node.mounted(target)), "it is attached");
    // A fenced volume still has its device, and kubelet will unpublish it.
    node.fake.control.fail(&volume);
    node.remove_stale_devices().await;
    assert!(targets.iter().all(|target| node.mounted(target)), "it is attached, though dead");

    // The replicator was killed and its devices are gone. A restarting container must get errors,
    // not an empty directory.
    let lost = {
        let mut state = node.fake.control.state();
        state.attachments.remove(&volume);
        state.devices.remove(&volume).unwrap()
    };
    node.remove_stale_devices().await;
    assert!(targets.iter().all(|target| node.mounted(target)), "pods keep their mounts");
    node.unpublish(&volume, targets[0]).await.unwrap();
    assert!(!node.mounted(targets[0]));
    drop(lost);
}

#[tokio::test]
async fn nothing_is_removed_while_attachment_is_unknown() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(32);
    node.kubelet("volumeDevices/pv/data", DRIVER, &volume);
    fs::create_dir_all(node.path("volumeDevices/publish/pv")).unwrap();
    let target = "volumeDevices/publish/pv/u";
    node.stage(&volume, block()).await.unwrap();
    node.publish(&volume, target, block(), false).await.unwrap();
    let mut service = node.service.clone();
    service.client = service.client.with_deadline(Duration::from_secs(1));
    let control = &node.fake.control;
    let mut lost = None;
    for attached in [true, false] {
        // Resuming the device takes longer than the deadline of one call.
        let unavailable = (Code::Unavailable, "the device is being taken over".into());
        control.state().refuse.insert("GetAttachment", unavailable);
        control.state().calls.clear();
        let sweep =
            tokio::spawn(service.clone().remove_stale_devices(node.directory.path().to_owned()));
        control.arrived("GetAttachment", 2).await;
        if !attached {
            let mut state = control.state();
            state.attachments.remove(&volume);
            lost = state.devices.remove(&volume);
        }
        // Let the deadline of the first call expire.
        tokio::time::sleep(Duration::from_millis(1200)).await;
        assert!(node.mounted(target), "the attachment is still unknown");
        control.state().refuse.clear();
        sweep.await.unwrap();
        assert_eq!(node.mounted(target), attached);
    }
    drop(lost);
}

#[tokio::test]
async fn stale_device_node_is_removed_and_current_one_kept() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(16);
    node.kubelet("volumeDevices/pv/data", DRIVER, &volume);
    fs::create_dir_all(node.path("volumeDevices/publish/pv")).unwrap();
    let old = "volumeDevices/publish/pv/old";
    let new = "volumeDevices/publish/pv/new";
    node.stage(&volume, block()).await.unwrap();
    node.publish(&volume, old, block(), false).await.unwrap();
    node.remove_stale_devices().await;
    assert!(node.mounted(old));
    let lost = {
        let mut state = node.fake.control.state();
        state.attachments.remove(&volume);
        state.devices.remove(&volume).unwrap()
    };
    node.stage(&volume, block()).await.unwrap();
    node.publish(&volume, new, block(), false).await.unwrap();
    node.remove_stale_devices().await;
    assert!(!node.mounted(old) && node.mounted(new));
    drop(lost);
}

#[tokio::test]
async fn foreign_mounts_are_ignored() {
    let Some(node) = Fixture::new().await else { return };
    fs::create_dir(node.path("other")).unwrap();
    run("mount", &["-t", "tmpfs", "none", &node.path("other").to_string_lossy()]);
    node.kubelet("other", DRIVER, "not-a-volume");
    node.remove_stale_devices().await;
    assert!(node.mounted("other"));
}

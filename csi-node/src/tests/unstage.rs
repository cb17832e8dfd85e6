//! Unstaging a volume that is frozen, mounted elsewhere or still in use.

use super::fixture::{Fixture, mount, run};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tonic::Code;

/// Ends the test if the device is never released.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Whether the kernel still has a loop device over the file of `volume`. The device stays while it
/// is in use.
fn is_held(node: &Fixture, volume: &str) -> bool {
    let file = node.path(volume);
    let over = |device: PathBuf| {
        let backing = fs::read_to_string(device.join("loop/backing_file")).unwrap_or_default();
        Path::new(backing.trim_end()) == file
    };
    fs::read_dir("/sys/block").unwrap().any(|entry| over(entry.unwrap().path()))
}

fn text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

/// A process in its own mount namespace, which inherits all mounts.
struct OtherNamespace(Child);

impl OtherNamespace {
    fn new() -> Self {
        let mut child = Command::new("unshare")
            .args(["--mount", "--propagation", "private", "sh", "-c", "echo there; exec sleep 600"])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        use std::io::Read;
        child.stdout.take().unwrap().read_exact(&mut [0; 6]).unwrap();
        Self(child)
    }
}

impl Drop for OtherNamespace {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

async fn take_down(node: &Fixture, volume: &str) {
    node.unpublish(volume, "pod").await.unwrap();
    node.unstage(volume).await.unwrap();
    assert!(!node.mounted("stage"));
    // A concurrent test that creates a mount namespace holds the device briefly.
    let begun = Instant::now();
    while is_held(node, volume) {
        assert!(begun.elapsed() < TIMEOUT, "the device is still in use");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    assert!(node.fake.control.state().attachments.is_empty());
}

#[tokio::test]
async fn frozen_filesystem_is_thawed_by_stage_publish_and_unstage() {
    for fs_type in ["ext4", "xfs"] {
        let Some(node) = Fixture::new().await else { return };
        let volume = node.volume(300);
        let publish = || node.publish(&volume, "pod", mount(fs_type), false);
        for round in 0..4 {
            node.stage(&volume, mount(fs_type)).await.unwrap();
            publish().await.unwrap();
            fs::write(node.path("pod/ledger"), format!("row {round}")).unwrap();
            run("fsfreeze", &["--freeze", &text(&node.path("pod"))]);
            match round {
                // The next pod starts on this node, and the volume stays staged.
                0 => {
                    node.unpublish(&volume, "pod").await.unwrap();
                    publish().await.unwrap();
                }
                // The same, with a repeated stage.
                1 => {
                    node.unpublish(&volume, "pod").await.unwrap();
                    node.stage(&volume, mount(fs_type)).await.unwrap();
                    publish().await.unwrap();
                }
                // After a manual unmount the kernel still keeps the frozen filesystem.
                2 => {
                    run("umount", &[&text(&node.path("pod"))]);
                    run("umount", &[&text(&node.path("stage"))]);
                    node.stage(&volume, mount(fs_type)).await.unwrap();
                    publish().await.unwrap();
                }
                _ => {
                    take_down(&node, &volume).await;
                    continue;
                }
            }
            fs::write(node.path("pod/more"), "x").unwrap();
            take_down(&node, &volume).await;
        }
    }
}

/// A second pod starts while a backup is running.
#[tokio::test]
async fn published_filesystem_stays_frozen() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(32);
    node.stage(&volume, mount("ext4")).await.unwrap();
    node.publish(&volume, "pod", mount("ext4"), false).await.unwrap();
    let pod = text(&node.path("pod"));
    run("fsfreeze", &["--freeze", &pod]);
    node.publish(&volume, "other", mount("ext4"), true).await.unwrap();
    node.stage(&volume, mount("ext4")).await.unwrap();
    // EINVAL if it is not frozen.
    run("fsfreeze", &["--unfreeze", &pod]);
    node.unpublish(&volume, "other").await.unwrap();
    take_down(&node, &volume).await;
}

#[tokio::test]
async fn unstage_removes_mounts_in_other_namespaces() {
    for fs_type in ["ext4", "xfs"] {
        let Some(node) = Fixture::new().await else { return };
        let volume = node.volume(300);
        node.stage(&volume, mount(fs_type)).await.unwrap();
        node.publish(&volume, "pod", mount(fs_type), false).await.unwrap();
        fs::create_dir(node.path("pod/data")).unwrap();
        fs::create_dir(node.path("subpath")).unwrap();
        let data = text(&node.path("pod/data"));
        let subpath = text(&node.path("subpath"));
        run("mount", &["--bind", &data, &subpath]);
        let _apart = OtherNamespace::new();
        take_down(&node, &volume).await;
        assert!(!node.mounted("subpath") && node.path("subpath").exists());
    }
}

#[tokio::test]
async fn unstage_removes_bind_mount_of_a_file() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(32);
    node.stage(&volume, mount("ext4")).await.unwrap();
    node.publish(&volume, "pod", mount("ext4"), false).await.unwrap();
    fs::write(node.path("pod/config"), "x").unwrap();
    fs::write(node.path("subpath"), "").unwrap();
    run("mount", &["--bind", &text(&node.path("pod/config")), &text(&node.path("subpath"))]);
    take_down(&node, &volume).await;
    assert!(!node.mounted("subpath"));
}

/// Kubelet keeps retrying the unstage.
#[tokio::test]
async fn unstage_names_remaining_user_and_proceeds_after_grace_period() {
    let Some(mut node) = Fixture::new().await else { return };
    let volume = node.volume(32);
    node.stage(&volume, mount("ext4")).await.unwrap();
    // A bind mount that will never be unpublished, and a process that uses it.
    fs::create_dir(node.path("backup")).unwrap();
    run("mount", &["--bind", &text(&node.path("stage")), &text(&node.path("backup"))]);
    let mut sleep =
        Command::new("sleep").arg("600").current_dir(node.path("backup")).spawn().unwrap();
    for _ in 0..2 {
        let refused = node.unstage(&volume).await.unwrap_err();
        assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
        assert!(refused.message().contains(&text(&node.path("backup"))), "{refused}");
    }
    // A publish resets the grace period.
    node.service.unstage_grace.period = Duration::ZERO;
    node.publish(&volume, "pod", mount("ext4"), false).await.unwrap();
    node.unpublish(&volume, "pod").await.unwrap();
    node.unstage(&volume).await.unwrap_err();
    node.unstage(&volume).await.unwrap();
    assert!(!node.mounted("stage") && !node.mounted("backup"));
    assert!(node.fake.control.state().attachments.is_empty());
    sleep.kill().unwrap();
    sleep.wait().unwrap();
}

#[tokio::test]
async fn unstage_names_process_with_open_file() {
    let Some(node) = Fixture::new().await else { return };
    let volume = node.volume(32);
    node.stage(&volume, mount("ext4")).await.unwrap();
    let mut sleep =
        Command::new("sleep").arg("600").current_dir(node.path("stage")).spawn().unwrap();
    let refused = node.unstage(&volume).await.unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
    let by = format!("process {} (sleep", sleep.id());
    assert!(refused.message().contains(&by), "{refused}");
    sleep.kill().unwrap();
    sleep.wait().unwrap();
    node.unstage(&volume).await.unwrap();
}

#[tokio::test]
async fn unstage_of_a_paused_volume_is_refused_until_the_grace_period_ends() {
    let Some(mut node) = Fixture::new().await else { return };
    let volume = node.volume(32);
    node.stage(&volume, mount("ext4")).await.unwrap();
    let why = "I/O is paused: the disk of n2 has stalled";
    node.fake.control.state().attachments.get_mut(&volume).unwrap().paused = why.to_owned();
    let refused = node.unstage(&volume).await.unwrap_err();
    assert!(refused.message().contains(why) && node.mounted("stage"), "{refused}");
    node.service.unstage_grace.period = Duration::ZERO;
    node.unstage(&volume).await.unwrap();
    assert!(!node.mounted("stage") && node.fake.control.state().attachments.is_empty());
}

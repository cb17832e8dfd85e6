//! Kills `csi-node` after and during each step of a pod's lifecycle. Kubelet's retries must then
//! succeed.

use anyhow::Result;
use e2e::{TIMEOUT, TestLab, lab};
use lab::daemons::CSI_NODE;
use lab::kubelet::{Claim, Kubelet};
use nix::sys::signal::Signal;
use proto::csi::Volume;
use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::sleep;

/// How many mounts there are at `path`.
fn mounts(path: &Path) -> usize {
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap();
    let at = |line: &&str| line.split(' ').nth(4).is_some_and(|point| Path::new(point) == path);
    table.lines().filter(at).count()
}

struct Pod {
    lab: TestLab,
    kubelet: Kubelet,
    volume: Volume,
    fs_type: &'static str,
}

impl Pod {
    async fn restart(&self) {
        let gone = Some(TIMEOUT);
        self.lab.signal(1, CSI_NODE, Signal::SIGKILL, gone).unwrap();
        self.lab.start(1).unwrap();
        self.lab.wait_ready([1]).await.unwrap();
    }

    async fn stage(&self) -> Result<()> {
        self.kubelet.stage(1, &self.volume, self.fs_type, TIMEOUT).await.map(drop)
    }

    async fn publish(&self) -> Result<()> {
        self.kubelet.publish(1, &self.volume, self.fs_type).await.map(drop)
    }

    async fn unmount(&self) -> Result<()> {
        self.kubelet.unmount(1, &self.volume, TIMEOUT).await.map(drop)
    }

    fn target(&self) -> PathBuf {
        self.lab.layout.target_path(1, &self.volume.volume_id)
    }

    fn staged(&self) -> PathBuf {
        self.lab.layout.staging_path(1, &self.volume.volume_id)
    }

    /// Starts `step`, kills the plugin `pause` milliseconds later, and repeats the step.
    async fn interrupt(&self, pause: u64, step: impl AsyncFn() -> Result<()>) {
        tokio::select! {
            _ = step() => {}
            () = sleep(Duration::from_millis(pause)) => {}
        }
        self.restart().await;
        step().await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn pod_lifecycle_survives_restarts_of_the_plugin_at_every_step() {
    let lab = lab(2).await.unwrap();
    let kubelet = Kubelet::new(&lab.layout, lab.controller_node);
    let claim = |name: &str, fs_type: &str| Claim {
        name: name.into(),
        size: 512 << 20,
        fs_type: fs_type.into(),
        parameters: HashMap::new(),
        node: 1,
    };
    let volume = kubelet.create_volume(&claim("restarted", "xfs")).await.unwrap();
    let mut pod = Pod { lab, kubelet, volume, fs_type: "xfs" };

    // Restart between the steps. Each step runs twice, as it may with kubelet.
    for _ in 0..2 {
        pod.stage().await.unwrap();
        pod.restart().await;
    }
    for _ in 0..2 {
        pod.publish().await.unwrap();
        pod.restart().await;
    }
    assert_eq!((mounts(&pod.staged()), mounts(&pod.target())), (1, 1));
    fs::write(pod.target().join("ledger"), "row 1").unwrap();
    pod.restart().await;
    assert_eq!(
        fs::read(pod.target().join("ledger")).unwrap(),
        b"row 1",
        "a mount works without the plugin"
    );
    pod.unmount().await.unwrap();
    pod.restart().await;
    pod.unmount().await.unwrap();
    assert_eq!((mounts(&pod.staged()), mounts(&pod.target())), (0, 0));

    // Restart during the steps, including mkfs.
    for (round, pause) in [5, 40, 120, 300].into_iter().enumerate() {
        pod.fs_type = if round % 2 == 0 { "ext4" } else { "xfs" };
        let claim = claim(&format!("cut-short-{round}"), pod.fs_type);
        pod.volume = pod.kubelet.create_volume(&claim).await.unwrap();
        pod.interrupt(pause, || pod.stage()).await;
        pod.interrupt(pause / 4, || pod.publish()).await;
        assert_eq!((mounts(&pod.staged()), mounts(&pod.target())), (1, 1), "{pause} ms");
        fs::write(pod.target().join("ledger"), "row 1").unwrap();
        pod.interrupt(pause / 4, || pod.unmount()).await;
        assert_eq!((mounts(&pod.staged()), mounts(&pod.target())), (0, 0), "{pause} ms");
        pod.stage().await.unwrap();
        pod.publish().await.unwrap();
        assert_eq!(fs::read(pod.target().join("ledger")).unwrap(), b"row 1");
        pod.unmount().await.unwrap();
        pod.kubelet.delete_volume(&pod.volume.volume_id).await.unwrap();
    }
}

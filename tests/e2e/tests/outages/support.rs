//! Labs and volumes for the outage tests.

use client::api::{NodeState, Volume};
use e2e::{Stamped, Stamper, TIMEOUT, TestLab, eventually, lab_with, plan, volume};
use lab::disk::{Mode, Profile};
use lab::kubelet::{Claim, Kubelet};
use lab::net::{Filter, Switch};
use lab::{Lab, Plan};
use std::fs::File;
use std::io::{self, Write as _};
use std::path::PathBuf;
use tokio::task::{JoinHandle, spawn_blocking};

/// Three nodes with consumer SSDs. With `shared_disk`, these also hold the Raft logs.
pub async fn cluster(shared_disk: bool) -> TestLab {
    let lab = lab_with(Plan { disks: true, shared_disk, ..plan(3) }).await.unwrap();
    (1..=3).for_each(|node| lab.set_disk_profile(node, Profile::NVME).unwrap());
    lab
}

/// An outage of all nodes at once.
#[derive(Clone, Copy, Debug)]
pub enum Outage {
    SwitchOff,
    SwitchSilent,
    /// The port of node `late` forwards again 6 s after the others.
    SwitchReboots {
        late: u64,
    },
    DisksStall,
}

impl Outage {
    pub fn begin(self, lab: &Lab) {
        match self {
            Self::SwitchOff | Self::SwitchReboots { .. } => lab.set_switch(Switch::Off).unwrap(),
            Self::SwitchSilent => lab.set_switch(Switch::Silent).unwrap(),
            Self::DisksStall => (1..=3).for_each(|node| lab.set_disk(node, Mode::Hangs).unwrap()),
        }
    }

    pub fn end(self, lab: &Lab) {
        match self {
            Self::SwitchOff | Self::SwitchSilent => lab.set_switch(Switch::On).unwrap(),
            Self::SwitchReboots { late } => {
                lab.set_filter(late, None, Filter { loss_percent: 100.0, mtu: None }).unwrap();
                lab.set_switch(Switch::On).unwrap();
                std::thread::sleep(std::time::Duration::from_secs(6));
                lab.set_filter(late, None, Filter::default()).unwrap();
            }
            Self::DisksStall => (1..=3).for_each(|node| lab.set_disk(node, Mode::Healthy).unwrap()),
        }
    }
}

/// The committed state of a volume.
pub async fn state(lab: &Lab, id: &str) -> Volume {
    lab.client(3).unwrap().with_deadline(TIMEOUT).get_volume(id).await.unwrap()
}

/// Waits until the leader, asked through node 1, reports `node` as down.
pub async fn is_marked_down(lab: &Lab, node: u64) {
    let client = lab.local_client(1).unwrap();
    let down = async || {
        let nodes = client.get_cluster().await.unwrap_or_default().nodes;
        Ok(nodes.iter().any(|member| member.node == node && member.state() == NodeState::Down))
    };
    eventually("the node is marked as down", down).await.unwrap();
}

/// A block volume with replicas on nodes 1 and 2, which is written and flushed all the time.
pub struct Busy {
    pub id: String,
    node: u64,
    device: PathBuf,
    writer: Stamper,
}

impl Busy {
    pub async fn on(lab: &Lab, node: u64) -> Self {
        let id = volume(lab, &format!("busy-{node}"), 16 << 20).await.unwrap().volume_id;
        let attached = lab.local_client(node).unwrap().attach_volume(&id, "").await.unwrap();
        let device = PathBuf::from(attached.device);
        let writer = Stamper::flushing_every(2, &device, 1024, Stamped::default()).unwrap();
        let busy = Self { id, node, device, writer };
        busy.makes_progress(lab).await;
        busy
    }

    pub async fn makes_progress(&self, lab: &Lab) {
        let client = lab.local_client(self.node).unwrap();
        let before = self.writer.writes();
        let progress = eventually("writes are acknowledged", async || {
            let attachment = client.get_attachment(&self.id).await?;
            assert!(!attachment.failed, "{}", attachment.reason);
            Ok(self.writer.writes() > before + 20)
        });
        progress.await.unwrap();
    }

    /// Checks that the writer saw no error, and that the volume has all acknowledged writes.
    pub fn verify(self) {
        let stamped = self.writer.stop().unwrap();
        println!("longest pause on node {}: {} ms", self.node, stamped.longest_stall_ms);
        assert_eq!(stamped.error, None);
        stamped.check(&self.device).unwrap();
    }
}

/// An ext4 volume with two replicas, mounted through CSI.
pub struct Mounted {
    pub kubelet: Kubelet,
    pub volume: proto::csi::Volume,
    pub path: PathBuf,
}

impl Mounted {
    pub async fn on(lab: &Lab, node: u64, parameters: &[(&str, &str)]) -> Self {
        let kubelet = Kubelet::new(&lab.layout, lab.controller_node);
        let parameters = parameters.iter().chain(&[("repl", "2")]);
        let claim = Claim {
            name: format!("mounted-{node}"),
            size: 32 << 20,
            fs_type: "ext4".into(),
            parameters: parameters.map(|&(key, value)| (key.into(), value.into())).collect(),
            node,
        };
        let volume = kubelet.create_volume(&claim).await.unwrap();
        let path = kubelet.mount(node, &volume, "ext4", TIMEOUT).await.unwrap();
        let mounted = Self { kubelet, volume, path };
        outcome(mounted.write("first")).await.unwrap();
        mounted
    }

    /// Starts to write and sync a file that contains its own name.
    pub fn write(&self, name: &'static str) -> JoinHandle<io::Result<()>> {
        let path = self.path.join(name);
        spawn_blocking(move || {
            let mut file = File::create(path)?;
            file.write_all(name.as_bytes())?;
            file.sync_all()
        })
    }

    /// Mounts the volume on `node`, and checks the file that was written before any outage.
    pub async fn is_intact_on(&self, node: u64) {
        let path = self.kubelet.mount(node, &self.volume, "ext4", TIMEOUT).await.unwrap();
        assert_eq!(std::fs::read_to_string(path.join("first")).unwrap(), "first");
    }
}

/// Waits for a write. [`TIMEOUT`] is shorter than the default I/O timeout, so that cannot end it.
pub async fn outcome(write: JoinHandle<io::Result<()>>) -> io::Result<()> {
    tokio::time::timeout(TIMEOUT, write).await.expect("the write still waits").unwrap()
}

//! One shared volume, and what kubelet and the failover controller would do with it.

use super::nodes::{self, TIMEOUT};
use crate::cluster::Lab;
use crate::kubelet::{Claim, Kubelet};
use crate::machine::Job;
use crate::rpc;
use crate::wait::eventually;
use anyhow::{Context as _, Result};
use client::api::NodeState;
use proto::csi::Volume;
use proto::csi::volume_capability::access_mode::Mode;
use std::path::PathBuf;
use std::time::Duration;

const VOLUME_BYTES: u64 = 1 << 30;
/// Timeout for a call that is repeated anyway.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits until a volume has a confirmed server that is up, and returns that node.
///
/// # Errors
/// If it gets none.
pub async fn server(lab: &Lab, volume_id: &str) -> Result<u64> {
    let client = lab.client(lab.controller_node)?;
    let mut server = 0;
    eventually("the volume has a server", async || {
        let volume = client.get_volume(volume_id).await.unwrap_or_default();
        let share = volume.share.unwrap_or_default();
        server = share.server;
        let is_up = share.clients.iter().any(|client| client.node == server && !client.down);
        Ok(is_up && !share.server_address.is_empty())
    })
    .await?;
    Ok(server)
}

/// A `ReadWriteMany` volume of 1 GiB. It has no periodic sync, which could hide a missing one.
#[derive(Clone, Debug)]
pub struct Share {
    pub lab: Lab,
    kubelet: Kubelet,
    volume: Volume,
    fs_type: &'static str,
}

/// # Errors
/// Each method fails if a plugin refuses, a script fails, or a state is not reached in three minutes.
impl Share {
    /// Creates the volume, with enough replicas to survive the loss of any minority of the nodes.
    pub async fn create(lab: &Lab, name: &str, fs_type: &'static str) -> Result<Self> {
        let kubelet =
            Kubelet::new(&lab.layout, lab.controller_node).with_mode(Mode::MultiNodeMultiWriter);
        let replicas = lab.nodes / 2 + 1;
        let claim = Claim {
            name: name.into(),
            size: VOLUME_BYTES,
            fs_type: fs_type.into(),
            parameters: [
                ("repl".into(), replicas.to_string()),
                ("sync_seconds".into(), "0".into()),
            ]
            .into(),
            node: 1,
        };
        let volume = kubelet.create_volume(&claim).await?;
        Ok(Self { lab: lab.clone(), kubelet, volume, fs_type })
    }

    #[must_use]
    pub fn id(&self) -> &str {
        &self.volume.volume_id
    }

    /// The pod's mount point on `node`.
    #[must_use]
    pub fn path(&self, node: u64) -> PathBuf {
        self.lab.layout.target_path(node, self.id())
    }

    /// The directory with `export`, `ganesha.conf` and `ganesha.pid`, while `node` serves.
    #[must_use]
    pub fn server_dir(&self, node: u64) -> PathBuf {
        self.lab.layout.share_dir(node).join(self.id())
    }

    /// Stages and publishes the volume.
    pub async fn mount(&self, node: u64) -> Result<()> {
        self.kubelet.mount(node, &self.volume, self.fs_type, TIMEOUT).await.map(drop)
    }

    /// Unpublishes and unstages the volume. Returns how long that took.
    pub async fn unmount(&self, node: u64) -> Result<Duration> {
        self.kubelet.unmount(node, &self.volume, TIMEOUT).await
    }

    /// Starts a script on `node`, with the volume as its working directory.
    pub fn start(&self, node: u64, script: &str) -> Result<Job> {
        nodes::start(&self.lab, node, &format!("cd {}\n{script}", self.path(node).display()))
    }

    /// Like [`Self::start`], but waits for the script and returns its output.
    pub async fn sh(&self, node: u64, script: &str) -> Result<String> {
        let job = self.start(node, script)?;
        job.wait(TIMEOUT).await.with_context(|| format!("on node {node}: {script}"))
    }

    /// Whether a new process on `node` is refused the lock on `file`.
    pub async fn is_locked(&self, node: u64, file: &str) -> Result<bool> {
        let script = format!("exec 9<>{file}; flock -n 9 || {{ [ $? = 1 ]; echo locked; }}");
        Ok(self.sh(node, &script).await? == "locked\n")
    }

    /// As [`server`].
    pub async fn server(&self) -> Result<u64> {
        server(&self.lab, self.id()).await
    }

    /// The process id of NFS-Ganesha on `node`.
    pub async fn ganesha_pid(&self, node: u64) -> Result<u32> {
        let script = format!("cat {}/ganesha.pid", self.server_dir(node).display());
        Ok(nodes::sh(&self.lab, node, &script).await?.trim().parse()?)
    }

    /// The peak resident memory of NFS-Ganesha on `node`, in bytes.
    pub async fn ganesha_memory(&self, node: u64) -> Result<u64> {
        let pid = self.ganesha_pid(node).await?;
        let script = format!("awk '/VmHWM/ {{ print $2 }}' /proc/{pid}/status");
        Ok(nodes::sh(&self.lab, node, &script).await?.trim().parse::<u64>()? << 10)
    }

    /// Fences the `failed` nodes once they are down, and returns when their pods may be moved.
    pub async fn fence(&self, failed: &[u64]) -> Result<()> {
        let others = (1..=self.lab.nodes).filter(|node| !failed.contains(node));
        let control = rpc::replicators(&self.lab.layout, others)?.with_deadline(CALL_TIMEOUT);
        eventually("the failed nodes are fenced", async || {
            let Ok(volume) = control.get_volume(self.id()).await else { return Ok(false) };
            let mut complete = true;
            for client in
                volume.share_clients().iter().filter(|client| failed.contains(&client.node))
            {
                complete = false;
                if client.down && !client.fencing {
                    // The next poll repeats a request that has failed.
                    let _ = control.fence_share_client(self.id(), client.session).await;
                }
            }
            Ok(complete)
        })
        .await
    }

    /// Waits until all nodes are up and all replicas are in sync.
    pub async fn wait_healthy(&self) -> Result<()> {
        let control = self.lab.client(self.lab.controller_node)?.with_deadline(CALL_TIMEOUT);
        eventually("all nodes are up and all replicas in sync", async || {
            let Ok(cluster) = control.get_cluster().await else { return Ok(false) };
            let Ok(volume) = control.get_volume(self.id()).await else { return Ok(false) };
            Ok(cluster.nodes.iter().all(|node| node.state() == NodeState::Up)
                && !volume.degraded
                && volume.replicas.iter().all(|replica| replica.in_sync))
        })
        .await
    }
}

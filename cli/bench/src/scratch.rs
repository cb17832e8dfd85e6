//! Creates the scratch volumes that the benchmark writes to.
//!
//! A child process, the sweeper, receives their names through a pipe and deletes the volumes when
//! the pipe closes. They are therefore cleaned up even if the benchmark is killed.

use anyhow::{Context as _, Result, ensure};
use client::Client;
use client::api::{CreateVolumeRequest, MoveReplicaRequest, Volume};
use hostio::Fd;
use hostio::pool::PoolFile;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long moving the empty replicas may take.
const MOVE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Makes this program run as the sweeper. Its value is the node id.
const SWEEP_OPTION: &str = "--sweep";

pub struct Scratch<'a> {
    cluster: &'a Client,
    node: &'a Client,
    sweeper: Child,
}

impl<'a> Scratch<'a> {
    /// Starts the sweeper for volumes on the node with id `number`, which must be this machine.
    pub async fn new(cluster: &'a Client, node: &'a Client, number: u64) -> Result<Self> {
        let there = node.get_node().await?;
        // A device path from another machine would refer to an unrelated device here.
        ensure!(
            there.boot_id == hostio::clock::boot_id()?.to_string(),
            "node {} is another machine; run the benchmark there, or through a kubeconfig",
            there.name
        );
        let sweeper = Command::new(std::env::current_exe()?)
            .arg(format!("{SWEEP_OPTION}={number}"))
            .args(std::env::args_os().skip(1).filter(|argument| argument != "--tethered"))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            // A separate process group keeps Ctrl-C from reaching the sweeper.
            .process_group(0)
            .spawn()?;
        Ok(Self { cluster, node, sweeper })
    }

    /// Creates a uniquely named volume with replicas on exactly its preferred nodes, attaches it,
    /// and opens its device exclusively.
    pub async fn open(&mut self, request: CreateVolumeRequest) -> Result<(Volume, Fd)> {
        let name = format!("bench-{}", uuid::Uuid::new_v4());
        writeln!(self.sweeper.stdin.as_mut().context("no pipe")?, "{name}")?;
        let desired = request.preferred_nodes.clone();
        let created = self.cluster.create_volume(CreateVolumeRequest { name, ..request }).await;
        let volume = created.context("cannot create a scratch volume (try a smaller --size)")?;
        let device = self.node.attach_volume(&volume.volume_id, "").await?.device;
        let placed = timeout(MOVE_TIMEOUT, self.place(&volume, &desired)).await;
        placed.with_context(|| {
            format!(
                "scratch replicas were not on nodes {desired:?} after {MOVE_TIMEOUT:?}; run `holdfast status`"
            )
        })??;
        Ok((volume, PoolFile::open(device.as_ref())?.fd()))
    }

    /// Placement ranks zones above the preferred nodes, so this moves any misplaced replicas
    /// while they are still empty.
    async fn place(&self, volume: &Volume, desired: &[u64]) -> Result<()> {
        let have: Vec<u64> = volume.replicas.iter().map(|replica| replica.node).collect();
        let misplaced = have.iter().filter(|node| !desired.contains(node));
        for (&from, &to) in misplaced.zip(desired.iter().filter(|node| !have.contains(node))) {
            let volume_id = volume.volume_id.clone();
            let mut now =
                self.cluster.move_replica(MoveReplicaRequest { volume_id, from, to }).await?;
            while now.replicas.iter().any(|replica| replica.node == from) {
                sleep(POLL_INTERVAL).await;
                now = self.cluster.get_volume(&volume.volume_id).await?;
            }
        }
        Ok(())
    }

    /// Waits until the sweeper has deleted all volumes. Close their devices first.
    pub fn remove(mut self) -> Result<()> {
        ensure!(
            self.sweeper.wait()?.success(),
            "some scratch volumes (bench-*) remain; detach and delete them by hand"
        );
        Ok(())
    }
}

/// Reads volume names, one per line, until standard input is closed.
pub fn names() -> io::Result<Vec<String>> {
    io::stdin().lines().collect()
}

/// Detaches and deletes those of `names` that exist.
pub async fn sweep(cluster: &Client, node: &Client, names: &[String]) -> Result<()> {
    for name in names {
        let id = match cluster.get_volume_by_name(name).await {
            Err(error) if error.code() == tonic::Code::NotFound => continue,
            found => found?.volume_id,
        };
        node.force_detach_volume(&id).await?;
        cluster.delete_volume(&id).await?;
    }
    Ok(())
}

//! The volumes that a benchmark writes to. A process beside it removes them when its pipe closes, however the command ends.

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

/// For moving empty copies, and between two looks at that.
const MOVE: Duration = Duration::from_secs(60);
const LOOK: Duration = Duration::from_millis(100);

/// Has the command be that process; its value is the node's number.
const OPTION: &str = "--sweep";

pub struct Scratch<'a> {
    cluster: &'a Client,
    node: &'a Client,
    sweeper: Child,
}

impl<'a> Scratch<'a> {
    /// For volumes on the node with this `number`, which must be this machine.
    pub async fn new(cluster: &'a Client, node: &'a Client, number: u64) -> Result<Self> {
        let there = node.get_node().await?;
        // The name of a device there would be another device here.
        ensure!(
            there.boot_id == hostio::clock::boot_id()?.to_string(),
            "node {} is another machine: run this there, or use `kubectl holdfast bench`",
            there.name
        );
        let sweeper = Command::new(std::env::current_exe()?)
            .args(std::env::args_os().skip(1).filter(|word| word != "--tethered"))
            .arg(format!("{OPTION}={number}"))
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            // Ctrl-C does not mean it.
            .process_group(0)
            .spawn()?;
        Ok(Self { cluster, node, sweeper })
    }

    /// Makes a volume under a name of its own with copies on just its preferred nodes, attaches it, and opens its device for itself alone.
    pub async fn open(&mut self, request: CreateVolumeRequest) -> Result<(Volume, Fd)> {
        let name = format!("bench-{}", uuid::Uuid::new_v4());
        writeln!(self.sweeper.stdin.as_mut().context("no pipe")?, "{name}")?;
        let wanted = request.preferred_nodes.clone();
        let made = self.cluster.create_volume(CreateVolumeRequest { name, ..request }).await;
        let volume = made.context("making a scratch volume (see --size)")?;
        let device = self.node.attach_volume(&volume.volume_id, "").await?.device;
        let placed = timeout(MOVE, self.place(&volume, &wanted)).await;
        placed.with_context(|| {
            format!(
                "no scratch copies on the nodes {wanted:?} after {MOVE:?}: see `holdfast status`"
            )
        })??;
        Ok((volume, PoolFile::open(device.as_ref())?.fd()))
    }

    /// Placement heeds a preference for the first copy only. The others are moved while they are empty.
    async fn place(&self, volume: &Volume, wanted: &[u64]) -> Result<()> {
        let have: Vec<u64> = volume.replicas.iter().map(|copy| copy.node).collect();
        let astray = have.iter().filter(|node| !wanted.contains(node));
        for (&from, &to) in astray.zip(wanted.iter().filter(|node| !have.contains(node))) {
            let volume_id = volume.volume_id.clone();
            let mut now =
                self.cluster.move_replica(MoveReplicaRequest { volume_id, from, to }).await?;
            while now.replicas.iter().any(|copy| copy.node == from) {
                sleep(LOOK).await;
                now = self.cluster.get_volume(&volume.volume_id).await?;
            }
        }
        Ok(())
    }

    /// Waits until all are removed. Their devices should be closed.
    pub fn remove(mut self) -> Result<()> {
        ensure!(
            self.sweeper.wait()?.success(),
            "volumes named bench-… are left: detach and delete them"
        );
        Ok(())
    }
}

/// Reads names until standard input ends.
pub fn names() -> io::Result<Vec<String>> {
    io::stdin().lines().collect()
}

/// Removes those of `names` that have come to be.
pub async fn sweep(cluster: &Client, node: &Client, names: &[String]) -> Result<()> {
    for name in names {
        let id = match cluster.get_volume_by_name(name).await {
            Err(error) if error.code() == tonic::Code::NotFound => continue,
            found => found?.volume_id,
        };
        node.detach_volume_from_users(&id).await?;
        cluster.delete_volume(&id).await?;
    }
    Ok(())
}

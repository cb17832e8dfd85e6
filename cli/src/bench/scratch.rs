//! Creates and deletes the scratch volumes that a benchmark writes to.
//!
//! Their names are derived from the random id of the run, so no other volume can be overwritten. A child
//! process, the sweeper, deletes them when its pipe closes, and thus even if the benchmark is killed.

use crate::connection::target::{Target, TargetOptions};
use anyhow::{Context as _, Result, ensure};
use client::Client;
use client::api::{CreateVolumeRequest, MoveReplicaRequest, Volume};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use tokio::time::{sleep, timeout};
use uuid::Uuid;

/// How long moving the empty replicas may take.
const MOVE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Makes `holdfast bench` run as the sweeper. Its value is the id of the run.
pub(super) const SWEEP_VARIABLE: &str = "HOLDFAST_BENCH_SWEEP";

/// The scratch volume with replicas on the same nodes as the user's volume.
#[must_use]
pub fn twin_name(run: Uuid) -> String {
    format!("bench-{run}")
}

/// The scratch volume with one replica on the measuring node. It exists if the twin has a replica there.
#[must_use]
pub fn local_name(run: Uuid) -> String {
    format!("bench-{run}-local")
}

/// Creates a volume with replicas on exactly its preferred nodes.
pub(super) async fn create(cluster: &Client, request: CreateVolumeRequest) -> Result<()> {
    let desired = request.preferred_nodes.clone();
    let created = cluster.create_volume(request).await;
    let volume = created.context("cannot create a scratch volume (try a smaller --size)")?;
    let placed = timeout(MOVE_TIMEOUT, place(cluster, &volume, &desired)).await;
    placed.with_context(|| {
        format!("scratch replicas were not on nodes {desired:?} after {MOVE_TIMEOUT:?}; run `holdfast status`")
    })?
}

/// Placement ranks zones above the preferred nodes, so this moves any misplaced replicas while they are
/// still empty.
async fn place(cluster: &Client, volume: &Volume, desired: &[u64]) -> Result<()> {
    let have: Vec<u64> = volume.replicas.iter().map(|replica| replica.node).collect();
    let misplaced = have.iter().filter(|node| !desired.contains(node));
    for (&from, &to) in misplaced.zip(desired.iter().filter(|node| !have.contains(node))) {
        let volume_id = volume.volume_id.clone();
        let mut now = cluster.move_replica(MoveReplicaRequest { volume_id, from, to }).await?;
        while now.replicas.iter().any(|replica| replica.node == from) {
            sleep(POLL_INTERVAL).await;
            now = cluster.get_volume(&volume.volume_id).await?;
        }
    }
    Ok(())
}

pub(super) struct Sweeper(Child);

impl Sweeper {
    /// Repeats this process's command line, including the program's name, which may select the cluster.
    pub(super) fn start(run: Uuid) -> Result<Self> {
        let mut command_line = std::env::args_os();
        let child = Command::new(std::env::current_exe()?)
            .arg0(command_line.next().unwrap_or_default())
            .args(command_line)
            .env(SWEEP_VARIABLE, run.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            // A separate process group keeps Ctrl-C from reaching the sweeper.
            .process_group(0)
            .spawn()?;
        Ok(Self(child))
    }

    /// Waits until the sweeper has deleted the volumes.
    pub(super) fn finish(mut self) -> Result<()> {
        ensure!(
            self.0.wait()?.success(),
            "some scratch volumes (bench-*) remain; detach and delete them by hand"
        );
        Ok(())
    }
}

/// Waits until standard input is closed, and then deletes the volumes of `run`.
pub(super) async fn sweep(options: &TargetOptions, run: Uuid) -> Result<()> {
    io::copy(&mut io::stdin(), &mut io::sink())?;
    let target = options.connect().await?;
    for name in [twin_name(run), local_name(run)] {
        // The one attach of an interrupted worker may come between the lookup and the deletion.
        if remove(&target, &name).await.is_err() {
            remove(&target, &name).await?;
        }
    }
    Ok(())
}

async fn remove(target: &Target, name: &str) -> Result<()> {
    let volume = match target.client().get_volume_by_name(name).await {
        Err(error) if error.code() == tonic::Code::NotFound => return Ok(()),
        found => found?,
    };
    if volume.attached_node != 0 {
        target.node(volume.attached_node).await?.force_detach_volume(&volume.volume_id).await?;
    }
    Ok(target.client().delete_volume(&volume.volume_id).await?)
}

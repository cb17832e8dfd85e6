//! `holdfast-bench`, which `holdfast bench` runs: measures the speed of a volume and compares it
//! with its node's disk.
//!
//! It must run on the volume's node. It never reads or writes the volume itself, only scratch
//! volumes that have their replicas on the same nodes.
#![forbid(unsafe_code)]

mod load;
mod report;

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use cli::bench::{Measurement, scratch};
use cli::connection::target::{Target, TargetOptions, find_node};
use cli::terminal::output::Output;
use cli::terminal::progress::{INTERRUPTED, Progress, Unit};
use client::Client;
use client::api::{IoStatistics, OperationStatistics, Volume};
use hostio::pool::PoolFile;
use load::{Disk, Kind, WORKLOADS, Workload};
use report::Row;
use serde_json::json;
use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;
use uuid::Uuid;

/// Measure the scratch volumes of `holdfast bench`, which starts this program.
#[derive(Parser)]
#[command(name = "holdfast-bench", version)]
struct Arguments {
    #[command(flatten)]
    measurement: Measurement,
    #[command(flatten)]
    target: TargetOptions,
    /// Print JSON instead of a table.
    #[arg(long)]
    json: bool,
    /// The id of the run, from which the names of its scratch volumes follow.
    #[arg(long)]
    run: Uuid,
    /// The id of this machine's node.
    #[arg(long)]
    node: u64,
}

#[tokio::main]
async fn main() -> ExitCode {
    cli::report(run(Arguments::parse())).await
}

async fn run(arguments: Arguments) -> Result<ExitCode> {
    // Standard input is closed when `holdfast bench` ends.
    std::thread::spawn(|| {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        std::process::exit(INTERRUPTED);
    });
    bench(&arguments.target.connect().await?, &arguments).await?;
    Ok(ExitCode::SUCCESS)
}

/// Runs the benchmark and prints the report.
///
/// # Errors
/// If a request fails, this machine is not the volume's node, I/O fails, or a read returns wrong
/// data.
async fn bench(target: &Target, arguments: &Arguments) -> Result<()> {
    let output = Output { json: arguments.json };
    let cluster = target.client();
    let node = target.node(arguments.node).await?;
    let here = node.get_node().await?;
    // A device path from another machine would refer to an unrelated device here.
    ensure!(
        here.boot_id == hostio::clock::boot_id()?.to_string(),
        "node {} is another machine; run the benchmark there, or through a kubeconfig",
        here.name
    );
    let volume = cluster.get_volume_by_name(&scratch::twin_name(arguments.run)).await?;
    let mut replicas: Vec<u64> = volume.replicas.iter().map(|replica| replica.node).collect();
    replicas.sort_by_key(|replica| *replica != here.node);
    let mut replicators = Vec::new();
    let timeout = target.timeout_or(client::DEFAULT_DEADLINE);
    for id in replicas.iter().chain([&here.node]).collect::<BTreeSet<_>>() {
        replicators
            .push(target.reach(&find_node(&cluster, &id.to_string()).await?, timeout).await?);
    }
    let progress = Progress::begin(
        &format!("bench on {}", here.name),
        Unit::Steps,
        "the scratch volumes are being deleted",
    );
    let twin = attach_and_fill(&node, &volume).await?;
    let mut local = None;
    if replicas.contains(&here.node) {
        let volume = cluster.get_volume_by_name(&scratch::local_name(arguments.run)).await?;
        local = Some((attach_and_fill(&node, &volume).await?, volume));
    }
    let Measurement { rounds, milliseconds, disk } = &arguments.measurement;
    let file = disk.as_deref().map(|dir| file_in(dir, volume.size_bytes)).transpose()?;
    let time = Duration::from_millis(*milliseconds);
    let harness = Harness { twin, local, file, node: &node, replicators, time };
    let rows = harness.rounds(*rounds, &progress).await?;
    drop(progress);
    let summary = report::summary(&rows[0], replicas != [here.node]);
    let json = json!({ "node": here.name, "replicas": replicas, "rows": report::json(&rows), "summary": summary });
    output.show(&json, || report::table(&rows))?;
    if !output.json {
        output.line(&format!("\n{summary}"))?;
    }
    Ok(())
}

async fn attach_and_fill(node: &Client, volume: &Volume) -> Result<Disk> {
    let device = node.attach_volume(&volume.volume_id, "").await?.device;
    Disk::fill(PoolFile::open(device.as_ref())?.fd(), volume.size_bytes)
}

/// Creates and fills a scratch file. It is unlinked first, so that it disappears when the process
/// exits.
fn file_in(dir: &Path, size: u64) -> Result<Disk> {
    let named = tempfile::NamedTempFile::new_in(dir)
        .with_context(|| format!("--disk {}", dir.display()))?;
    let fd = PoolFile::open(named.path())?.fd();
    named.close()?;
    Disk::fill(fd, size)
}

/// The devices that are measured alternately.
struct Harness<'a> {
    /// A scratch volume with replicas on the same nodes as the user's volume.
    twin: Disk,
    /// A scratch volume with one replica on this node, if the user's volume has one here.
    local: Option<(Disk, Volume)>,
    /// The scratch file of `--disk`.
    file: Option<Disk>,
    node: &'a Client,
    /// The replicators that serve `twin`.
    replicators: Vec<Client>,
    time: Duration,
}

impl Harness<'_> {
    async fn rounds(self, rounds: u64, progress: &Progress) -> Result<[Row; WORKLOADS.len()]> {
        let mut rows = WORKLOADS.map(|_| Row::default());
        let steps = rounds * WORKLOADS.len() as u64;
        for step in 0..steps {
            let at = step as usize % WORKLOADS.len();
            progress.step(step, steps, WORKLOADS[at].title);
            self.measure(WORKLOADS[at], &mut rows[at]).await?;
        }
        Ok(rows)
    }

    async fn measure(&self, work: Workload, row: &mut Row) -> Result<()> {
        let before = self.cpu_seconds().await?;
        let (count, seconds) = self.twin.measure(work, self.time)?;
        row.cpu_us.push((self.cpu_seconds().await? - before) * 1e6 / count);
        row.volume.push(count / seconds);
        if let Some((local, volume)) = &self.local {
            let before = self.pool_of(volume).await?;
            let (count, seconds) = local.measure(work, self.time)?;
            row.local.push(count / seconds);
            if self.file.is_none() && work.depth == 1 {
                row.disk.extend(
                    disk_seconds(work.kind, &before, &self.pool_of(volume).await?).map(f64::recip),
                );
            }
        }
        if let Some(file) = &self.file {
            let (count, seconds) = file.measure(work, self.time)?;
            row.disk.push(count / seconds);
        }
        Ok(())
    }

    async fn cpu_seconds(&self) -> Result<f64> {
        let all =
            futures::future::try_join_all(self.replicators.iter().map(Client::get_statistics));
        Ok(all.await?.iter().map(|node| node.cpu_seconds).sum())
    }

    async fn pool_of(&self, volume: &Volume) -> Result<IoStatistics> {
        let mut pools = self.node.get_statistics().await?.pools.into_iter();
        let pool = pools
            .find(|pool| pool.replicas.iter().any(|replica| replica.volume_id == volume.volume_id));
        Ok(pool.and_then(|pool| pool.io).unwrap_or_default())
    }
}

/// The mean time, in seconds, that the pool's disk took for one operation of this kind.
fn disk_seconds(kind: Kind, before: &IoStatistics, after: &IoStatistics) -> Option<f64> {
    let mean = |of: fn(&IoStatistics) -> Option<&OperationStatistics>| {
        let before = of(before)?;
        let after = of(after)?;
        let count = after.count.checked_sub(before.count).filter(|count| *count > 0)?;
        Some((after.seconds - before.seconds) / count as f64)
    };
    match kind {
        Kind::Commit => Some(mean(|io| io.write.as_ref())? + mean(|io| io.flush.as_ref())?),
        Kind::Write => mean(|io| io.write.as_ref()),
        Kind::Read => mean(|io| io.read.as_ref()),
        Kind::Mixed => None,
    }
}

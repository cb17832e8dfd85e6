//! `holdfast bench`: what a volume can do, against its node's disk. The volume itself is neither read nor written.

mod load;
mod scratch;
mod verdict;

use crate::output::{Output, parse_size};
use crate::progress::{Progress, Unit};
use crate::target::{Target, find_node};
use anyhow::{Context as _, Result, ensure};
use client::Client;
use client::api::{CreateVolumeRequest, IoStatistics, OperationStatistics};
use hostio::pool::PoolFile;
use load::{Disk, Kind, WORKS, Work};
use scratch::Scratch;
use serde_json::json;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;
use verdict::Row;

/// Options of `holdfast bench`.
#[derive(Clone, Debug, clap::Args)]
pub struct BenchArguments {
    /// Id, name or claim. Scratch volumes with copies on the same nodes are measured in its place, without its limits and its
    /// encryption. Other volumes of these nodes are slower meanwhile, and disturb the figures.
    volume: String,
    /// Of each scratch volume.
    #[arg(long, value_parser = parse_size, default_value = "512MiB")]
    size: u64,
    /// How often everything is measured.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=100))]
    rounds: u64,
    /// How long each measurement takes.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u64).range(10..=600_000))]
    milliseconds: u64,
    /// A directory of the node in which a scratch file is measured as "the disk". Without it that is the pool's disk as the
    /// replicator times it, which says nothing of depths above 1.
    #[arg(long, value_name = "DIRECTORY")]
    disk: Option<PathBuf>,
    /// Only print the name of the node on which this has to run.
    #[arg(long, hide = true)]
    which_node: bool,
    #[arg(long, hide = true)]
    sweep: Option<u64>,
}

/// Runs the command.
///
/// # Errors
/// As the cluster answers; if this is not the volume's node; I/O errors, and reads that return other data than were written.
pub async fn bench(target: &Target, arguments: BenchArguments, output: Output) -> Result<()> {
    let cluster = target.client()?;
    if let Some(number) = arguments.sweep {
        let names = scratch::names()?;
        return scratch::sweep(&cluster, &target.node(&cluster, number).await?, &names).await;
    }
    let volume = cluster.find_volume(&arguments.volume).await?;
    let mut copies: Vec<u64> =
        volume.replicas.iter().filter(|copy| copy.in_sync).map(|copy| copy.node).collect();
    ensure!(!copies.is_empty(), "no copy is in sync: see `holdfast why {}`", arguments.volume);
    let usual = if volume.attached_node == 0 { copies[0] } else { volume.attached_node };
    let node = target.node(&cluster, usual).await?;
    let here = node.get_node().await?;
    if arguments.which_node {
        return output.line(&here.name);
    }
    copies.sort_by_key(|copy| *copy != here.node);
    let like = |copies: &[u64]| CreateVolumeRequest {
        size_bytes: arguments.size,
        repl: copies.len() as u32,
        priority_io: volume.priority_io.clone(),
        preferred_nodes: copies.into(),
        ..CreateVolumeRequest::default()
    };
    let mut replicators = Vec::new();
    for number in copies.iter().chain([&here.node]).collect::<BTreeSet<_>>() {
        replicators.push(target.reach(&find_node(&cluster, &number.to_string()).await?)?);
    }
    let mut scratch = Scratch::new(&cluster, &node, here.node).await?;
    let progress = Progress::begin(
        &format!("bench on {}", here.name),
        Unit::Steps,
        "the scratch volumes are being removed",
    );
    let measured = async {
        let mut filled = async |copies: &[u64]| {
            let (made, fd) = scratch.open(like(copies)).await?;
            anyhow::Ok((Disk::fill(fd, made.size_bytes)?, made.size_bytes))
        };
        let (twin, size) = filled(&copies).await?;
        let local = if copies[0] == here.node { Some(filled(&copies[..1]).await?.0) } else { None };
        let file = arguments.disk.as_deref().map(|dir| file_in(dir, size)).transpose()?;
        let time = Duration::from_millis(arguments.milliseconds);
        Rig { twin, local, file, node: &node, replicators, time }
            .rounds(arguments.rounds, &progress)
            .await
    }
    .await;
    let removed = progress.conclude(|| scratch.remove());
    let rows = measured?;
    let words = verdict::words(&rows[0], copies != [here.node]);
    let json = json!({ "node": here.name, "copies": copies, "rows": verdict::json(&rows), "verdict": words });
    output.show(&json, || verdict::table(&rows))?;
    if !output.json {
        output.line(&format!("\n{words}"))?;
    }
    removed
}

/// A file that has lost its name before it is filled.
fn file_in(dir: &Path, size: u64) -> Result<Disk> {
    let named = tempfile::NamedTempFile::new_in(dir)
        .with_context(|| format!("--disk {}", dir.display()))?;
    let fd = PoolFile::open(named.path())?.fd();
    named.close()?;
    Disk::fill(fd, size)
}

/// What is measured in turns.
struct Rig<'a> {
    twin: Disk,
    local: Option<Disk>,
    file: Option<Disk>,
    node: &'a Client,
    /// All that work for `twin`.
    replicators: Vec<Client>,
    time: Duration,
}

impl Rig<'_> {
    async fn rounds(self, rounds: u64, progress: &Progress) -> Result<[Row; WORKS.len()]> {
        let mut rows = WORKS.map(|_| Row::default());
        let steps = rounds * WORKS.len() as u64;
        for step in 0..steps {
            let at = step as usize % WORKS.len();
            progress.step(step, steps, WORKS[at].title);
            self.measure(WORKS[at], &mut rows[at]).await?;
        }
        Ok(rows)
    }

    async fn measure(&self, work: Work, row: &mut Row) -> Result<()> {
        let before = self.processor_seconds().await?;
        let (count, seconds) = self.twin.measure(work, self.time)?;
        row.processor_us.push((self.processor_seconds().await? - before) * 1e6 / count);
        row.volume.push(count / seconds);
        if let Some(local) = &self.local {
            let before = self.pool().await?;
            let (count, seconds) = local.measure(work, self.time)?;
            row.local.push(count / seconds);
            if self.file.is_none() && work.depth == 1 {
                row.disk
                    .extend(disk_seconds(work.kind, &before, &self.pool().await?).map(f64::recip));
            }
        }
        if let Some(file) = &self.file {
            let (count, seconds) = file.measure(work, self.time)?;
            row.disk.push(count / seconds);
        }
        Ok(())
    }

    async fn processor_seconds(&self) -> Result<f64> {
        let all =
            futures::future::try_join_all(self.replicators.iter().map(Client::get_statistics));
        Ok(all.await?.iter().map(|node| node.processor_seconds).sum())
    }

    async fn pool(&self) -> Result<IoStatistics> {
        Ok(self.node.get_statistics().await?.pool.and_then(|pool| pool.io).unwrap_or_default())
    }
}

/// What the pool's disk needed for one operation of this kind, on average.
fn disk_seconds(kind: Kind, before: &IoStatistics, after: &IoStatistics) -> Option<f64> {
    let mean = |of: fn(&IoStatistics) -> Option<&OperationStatistics>| {
        let (before, after) = (of(before)?, of(after)?);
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

//! Crash recovery on a node without a replica, where every read is a round trip.

use super::contender::{self, Contender, Setup};
use super::hardware::{Hardware, NODES};
use super::mounted::{Mounted, TIMEOUT, pgbench};
use anyhow::{Context as _, Result};
use client::Client;
use lab::Lab;
use lab::net::Link;
use lab::postgres::Postgres;
use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const VOLUME_BYTES: u64 = 1 << 30;
/// The transactions since the last checkpoint. They write about 60 MB of WAL.
pub const TRANSACTIONS: u32 = 8_000;
const APPENDS: usize = 2_000;
const MANY_FILES: usize = 20_000;
const SYNCFS: &str = "recovery_init_sync_method = syncfs";
const NO_PREFETCH: &str = "recovery_prefetch = off";

/// What runs on the volume until its node is cut off.
#[derive(Clone, Copy, Debug)]
pub enum Workload {
    /// A file that grows by [`APPENDS`] blocks, with an `fdatasync` after each.
    Appends,
    /// pgbench, with this many further files in the data directory and these settings.
    Postgres { files: usize, settings: &'static [&'static str] },
}

impl Workload {
    pub const PGBENCH: Self = Self::Postgres { files: 0, settings: &[] };
}

/// One step of the recovery.
#[derive(Clone, Copy, Debug, Default)]
pub struct Cost {
    pub seconds: f64,
    reads: u64,
    flushes: u64,
}

impl core::fmt::Display for Cost {
    fn fmt(&self, out: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        write!(out, "{:.2} s, {} reads, {} flushes", self.seconds, self.reads, self.flushes)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Recovery {
    pub mount: Cost,
    /// From the start of PostgreSQL until it accepts a client.
    pub database: Cost,
}

#[derive(clap::Args)]
pub struct Arguments {
    /// The round trip between the new node and the replicas, in microseconds.
    #[arg(long, default_value_t = 1000)]
    round_trip: u64,
    /// Run only the cases whose name contains this.
    #[arg(long, default_value = "")]
    only: String,
    /// A temporary directory on the disk to use.
    #[arg(long, default_value = "/var/lib/holdfast-bench")]
    dir: PathBuf,
}

/// Runs `bench recovery`.
pub async fn run(arguments: Arguments) -> Result<()> {
    let cases = [
        ("ext4, appends", "ext4", Workload::Appends),
        ("XFS, appends", "xfs", Workload::Appends),
        ("XFS, pgbench", "xfs", Workload::PGBENCH),
        ("ext4, pgbench", "ext4", Workload::PGBENCH),
        (
            "ext4, pgbench, no prefetch",
            "ext4",
            Workload::Postgres { files: 0, settings: &[NO_PREFETCH] },
        ),
        ("ext4, 20,000 files", "ext4", Workload::Postgres { files: MANY_FILES, settings: &[] }),
        (
            "ext4, 20,000 files, syncfs",
            "ext4",
            Workload::Postgres { files: MANY_FILES, settings: &[SYNCFS] },
        ),
    ];
    let round_trip = Duration::from_micros(arguments.round_trip);
    println!("| case | mount | PostgreSQL |\n|---|---|---|");
    for (name, fs_type, workload) in cases {
        if name.contains(&arguments.only) {
            let Recovery { mount, database } =
                measure(Contender::Repl2, &arguments.dir, round_trip, fs_type, workload).await?;
            println!("| {name} | {mount} | {database} |");
        }
    }
    Ok(())
}

/// Runs `workload` on a node with a replica, cuts that node off, and recovers on the node without one.
pub async fn measure(
    contender: Contender,
    dir: &Path,
    round_trip: Duration,
    fs_type: &str,
    workload: Workload,
) -> Result<Recovery> {
    let (_site, lab) =
        contender::start_lab(contender, dir, Setup::new(VOLUME_BYTES, Hardware::Local)).await?;
    let mounted = Mounted::create(&lab, VOLUME_BYTES, fs_type).await?;
    let id = &mounted.volume.volume_id;
    let replicas = lab.client(1)?.get_volume(id).await?.replicas;
    let successor = (1..=NODES).find(|node| replicas.iter().all(|replica| replica.node != *node));
    let successor = successor.context("every node has a replica")?;
    lab.set_link(successor, Link { mbit: None, delay: round_trip })?;

    match workload {
        Workload::Appends => append(&mounted.path)?,
        Workload::Postgres { files, settings } => {
            run_pgbench(&lab, &mounted, files, settings).await?
        }
    }
    lab.cut(1)?;

    // The attach waits for the failure to be detected, which is not a part of the recovery.
    let node = lab.local_client(successor)?;
    node.attach_volume_waiting(id, "", TIMEOUT, None).await?;
    let mut path = PathBuf::new();
    let mounting = async {
        path = mounted.kubelet.mount(successor, &mounted.volume, fs_type, TIMEOUT).await?;
        Ok(())
    };
    let mount = cost_of(&node, id, mounting).await?;
    let mut database = Cost::default();
    if matches!(workload, Workload::Postgres { .. }) {
        let mut server = Postgres::new(&lab.layout, successor, &path)?;
        let starting = async {
            server.start()?;
            server.wait_ready(TIMEOUT).await
        };
        database = cost_of(&node, id, starting).await?;
    }
    Ok(Recovery { mount, database })
}

async fn cost_of(
    node: &Client,
    volume: &str,
    step: impl Future<Output = Result<()>>,
) -> Result<Cost> {
    let before = node.get_attachment(volume).await?;
    let begun = Instant::now();
    step.await?;
    let seconds = begun.elapsed().as_secs_f64();
    let after = node.get_attachment(volume).await?;
    Ok(Cost { seconds, reads: after.reads - before.reads, flushes: after.flushes - before.flushes })
}

fn append(dir: &Path) -> Result<()> {
    let mut file = File::create(dir.join("appended"))?;
    for _ in 0..APPENDS {
        file.write_all(&[1; types::BLOCK as usize])?;
        file.sync_data()?;
    }
    Ok(())
}

/// Leaves the server running.
async fn run_pgbench(lab: &Lab, mounted: &Mounted, files: usize, settings: &[&str]) -> Result<()> {
    let server = mounted.start_postgres(lab).await?;
    let tables = mounted.path.join("pgdata/tables");
    fs::create_dir(&tables)?;
    for number in 0..files {
        // PostgreSQL flushes only the files that it can open for writing.
        let table = tables.join(number.to_string());
        File::create(&table)?;
        lab::postgres::chown_to_postgres(&table)?;
    }
    let client = server.connect().await?;
    for setting in settings {
        client.batch_execute(&format!("ALTER SYSTEM SET {setting}")).await?;
    }
    client.batch_execute("CHECKPOINT").await?;
    lab::exec::run("sync", &[Path::new("--file-system"), &mounted.path])?;
    pgbench(&server, &format!("-n -N -c 8 -j 2 -t {}", TRANSACTIONS / 8)).await.map(drop)
}

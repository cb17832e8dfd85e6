//! The pgbench workloads: scale 10 on ext4, with checksums, fsync and full page writes.

use super::contender::Volume;
use super::row::{Measurement, Row};
use anyhow::{Context as _, Result, ensure};
use client::api::ReplicaRole;
use lab::exec::run;
use lab::layout::Layout;
use lab::postgres::Postgres;
use lab::process::wait_until;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const POSTGRES_TIMEOUT: Duration = Duration::from_secs(120);
/// Polling more often would take CPU time from the system that is measured.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Transactions after which pgbench counts as running.
const WARMUP_TRANSACTIONS: i64 = 100;
/// The memory of [`Database::larger_than_memory`], of which the shared buffers take half.
const MEMORY_BYTES: u64 = 256 << 20;
/// The updates of [`Database::change_pages`]. Nearly each is on a page of its own.
pub const UPDATES: u32 = 4000;
/// pgbench's options for the degraded and resync rows.
pub const BUSY: &str = "-N -c 8 -j 2";

/// The fixed-duration rows, with pgbench's options.
pub const ROWS: [(Row, &str); 5] = [
    (Row::Append, ""),
    (Row::ReadWrite8, "-c 8 -j 2"),
    (Row::ReadWrite1, "-c 1"),
    (Row::Update1, "-N -c 1"),
    (Row::Update8, BUSY),
];

/// A running PostgreSQL server.
pub struct Database {
    server: Postgres,
    dir: PathBuf,
    mounted: bool,
}

impl Database {
    /// Creates a database on `device`. For a plain file, uses the filesystem that contains the
    /// file.
    pub async fn on(layout: &Layout, device: &Path) -> Result<Self> {
        Self::create(layout, device, 10, None).await
    }

    /// Like [`Self::on`], with tables of 450 MB and less memory than that.
    pub async fn larger_than_memory(layout: &Layout, device: &Path) -> Result<Self> {
        Self::create(layout, device, 30, Some(MEMORY_BYTES)).await
    }

    async fn create(
        layout: &Layout,
        device: &Path,
        scale: u32,
        memory: Option<u64>,
    ) -> Result<Self> {
        let dir = layout.dir.join("database");
        std::fs::create_dir_all(&dir)?;
        let mounted = !device.is_file();
        if mounted {
            // A discard would make a preallocated file sparse, and lazy initialisation would
            // disturb a measurement.
            let options = "nodiscard,lazy_itable_init=0,lazy_journal_init=1";
            run("mkfs.ext4", &["-qF", "-E", options, &device.to_string_lossy()])?;
            run("mount", &[device, &dir])?;
        }
        let mut server = Postgres::new(layout, 1, &dir)?;
        server.init().await?;
        if let Some(bytes) = memory {
            server.limit_memory(bytes)?;
        }
        server.start()?;
        server.wait_ready(POSTGRES_TIMEOUT).await?;
        let database = Self { server, dir, mounted };
        database.pgbench(&format!("-i -q -s {scale}")).await?;
        database.server.connect().await?.batch_execute("CHECKPOINT").await?;
        Ok(database)
    }

    /// Runs pgbench with `options` for `time`, which is whole seconds.
    pub async fn timed(&self, options: &str, time: Duration) -> Result<Measurement> {
        let output = self.pgbench(&format!("-n -T {} {options}", time.as_secs())).await?;
        let field = |before: &str| {
            let field =
                || output.split_once(before)?.1.split_whitespace().next()?.parse::<f64>().ok();
            field().with_context(|| format!("no `{before}` in: {output}"))
        };
        let operations = field("actually processed:")?;
        Ok(Measurement { operations, seconds: operations / field("tps =")?, tail: None })
    }

    /// Appends to a file beside the database for `time`.
    pub fn append(&self, time: Duration) -> Result<Measurement> {
        Ok(super::direct::append(&self.dir, time)?)
    }

    /// Makes [`UPDATES`] that are not checkpointed.
    pub async fn change_pages(&self) -> Result<()> {
        self.server.connect().await?.batch_execute("CHECKPOINT").await?;
        self.pgbench(&format!("-n {BUSY} -t {}", UPDATES / 8)).await.map(drop)
    }

    /// Counts the transactions of pgbench during the checkpoint after [`Self::change_pages`].
    pub async fn checkpoint_under_load(&self) -> Result<Measurement> {
        let connection = self.server.connect().await?;
        let checkpoint = async { Ok(connection.batch_execute("CHECKPOINT").await?) };
        self.during(async { Ok(()) }, checkpoint).await
    }

    /// Disconnects the second replica, and measures after it has left the ISR.
    pub async fn while_degraded(&self, volume: &Volume, time: Duration) -> Result<Measurement> {
        volume.lab.cut(2)?;
        // The first commit waits for the ISR to shrink.
        self.pgbench("-n -N -t 1").await?;
        self.timed(BUSY, time).await
    }

    /// Reconnects the second replica, and counts transactions during its resync, but for `at_least`
    /// that long.
    pub async fn during_resync(&self, volume: &Volume, at_least: Duration) -> Result<Measurement> {
        let begins = async {
            volume.lab.heal(2)?;
            await_role(volume, |role| role != ReplicaRole::OutOfSync).await
        };
        let ends = async {
            tokio::time::sleep(at_least).await;
            await_role(volume, |role| role == ReplicaRole::Member).await
        };
        self.during(begins, ends).await
    }

    /// Starts pgbench, then runs `before`, then counts the transactions during `work`.
    async fn during(
        &self,
        before: impl Future<Output = Result<()>>,
        work: impl Future<Output = Result<()>>,
    ) -> Result<Measurement> {
        let connection = self.server.connect().await?;
        let transactions = async || {
            anyhow::Ok(connection.query_one("SELECT txid_current()", &[]).await?.get::<_, i64>(0))
        };
        let measure = async {
            let idle = transactions().await?;
            while transactions().await? < idle + WARMUP_TRANSACTIONS {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            before.await?;
            let first = transactions().await?;
            let begun = Instant::now();
            work.await?;
            let operations = (transactions().await? - first) as f64;
            Ok(Measurement { operations, seconds: begun.elapsed().as_secs_f64(), tail: None })
        };
        tokio::select! {
            done = measure => done,
            ended = self.timed(BUSY, POSTGRES_TIMEOUT) => {
                ended?;
                anyhow::bail!("the resync or checkpoint has not ended after {POSTGRES_TIMEOUT:?}")
            }
        }
    }

    /// Stops the server, remounts the filesystem, and verifies the checksum of every page.
    pub async fn verify(mut self, device: &Path) -> Result<()> {
        self.server.stop()?;
        if !self.mounted {
            return self.server.verify_checksums().await;
        }
        let dir = self.dir;
        unmount(&dir)?;
        run("mount", &[device, &dir])?;
        self.server.verify_checksums().await?;
        unmount(&dir)
    }

    async fn pgbench(&self, options: &str) -> Result<String> {
        super::mounted::pgbench(&self.server, options).await
    }
}

/// Retries, because a file scanner on the machine may keep the filesystem busy briefly.
pub fn unmount(dir: &Path) -> Result<()> {
    let attempt = || run("umount", &[dir]).map(drop);
    if wait_until(Duration::from_secs(5), || attempt().is_ok()) { Ok(()) } else { attempt() }
}

/// Waits until the role of every replica satisfies `wanted`.
async fn await_role(volume: &Volume, wanted: impl Fn(ReplicaRole) -> bool) -> Result<()> {
    let node = volume.lab.local_client(1)?;
    loop {
        let attachment = node.get_attachment(&volume.id).await?;
        ensure!(!attachment.failed, "the volume failed: {}", attachment.reason);
        if attachment.replicas.iter().all(|replica| wanted(replica.role())) {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

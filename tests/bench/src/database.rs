//! pgbench's part: scale 10 on ext4, with checksums, fsync and full page writes.

use crate::contender::Volume;
use crate::row::{Done, Row};
use anyhow::{Context as _, Result, ensure};
use lab::exec::{run, run_async};
use lab::layout::Layout;
use lab::postgres::Postgres;
use lab::process::wait_until;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const PATIENCE: Duration = Duration::from_secs(120);
/// Between two looks at a copy. More of them would take the processor from what is measured.
const LOOK: Duration = Duration::from_millis(50);
/// Transactions after which pgbench counts as running.
const WARM: i64 = 100;
/// pgbench's options for the rows with a copy away or in a resync.
pub const BUSY: &str = "-N -c 8 -j 2";

/// The rows that run for a time, with pgbench's options.
pub const ROWS: [(Row, &str); 4] = [
    (Row::ReadWrite8, "-c 8 -j 2"),
    (Row::ReadWrite1, "-c 1"),
    (Row::Update1, "-N -c 1"),
    (Row::Update8, BUSY),
];

/// A server that runs.
pub struct Database {
    server: Postgres,
    mounted: Option<PathBuf>,
}

impl Database {
    /// A new one on `device`; for a plain file, in the filesystem that holds it.
    pub async fn on(layout: &Layout, device: &Path) -> Result<Self> {
        let dir = layout.dir.join("database");
        std::fs::create_dir_all(&dir)?;
        let mounted = (!device.is_file()).then(|| dir.clone());
        if mounted.is_some() {
            // A discard would make a preallocated file sparse; lazy work would fall into a measurement.
            let options = "nodiscard,lazy_itable_init=0,lazy_journal_init=1";
            run("mkfs.ext4", &["-qF", "-E", options, &device.to_string_lossy()])?;
            run("mount", &[device, &dir])?;
        }
        let mut server = Postgres::new(layout, 1, &dir)?;
        server.init().await?;
        server.start()?;
        server.wait_ready(PATIENCE).await?;
        let database = Self { server, mounted };
        database.pgbench("-i -q -s 10").await?;
        database.server.connect().await?.batch_execute("CHECKPOINT").await?;
        Ok(database)
    }

    /// Runs pgbench with `options` for `time`, which is whole seconds.
    pub async fn timed(&self, options: &str, time: Duration) -> Result<Done> {
        let said = self.pgbench(&format!("-n -T {} {options}", time.as_secs())).await?;
        let figure = |before: &str| {
            let figure =
                || said.split_once(before)?.1.split_whitespace().next()?.parse::<f64>().ok();
            figure().with_context(|| format!("no `{before}` in: {said}"))
        };
        let operations = figure("actually processed:")?;
        Ok(Done { operations, seconds: operations / figure("tps =")?, tail: None })
    }

    /// Cuts the other copy off, and measures once it is given up.
    pub async fn on_one_copy(&self, volume: &Volume, time: Duration) -> Result<Done> {
        volume.lab.cut(2)?;
        // The first commit waits for that.
        self.pgbench("-n -N -t 1").await?;
        self.timed(BUSY, time).await
    }

    /// Heals that, and counts transactions from the beginning of the resync to its end, but `at_least` so long.
    pub async fn during_resync(&self, volume: &Volume, at_least: Duration) -> Result<Done> {
        let begins = async {
            volume.lab.heal(2)?;
            await_role(volume, |role| role != "away").await
        };
        let ends = async {
            tokio::time::sleep(at_least).await;
            await_role(volume, |role| role == "member").await
        };
        self.during(begins, ends).await
    }

    /// Counts transactions from the end of `before` to that of `work`. Neither begins before pgbench has.
    pub async fn during(
        &self,
        before: impl Future<Output = Result<()>>,
        work: impl Future<Output = Result<()>>,
    ) -> Result<Done> {
        let connection = self.server.connect().await?;
        let transactions = async || {
            anyhow::Ok(connection.query_one("SELECT txid_current()", &[]).await?.get::<_, i64>(0))
        };
        let measure = async {
            let idle = transactions().await?;
            while transactions().await? < idle + WARM {
                tokio::time::sleep(LOOK).await;
            }
            before.await?;
            let (first, begun) = (transactions().await?, Instant::now());
            work.await?;
            let operations = (transactions().await? - first) as f64;
            Ok(Done { operations, seconds: begun.elapsed().as_secs_f64(), tail: None })
        };
        tokio::select! {
            done = measure => done,
            ended = self.timed(BUSY, PATIENCE) => {
                ended?;
                anyhow::bail!("the copy is not in sync after {PATIENCE:?}")
            }
        }
    }

    /// Stops it, and checks every page as it comes from the device.
    pub async fn verify(mut self, device: &Path) -> Result<()> {
        self.server.stop()?;
        let Some(dir) = self.mounted else { return self.server.verify_checksums().await };
        unmount(&dir)?;
        run("mount", &[device, &dir])?;
        self.server.verify_checksums().await?;
        unmount(&dir)
    }

    async fn pgbench(&self, options: &str) -> Result<String> {
        let mut pgbench = self.server.local_tool("pgbench");
        pgbench.args(options.split(' '));
        run_async(pgbench).await
    }
}

/// Whatever watches a machine's files may hold a filesystem for a moment.
fn unmount(dir: &Path) -> Result<()> {
    let attempt = || run("umount", &[dir]).map(drop);
    if wait_until(Duration::from_secs(5), || attempt().is_ok()) { Ok(()) } else { attempt() }
}

/// Waits until the roles of all copies are as `wanted`.
async fn await_role(volume: &Volume, wanted: impl Fn(&str) -> bool) -> Result<()> {
    let node = volume.lab.local_client(1)?;
    loop {
        let attachment = node.get_attachment(&volume.id).await?;
        ensure!(!attachment.failed, "the volume failed: {}", attachment.reason);
        if attachment.replicas.iter().all(|copy| wanted(&copy.role)) {
            return Ok(());
        }
        tokio::time::sleep(LOOK).await;
    }
}

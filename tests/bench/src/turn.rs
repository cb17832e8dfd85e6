//! One contender's turn in one round: up, verified, measured, verified, down. Nobody else runs meanwhile.

use crate::contender::{self, Contender, Disk, Volume};
use crate::database::{self, Database};
use crate::fio;
use crate::least_resync;
use crate::processors::Processors;
use crate::results::{Column, Results, Resynced};
use crate::row::{Done, Row};
use anyhow::{Result, ensure};
use lab::layout::Layout;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Bytes that are verified through a further front-end of a disk that was verified whole.
const AGAIN: u64 = 64 << 20;

/// What is counted from the return of a copy that was only out of reach: it is in sync too soon for a rate.
const AFTER_A_CUT: Duration = Duration::from_secs(1);

/// The same for all turns.
pub struct Plan {
    pub dir: PathBuf,
    /// Bytes of each disk.
    pub size: u64,
    /// None: all.
    pub rows: Vec<Row>,
    pub fio: Duration,
    pub pgbench: Duration,
}

impl Plan {
    fn has(&self, row: Row) -> bool {
        self.rows.is_empty()
            || self.rows.iter().any(|wanted| *wanted == row || wanted.undisturbed() == Some(row))
    }
}

struct Turn<'a> {
    plan: &'a Plan,
    layout: &'a Layout,
    processors: Processors,
    column: Column,
    results: &'a mut Results,
}

pub async fn take(contender: Contender, plan: &Plan, results: &mut Results) -> Result<()> {
    let running = contender::start(contender, &plan.dir, plan.size).await?;
    let (layout, device) = (&running.site.layout, &running.device);
    let (processors, column) = (Processors::of(layout)?, Column::of(contender));
    let mut turn = Turn { plan, layout, processors, column, results };
    let disturbed = running.volume.as_ref().filter(|_| contender == Contender::Repl2);
    turn.blocks(&Disk::Path(device.clone()), plan.size).await?;
    if contender == Contender::FloorTcp && plan.rows.is_empty() {
        return Ok(());
    }
    if let Some(socket) = &running.socket {
        turn.column.frontend = Some("socket");
        turn.blocks(socket, AGAIN).await?;
        turn.column = column;
    }
    turn.transactions(device, disturbed).await?;
    if plan.has(Row::Scattered) && matches!(contender, Contender::Repl2 | Contender::Floor) {
        turn.snapshot(device, disturbed).await?;
    }
    match running.volume.as_ref().filter(|_| contender != Contender::LoopPools) {
        Some(volume) => turn.other_frontends(volume).await,
        None => Ok(()),
    }
}

impl Turn<'_> {
    async fn measure(&mut self, row: Row, work: impl Future<Output = Result<Done>>) -> Result<()> {
        let (done, used) = self.processors.during(work).await?;
        ensure!(done.operations > 0.0 && done.seconds > 0.0, "{}: nothing was done", row.title());
        eprintln!("{:>16.0}/s  {}: {}", done.rate(), self.column.name(), row.title());
        self.results.add(row, self.column, (done, used));
        Ok(())
    }

    async fn blocks(&mut self, disk: &Disk, verified: u64) -> Result<()> {
        let plan = self.plan;
        fio::verify(disk, verified)?;
        let all = self.column.contender != Contender::FloorTcp;
        let wanted = |row| plan.has(row) && (all || matches!(row, Row::Write1 | Row::Commit));
        for work in fio::ROWS.into_iter().filter(|(row, _)| wanted(*row)) {
            self.measure(work.0, async { fio::timed(disk, work, plan.fio) }).await?;
        }
        Ok(())
    }

    async fn transactions(&mut self, device: &Path, disturbed: Option<&Volume>) -> Result<()> {
        let plan = self.plan;
        let rows: Vec<_> = database::ROWS.into_iter().filter(|(row, _)| plan.has(*row)).collect();
        if rows.is_empty() {
            return Ok(());
        }
        let database = Database::on(self.layout, device).await?;
        for (row, options) in rows {
            self.measure(row, database.timed(options, plan.pgbench)).await?;
        }
        if let Some(volume) = disturbed {
            self.resyncs(&database, volume).await?;
        } else if self.column.contender == Contender::Floor {
            self.floor_of_a_resync(&database).await?;
        }
        database.verify(device).await
    }

    async fn resyncs(&mut self, database: &Database, volume: &Volume) -> Result<()> {
        let plan = self.plan;
        if plan.has(Row::OneCopy) || plan.has(Row::Resync) {
            self.measure(Row::OneCopy, database.on_one_copy(volume, plan.pgbench)).await?;
            volume.lab.kill(2)?;
            volume.lab.start(2)?;
            self.processors.add(self.layout, 2)?;
            self.measure(Row::Resync, database.during_resync(volume, Duration::ZERO)).await?;
            let copies = volume.lab.local_client(1)?.get_attachment(&volume.id).await?.replicas;
            self.results.resynced = Resynced {
                compared: copies.iter().map(|copy| copy.resync_total_bytes).sum(),
                copied: copies.iter().map(|copy| copy.resync_copied_bytes).sum(),
            };
            volume.compare().await?;
        }
        if plan.has(Row::CatchUp) {
            database.on_one_copy(volume, plan.pgbench).await?;
            self.measure(Row::CatchUp, database.during_resync(volume, AFTER_A_CUT)).await?;
            volume.compare().await?;
        }
        Ok(())
    }

    /// Only what the last resync could not have done without, in the time that it took.
    async fn floor_of_a_resync(&mut self, database: &Database) -> Result<()> {
        let resyncs = self.results.figures(Row::Resync, Column::of(Contender::Repl2));
        let Some(last) = resyncs.and_then(|mut resyncs| resyncs.rounds.pop()) else {
            return Ok(());
        };
        let (resync, time) = (self.results.resynced, Duration::from_secs_f64(last.seconds));
        let [source, target] = [1, 2].map(|node| self.layout.pool_file(node));
        std::fs::create_dir(self.layout.node_dir(3))?;
        let scratch = lab::pool::preallocate(self.layout, 3, resync.copied.max(1))?;
        let work = move || least_resync::run([&source, &target, &scratch], resync, time);
        let work = async { tokio::task::spawn_blocking(work).await? };
        self.measure(Row::Resync, database.during(async { Ok(()) }, work)).await
    }

    async fn snapshot(&mut self, device: &Path, volume: Option<&Volume>) -> Result<()> {
        let plan = self.plan;
        let scattered = async || fio::scattered(device, plan.size, &plan.dir);
        // "Without" at its best: every region has its tag (R17).
        scattered().await?;
        self.measure(Row::Scattered, scattered()).await?;
        let Some(volume) = volume else {
            // Only the writes to new places, without any record of where they went.
            lab::exec::run("blkdiscard", &[Path::new("--force"), device])?;
            std::fs::File::open(device)?.sync_data()?;
            return self.measure(Row::AfterSnapshot, scattered()).await;
        };
        let client = volume.lab.client(1)?;
        for (row, name) in [(Row::AfterSnapshot, "first"), (Row::AfterNextSnapshot, "next")] {
            let snapshot = client.create_snapshot(name, &volume.id).await?;
            self.measure(row, scattered()).await?;
            client.delete_snapshot(&snapshot.snapshot_id).await?;
            volume.await_merges(plan.size).await?;
        }
        Ok(())
    }

    async fn other_frontends(&mut self, volume: &Volume) -> Result<()> {
        let node = volume.lab.local_client(1)?;
        for (frontend, sign) in [
            ("fuse-loop", "/dev/fuse"),
            ("kernel-nbd", "/sys/module/nbd"),
            ("ublk", "/dev/ublk-control"),
        ] {
            if frontend != volume.frontend && Path::new(sign).exists() {
                node.detach_volume(&volume.id).await?;
                let device = match node.attach_volume(&volume.id, frontend).await {
                    Ok(attached) => PathBuf::from(attached.device),
                    Err(error) => {
                        eprintln!("bench: without {frontend}: {error}");
                        continue;
                    }
                };
                self.column.frontend = Some(frontend);
                self.blocks(&Disk::Path(device.clone()), self.plan.size).await?;
                self.transactions(&device, None).await?;
            }
        }
        Ok(())
    }
}

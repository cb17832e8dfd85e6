//! The rows in which two copies, and their floor, are compared with themselves just before: resyncs and snapshots. Each turn has
//! new pools, and nobody else is up.

use crate::contender::{self, Contender, Disk, Setup, Volume};
use crate::database::{BUSY, Database};
use crate::fio;
use crate::least_resync;
use crate::least_snapshot;
use crate::plan::Plan;
use crate::processors::Processors;
use crate::results::{Column, Results, Resynced};
use crate::row::{Done, Row};
use anyhow::Result;
use lab::layout::Layout;
use std::path::Path;
use std::time::Duration;

/// What is counted from the return of a copy that was only out of reach: it is in sync too soon for a rate.
const AFTER_A_CUT: Duration = Duration::from_secs(1);

struct Turn<'a> {
    plan: &'a Plan,
    layout: &'a Layout,
    processors: Processors,
    column: Column,
    results: &'a mut Results,
}

pub async fn measure(plan: &Plan, results: &mut Results) {
    if !plan.has(Row::Whole) && !plan.has(Row::Scattered) {
        return;
    }
    for _ in 0..(plan.rounds / 2).max(1) {
        for contender in [Contender::Repl2, Contender::Floor] {
            if plan.contenders.contains(&contender) && !results.has_failed(contender) {
                let ended = take_turn(contender, plan, results).await;
                results.unless_failed(contender, ended);
            }
        }
    }
}

async fn take_turn(contender: Contender, plan: &Plan, results: &mut Results) -> Result<()> {
    let setup = Setup { size: plan.size, snapshots: true, frontend: None };
    let running = contender::start(contender, &plan.dir_of(0), setup).await?;
    let (layout, device, volume) = (&running.site.layout, &running.device, running.volume.as_ref());
    let (processors, column) = (Processors::of(layout)?, Column::of(contender));
    let mut turn = Turn { plan, layout, processors, column, results };
    // A resync within the first era compares all of this.
    fio::verify(&Disk::Path(device.clone()), plan.size)?;
    if plan.has(Row::Whole) {
        let database = Database::on(layout, device).await?;
        // The first change of each page writes all of it to the log.
        database.timed(BUSY, plan.before_a_resync()).await?;
        turn.measure(Row::Whole, database.timed(BUSY, plan.before_a_resync())).await?;
        match volume {
            Some(volume) => turn.resyncs(&database, volume).await?,
            None => turn.floor_of_a_resync(&database).await?,
        }
        database.verify(device).await?;
    }
    if plan.has(Row::Scattered) {
        turn.snapshots(device, volume).await?;
    }
    Ok(())
}

impl Turn<'_> {
    async fn measure(&mut self, row: Row, work: impl Future<Output = Result<Done>>) -> Result<()> {
        let sample = self.processors.during(work).await?;
        self.results.add(row, self.column, sample)
    }

    async fn resyncs(&mut self, database: &Database, volume: &Volume) -> Result<()> {
        let plan = self.plan;
        if plan.has(Row::OneCopy) || plan.has(Row::Resync) {
            self.measure(Row::OneCopy, database.on_one_copy(volume, plan.before_a_resync()))
                .await?;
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
            database.on_one_copy(volume, plan.before_a_resync()).await?;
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
        let work = async { Ok(tokio::task::spawn_blocking(work).await??) };
        self.measure(Row::Resync, database.during(async { Ok(()) }, work)).await
    }

    async fn snapshots(&mut self, device: &Path, volume: Option<&Volume>) -> Result<()> {
        let (plan, layout) = (self.plan, self.layout);
        let write = || fio::scattered(device, plan.size, &layout.dir);
        let scattered = async || write();
        let pools = [1, 2].map(|node| layout.pool_file(node));
        let flushed = async || least_snapshot::beside(device, &pools, write);
        // As a snapshot does: what earlier writes have left in the disk's cache is not for the measured ones to flush.
        let flush = || std::fs::File::open(device)?.sync_data();
        // "Without" at its best: every region has its tag (R17).
        scattered().await?;
        self.measure(Row::Scattered, scattered()).await?;
        flush()?;
        self.measure(Row::Flushed, flushed()).await?;
        if let Some(volume) = volume {
            let client = volume.lab.client(1)?;
            for (row, name) in [(Row::AfterSnapshot, "first"), (Row::AfterNextSnapshot, "next")] {
                let snapshot = client.create_snapshot(name, &volume.id).await?;
                self.measure(row, scattered()).await?;
                client.delete_snapshot(&snapshot.snapshot_id).await?;
                if row == Row::AfterSnapshot {
                    volume.await_merges(plan.size).await?;
                }
            }
        }
        lab::exec::run("blkdiscard", &[Path::new("--force"), device])?;
        if volume.is_some() {
            // Each piece gets its slot, and each region its tag: they cost nothing in what is measured.
            scattered().await?;
        }
        flush()?;
        self.measure(Row::Unwritten, flushed()).await
    }
}

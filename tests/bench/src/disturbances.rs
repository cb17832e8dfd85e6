//! The resync and snapshot rows. Holdfast with two replicas, and its floor, are each compared with
//! their own undisturbed rate just before. Each turn uses new pools, and no other contender is
//! running.

use crate::contender::{self, Contender, Disk, Setup, Volume};
use crate::cpu::CpuMeter;
use crate::database::{BUSY, Database};
use crate::fio;
use crate::plan::Plan;
use crate::results::{Column, Results, Resynced};
use crate::resync_floor;
use crate::row::{Measurement, Row};
use crate::snapshot_floor;
use anyhow::Result;
use lab::layout::Layout;
use std::path::Path;
use std::time::Duration;

/// Minimum measurement time after a replica reconnects. Its resync is too short to give a rate.
const MIN_CATCH_UP_TIME: Duration = Duration::from_secs(1);

struct Turn<'a> {
    plan: &'a Plan,
    layout: &'a Layout,
    cpu: CpuMeter,
    column: Column,
    results: &'a mut Results,
}

pub async fn measure(plan: &Plan, results: &mut Results) {
    if !plan.has(Row::BeforeDisconnect) && !plan.has(Row::Scattered) {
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
    let setup = Setup { snapshots: true, ..Setup::new(plan.size, plan.hardware) };
    let running = contender::start(contender, &plan.dir_of(0), setup).await?;
    let layout = &running.site.layout;
    let device = &running.device;
    let volume = running.volume.as_ref();
    let cpu = CpuMeter::of(layout)?;
    let column = Column::of(contender);
    let mut turn = Turn { plan, layout, cpu, column, results };
    // A resync within the first era has to compare everything that this writes.
    fio::verify(&Disk::Path(device.clone()), plan.size)?;
    if plan.has(Row::BeforeDisconnect) {
        let database = Database::on(layout, device).await?;
        // The first change of each page writes all of it to the log.
        database.timed(BUSY, plan.before_a_resync()).await?;
        turn.measure(Row::BeforeDisconnect, database.timed(BUSY, plan.before_a_resync())).await?;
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
    async fn measure(
        &mut self,
        row: Row,
        work: impl Future<Output = Result<Measurement>>,
    ) -> Result<()> {
        let sample = self.cpu.during(work).await?;
        self.results.add(row, self.column, sample)
    }

    async fn resyncs(&mut self, database: &Database, volume: &Volume) -> Result<()> {
        let plan = self.plan;
        if plan.has(Row::Degraded) || plan.has(Row::Resync) {
            self.measure(Row::Degraded, database.while_degraded(volume, plan.before_a_resync()))
                .await?;
            volume.lab.kill(2)?;
            volume.lab.start(2)?;
            self.cpu.add(self.layout, 2)?;
            self.measure(Row::Resync, database.during_resync(volume, Duration::ZERO)).await?;
            let replicas = volume.lab.local_client(1)?.get_attachment(&volume.id).await?.replicas;
            self.results.resynced = Resynced {
                compared: replicas.iter().map(|replica| replica.resync_total_bytes).sum(),
                copied: replicas.iter().map(|replica| replica.resync_copied_bytes).sum(),
            };
            volume.compare().await?;
        }
        if plan.has(Row::CatchUp) {
            database.while_degraded(volume, plan.before_a_resync()).await?;
            self.measure(Row::CatchUp, database.during_resync(volume, MIN_CATCH_UP_TIME)).await?;
            volume.compare().await?;
        }
        Ok(())
    }

    /// Measures pgbench beside the minimum I/O of the last resync, spread over the same duration.
    async fn floor_of_a_resync(&mut self, database: &Database) -> Result<()> {
        let resyncs = self.results.stats(Row::Resync, Column::of(Contender::Repl2));
        let Some(last) = resyncs.and_then(|mut resyncs| resyncs.rounds.pop()) else {
            return Ok(());
        };
        let resync = self.results.resynced;
        let time = Duration::from_secs_f64(last.seconds);
        let [source, target] = [1, 2].map(|node| self.layout.pool_file(node));

        let scratch = lab::pool::preallocate(self.layout, 3, resync.copied.max(1))?;
        let work = move || resync_floor::run([&source, &target, &scratch], resync, time);
        let work = async { Ok(tokio::task::spawn_blocking(work).await??) };
        self.measure(Row::Resync, database.during(async { Ok(()) }, work)).await
    }

    async fn snapshots(&mut self, device: &Path, volume: Option<&Volume>) -> Result<()> {
        let plan = self.plan;
        let layout = self.layout;
        let write = || fio::scattered(device, plan.size, &layout.dir);
        let scattered = async || write();
        let pools = [1, 2].map(|node| layout.pool_file(node));
        let flushed = async || snapshot_floor::beside(device, &pools, write);
        // Flush as a snapshot does, so that the measured writes do not pay for flushing earlier
        // ones.
        let flush = || std::fs::File::open(device)?.sync_data();
        // Give the baseline its best case: every region already has its write-intent record (R17).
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
            // Allocate every extent and write every write-intent record now, outside the
            // measurement.
            scattered().await?;
        }
        flush()?;
        self.measure(Row::Unwritten, flushed()).await
    }
}

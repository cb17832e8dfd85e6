//! The rows for a database on a node without a replica. Unlike the others, they use neither direct I/O nor
//! a warm cache.

use super::contender::{self, Contender, Setup};
use super::cpu::CpuMeter;
use super::database::{Database, UPDATES};
use super::hardware::CAMPUS_ROUND_TRIP;
use super::plan::Plan;
use super::recovery::{self, Recovery, Workload};
use super::results::{Column, Results};
use super::row::{Measurement, Row};
use anyhow::Result;

pub async fn measure(plan: &Plan, results: &mut Results) {
    for contender in [Contender::Repl2, Contender::Baseline] {
        if plan.contenders.contains(&contender) && !results.has_failed(contender) {
            let ended = measure_one(contender, plan, results).await;
            results.unless_failed(contender, ended);
        }
    }
}

/// The link sets the pace, so there is no need to take turns.
async fn measure_one(contender: Contender, plan: &Plan, results: &mut Results) -> Result<()> {
    let column = Column::of(contender);
    let rounds = (plan.rounds / 2).max(1);
    if plan.has(Row::Checkpoint) || plan.has(Row::DuringCheckpoint) {
        let setup = Setup { remote: true, ..Setup::new(plan.size, plan.hardware) };
        let running = contender::start(contender, &plan.dir_of(0), setup).await?;
        let cpu = CpuMeter::of(&running.site.layout)?;
        let database = Database::larger_than_memory(&running.site.layout, &running.device).await?;
        for _ in 0..rounds {
            database.change_pages().await?;
            let (beside, used) = cpu.during(database.checkpoint_under_load()).await?;
            let checkpoint = Measurement { operations: UPDATES.into(), ..beside };
            results.add(Row::Checkpoint, column, (checkpoint, used))?;
            results.add(Row::DuringCheckpoint, column, (beside, used))?;
        }
    }
    if plan.has(Row::Recovery) {
        for _ in 0..rounds {
            let Recovery { mount, database } = recovery::measure(
                contender,
                &plan.dir_of(0),
                CAMPUS_ROUND_TRIP,
                "ext4",
                Workload::PGBENCH,
            )
            .await?;
            let seconds = mount.seconds + database.seconds;
            let replayed =
                Measurement { operations: recovery::TRANSACTIONS.into(), seconds, tail: None };
            // The processes of the node that was cut off would count too, so no CPU time is given.
            results.add(Row::Recovery, column, (replayed, f64::NAN))?;
        }
    }
    Ok(())
}

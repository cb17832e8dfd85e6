//! `make bench`: Holdfast against a bare disk and against its peers, in turns, on this machine (docs/performance.md).
#![forbid(unsafe_code)]

mod contender;
mod database;
mod disturbances;
mod fio;
mod floor;
mod least_resync;
mod least_snapshot;
mod mirror;
mod plan;
mod processors;
mod report;
mod results;
mod row;
mod side_by_side;
mod threads;

use anyhow::{Result, ensure};
use clap::{Parser, ValueEnum as _};
use contender::Contender;
use plan::Plan;
use results::Results;
use row::Row;
use serde_json::json;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Holdfast against a bare disk and against its peers. Needs root and a quiet machine. A goal that is missed is no error;
/// a contender that fails or returns wrong data is one.
#[derive(Parser)]
struct Arguments {
    /// The bare disk and two copies only.
    #[arg(long, conflicts_with = "only")]
    quick: bool,
    /// Ceph, too.
    #[arg(long, conflicts_with = "only")]
    ceph: bool,
    /// These contenders only.
    #[arg(long, value_delimiter = ',')]
    only: Vec<Contender>,
    /// These rows only.
    #[arg(long, value_delimiter = ',')]
    rows: Vec<Row>,
    /// How often each contender has its turn in a row; half as often for resyncs and snapshots [default: 6; --quick: 3]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: Option<u32>,
    /// Milliseconds of a turn with fio; one with pgbench is twice as long, in whole seconds.
    #[arg(long, default_value_t = 250, value_parser = clap::value_parser!(u64).range(50..=3_600_000))]
    milliseconds: u64,
    /// GiB of each contender's disk. All together need 24 times as much, with --quick 12 times.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=1024))]
    gib: u64,
    /// DIR-0, DIR-1… are made and removed, on the disk that is to be measured (absolute, at most 37 bytes, no spaces).
    #[arg(long, default_value = "/var/lib/holdfast-bench")]
    dir: PathBuf,
    /// Where report.json, report.md and chart.svg go.
    #[arg(long, default_value = "target/bench")]
    out: PathBuf,
    /// Be the floor that --only names: a mount point and two files.
    #[arg(long, hide = true, num_args = 3)]
    serve: Vec<PathBuf>,
}

impl Arguments {
    fn has(&self, contender: Contender) -> bool {
        match contender {
            _ if !self.only.is_empty() => self.only.contains(&contender),
            Contender::Bare | Contender::Repl2 => true,
            Contender::Ceph => self.ceph,
            Contender::Plain | Contender::Crowded => false,
            _ => !self.quick,
        }
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments = Arguments::parse();
    if let Some((mount, copies)) = arguments.serve.split_first() {
        return floor::serve(mount, copies, arguments.has(Contender::FloorTcp));
    }
    let contenders = Contender::value_variants().iter().copied();
    let plan = Plan {
        dir: arguments.dir.clone(),
        size: arguments.gib << 30,
        contenders: contenders.filter(|contender| arguments.has(*contender)).collect(),
        rows: arguments.rows.clone(),
        rounds: arguments.rounds.unwrap_or(if arguments.quick { 3 } else { 6 }),
        fio: Duration::from_millis(arguments.milliseconds),
    };
    let (mut results, begun) = (Results::default(), Instant::now());
    side_by_side::measure(&plan, &mut results).await;
    disturbances::measure(&plan, &mut results).await;
    let setup = json!({
        "kernel": std::fs::read_to_string("/proc/sys/kernel/osrelease")?.trim(),
        "cores": std::thread::available_parallelism()?,
        "rounds": plan.rounds,
        "disk_bytes": plan.size,
        "took_seconds": begun.elapsed().as_secs(),
    });
    println!("{}", report::write(&results, &setup, &arguments.out)?);
    println!("report.json, report.md and chart.svg are in {}", arguments.out.display());
    ensure!(results.failures().is_empty(), "not everybody could be measured: see above");
    Ok(())
}

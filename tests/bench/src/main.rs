//! `make bench`: Holdfast against a bare disk and against its peers, in turns, on this machine (docs/performance.md).
#![forbid(unsafe_code)]

mod contender;
mod database;
mod fio;
mod floor;
mod least_resync;
mod mirror;
mod processors;
mod report;
mod results;
mod row;
mod turn;

use anyhow::{Result, ensure};
use clap::{Parser, ValueEnum as _};
use contender::Contender;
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
    /// How often each contender has its turn [default: 3; --quick: 2]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: Option<u32>,
    /// Seconds of each run of fio; pgbench runs twice as long.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// GiB of each contender's disk.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=1024))]
    gib: u64,
    /// Made and removed for each turn, on the disk that is to be measured (absolute, at most 40 bytes, no spaces).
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
    let rounds = arguments.rounds.unwrap_or(if arguments.quick { 2 } else { 3 });
    let time = Duration::from_secs(arguments.seconds);
    let plan = turn::Plan {
        dir: arguments.dir.clone(),
        size: arguments.gib << 30,
        rows: arguments.rows.clone(),
        fio: time,
        pgbench: 2 * time,
    };
    let (mut results, begun) = (Results::default(), Instant::now());
    for round in 1..=rounds {
        for &contender in Contender::value_variants() {
            let name = contender.name();
            if arguments.has(contender) && !results.failures().contains_key(&name) {
                eprintln!("{:>5} s  round {round} of {rounds}: {name}", begun.elapsed().as_secs());
                if let Err(error) = turn::take(contender, &plan, &mut results).await {
                    eprintln!("bench: {name}: {error:#}");
                    results.fail(contender, format!("{error:#}"));
                }
            }
        }
    }
    let setup = json!({
        "kernel": std::fs::read_to_string("/proc/sys/kernel/osrelease")?.trim(),
        "cores": std::thread::available_parallelism()?,
        "rounds": rounds,
        "disk_bytes": plan.size,
        "took_seconds": begun.elapsed().as_secs(),
    });
    println!("{}", report::write(&results, &setup, &arguments.out)?);
    println!("report.json, report.md and chart.svg are in {}", arguments.out.display());
    ensure!(results.failures().is_empty(), "not everybody could be measured: see above");
    Ok(())
}

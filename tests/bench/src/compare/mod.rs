//! Compares Holdfast with a bare disk, its last release and other replicated storage
//! (docs/reference/performance.md).

mod cold;
mod contender;
mod cpu;
mod database;
mod direct;
mod disturbances;
mod fio;
mod hardware;
mod mounted;
mod page;
mod plan;
pub mod recovery;
mod remote;
mod report;
mod results;
mod round_trips;
mod row;
mod side_by_side;
pub mod steady;
pub mod writeback;

use anyhow::{Context as _, Result, ensure};
use clap::ValueEnum as _;
use contender::Contender;
use hardware::Hardware;
use plan::Plan;
use results::Results;
use row::Row;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, Instant};

#[derive(clap::Args)]
pub struct Arguments {
    /// Measure only the bare disk and Holdfast with two replicas, and by default only the profile `local`.
    #[arg(long, conflicts_with = "only")]
    quick: bool,
    /// Also measure Ceph.
    #[arg(long, conflicts_with = "only")]
    ceph: bool,
    /// Measure only these contenders.
    #[arg(long, value_delimiter = ',')]
    only: Vec<Contender>,
    /// Use only these hardware profiles.
    #[arg(long, value_delimiter = ',')]
    profiles: Vec<Hardware>,
    /// Run only these workloads (rows of the report).
    #[arg(long, value_delimiter = ',')]
    rows: Vec<Row>,
    /// Measurements per contender and row; half as many for resyncs and snapshots [default: 6;
    /// --quick: 3]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: Option<u32>,
    /// Duration of a fio measurement; twice as long on slow links and disks. pgbench runs twice as
    /// long as fio, rounded up to whole seconds.
    #[arg(long, default_value_t = 250, value_parser = clap::value_parser!(u64).range(50..=3_600_000))]
    milliseconds: u64,
    /// Size of each contender's disk in GiB. A run needs 24 times as much free space, or 12 times
    /// with --quick.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=1024))]
    gib: u64,
    /// Prefix of the temporary directories DIR-0, DIR-1…, on the disk to measure (absolute, at most
    /// 37 bytes, no spaces).
    #[arg(long, default_value = "/var/lib/holdfast-bench")]
    dir: PathBuf,
    /// Directory for report.json, report.md and chart.svg.
    #[arg(long, default_value = "target/bench")]
    out: PathBuf,
    /// Also write the page for users to this file, unless a contender fails. Needs a Git checkout.
    #[arg(long)]
    page: Option<PathBuf>,
}

impl Arguments {
    fn has(&self, hardware: Hardware, contender: Contender) -> bool {
        match contender {
            _ if !self.only.is_empty() => self.only.contains(&contender),
            Contender::Bare | Contender::Repl2 => true,
            Contender::Ceph => self.ceph,
            Contender::Plain | Contender::Crowded => false,
            _ if self.quick => false,
            Contender::Baseline => std::env::var_os("HOLDFAST_BASELINE").is_some(),
            Contender::QemuQuorum | Contender::Glusterfs => true,
            _ => hardware == Hardware::Local,
        }
    }

    fn profiles(&self) -> &[Hardware] {
        match self.profiles.as_slice() {
            [] if self.quick => &[Hardware::Local],
            [] => Hardware::value_variants(),
            chosen => chosen,
        }
    }

    fn rounds(&self) -> u32 {
        self.rounds.unwrap_or(if self.quick { 3 } else { 6 })
    }

    fn plan(&self, hardware: Hardware) -> Plan {
        let contenders = Contender::value_variants().iter().copied();
        Plan {
            dir: self.dir.clone(),
            size: self.gib << 30,
            hardware,
            contenders: contenders.filter(|contender| self.has(hardware, *contender)).collect(),
            rows: self.rows.clone(),
            rounds: self.rounds(),
            fio: Duration::from_millis(self.milliseconds)
                * if hardware == Hardware::Local { 1 } else { 2 },
        }
    }
}

async fn measure(plan: &Plan) -> Results {
    let mut results = Results::default();
    side_by_side::measure(plan, &mut results).await;
    disturbances::measure(plan, &mut results).await;
    cold::measure(plan, &mut results).await;
    remote::measure(plan, &mut results).await;
    if plan.has(Row::RoundTrips) {
        let counts = results.unless_failed(Contender::Repl2, round_trips::measure().await);
        results.add_counts(counts.unwrap_or_default());
    }
    results
}

pub async fn run(arguments: Arguments) -> Result<()> {
    let kernel = std::fs::read_to_string("/proc/sys/kernel/osrelease")?;
    let cores = std::thread::available_parallelism()?.get();
    // The source may change during a run.
    let page = match &arguments.page {
        Some(file) => Some((file, page::setup(arguments.rounds(), &kernel, cores)?)),
        None => None,
    };
    let mut profiles = BTreeMap::new();
    let begun = Instant::now();
    for &hardware in arguments.profiles() {
        eprintln!("profile {}", hardware.name());
        profiles.insert(hardware, measure(&arguments.plan(hardware)).await);
    }
    let setup = json!({
        "kernel": kernel.trim(),
        "cores": cores,
        "rounds": arguments.rounds(),
        "disk_bytes": arguments.gib << 30,
        "took_seconds": begun.elapsed().as_secs(),
    });
    println!("{}", report::write(&profiles, &setup, &arguments.out)?);
    println!("report.json, report.md and chart.svg are in {}", arguments.out.display());
    ensure!(
        profiles.values().all(|results| results.failures().is_empty()),
        "some contenders could not be measured; see the errors above"
    );
    if let Some((file, setup)) = page {
        std::fs::write(file, page::render(&profiles, &setup))
            .with_context(|| format!("writing {}", file.display()))?;
    }
    Ok(())
}

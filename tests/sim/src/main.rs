//! `sim` runs seeds of the cluster simulation. The last line of output is a summary; the exit code
//! is 1 if there was a violation, or too little coverage.
#![forbid(unsafe_code)]

use clap::Parser;
use sim::clock::SEC;
use sim::counters::Counter;
use sim::run::{Options, Outcome};
use sim::seeds::first_failure;
use sim::shrink::shrink;
use std::process::ExitCode;
use std::time::Duration;
use types::plant::Bug;

/// Simulate whole clusters under faults and check Holdfast's guarantees.
#[derive(Debug, Parser)]
struct Cli {
    /// Run this one seed
    #[arg(long, value_name = "S", conflicts_with_all = ["seed_start", "seeds"])]
    seed: Option<u64>,
    /// First seed
    #[arg(long, value_name = "S", default_value_t = 0)]
    seed_start: u64,
    /// Number of seeds
    #[arg(long, value_name = "N", default_value_t = 1)]
    seeds: u64,
    /// Print the last lines of the trace of a single seed
    #[arg(long)]
    trace: bool,
    /// Print the hash of each seed's trace; a refactoring must not change these
    #[arg(long)]
    hashes: bool,
    /// Also fail if the seeds have exercised too little; a rare event may take further seeds
    #[arg(long, conflicts_with_all = ["seed", "planted"])]
    coverage: bool,
    /// Seconds to spend minimising the list of faults after a violation
    #[arg(long, value_name = "S", default_value_t = 30)]
    shrink: u64,
    /// Plant this bug, or `all` in turn, and search for a seed that detects it (needs the feature
    /// `planted-bugs`)
    #[arg(long, value_name = "NAME")]
    planted: Option<String>,
    /// Number of threads
    #[arg(long, value_name = "N", default_value_t = 2)]
    threads: u64,
}

/// Lines of the trace that are printed with a violation.
const LINES: usize = 120;

fn main() -> ExitCode {
    let cli = Cli::parse();
    let seeds = match cli.seed {
        Some(seed) => seed..seed + 1,
        None => cli.seed_start..cli.seed_start + cli.seeds,
    };
    let plant = cli.planted.as_ref().and_then(|name| Bug::ALL.iter().find(|(_, of)| name == of));
    if let Some(name) = &cli.planted
        && (plant.is_none() || cli.seed.is_none() || !types::plant::ENABLED)
    {
        return look_for(name, seeds, cli.threads);
    }
    let keep_trace = cli.trace && cli.seed.is_some();
    let options = Options { keep_trace, plant: plant.map(|(bug, _)| *bug), ..Options::default() };
    let sum = sim::seeds::run_all(seeds.clone(), &options, cli.threads);
    if options.keep_trace {
        for line in &sum.trace {
            println!("{line}");
        }
    }
    if cli.hashes {
        for (seed, (hash, events)) in &sum.hashes {
            println!("trace of seed {seed}: {hash:016x}, {events} events");
        }
    }
    for outcome in sum.failed.iter().filter(|_| !options.keep_trace) {
        report(outcome, &options, Duration::from_secs(cli.shrink));
    }
    for line in &sum.lines {
        println!("{line}");
    }
    let counters = sum.counters;
    println!(
        "{:.1} cluster-hours, {} attachments, {} fences, {} salvages, {} resyncs, {} offline rebuilds, {} nodes removed, {} snapshots, {} groups, {} replicas of clones, {} reverts, {} pool rollbacks, {} client I/O errors, {} allowed losses of unflushed writes, {} volumes destroyed",
        counters[Counter::Time] as f64 / SEC as f64 / 3600.0,
        counters[Counter::Attachments],
        counters[Counter::Fences],
        counters[Counter::Salvages],
        counters[Counter::Resyncs],
        counters[Counter::OfflineRebuilds],
        counters[Counter::Removals],
        counters[Counter::Snapshots],
        counters[Counter::Groups],
        counters[Counter::Restores],
        counters[Counter::Reverts],
        counters[Counter::PoolRollbacks],
        counters[Counter::Errors],
        counters[Counter::Losses],
        counters[Counter::Destroyed],
    );
    println!(
        "{} pools closed by disk errors, {} reopened, {} writes without space below the pool, {} unreplicated writes",
        counters[Counter::DiskErrors],
        counters[Counter::Reopens],
        counters[Counter::NoSpace],
        counters[Counter::WriteBacks]
    );
    println!(
        "{} disks failed alone, {} grew; leaders moved {} replicas within nodes and {} between them, and finalized {} upgrades",
        counters[Counter::LoneDiskErrors],
        counters[Counter::Growths],
        counters[Counter::MovesWithinNodes],
        counters[Counter::MovesBetweenNodes],
        counters[Counter::Finalizations]
    );
    println!(
        "{} logs lost, {} logs and {} machines rolled back ({} unnoticed), all logs lost {} times and rolled back {} times, {} rejoins, {} forced recoveries, {} leaders among former members; volumes: {} intact, {} unproved, {} unavailable, {} announced losses",
        counters[Counter::LostLogs],
        counters[Counter::LogRollbacks],
        counters[Counter::MachineRollbacks],
        counters[Counter::UnnoticedRollbacks],
        counters[Counter::AllLogsLost],
        counters[Counter::AllLogsRolledBack],
        counters[Counter::Rejoins],
        counters[Counter::Recoveries],
        counters[Counter::FormerLeaders],
        counters[Counter::Intact],
        counters[Counter::Unproved],
        counters[Counter::Unavailable],
        counters[Counter::AnnouncedLosses],
    );
    println!(
        "{} writes to clones, {} snapshots of detached volumes, {} scrubs on request and {} by the patrol, {} graceful shutdowns, {} resumed devices",
        counters[Counter::CloneWrites],
        counters[Counter::DetachedSnapshots],
        counters[Counter::Scrubs],
        counters[Counter::PatrolScrubs],
        counters[Counter::Shutdowns],
        counters[Counter::Resumes],
    );
    println!(
        "{} blocks marked as lost, {} brought back by a returning replica, {} losses accepted",
        counters[Counter::LostMarkers],
        counters[Counter::SuppliedBlocks],
        counters[Counter::AcceptedBlocks],
    );
    let mut shortfalls = Vec::new();
    if cli.coverage {
        shortfalls = sim::coverage::check(seeds, &counters, cli.threads);
    }
    for line in &shortfalls {
        println!("{line}");
    }
    println!("{}", sum.last_line());
    if sum.violations == 0 && shortfalls.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn report(failed: &Outcome, options: &Options, timeout: Duration) {
    println!("seed {} fails: {}", failed.seed, failed.violation.as_deref().unwrap_or_default());
    let small = shrink(failed, options, timeout);
    for line in small.lines.iter().skip(small.lines.len().saturating_sub(LINES)) {
        println!("{line}");
    }
    println!(
        "seed {}: {}",
        small.seed,
        small.violation.as_deref().unwrap_or("not reproduced with fewer faults")
    );
    println!("remaining faults:");
    for (number, fault) in small.plan.faults.iter().enumerate() {
        if !small.plan.without[number] {
            println!(
                "  {number}: at {:.3} s {:?} for {:.3} s",
                fault.at as f64 / 1e9,
                fault.kind,
                fault.lasts as f64 / 1e9
            );
        }
    }
    println!("to reproduce: cargo run --profile simulator -p sim -- --seed {} --trace", small.seed);
}

/// Plants bugs and prints the first seed that detects each.
fn look_for(name: &str, seeds: std::ops::Range<u64>, threads: u64) -> ExitCode {
    if !types::plant::ENABLED {
        println!("this build cannot plant bugs: build it with --features planted-bugs");
        return ExitCode::FAILURE;
    }
    // A planted bug may make a state machine panic, which counts as detection.
    std::panic::set_hook(Box::new(|_| {}));
    let end = if seeds.end - seeds.start > 1 { seeds.end } else { seeds.start + 1000 };
    let mut found = 0;
    let mut missed = 0;
    for (bug, of) in Bug::ALL.iter().filter(|(_, of)| name == "all" || name == *of) {
        match first_failure(seeds.start..end, *bug, threads) {
            Some(outcome) => {
                found += 1;
                let seed = outcome.seed;
                let text = outcome.violation.unwrap_or_default();
                let text: String = text.chars().take(160).collect();
                println!("{of}: seed {seed} ({} tried): {text}", seed - seeds.start + 1);
            }
            None => {
                missed += 1;
                println!("{of}: NOT FOUND in {} seeds", end - seeds.start);
            }
        }
    }
    println!("{found} planted bugs found, {missed} missed");
    if missed == 0 && found > 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

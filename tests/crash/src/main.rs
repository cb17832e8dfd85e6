//! Runs the crash tests of the pool and the Raft log from the command line:
//!
//! ```sh
//! cargo run --release -p crash -- --seed-start 1 --images 1000000
//! ```
#![forbid(unsafe_code)]

use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;

use clap::Parser;
use crash::raft::{self, RaftPlan};
use crash::rot::{self, Moment, RotTally};
use crash::run::{Plan, Tally, run};

/// Simulates a power cut at every step of a pool and of a Raft log, and compares the recovered
/// state with a model.
#[derive(Parser)]
struct Arguments {
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    seed_start: u64,
    /// Stop once this many images of pools have been checked. Those of Raft logs do not count.
    #[arg(long, default_value_t = 250_000)]
    images: u64,
    /// Instead of power cuts, inject this many faults into pools: bit rot, lost writes and
    /// misdirected writes.
    #[arg(long)]
    faults: Option<u64>,
    /// Number of worker threads.
    #[arg(long, default_value_t = 2)]
    threads: u32,
    /// Images to sample at each crash point that has too many to enumerate.
    #[arg(long, default_value_t = Plan::DEFAULT.samples)]
    samples: usize,
}

/// Faults injected per pool.
const EACH: u64 = 200;

fn damage(arguments: &Arguments, faults: u64) -> ExitCode {
    let next = AtomicU64::new(arguments.seed_start);
    let last = arguments.seed_start + faults.div_ceil(3 * EACH);
    let total = Mutex::new(RotTally::default());
    thread::scope(|scope| {
        for _ in 0..arguments.threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= last {
                        return;
                    }
                    for moment in [Moment::Open, Moment::ErasClosed, Moment::ErasOpen] {
                        let tally = rot::run(seed, moment, EACH);
                        for served in &tally.served {
                            println!("{served}");
                        }
                        total.lock().unwrap_or_else(PoisonError::into_inner).add(tally);
                    }
                }
            });
        }
    });
    let total = total.into_inner().unwrap_or_else(PoisonError::into_inner);
    println!(
        "{} reads refused, {} pools refused, {} harmless, {} without a trusted checksum, {} of the \
         newest log block",
        total.detected, total.refused, total.harmless, total.unprotected, total.tail
    );
    println!("{} faults, {} served", total.faults, total.served.len());
    if total.served.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(faults) = arguments.faults {
        return damage(&arguments, faults);
    }
    let plan = Plan { samples: arguments.samples, ..Plan::DEFAULT };
    let next = AtomicU64::new(arguments.seed_start);
    let done = AtomicU64::new(0);
    let total = Mutex::new(Tally::default());
    let raft_images = AtomicU64::new(0);
    thread::scope(|scope| {
        for _ in 0..arguments.threads {
            scope.spawn(|| {
                while done.load(Ordering::Relaxed) < arguments.images {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    let mut tally = run(seed, plan);
                    done.fetch_add(tally.images, Ordering::Relaxed);
                    let log = raft::run(seed, RaftPlan::DEFAULT);
                    raft_images.fetch_add(log.images, Ordering::Relaxed);
                    tally.add(log);
                    for loss in &tally.losses {
                        println!("{loss}");
                    }
                    total.lock().unwrap_or_else(PoisonError::into_inner).add(tally);
                }
            });
        }
    });
    let seeds = next.into_inner() - arguments.seed_start;
    let total = total.into_inner().unwrap_or_else(PoisonError::into_inner);
    println!(
        "seeds {}..{}: {} images of a Raft log, {} exhaustive crash points, {} images of an interrupted \
         recovery, {} kills, {} checkpoints, {} growths",
        arguments.seed_start,
        arguments.seed_start + seeds,
        raft_images.into_inner(),
        total.exhaustive,
        total.recoveries,
        total.kills,
        total.checkpoints,
        total.growths
    );
    println!("{} images, {} prefixes, {} losses", total.images, total.prefixes, total.losses.len());
    if total.losses.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

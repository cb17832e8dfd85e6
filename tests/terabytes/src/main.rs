//! Prints the table "Large pools" of docs/performance.md.
#![forbid(unsafe_code)]

mod daemon;

use std::fs::File;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use clap::Parser;
use terabytes::disk::Disk;
use terabytes::{busy, measure, pauses};

use crate::daemon::Daemon;

/// Measure the memory, start-up and checkpoints of a large pool. Needs no root, and about 1 GB each
/// of memory and disk space. A missed goal is not an error.
#[derive(Parser)]
struct Arguments {
    /// Size of the pool in GiB.
    #[arg(long, default_value_t = 4096, value_parser = clap::value_parser!(u64).range(16..16_384))]
    gib: u64,
    /// Directory for a temporary sparse file. Its filesystem must support direct I/O.
    #[arg(long, default_value = "/var/tmp")]
    dir: PathBuf,
    /// Instead, measure the longest pause of operations on one volume that fills the pool.
    #[arg(long)]
    pauses: bool,
    /// Instead, measure a snapshot of a volume of half the pool's size that gets random writes.
    #[arg(long, conflicts_with = "pauses")]
    busy: bool,
}

fn main() -> Result<()> {
    let Arguments { gib, dir, pauses, busy } = Arguments::parse();
    let dir = tempfile::tempdir_in(dir)?;
    let size = gib << 30;
    let programs = std::env::current_exe()?.with_file_name("");
    let addresses = daemon::addresses()?;
    let mut disk = Disk::new(File::create_new(dir.path().join("pool"))?, size)?;
    let row = |what: &str, found: String, goal: &str| println!("| {what} | {found} | {goal} |");
    let mb = |bytes: u64| format!("{:.1} MB", bytes as f64 / 1e6);
    let per_tib = |bytes: u64, of: u64| {
        format!("{:.2} MB", bytes as f64 / 1e6 * (1_u64 << 40) as f64 / of as f64)
    };
    let ms = |time: Duration| format!("{:.1} ms", time.as_secs_f64() * 1e3);
    println!("| a pool of {gib} GiB | measured | goal at 4 TiB |\n|---|---|---|");

    let empty = measure::empty(&mut disk)?;
    if busy {
        let seconds = |operations| format!("{:.2} s", operations as f64 / busy::IOPS as f64);
        let all = busy::measure(&mut disk, (gib / 2) << 30)?;
        for (how, phases) in ["with", "without"].into_iter().zip(all) {
            row(&format!("{how} catching up: preparation"), seconds(phases.preparation), "");
            let rate = phases.writes * busy::IOPS / phases.preparation;
            row("writes per second meanwhile", rate.to_string(), "");
            row("writes are held for", seconds(phases.pause), "2 s");
        }
        return Ok(());
    }
    if pauses {
        for (what, longest) in pauses::measure(&mut disk)? {
            row(what, ms(longest.processor_time), "20 ms");
        }
        return Ok(());
    }
    row("formatting writes", mb(empty.written_by_format), "100 MB");
    row("memory per TiB of empty pool", per_tib(empty.memory, size), "10 MB");
    row("memory per TiB provisioned", per_tib(empty.provisioned_memory, empty.provisioned), "1 MB");
    let daemon = Daemon::start(&programs, dir.path(), &addresses)?;
    let volume = (4 * size).min(types::MAX_VOLUME);
    row(
        &format!("daemon: creating a volume of {} GiB", volume >> 30),
        ms(daemon.create("large", volume)?),
        "100 ms",
    );
    row("daemon: peak memory with that volume", mb(daemon.peak_memory()?), "");
    drop(daemon);

    let full = measure::full(&mut disk, store::DEFAULT_CHECKSUM_CACHE)?;
    row("memory per TiB written, with the cache", per_tib(full.memory, full.allocated), "100 MB");
    row(
        "checkpoints per byte of random writes",
        format!("{:.1}%", 100.0 * full.checkpoint_share),
        "10%",
    );
    row("longest pause meanwhile", ms(full.longest_step.processor_time), "20 ms");
    row("disk reads for a cold random read", full.disk_reads.to_string(), "2");
    row("opening the full pool reads", mb(full.read_by_open), "300 MB");
    let daemon = Daemon::start(&programs, dir.path(), &addresses)?;
    row("daemon: serves the full pool after", ms(daemon.startup), "3,000 ms");
    row("daemon: peak memory, with an empty cache", mb(daemon.peak_memory()?), "");
    Ok(())
}

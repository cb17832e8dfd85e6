//! Prints the table "Large pools" of docs/internals/benchmarks.md.

use std::fs::File;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use kit::daemon::Daemon;
use lab::daemons::{HOLDFAST, REPLICATOR, programs};
use terabytes::disk::Disk;
use terabytes::{busy, measure, pauses};

const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[derive(clap::Args)]
pub struct Arguments {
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

pub fn run(arguments: Arguments) -> Result<()> {
    let Arguments { gib, dir, pauses, busy } = arguments;
    let dir = tempfile::tempdir_in(dir)?;
    let size = gib << 30;
    let mut daemon = Daemon::new(&programs()?.join(REPLICATOR), dir.path(), kit::ids::CLUSTER, 1);
    let mut disk = Disk::new(File::create_new(&daemon.pool)?, size)?;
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
    start(&mut daemon)?;
    let volume = (4 * size).min(types::MAX_VOLUME);
    row(
        &format!("daemon: creating a volume of {} GiB", volume >> 30),
        ms(create_volume(&daemon, "large", volume)?),
        "100 ms",
    );
    row("daemon: peak memory with that volume", mb(peak_memory(&mut daemon)?), "");
    daemon.kill()?;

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
    row("daemon: serves the full pool after", ms(start(&mut daemon)?), "3,000 ms");
    row("daemon: peak memory, with an empty cache", mb(peak_memory(&mut daemon)?), "");
    Ok(())
}

/// Starts the daemon, and returns the time until it has created a volume.
fn start(daemon: &mut Daemon) -> Result<Duration> {
    File::open(&daemon.pool)?.sync_all()?;
    let began = Instant::now();
    daemon.start()?;
    let name = format!("probe-{}", daemon.pid()?);
    while let Err(error) = create_volume(daemon, &name, 1 << 20) {
        let is_starting = daemon.try_wait()?.is_none() && began.elapsed() < e2e::TIMEOUT;
        ensure!(is_starting, "{error}\n{}", daemon.log());
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(began.elapsed())
}

/// Creates a volume of `size` bytes. Returns how long the command took.
fn create_volume(daemon: &Daemon, name: &str, size: u64) -> Result<Duration> {
    let began = Instant::now();
    // The command would back off for longer than the daemon takes to start.
    std::os::unix::net::UnixStream::connect(daemon.socket())?;
    let output = std::process::Command::new(programs()?.join(HOLDFAST))
        .env("HOLDFAST_ENDPOINTS", daemon.endpoint())
        .args(["volume", "create", name, "--repl", "1", "--size", &size.to_string()])
        .output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(began.elapsed())
}

/// The peak of the daemon's resident memory, in bytes.
fn peak_memory(daemon: &mut Daemon) -> Result<u64> {
    let status = std::fs::read_to_string(format!("/proc/{}/status", daemon.pid()?))?;
    let kib = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
    Ok(kib.context("the daemon has exited")?.parse::<u64>()? << 10)
}

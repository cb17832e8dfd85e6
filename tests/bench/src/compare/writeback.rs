//! The writeback of the page cache beside a reader, on a node without a replica. The kernel's throttling
//! exempts direct I/O, so no other benchmark meets it (docs/internals/decisions/front-ends.md).

use super::contender::{self, Contender, Setup};
use super::hardware::{Hardware, set_links};
use anyhow::Result;
use nix::libc::O_DIRECT;
use std::fs::File;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use types::{BLOCK, BufMut};

const VOLUME_BYTES: u64 = 1 << 30;
/// PostgreSQL's pages of 8 KiB, far enough apart that the kernel merges none.
const PAGES: u64 = 2048;
const PAGE: [u8; 8192] = [1; 8192];
const STRIDE: u64 = 64 << 10;
const WARM_UP: Duration = Duration::from_secs(8);
const ROUNDS: usize = 5;

#[derive(clap::Args)]
pub struct Arguments {
    /// The round trip between the node and the replicas, in microseconds.
    #[arg(long, default_value_t = 3000)]
    round_trip: u64,
    /// A temporary directory on the disk to use.
    #[arg(long, default_value = "/var/lib/holdfast-bench")]
    dir: PathBuf,
}

/// Runs `bench writeback`.
pub async fn run(arguments: Arguments) -> Result<()> {
    let setup = Setup { remote: true, ..Setup::new(VOLUME_BYTES, Hardware::Local) };
    let running = contender::start(Contender::Repl2, &arguments.dir, setup).await?;
    let device = running.device.as_path();
    set_links(&running.site.layout, None, Duration::from_micros(arguments.round_trip))?;
    // Overwrites are measured, and not first writes. Flow control also has to learn the longer round trip.
    let begun = Instant::now();
    while begun.elapsed() < WARM_UP {
        beside_reader(device, || write_back(device))?;
    }
    println!(
        "| fdatasync alone | beside a reader | read alone | beside the fdatasync: mean | p99 |"
    );
    println!("|---|---|---|---|---|");
    for _ in 0..ROUNDS {
        let alone = write_back(device)?;
        let idle = beside_reader(device, || {
            std::thread::sleep(Duration::from_millis(300));
            Ok(Duration::ZERO)
        })?;
        let busy = beside_reader(device, || write_back(device))?;
        println!(
            "| {alone:.2?} | {:.2?} | {:.2?} | {:.2?} | {:.2?} |",
            busy.work,
            idle.mean_read(),
            busy.mean_read(),
            busy.reads[busy.reads.len() * 99 / 100]
        );
    }
    Ok(())
}

/// Changes the pages in the cache, and returns how long their `fdatasync` takes.
fn write_back(device: &Path) -> Result<Duration> {
    let file = File::options().write(true).open(device)?;
    for page in 0..PAGES {
        file.write_all_at(&PAGE, page * STRIDE)?;
    }
    let begun = Instant::now();
    file.sync_data()?;
    Ok(begun.elapsed())
}

struct Latencies {
    work: Duration,
    /// Sorted, and never empty.
    reads: Vec<Duration>,
}

impl Latencies {
    fn mean_read(&self) -> Duration {
        self.reads.iter().sum::<Duration>() / self.reads.len() as u32
    }
}

fn beside_reader(device: &Path, work: impl FnOnce() -> Result<Duration>) -> Result<Latencies> {
    let has_ended = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| read_until(device, &has_ended));
        let work = work();
        has_ended.store(true, Ordering::Relaxed);
        let mut reads = reader.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        reads.sort();
        Ok(Latencies { work: work?, reads })
    })
}

/// Reads one block at a time, from between the pages that are written. Returns each latency.
fn read_until(device: &Path, has_ended: &AtomicBool) -> Result<Vec<Duration>> {
    let file = File::options().read(true).custom_flags(O_DIRECT).open(device)?;
    let mut block = BufMut::zeroed(BLOCK as usize);
    let mut rng = kit::Rng::from_seed(1);
    let mut latencies = Vec::new();
    loop {
        let begun = Instant::now();
        file.read_exact_at(block.as_mut_slice(), rng.below(PAGES) * STRIDE + STRIDE / 2)?;
        latencies.push(begun.elapsed());
        if has_ended.load(Ordering::Relaxed) {
            return Ok(latencies);
        }
    }
}

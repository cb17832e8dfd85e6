//! Prints the cost of snapshots, for docs/internals/conformance.md.

use crate::fio;
use crate::volumes::{self, holdfast};
use anyhow::{Result, ensure};
use lab::Lab;
use std::io::{Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use types::{BLOCK, Buf};

/// The snapshots that are kept while the pauses are measured.
const KEPT: u64 = 5;

#[derive(clap::Args)]
pub struct Arguments {
    /// Size of the volume in MiB, of which a tenth is written. A run needs up to six times as much
    /// free space.
    #[arg(long, default_value_t = 10_240, value_parser = clap::value_parser!(u64).range(16..=1 << 20))]
    mib: u64,
    /// Number of snapshots.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..))]
    count: u64,
    /// Duration of each measurement of a rate.
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
}

pub async fn run(Arguments { mib, count, seconds }: Arguments) -> Result<()> {
    let lab = e2e::lab_with_pools(3, (3 * mib + 1024) << 20).await?;
    let device = volumes::create(&lab, "db", &format!("--size {mib}MiB"))?;
    let written = mib / 10;
    let fill = format!("{} --size={written}M", fio::FILL);
    let small_requests = format!("--bs=4k --iodepth=8 --size={written}M");
    let print_rates = |title: &str| {
        for work in ["randwrite", "randwrite", "randwrite", "randread"] {
            let rate = fio::iops(&device, &format!("--rw={work} {small_requests}"), seconds)?;
            println!("{title}: {work} {rate:.0} IOPS");
        }
        anyhow::Ok(())
    };

    fio::direct(&device, &format!("--rw=randwrite --bs=4k --iodepth=32 --io_size={written}M"))?;
    fio::direct(&device, &fill)?;
    print_rates("no snapshot")?;
    snapshots_under_load(&lab, &device, count)?;
    print_pauses(&lab)?;

    for number in 0..count {
        holdfast(&lab, &format!("snapshot create many-{number} --volume db"))?;
        fio::direct(&device, &format!("--rw=randwrite {small_requests} --io_size=256K"))?;
    }
    // Afterwards no extent is shared with a snapshot, as after some time in use.
    fio::direct(&device, &fill)?;
    print_rates(&format!("{count} snapshots"))?;
    for number in 0..count {
        holdfast(&lab, &format!("snapshot delete many-{number}"))?;
    }
    print_rates("deleted again")
}

/// Takes and deletes `count` snapshots, while four threads write random blocks of the volume.
fn snapshots_under_load(lab: &Lab, device: &str, count: u64) -> Result<()> {
    let mut file = e2e::load::open_direct(device);
    let blocks = file.seek(SeekFrom::End(0))? / BLOCK;
    let data = Buf::copy_of(&[7; BLOCK as usize]);
    let done = AtomicBool::new(false);
    let write = |seed| {
        let mut rng = kit::Rng::from_seed(seed);
        while !done.load(Ordering::Relaxed) {
            file.write_all_at(data.as_slice(), rng.below(blocks) * BLOCK)?;
        }
        anyhow::Ok(())
    };
    thread::scope(|scope| {
        let writers: Vec<_> = (0..4).map(|seed| scope.spawn(move || write(seed))).collect();
        let rotated = rotate_snapshots(lab, count);
        done.store(true, Ordering::Relaxed);
        for writer in writers {
            writer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?;
        }
        rotated
    })
}

fn rotate_snapshots(lab: &Lab, count: u64) -> Result<()> {
    for number in 0..count + KEPT {
        if number < count {
            holdfast(lab, &format!("snapshot create pause-{number} --volume db"))?;
        }
        if number >= KEPT {
            holdfast(lab, &format!("snapshot delete pause-{}", number - KEPT))?;
        }
    }
    Ok(())
}

/// Prints how long the snapshots have held writes, which the attached node logs in seconds.
fn print_pauses(lab: &Lab) -> Result<()> {
    let log = std::fs::read_to_string(lab.layout.log_dir(1).join("replicator.log"))?;
    let mut milliseconds = Vec::new();
    for line in log.lines().filter(|line| line.contains("snapshot taken")) {
        if let Some(seconds) = line.split(' ').find_map(|field| field.strip_prefix("pause=")) {
            milliseconds.push(seconds.parse::<f64>()? * 1e3);
        }
    }
    ensure!(!milliseconds.is_empty(), "the log of node 1 has no `snapshot taken` with a `pause`");
    milliseconds.sort_by(f64::total_cmp);
    let percentile = |percent: usize| milliseconds[(milliseconds.len() - 1) * percent / 100];
    let [median, p99, longest] = [50, 99, 100].map(percentile);
    println!("pause of writes: p50 {median:.2} ms, p99 {p99:.2} ms, longest {longest:.2} ms");
    Ok(())
}

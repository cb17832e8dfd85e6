//! Measures commits beside bulk work, and throughput on long links (docs/internals/benchmarks.md).

use anyhow::{Context as _, Result};
use client::api::ModifyVolumeRequest;
use e2e::load::{Attached, Load, MIB, Work, attach, set_links};
use e2e::{eventually, lab, lab_with, plan};
use lab::disk::Profile;
use lab::{Lab, Plan};
use std::time::{Duration, Instant};
use tokio::time::sleep;

const WARM_UP: Duration = Duration::from_secs(2);
/// The name, the disk, and the link in Mbit/s.
const HARDWARE: [(&str, Profile, Option<u32>); 5] = [
    ("ssd 100M", Profile::SATA_SSD, Some(100)),
    ("ssd 1G", Profile::SATA_SSD, Some(1000)),
    ("hdd 100M", Profile::HARD_DISK, Some(100)),
    ("hdd 1G", Profile::HARD_DISK, Some(1000)),
    ("worn 1G", Profile::WORN_SSD, Some(1000)),
];

#[derive(clap::Args)]
pub struct Arguments {
    /// Duration of each measurement.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
    /// Measure only the rows whose names contain one of these, such as `ssd 1G`, `rebuild` or
    /// `long links`.
    #[arg(long, value_delimiter = ',')]
    rows: Vec<String>,
}

impl Arguments {
    fn selects(&self, row: &str) -> bool {
        self.rows.is_empty() || self.rows.iter().any(|part| row.contains(part))
    }
}

pub async fn run(arguments: Arguments) -> Result<()> {
    let time = Duration::from_secs(arguments.seconds);
    commits_beside_bulk_work(time, &arguments).await?;
    if arguments.selects("long links") {
        throughput_on_fast_and_long_links(time).await?;
    }
    Ok(())
}

/// How fast `bytes` grows during `time`, in MB/s.
async fn rate(time: Duration, bytes: &impl AsyncFn() -> Result<u64>) -> Result<f64> {
    let before = bytes().await?;
    let began = Instant::now();
    sleep(time).await;
    Ok((bytes().await? - before) as f64 / began.elapsed().as_secs_f64() / 1e6)
}

/// The median and the 99th percentile in milliseconds, since the last call.
fn percentiles(load: &Load) -> [f64; 2] {
    let mut all = load.take_latencies();
    all.sort_unstable();
    [50, 99].map(|percent| {
        all.get(all.len() * percent / 100).map_or(f64::NAN, |latency| latency.as_secs_f64() * 1e3)
    })
}

/// Measures running bulk work alone, and beside a database with and without pauses.
async fn compete(
    row: &str,
    time: Duration,
    log: &Attached,
    quiet: f64,
    bytes: impl AsyncFn() -> Result<u64>,
) -> Result<()> {
    sleep(WARM_UP).await;
    let alone = rate(WARM_UP, &bytes).await?;
    for pause in [0, 50] {
        let commits = Load::start(log, Work::Commit(Duration::from_millis(pause)), 1);
        sleep(WARM_UP).await;
        commits.take_latencies();
        let beside = rate(time, &bytes).await?;
        let [median, p99] = percentiles(&commits);
        let ratio = p99 / quiet;
        let share = 100.0 * beside / alone;
        print!(
            "{row}, pauses of {pause} ms: commit median {median:.1} ms, p99 {p99:.1} ms = {ratio:.1} x {quiet:.1} ms; "
        );
        println!("bulk {beside:.1} MB/s = {share:.0} % of {alone:.1} MB/s");
    }
    Ok(())
}

async fn filled(lab: &Lab, replicas: &[u64], size: u64) -> Attached {
    let volume = attach(lab, 1, replicas, size).await;
    Load::start(&volume, Work::Write, 4).reach(size).await;
    volume
}

async fn commits_beside_bulk_work(time: Duration, arguments: &Arguments) -> Result<()> {
    for (hardware, disk, mbit) in HARDWARE {
        for work in ["overwrite", "first write", "rebuild"] {
            let row = format!("{hardware} {work}");
            if !arguments.selects(&row) {
                continue;
            }
            // Enough not to finish before the measurement does.
            let fastest = mbit.map(|mbit| mbit / 8).min(disk.mb_per_second);
            let size = u64::from(fastest.context("neither link nor disk has a rate")?)
                * (2 * time + 5 * WARM_UP).as_secs()
                * MIB;
            let lab =
                lab_with(Plan { disks: true, pool_bytes: 2 * size + 512 * MIB, ..plan(2) }).await?;
            // The volumes are filled at full speed, but must not leave zeroed extents behind.
            let fast = Profile { write_zeroes: disk.write_zeroes, ..Profile::INSTANT };
            for node in 1..=2 {
                lab.set_disk_profile(node, fast)?;
            }
            let log = filled(&lab, &[1, 2], 16 * MIB).await;
            let bulk = match work {
                "overwrite" => filled(&lab, &[1, 2], 128 * MIB).await,
                "first write" => attach(&lab, 1, &[1, 2], size).await,
                _ => filled(&lab, &[1], size).await,
            };
            for node in 1..=2 {
                lab.set_disk_profile(node, disk)?;
            }
            set_links(&lab, mbit, Duration::ZERO);
            let commits = Load::start(&log, Work::Commit(Duration::ZERO), 1);
            commits.reach(3 * MIB).await;
            let [_, quiet] = percentiles(&commits);
            drop(commits);
            if work == "rebuild" {
                let client = lab.local_client(1)?;
                let request = ModifyVolumeRequest {
                    volume_id: bulk.id.clone(),
                    repl: Some(2),
                    ..Default::default()
                };
                lab.client(1)?.modify_volume(request).await?;
                let copied = async || {
                    let replicas = client.get_attachment(&bulk.id).await?.replicas;
                    anyhow::Ok(
                        replicas.iter().map(|replica| replica.resync_copied_bytes).sum::<u64>(),
                    )
                };
                eventually("the rebuild begins", async || Ok(copied().await? > 0)).await?;
                compete(&row, time, &log, quiet, copied).await?;
            } else {
                let writer = Load::start(&bulk, Work::Write, 8);
                compete(&row, time, &log, quiet, async || Ok(writer.bytes())).await?;
            }
        }
    }
    Ok(())
}

async fn throughput_on_fast_and_long_links(time: Duration) -> Result<()> {
    let lab = lab(2).await?;
    for (mbit, round_trip) in [(None, 0), (Some(1000), 0), (Some(1000), 2), (Some(1000), 50)] {
        set_links(&lab, mbit, Duration::from_millis(round_trip));
        let volume = attach(&lab, 1, &[2], 128 * MIB).await;
        let commits = Load::start(&volume, Work::Commit(Duration::ZERO), 1);
        sleep(WARM_UP / 2).await;
        print!(
            "{mbit:?} Mbit/s, {round_trip} ms: commit median {:.2} ms",
            percentiles(&commits)[0]
        );
        drop(commits);
        for (work, name) in [(Work::Write, "write"), (Work::Read, "read")] {
            let load = Load::start(&volume, work, 16);
            sleep(WARM_UP + Duration::from_millis(round_trip) * 40).await;
            print!(", {name} {:.0} MB/s", rate(time, &async || Ok(load.bytes())).await?);
        }
        println!();
        lab.local_client(1)?.detach_volume(&volume.id).await?;
    }
    Ok(())
}

//! Prints the figures of "Clones and reverts" in docs/internals/benchmarks.md.

use crate::fio;
use crate::volumes::{self, holdfast};
use anyhow::Result;
use lab::Lab;
use std::time::{Duration, Instant};

/// The leader learns of the pools' free space with the next heartbeats.
const HEARTBEAT_WAIT: Duration = Duration::from_secs(2);

#[derive(clap::Args)]
pub struct Arguments {
    /// Size of the volume in MiB. A run needs a little more than twice as much free space.
    #[arg(long, default_value_t = 10_240, value_parser = clap::value_parser!(u64).range(16..=1 << 20))]
    mib: u64,
    /// Rounds of reads, of 8 s each.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
}

pub async fn run(Arguments { mib, rounds }: Arguments) -> Result<()> {
    let lab = e2e::lab_with_pools(3, (3 * mib + 1024) << 20).await?;
    let source = volumes::create(&lab, "source", &format!("--size {mib}MiB"))?;
    fio::direct(&source, fio::FILL)?;
    measure(&lab, "volume create clone --from-volume source --prefer 1,2").await?;

    let clone = volumes::attach(&lab, "clone")?;
    for load in ["--rw=randread --bs=4k --iodepth=16", "--rw=read --bs=1M --iodepth=4"] {
        let mut of_source = 0.0;
        let mut of_clone = 0.0;
        // They alternate, because a disk's speed drifts.
        for _ in 0..rounds {
            of_source += fio::iops(&source, load, 1)?;
            of_clone += fio::iops(&clone, load, 1)?;
            of_clone += fio::iops(&clone, load, 1)?;
            of_source += fio::iops(&source, load, 1)?;
        }
        let turns = 2.0 * f64::from(rounds);
        println!(
            "{load}: source {:.0} IOPS, clone {:.0} IOPS",
            of_source / turns,
            of_clone / turns
        );
    }

    holdfast(&lab, "snapshot create before --volume source")?;
    measure(&lab, "volume create restored --from-snapshot before").await?;
    fio::direct(&source, &format!("{} --size={}M", fio::FILL, mib / 10))?;
    holdfast(&lab, "volume detach source")?;
    measure(&lab, "volume revert source before").await
}

/// Prints the time and the space that a command takes.
async fn measure(lab: &Lab, command: &str) -> Result<()> {
    let free_before = free_mib(lab).await?;
    let began = Instant::now();
    holdfast(lab, command)?;
    let time = began.elapsed();
    println!("{command}: {time:.2?}, {} MiB", free_before - free_mib(lab).await?);
    Ok(())
}

async fn free_mib(lab: &Lab) -> Result<i64> {
    tokio::time::sleep(HEARTBEAT_WAIT).await;
    let nodes = lab.client(1)?.get_cluster().await?.nodes;
    let bytes: u64 = nodes.iter().map(|node| node.pool_free_bytes).sum();
    Ok((bytes >> 20).cast_signed())
}

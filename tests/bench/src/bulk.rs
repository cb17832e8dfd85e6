//! Measures rebuilds, backups and restores on SATA SSDs and links of 1 Gbit/s
//! (docs/internals/benchmarks.md).

use anyhow::{Result, ensure};
use client::api::ModifyVolumeRequest;
use e2e::load::{Attached, Load, MIB, Work, attach, open_direct, set_links};
use e2e::{TestLab, lab_with, plan};
use lab::disk::Profile;
use lab::layout::Layout;
use lab::{Lab, Plan};
use std::io::Read as _;
use std::os::unix::fs::FileExt as _;
use std::time::{Duration, Instant};
use types::BufMut;

/// The payload of TCP on 1 Gbit/s.
const LINK_MIB_PER_SECOND: u64 = 112;
const SNAPSHOTS: u64 = 24;

#[derive(clap::Args)]
pub struct Arguments {
    /// The volume is as large as what the link carries in this time.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,
}

pub async fn run(arguments: Arguments) -> Result<()> {
    let time = Duration::from_secs(arguments.seconds);
    rebuild_with_snapshots(time).await?;
    first_backup_and_restore(time).await
}

/// Starts a lab with a full volume on `replicas`, which is attached on node 1.
async fn lab_with_volume(time: Duration, replicas: &[u64]) -> Result<(TestLab, Attached)> {
    let size = time.as_secs() * LINK_MIB_PER_SECOND * MIB;
    let plan = Plan { disks: true, pool_bytes: 4 * size + 512 * MIB, ..plan(3) };
    let lab = lab_with(plan).await?;
    // The volume is filled at full speed, but must not leave zeroed extents behind.
    set_disks(&lab, Profile { write_zeroes: false, ..Profile::INSTANT })?;
    let volume = attach(&lab, 1, replicas, size).await;
    write_random(&volume, 0..size / MIB)?;
    Ok((lab, volume))
}

fn set_disks(lab: &Lab, profile: Profile) -> Result<()> {
    for node in 1..=lab.nodes {
        lab.set_disk_profile(node, profile)?;
    }
    Ok(())
}

fn slow_down(lab: &Lab) -> Result<()> {
    set_disks(lab, Profile::SATA_SSD)?;
    set_links(lab, Some(1000), Duration::ZERO);
    Ok(())
}

/// Overwrites these MiB of the volume with data that compress to half.
fn write_random(volume: &Attached, mebibytes: impl Iterator<Item = u64>) -> Result<()> {
    let device = open_direct(&volume.device);
    let mut random = std::fs::File::open("/dev/urandom")?;
    let mut data = BufMut::copy_of(&vec![7; MIB as usize]);
    for mebibyte in mebibytes {
        random.read_exact(&mut data.as_mut_slice()[..MIB as usize / 2])?;
        device.write_all_at(data.as_slice(), mebibyte * MIB)?;
    }
    device.sync_data()?;
    Ok(())
}

fn mebibytes_read(lab: &Lab) -> Result<u64> {
    let mut bytes = 0;
    for node in 1..=lab.nodes {
        bytes += lab.disk_counters(node)?.bytes_read;
    }
    Ok(bytes / MIB)
}

async fn rebuild_with_snapshots(time: Duration) -> Result<()> {
    let (lab, volume) = lab_with_volume(time, &[1]).await?;
    let cluster = lab.client(1)?;
    let node = lab.local_client(1)?;
    let mut occupied_mib = volume.size / MIB;
    for snapshot in 0..SNAPSHOTS {
        cluster.create_snapshot(&format!("hour-{snapshot}"), &volume.id).await?;
        let one_percent = (snapshot..volume.size / MIB).step_by(100);
        occupied_mib += one_percent.clone().count() as u64;
        write_random(&volume, one_percent)?;
    }
    // As after a failover, the engine that rebuilds has taken none of the snapshots.
    node.detach_volume(&volume.id).await?;
    node.attach_volume(&volume.id, "").await?;
    slow_down(&lab)?;

    let read_before = mebibytes_read(&lab)?;
    let began = Instant::now();
    let request =
        ModifyVolumeRequest { volume_id: volume.id.clone(), repl: Some(2), ..Default::default() };
    cluster.modify_volume(request).await?;
    // An earlier release takes longer than the tests' usual timeout.
    loop {
        let replicas = cluster.get_volume(&volume.id).await?.replicas;
        if replicas.iter().filter(|replica| replica.in_sync).count() == 2 {
            break;
        }
        ensure!(began.elapsed() < 100 * time, "the rebuild is stuck: {replicas:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    println!(
        "rebuild of {occupied_mib} MiB: {:.1?}, {} MiB read; the link alone needs {:.1}s",
        began.elapsed(),
        mebibytes_read(&lab)? - read_before,
        occupied_mib as f64 / LINK_MIB_PER_SECOND as f64,
    );
    Ok(())
}

/// Runs `holdfast backup ARGUMENTS` on node 3, which has no replica to back up, and returns its time.
fn time_mover(lab: &Lab, target: &str, arguments: &str) -> Result<Duration> {
    let namespace = Layout::namespace_path(&lab.layout.namespace(3));
    // The lab's Unix sockets would bypass the links.
    let endpoints = [1, 2, 3].map(|node| lab.layout.control_address(node).to_string());
    let mut mover = std::process::Command::new("nsenter");
    mover.arg(format!("--net={}", namespace.display()));
    mover.arg(lab.programs.join(lab::daemons::HOLDFAST)).arg("backup").args(arguments.split(' '));
    mover.env("HOLDFAST_ENDPOINTS", endpoints.join(","));
    mover.env("HOLDFAST_CREDENTIALS", lab.layout.administrator_credentials());
    mover.env("HOLDFAST_BACKUP_TARGET", lab.layout.dir.join(target));
    mover.env("HOLDFAST_BACKUP_KEY_FILE", lab.layout.dir.join("backup.key"));
    let began = Instant::now();
    let output = mover.output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(began.elapsed())
}

/// The mean latency of the commits since the last call.
fn mean_latency(commits: &Load) -> Duration {
    let latencies = commits.take_latencies();
    latencies.iter().sum::<Duration>() / latencies.len() as u32
}

async fn first_backup_and_restore(time: Duration) -> Result<()> {
    let (lab, volume) = lab_with_volume(time, &[1, 2]).await?;
    let log = attach(&lab, 1, &[1, 2], 16 * MIB).await;
    write_random(&log, 0..16)?;
    std::fs::write(lab.layout.dir.join("backup.key"), "benchmark")?;
    slow_down(&lab)?;

    let name = lab.client(1)?.get_volume(&volume.id).await?.name;
    let create = format!("create {name}");
    let alone = time_mover(&lab, "alone", &create)?;
    println!("backup of {} MiB: {alone:.1?}; the link alone needs {time:?}", volume.size / MIB);
    for per_second in [1, 50] {
        let commits = Load::start(&log, Work::CommitEvery(Duration::from_secs(1) / per_second), 1);
        commits.reach(8192).await;
        commits.take_latencies();
        commits.reach(u64::from(5 + per_second) * 8192).await;
        let undisturbed = mean_latency(&commits);
        let bytes_before = commits.bytes();
        let beside = time_mover(&lab, &format!("beside-{per_second}"), &create)?;
        let achieved = ((commits.bytes() - bytes_before) / 8192) as f64 / beside.as_secs_f64();
        println!(
            "backup beside {achieved:.0} commits a second: {beside:.1?}, {:.2} of its rate; \
             commits take {:.1?} instead of {undisturbed:.1?}",
            alone.div_duration_f64(beside),
            mean_latency(&commits),
        );
    }
    let restore = time_mover(&lab, "alone", &format!("restore {name} --name copy"))?;
    println!("restore: {restore:.1?}");
    Ok(())
}

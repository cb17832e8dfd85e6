//! Which requests wait for the network (R28).

use crate::benchmark::duration;
use crate::load::{MIB, attach, set_links};
use e2e::{TIMEOUT, differing_blocks, holdfast, in_sync, lab, restart_replicator};
use lab::Lab;
use lab::kubelet::{Claim, Kubelet};
use lab::postgres::Postgres;
use nix::sys::signal::Signal;
use std::fs::File;
use std::io::Write as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::time::{Duration, Instant};
use types::BufMut;

fn open_direct(path: &str) -> File {
    File::options().read(true).write(true).custom_flags(nix::libc::O_DIRECT).open(path).unwrap()
}

fn write_block(device: &File, block: u64, byte: u8) {
    device.write_all_at(BufMut::copy_of(&[byte; 4096]).as_slice(), block * 4096).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn write_that_only_the_local_replica_has_survives_a_kill_of_the_daemon() {
    let lab = lab(3).await.unwrap();
    let volume = attach(&lab, 1, &[1, 2], 16 * MIB).await;
    let device = open_direct(&volume.device);
    write_block(&device, 0, 1);
    device.sync_data().unwrap();

    lab.cut(2).unwrap();
    write_block(&device, 0, 2);
    restart_replicator(&lab, 1, Signal::SIGKILL).await.unwrap();
    lab.heal(2).unwrap();

    let mut block = BufMut::zeroed(4096);
    device.read_exact_at(block.as_mut_slice(), 0).unwrap();
    assert_eq!(block.as_slice(), [2; 4096]);
    in_sync(&lab, 1, &volume.id).await.unwrap();
    let client = lab.local_client(1).unwrap();
    assert_eq!(differing_blocks(&lab, 1, &client, &volume.id, 2).await.unwrap(), 0);
}

/// Prints a table row. `latency` measures one operation, in seconds; the round trips are its slope
/// over the link's delay.
fn row(lab: &Lab, volume: &str, name: &str, mut latency: impl FnMut() -> f64) {
    let [through, back] = ["--write-through=true", "--write-through=false"].map(|mode| {
        holdfast(lab, &["volume", "modify", volume, mode]).unwrap();
        let [near, far] = [2, 12].map(|millis| {
            set_links(lab, None, Duration::from_millis(millis));
            latency()
        });
        (near, (far - near) / 0.010)
    });
    set_links(lab, None, Duration::ZERO);
    println!("| {name} | {:.2} | {:.2} | {:.1} |", through.1, back.1, through.0 / back.0);
}

fn mean_latency(time: Duration, mut operation: impl FnMut(u64)) -> f64 {
    let (begun, mut count) = (Instant::now(), 0);
    while begun.elapsed() < time {
        operation(count);
        count += 1;
    }
    begun.elapsed().as_secs_f64() / count as f64
}

/// Runs pgbench, and returns the mean latency in seconds if it prints one.
fn pgbench(postgres: &Postgres, arguments: &[&str]) -> Option<f64> {
    let output = postgres.local_tool("pgbench").args(arguments).as_std_mut().output().unwrap();
    assert!(output.status.success(), "{output:?}");
    let printed = String::from_utf8(output.stdout).unwrap();
    let rate = printed.split_once("tps = ")?.1.split(' ').next()?;
    rate.parse().ok().map(f64::recip)
}

#[tokio::test(flavor = "multi_thread")]
async fn round_trips_per_operation() {
    let Some(time) = duration("round_trips_per_operation") else { return };
    let lab = e2e::lab_with_pools(2, 64 << 30).await.unwrap();
    println!(
        "| operation | round trips, write-through | write-back | speed-up at 2 ms |\n|---|---|---|---|"
    );
    let raw = attach(&lab, 1, &[1, 2], 16 * MIB).await;
    let device = open_direct(&raw.device);
    let write = |count| write_block(&device, count % 4096, 1);
    (0..4096).for_each(write);
    let commit = |count| {
        write(count);
        device.sync_data().unwrap();
    };
    row(&lab, &raw.id, "overwrite + fdatasync", || mean_latency(time, commit));
    row(&lab, &raw.id, "4 KiB write, depth 1", || mean_latency(time, write));

    let kubelet = Kubelet::new(&lab.layout, lab.controller_node);
    for fs_type in ["xfs", "ext4"] {
        let parameters = [("repl".into(), "2".into())].into();
        let claim = Claim {
            name: fs_type.into(),
            size: 1 << 30,
            fs_type: fs_type.into(),
            parameters,
            node: 1,
        };
        let volume = kubelet.create_volume(&claim).await.unwrap();
        let path = kubelet.mount(1, &volume, fs_type, TIMEOUT).await.unwrap();
        let file = File::create(path.join("log")).unwrap();
        let append = |_| (&file).write_all(&[1; 4096]).and_then(|()| file.sync_data()).unwrap();
        let id = &volume.volume_id;
        row(&lab, id, &format!("append + fdatasync, {fs_type}"), || mean_latency(time, append));

        let mut postgres = Postgres::new(&lab.layout, 1, &path).unwrap();
        postgres.init().await.unwrap();
        postgres.start().unwrap();
        postgres.wait_ready(TIMEOUT).await.unwrap();
        pgbench(&postgres, &["--initialize", "--quiet"]);
        let run = || pgbench(&postgres, &["-N", "-T", &time.as_secs().to_string()]).unwrap();
        row(&lab, id, &format!("pgbench -N, 1 client, {fs_type}"), run);
        postgres.stop().unwrap();
    }
}

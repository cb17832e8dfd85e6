//! Counts the instructions per I/O through each kind of kernel device, in the caller, the kernel
//! and a daemon with one replica in memory.

use super::qemu::on_kernel;
use client::Client;
use client::api::CreateVolumeRequest;
use e2e::eventually;
use lab::daemons::{REPLICATOR, programs};
use lab::exec::run;
use std::fs::File;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::time::Instant;
use types::BufMut;

/// The virtual machine's clock counts instructions, and the machine is never idle here. The median
/// excludes timer interrupts.
fn count(mut io: impl FnMut(u64)) -> u128 {
    const BATCH: u64 = 8;
    let batch = |_| {
        let begun = Instant::now();
        (0..BATCH).for_each(&mut io);
        begun.elapsed().as_nanos() / u128::from(BATCH)
    };
    let mut counts: Vec<_> = (0..25).map(batch).collect();
    counts.sort_unstable();
    counts[counts.len() / 2]
}

async fn compare() {
    run("/run/modprobe", &["nbd", "nbds_max=1"]).unwrap();
    // A lab cannot be used: the NBD driver works only in the initial network namespace.
    run("ip", &["link", "set", "lo", "up"]).unwrap();
    File::create("/run/pool").unwrap().set_len(1 << 30).unwrap();
    let replicator = |arguments: &str| {
        let mut command = tokio::process::Command::new(programs().unwrap().join(REPLICATOR));
        command.args(arguments.split(' ')).kill_on_drop(true);
        command
            .args(["--pool=/run/pool", "--cluster=7e57c1a5-0000-4000-8000-000000000001"])
            .spawn()
            .unwrap()
    };
    assert!(replicator("pool init").wait().await.unwrap().success());
    let _daemon = replicator(
        "--node=1 --data-dir=/run/node --control-address=127.0.0.1 --data-address=127.0.0.1 --log=error",
    );
    let client = Client::new(&["unix:///run/node/control.sock".to_owned()]).unwrap();
    let request = CreateVolumeRequest {
        name: "counted".into(),
        size_bytes: 64 << 20,
        repl: 1,
        ..CreateVolumeRequest::default()
    };
    eventually("a volume", async || Ok(client.create_volume(request.clone()).await.is_ok()))
        .await
        .unwrap();
    let id = client.create_volume(request).await.unwrap().volume_id;

    let mut rows = Vec::new();
    for frontend in ["ublk", "kernel-nbd", "fuse-loop"] {
        let device = client.attach_volume(&id, frontend).await.unwrap().device;
        let file = File::options()
            .read(true)
            .write(true)
            .custom_flags(nix::libc::O_DIRECT)
            .open(device)
            .unwrap();
        let mut block = BufMut::copy_of(&[7; 4096]);
        let write = |at| file.write_all_at(block.as_slice(), at * 8192).unwrap();
        let written = count(write);
        let flushed = count(|at| {
            write(at);
            file.sync_data().unwrap();
        });
        let read = count(|at| file.read_exact_at(block.as_mut_slice(), at * 8192).unwrap());
        println!("{frontend}: 4 KiB read {read}, write {written}, write and flush {flushed}");
        rows.push([read, written, flushed]);
        drop(file);
        client.detach_volume(&id).await.unwrap();
    }
    assert!(rows[0].iter().zip(&rows[1]).all(|(ublk, nbd)| ublk < nbd), "{rows:?}");
}

#[tokio::test]
#[ignore = "only in `make prove`"]
async fn ublk_takes_fewer_instructions_than_nbd() {
    on_kernel("trixie", compare()).await;
}

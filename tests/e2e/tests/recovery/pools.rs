//! Nodes with several pools.

use super::support::{copy, create, healthy, read, status_says, write};
use client::api::{Pool, PoolMode, PoolState};
use e2e::{TestLab, differing_blocks, eventually, holdfast, lab_with, plan, restart_replicator};
use lab::disk::{self, Mode};
use lab::exec::run;
use lab::layout::DiskId;
use lab::{Lab, Plan};
use nix::sys::signal::Signal;
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command};

const POOL_BYTES: u64 = 512 << 20;

/// Runs `holdfast LINE`, and returns its output or its error.
fn cli(lab: &Lab, line: &str) -> Result<String, String> {
    holdfast(lab, &Vec::from_iter(line.split(' '))).map_err(|error| format!("{error:#}"))
}

fn refused(lab: &Lab, line: &str, words: &[&str]) {
    let error = cli(lab, line).unwrap_err();
    assert!(words.iter().all(|word| error.contains(word)), "{line}: {error}");
}

async fn pools(lab: &Lab, node: u64) -> Vec<Pool> {
    lab.local_client(node).unwrap().get_node().await.unwrap().pools
}

fn blank(lab: &Lab, name: &str) -> String {
    let path = lab.layout.dir.join(name);
    File::create(&path).unwrap().set_len(POOL_BYTES).unwrap();
    path.to_str().unwrap().to_owned()
}

/// Restarts `node` with other paths in its configuration.
async fn reconfigure(lab: &Lab, node: u64, change: impl FnOnce(&mut Vec<PathBuf>)) {
    let mut state = lab::state::State::load(&lab.layout.dir).unwrap().unwrap();
    change(state.pools.get_mut(&node).unwrap());
    lab::daemons::configure(&lab.layout, &state, node).unwrap();
    let client = lab.local_client(node).unwrap();
    let attached = client.get_node().await.unwrap().attachments;
    restart_replicator(lab, node, Signal::SIGKILL).await.unwrap();
    for volume in attached {
        let resumed = async || Ok(client.attach_volume(&volume.volume_id, "").await.is_ok());
        eventually("the device is taken over", resumed).await.unwrap();
    }
}

/// Three nodes with two disks each. The volumes "first" and "second" are on the first and on the
/// second disks of `nodes`, are attached to node 1, and hold the byte 1.
async fn two_volumes(nodes: &[u64]) -> (TestLab, [String; 2]) {
    let lab =
        lab_with(Plan { pools: 2, disks: true, pool_bytes: POOL_BYTES, ..plan(3) }).await.unwrap();
    let mut volumes = Vec::new();
    for (name, other) in [("first", 1), ("second", 0)] {
        let set = async |mode| {
            for node in 1..=3 {
                lab.client(1)
                    .unwrap()
                    .set_pool_mode(&pools(&lab, node).await[other].pool_id, mode)
                    .await
                    .unwrap();
            }
        };
        set(PoolMode::Cordoned).await;
        let volume = create(&lab, name, nodes).await;
        set(PoolMode::Active).await;
        write(&lab, 1, &volume, 1).await;
        volumes.push(volume);
    }
    (lab, volumes.try_into().unwrap())
}

/// Starts writing 56 MiB on node 1, all at once, after the part that [`write`] uses.
async fn flood(lab: &Lab, volume: &str) -> Child {
    let device = lab.client(1).unwrap().get_attachment(volume).await.unwrap().device;
    let arguments = format!(
        "if=/dev/urandom iflag=fullblock of={device} bs=56M count=1 seek=4M oflag=direct,seek_bytes status=none"
    );
    Command::new("dd").args(arguments.split(' ')).spawn().unwrap()
}

/// Checks the data through a new attachment, so that no page cache answers, and compares the replicas.
async fn holds(lab: &Lab, volume: &str, byte: u8) {
    let client = lab.client(1).unwrap();
    client.detach_volume(volume).await.unwrap();
    assert_eq!(read(lab, 1, volume).await, byte);
    let repl = client.get_volume(volume).await.unwrap().repl;
    assert_eq!(differing_blocks(lab, 1, &client, volume, repl).await.unwrap(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_is_exchanged_under_a_volume_in_use() {
    let lab = lab_with(Plan { pool_bytes: POOL_BYTES, ..plan(2) }).await.unwrap();
    let volume = create(&lab, "db", &[1, 2]).await;
    write(&lab, 1, &volume, 1).await;
    let old = pools(&lab, 1).await.remove(0).path;
    let theirs = pools(&lab, 2).await.remove(0).path;
    let [new, ext4] = ["new", "ext4"].map(|name| blank(&lab, name));
    run("mkfs.ext4", &["-q", &ext4]).unwrap();
    let device = lab.client(1).unwrap().get_attachment(&volume).await.unwrap().device;
    let backing = |node| lab.layout.pool_file(node).display().to_string();
    for (path, why) in [
        (&old, "already a pool"),
        (&backing(1), "same disk"),
        (&theirs, "in use"),
        (&backing(2), "belongs to node n2"),
        (&ext4, "ext4 filesystem"),
        (&device, "device of volume"),
    ] {
        refused(&lab, &format!("pool add n1 {path}"), &[path, why]);
    }
    run("fsck.ext4", &["-nf", &ext4]).unwrap();
    refused(&lab, &format!("pool remove n1 {old}"), &["db", "pool drain"]);

    cli(&lab, &format!("pool add n1 {new} --priority-io low")).unwrap();
    let mut writer = flood(&lab, &volume).await;
    cli(&lab, &format!("pool drain n1 {old}")).unwrap();
    assert!(cli(&lab, &format!("pool remove n1 {old}")).unwrap().contains("header was erased"));
    assert!(writer.wait().unwrap().success());
    write(&lab, 1, &volume, 2).await;
    let listed = cli(&lab, "pool list n1").unwrap();
    assert!(listed.contains(&new) && listed.contains("low") && !listed.contains(&old), "{listed}");
    let events = cli(&lab, "events").unwrap();
    assert_eq!(events.matches(&format!("{old} was removed")).count(), 1, "{events}");

    // Only the node's record names the new pool.
    reconfigure(&lab, 1, |paths| paths[0] = "none".into()).await;
    write(&lab, 1, &volume, 3).await;
    healthy(&lab).await;
    holds(&lab, &volume, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn pools_grow_with_their_device_or_file() {
    let lab = lab_with(Plan { pool_bytes: POOL_BYTES, ..plan(1) }).await.unwrap();
    let volume = create(&lab, "db", &[1]).await;
    write(&lab, 1, &volume, 1).await;
    let file = blank(&lab, "file");
    cli(&lab, &format!("pool add n1 {file}")).unwrap();
    for path in [lab.layout.pool_file(1), file.into()] {
        File::options().write(true).open(path).unwrap().set_len(2 * POOL_BYTES).unwrap();
    }
    run("losetup", &["--set-capacity", &pools(&lab, 1).await[0].path]).unwrap();
    let client = lab.client(1).unwrap();
    let grown = async || {
        Ok(client.get_cluster().await?.nodes[0].pools.iter().all(|pool| pool.bytes > POOL_BYTES))
    };
    eventually("both pools have grown", grown).await.unwrap();
    reconfigure(&lab, 1, |_| ()).await;
    assert_eq!(pools(&lab, 1).await.iter().filter(|pool| pool.bytes > POOL_BYTES).count(), 2);
    holds(&lab, &volume, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_dies_alone() {
    let (lab, [first, second]) = two_volumes(&[1, 2, 3]).await;
    let client = lab.client(1).unwrap();
    let before = client.get_volume(&second).await.unwrap().replicas;
    let dead = pools(&lab, 1).await.remove(0).path;
    disk::cut_power(&lab.layout, 1, 7).unwrap();
    for volume in [&first, &second] {
        write(&lab, 1, volume, 2).await;
    }
    status_says(&lab, &format!("the disk of n1:{dead} is failing")).await;
    // Only the node's other disk can take the third replica.
    cli(&lab, &format!("pool drain n1 {dead}")).unwrap();
    cli(&lab, &format!("pool remove n1 {dead}")).unwrap();
    healthy(&lab).await;
    assert_eq!(client.get_volume(&second).await.unwrap().replicas, before);
    for volume in [&first, &second] {
        holds(&lab, volume, 2).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn a_hung_disk_delays_no_volume_of_another() {
    // A volume waits for its only replica, and its requests use up all the credit for that pool.
    let (lab, [first, second]) = two_volumes(&[2]).await;
    disk::set_mode(&lab.layout, 2, Mode::Hangs).unwrap();
    let mut stuck = flood(&lab, &first).await;
    let client = lab.client(1).unwrap();
    let waits = async || {
        Ok(client
            .get_statistics()
            .await?
            .volumes
            .iter()
            .flat_map(|volume| &volume.io)
            .any(|io| io.oldest_seconds > 0.5))
    };
    eventually("the first volume waits", waits).await.unwrap();
    assert!(flood(&lab, &second).await.wait().unwrap().success());
    cli(&lab, "volume expand second --size 128Mi").unwrap();
    assert!(stuck.try_wait().unwrap().is_none());

    lab.set_disk(2, Mode::Healthy).unwrap();
    assert!(stuck.wait().unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn all_disks_lose_power_and_then_all_raft_logs_are_lost() {
    let (lab, volumes) = two_volumes(&[1, 2]).await;
    let added = blank(&lab, "added");
    cli(&lab, &format!("pool add n3 {added} --priority-io low")).unwrap();
    cli(&lab, "volume create low --size 64Mi --repl 1 --priority-io low").unwrap();
    let low = lab.client(1).unwrap().find_volume("low").await.unwrap().volume_id;
    let volumes = [&volumes[0], &volumes[1], &low];
    for (byte, logs_lost) in [(2, false), (3, true)] {
        for volume in volumes {
            write(&lab, 1, volume, byte).await;
            assert!(flood(&lab, volume).await.wait().unwrap().success());
        }
        for node in 1..=3 {
            lab.cut_power(node, node + u64::from(byte)).unwrap();
        }
        for node in 1..=3 {
            if logs_lost {
                fs::remove_dir_all(lab.layout.data_dir(node).join("meta")).unwrap();
            }
            lab.set_disk(node, Mode::Healthy).unwrap();
            lab.start(node).unwrap();
        }
        if logs_lost {
            for node in 1..=3 {
                pools(&lab, node).await;
            }
            cli(&lab, "cluster recover --yes").unwrap();
        }
        lab.wait_ready(1..=3).await.unwrap();
        for volume in volumes {
            holds(&lab, volume, byte).await;
        }
        healthy(&lab).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn disks_change_names_are_cloned_and_are_replaced() {
    let (lab, volumes) = two_volumes(&[1, 2]).await;
    reconfigure(&lab, 1, |paths| paths.reverse()).await;
    for volume in &volumes {
        write(&lab, 1, volume, 2).await;
    }
    healthy(&lab).await;

    let [clone, new] = ["clone", "new"].map(|name| blank(&lab, name));
    copy(&lab.layout.pool_file(DiskId { node: 2, number: 2 }), clone.as_ref());
    reconfigure(&lab, 2, |paths| paths.insert(0, clone.clone().into())).await;
    status_says(&lab, &format!("{clone} is the same disk as")).await;
    let states = pools(&lab, 2).await.iter().map(Pool::state).collect::<Vec<_>>();
    assert_eq!(states, [PoolState::Foreign, PoolState::InService, PoolState::InService]);

    reconfigure(&lab, 2, |paths| paths[1] = new.clone().into()).await;
    status_says(&lab, &format!("the disk of n2:{new} is blank")).await;
    refused(&lab, &format!("pool add n2 {new}"), &["replace-disk"]);
    assert!(cli(&lab, "node replace-disk n2 --yes").unwrap().contains("other replicas: second\n"));
    healthy(&lab).await;
    for volume in &volumes {
        holds(&lab, volume, 2).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn second_pools_are_salvaged_and_their_orphans_adopted() {
    let (lab, [_, volume]) = two_volumes(&[2, 3]).await;
    let set = |node, mode| disk::set_mode(&lab.layout, DiskId { node, number: 2 }, mode).unwrap();
    set(2, Mode::Errors);
    write(&lab, 1, &volume, 2).await;
    lab.client(1).unwrap().detach_volume(&volume).await.unwrap();
    set(3, Mode::Errors);
    set(2, Mode::Healthy);
    status_says(&lab, "holdfast volume salvage").await;
    cli(&lab, "volume salvage second --yes").unwrap();
    set(3, Mode::Healthy);
    status_says(&lab, "holdfast orphan list").await;
    cli(&lab, "orphan adopt second --name newer --yes").unwrap();
    let newer = lab.client(1).unwrap().find_volume("newer").await.unwrap().volume_id;
    holds(&lab, &volume, 1).await;
    holds(&lab, &newer, 2).await;
}

/// Gives `devices` the names sda, sdb and so on in the lab's directory, and returns these paths.
fn name_in_order(lab: &Lab, devices: &[&str]) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for (device, letter) in devices.iter().zip('a'..) {
        let path = lab.layout.dir.join(format!("sd{letter}"));
        run("ln", &["-sf", device, path.to_str().unwrap()]).unwrap();
        paths.push(path);
    }
    paths
}

#[tokio::test(flavor = "multi_thread")]
async fn last_disk_is_found_after_the_names_have_shifted() {
    let (lab, [_, second]) = two_volumes(&[2]).await;
    let disks = Vec::from_iter(pools(&lab, 2).await.into_iter().map(|pool| pool.path));
    let names = name_in_order(&lab, &[&disks[0], &disks[1]]);
    reconfigure(&lab, 2, |paths| *paths = names).await;
    healthy(&lab).await;
    lab.client(1).unwrap().detach_volume(&second).await.unwrap();

    let stick = blank(&lab, "stick");
    run("mkfs.ext4", &["-q", &stick]).unwrap();
    let shifted = name_in_order(&lab, &[&stick, &disks[0], &disks[1]]);
    reconfigure(&lab, 2, |paths| *paths = shifted[..2].to_vec()).await;
    let step = format!("pool add n2 {}", shifted[2].display());
    let status = status_says(&lab, &step).await;
    let first_step = status.lines().find(|line| line.contains("next:")).unwrap();
    assert!(first_step.contains(&step), "{status}");

    cli(&lab, &step).unwrap();
    reconfigure(&lab, 2, |paths| *paths = shifted[1..].to_vec()).await;
    healthy(&lab).await;
    assert_eq!(read(&lab, 1, &second).await, 1);
}

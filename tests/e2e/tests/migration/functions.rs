//! Migrations without faults, alone and beside the other functions of a volume.

use super::ledger::Ledger;
use super::support::{Disk, Step, assert_locked_out, claim, cluster};
use e2e::{TIMEOUT, eventually};
use lab::exec::run_async;
use lab::layout::{DATA_PORT, Layout};
use lab::net::{Cut, Link};
use lab::{Lab, daemons, kubelet};
use std::fs::{self, File, OpenOptions};
use std::io::{Seek as _, SeekFrom};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use tokio::process::Command;
use tonic::Code;

const MIB: u64 = 1 << 20;

fn filler(at_mib: u64) -> Vec<u8> {
    at_mib.to_le_bytes().repeat(MIB as usize / 8)
}

/// Writes `mib` MiB behind the ledger, so that a backup or a resync has work to do.
fn fill(device: &Path, mib: u64) {
    let file = OpenOptions::new().write(true).open(device).unwrap();
    for at_mib in 1..=mib {
        file.write_all_at(&filler(at_mib), at_mib * MIB).unwrap();
    }
    file.sync_all().unwrap();
}

fn assert_filled(device: &Path, mib: u64) {
    let file = File::open(device).unwrap();
    let mut found = vec![0; MIB as usize];
    for at_mib in 1..=mib {
        file.read_exact_at(&mut found, at_mib * MIB).unwrap();
        assert!(found == filler(at_mib), "wrong data at {at_mib} MiB");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn guest_migrates_and_returns_with_one_writer_at_a_time() {
    let Some(lab) = cluster().await else { return };
    let disk = Disk::create(&lab, &claim("machine", &[])).await;
    let mut guest = disk.boot().await;

    let aborted = disk.migrate_until(&guest, Step::Stopped).await;
    assert_eq!(Ledger::read(&aborted.device).unwrap(), Ledger::read(&guest.device).unwrap());
    let third = disk.kubelet.stage_once(3, &disk.volume, "").await.unwrap_err();
    assert_eq!(kubelet::code(&third), Some(Code::FailedPrecondition), "{third:#}");
    guest.cancel_and_resume().await;
    disk.delete_pod(&aborted).await;
    guest.verifies_ledger().await;

    disk.migrate(&mut guest).await;

    let returned = disk.migrate_until(&guest, Step::Switched).await;
    assert_locked_out(&guest, &returned).await;
    disk.delete_pod(&guest).await;
    disk.finish(&returned).await;
}

async fn migrate_twenty_times(parameters: &[(&str, &str)]) {
    let Some(lab) = cluster().await else { return };
    let disk = Disk::create(&lab, &claim("machine", parameters)).await;
    let mut guest = disk.boot().await;
    let mut pauses = Vec::new();
    for _ in 0..20 {
        pauses.push(disk.migrate(&mut guest).await);
    }
    pauses.sort();
    let median = pauses[pauses.len() / 2];
    let longest = pauses.last().unwrap();
    println!("pause at the switch-over: median {median:.0?}, longest {longest:.0?}");
    disk.finish(&guest).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn twenty_migrations_lose_no_write() {
    migrate_twenty_times(&[]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn twenty_migrations_of_an_encrypted_volume_lose_no_write() {
    migrate_twenty_times(&[("encrypted", "true")]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn snapshots_around_the_switch_have_all_flushed_writes() {
    let Some(lab) = cluster().await else { return };
    let disk = Disk::create(&lab, &claim("machine", &[])).await;
    let mut guest = disk.boot().await;
    for round in 0..4 {
        let target = disk.migrate_until(&guest, Step::Transferred).await;
        let take = async |moment: &str| {
            let name = format!("{moment}-{round}");
            let flushed = guest.flushed().max(target.flushed());
            let id = disk.kubelet.snapshot(&disk.volume.volume_id, &name, TIMEOUT).await.unwrap();
            (name, id, flushed)
        };
        let before = take("before").await;
        let (during, ()) = tokio::join!(take("during"), target.resume());
        target.verifies_ledger().await;
        let after = take("after").await;
        disk.delete_pod(&guest).await;
        guest = target;

        for (name, id, flushed) in [before, during, after] {
            let restored = disk.kubelet.restore(&claim(&name, &[]), &id, TIMEOUT).await.unwrap();
            let device = disk.kubelet.mount(3, &restored, "", TIMEOUT).await.unwrap();
            Ledger::read(&device).unwrap().assert_contains(flushed);
            disk.kubelet.unmount(3, &restored, TIMEOUT).await.unwrap();
        }
    }
    disk.finish(&guest).await;
}

/// `holdfast backup ARGUMENTS`, with the target and the key in the lab's directory.
fn backup_command(lab: &Lab, arguments: &str) -> Command {
    let mut command = Command::new("nsenter");
    command
        .arg(format!("--net={}", Layout::namespace_path(&lab.layout.hub()).display()))
        .arg(lab.programs.join(daemons::HOLDFAST))
        .arg("backup")
        .args(arguments.split(' '))
        .current_dir(&lab.layout.dir)
        .envs(lab.variables())
        .env("HOLDFAST_BACKUP_TARGET", "target")
        .env("HOLDFAST_BACKUP_KEY_FILE", "backup.key");
    command
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn backup_during_migrations_restores() {
    const FILLED_MIB: u64 = 16;
    let Some(lab) = cluster().await else { return };
    let disk = Disk::create(&lab, &claim("machine", &[])).await;
    let mut guest = disk.boot().await;
    fill(&guest.device, FILLED_MIB);
    fs::write(lab.layout.dir.join("backup.key"), "the key\n").unwrap();

    let flushed = guest.flushed();
    let create = backup_command(&lab, "create machine --bandwidth-limit 1Mi");
    let backup = tokio::spawn(run_async(create));
    let has_ended = async || {
        disk.migrate(&mut guest).await;
        Ok(backup.is_finished())
    };
    eventually("the backup ends", has_ended).await.unwrap();
    backup.await.unwrap().unwrap();
    disk.finish(&guest).await;

    run_async(backup_command(&lab, "restore machine --name restored")).await.unwrap();
    let restored = lab.client(3).unwrap().find_volume("restored").await.unwrap();
    let node = lab.local_client(3).unwrap();
    let attachment = node.attach_volume(&restored.volume_id, "").await.unwrap();
    let device = Path::new(&attachment.device);
    Ledger::read(device).unwrap().assert_contains(flushed);
    assert_filled(device, FILLED_MIB);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn resync_continues_across_migrations() {
    const FILLED_MIB: u64 = 60;
    let Some(lab) = cluster().await else { return };
    let disk = Disk::create(&lab, &claim("machine", &[("repl", "3")])).await;
    let mut guest = disk.boot().await;
    lab.cut(3).unwrap();
    fill(&guest.device, FILLED_MIB);
    lab.set_link(3, Link { mbit: Some(5), ..Link::default() }).unwrap();
    lab.heal(3).unwrap();

    for _ in 0..2 {
        let engine = lab.local_client(guest.node).unwrap();
        let is_copying = async || {
            let replicas = engine.get_attachment(&disk.volume.volume_id).await?.replicas;
            Ok(replicas.iter().any(|replica| replica.node == 3 && replica.resync_copied_bytes > 0))
        };
        eventually("the resync copies data", is_copying).await.unwrap();
        disk.migrate(&mut guest).await;
    }
    lab.set_link(3, Link::default()).unwrap();
    assert_filled(&guest.device, FILLED_MIB);
    disk.finish(&guest).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn target_is_refused_while_it_cannot_reach_a_replica() {
    let Some(lab) = cluster().await else { return };
    let disk = Disk::create(&lab, &claim("machine", &[])).await;
    disk.kubelet.stage(1, &disk.volume, "", TIMEOUT).await.unwrap();
    let target = lab.local_client(3).unwrap();
    lab.cut_some(3, Cut::Port(DATA_PORT)).unwrap();
    let knows = async || Ok(target.get_node().await?.broken_paths.len() == 2);
    eventually("n3 knows that its paths are broken", knows).await.unwrap();

    let refused = disk.kubelet.stage_once(3, &disk.volume, "").await.unwrap_err();
    assert!(format!("{refused:#}").contains("cannot reach the data port"), "{refused:#}");
    assert_eq!(disk.state().await.migration, None);

    lab.heal(3).unwrap();
    let staged = async || Ok(disk.kubelet.stage_once(3, &disk.volume, "").await.is_ok());
    eventually("n3 is accepted", staged).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn expansion_during_a_migration_reaches_both_devices() {
    let Some(lab) = cluster().await else { return };
    let disk = Disk::create(&lab, &claim("machine", &[])).await;
    let id = &disk.volume.volume_id;
    for node in [1, 2] {
        disk.kubelet.stage(node, &disk.volume, "", TIMEOUT).await.unwrap();
    }
    e2e::holdfast(&lab, &["volume", "expand", id, "--size", "2GiB"]).unwrap();
    for node in [1, 2] {
        let device = lab.local_client(node).unwrap().get_attachment(id).await.unwrap().device;
        let size = File::open(device).unwrap().seek(SeekFrom::End(0)).unwrap();
        assert_eq!(size, 2048 * MIB, "node {node}");
    }
}

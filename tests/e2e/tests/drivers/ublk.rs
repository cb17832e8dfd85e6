//! The life of ublk devices under the real daemons, in a lab of two nodes. One boot for all of it: that is what costs.

use crate::qemu::on_kernel;
use client::Client;
use client::api::Attachment;
use e2e::{PATIENCE, Stamper, compared, eventually};
use hostio::ublk::{Owner, Spec, UblkDevice, find};
use lab::daemons::{DEVICE_HOLDER, REPLICATOR, config_file};
use lab::kubelet::{Claim, Kubelet};
use lab::{Lab, Plan};
use nix::sys::signal::Signal::{self, SIGCONT, SIGKILL, SIGSTOP, SIGTERM};
use proto::csi::Volume;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::PathBuf;
use tokio::task::{JoinHandle, spawn_blocking};
use tonic::Code;
use types::{BufMut, NodeId};

const SIZE: u64 = 64 << 20;

fn sh(script: &str) -> String {
    lab::exec::run("sh", &["-euc", script]).unwrap()
}

/// Node 1 of the lab, and a volume with a copy on each node.
struct Bed {
    lab: Lab,
    client: Client,
    kubelet: Kubelet,
    volume: Volume,
}

impl Drop for Bed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            e2e::tell_last_lines(&self.lab);
        }
    }
}

impl Bed {
    async fn new() -> Self {
        let plan = Plan { pool_bytes: 1 << 30, ..Plan::new("/run/lab".into(), 2) };
        let lab = Lab::up(&plan).await.unwrap();
        let config = config_file(&lab.layout, 1);
        let rest = fs::read_to_string(&config).unwrap();
        fs::write(config, format!("frontend = \"ublk\"\ndevice_grace_seconds = 3\n{rest}"))
            .unwrap();
        let kubelet = Kubelet::new(&lab.layout, lab.controller_node);
        let claim = Claim {
            name: "one".into(),
            size: SIZE,
            fs_type: "ext4".into(),
            parameters: [].into(),
            node: 1,
        };
        let volume = kubelet.create_volume(&claim).await.unwrap();
        let bed = Self { client: lab.local_client(1).unwrap(), lab, kubelet, volume };
        bed.end(SIGTERM);
        bed.start().await;
        bed
    }

    fn id(&self) -> &str {
        &self.volume.volume_id
    }

    fn end(&self, signal: Signal) {
        self.lab.signal(1, REPLICATOR, signal, Some(PATIENCE)).unwrap();
    }

    /// Leaves the devices to nobody.
    fn kill_with_holder(&self) {
        self.end(SIGKILL);
        for holder in self.lab.processes(1, DEVICE_HOLDER).unwrap() {
            holder.signal(SIGKILL).unwrap();
        }
    }

    async fn start(&self) {
        self.lab.start(1).unwrap();
        self.lab.wait_ready([1]).await.unwrap();
    }

    async fn attach(&self) -> String {
        eventually("attached", async || Ok(self.client.attach_volume(self.id(), "").await.is_ok()))
            .await
            .unwrap();
        let attachment = self.attachment().await;
        assert_eq!(attachment.frontend, "ublk");
        attachment.device
    }

    async fn attachment(&self) -> Attachment {
        self.client.get_attachment(self.id()).await.unwrap()
    }

    async fn detach(&self) {
        self.client.detach_volume(self.id()).await.unwrap();
        assert!(self.devices(1).is_empty());
    }

    async fn mount(&self) -> PathBuf {
        self.kubelet.mount(1, &self.volume, "ext4", PATIENCE).await.unwrap()
    }

    async fn unmount(&self) {
        self.kubelet.take_down(1, &self.volume, PATIENCE).await.unwrap();
        assert!(self.devices(1).is_empty());
        assert!(!fs::read_to_string("/proc/mounts").unwrap().contains("ublkb"));
    }

    fn owner(&self, node: u64) -> Owner {
        Owner::of(self.lab.cluster.parse().unwrap(), NodeId(node))
    }

    fn devices(&self, node: u64) -> Vec<UblkDevice> {
        find(self.owner(node)).unwrap()
    }
}

/// Begins to write the last block of the first [`SIZE`] bytes; whether that succeeded.
fn write(device: &str) -> JoinHandle<bool> {
    let file = File::options().write(true).custom_flags(nix::libc::O_DIRECT).open(device).unwrap();
    spawn_blocking(move || file.write_all_at(BufMut::zeroed(4096).as_slice(), SIZE - 4096).is_ok())
}

/// As [`write`], while no daemon is there.
async fn waiting_write(device: &str) -> JoinHandle<bool> {
    let write = write(device);
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    assert!(!write.is_finished(), "it did not wait");
    write
}

async fn assert_fails(write: JoinHandle<bool>) {
    assert!(!tokio::time::timeout(PATIENCE, write).await.unwrap().unwrap());
}

async fn every_kind_of_request_is_served(bed: &Bed) {
    let device = bed.attach().await;
    let promises =
        "cd /sys/block/ublkb*/queue; cat logical_block_size physical_block_size write_cache fua";
    assert_eq!(sh(promises), "512\n4096\nwrite back\n1\n");
    // The same is done to a file, also to parts of blocks.
    sh(&format!(
        "head -c 1M /bin/bash >data; truncate -s 2M model
         for to in model {device}; do
           dd if=data of=$to bs=1M seek=512 oflag=direct,dsync,seek_bytes conv=notrunc
           fallocate --punch-hole -o 1536 -l 16K $to
         done
         blkdiscard -f -o 64K -l 64K {device};     fallocate --punch-hole -o 64K -l 64K model
         blkdiscard -fz -o 257K -l 9K {device};    fallocate --punch-hole -o 257K -l 9K model
         dd if={device} bs=2M count=1 iflag=direct | cmp - model"
    ));
    let flushes = bed.attachment().await.flushes;
    File::open(&device).unwrap().sync_data().unwrap();
    assert!(bed.attachment().await.flushes > flushes);
    sh(&format!("blockdev --setro {device}"));
    assert_fails(write(&device)).await;
    bed.detach().await;
    assert!(write(&bed.attach().await).await.unwrap(), "read-only ends with the device");
}

/// R14.
async fn writers_notice_no_restart(bed: &Bed) {
    let device = PathBuf::from(bed.attach().await);
    let writers = [0, 1, 2, 3].map(|sector| Stamper::in_sector(sector, &device, 32).unwrap());
    let go_on = async || {
        let before = writers.each_ref().map(Stamper::writes);
        let all = || writers.iter().zip(before).all(|(one, before)| one.writes() > before + 8);
        eventually("all write", async || Ok(all())).await.unwrap();
    };
    for signal in [SIGKILL, SIGTERM] {
        go_on().await;
        bed.end(signal);
        bed.lab.start(1).unwrap();
    }
    go_on().await;
    for stamped in writers.map(|writer| writer.stop().unwrap()) {
        assert_eq!(stamped.error, None);
        stamped.check(&device).unwrap();
    }
    assert_eq!(compared(&bed.lab, 1, &bed.client, bed.id(), 2).await.unwrap(), 0);
}

/// R25.
async fn it_grows_at_once_or_with_the_next_attach(bed: &Bed) {
    bed.lab.client(1).unwrap().expand_volume(bed.id(), 2 * SIZE).await.unwrap();
    if hostio::process::kernel_version() < (6, 16) {
        let refused = bed.client.resize_device(bed.id()).await.unwrap_err();
        assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
        bed.detach().await;
    }
    let device = bed.attach().await;
    assert_eq!(bed.client.resize_device(bed.id()).await.unwrap(), 2 * SIZE);
    sh(&format!("dd if=data of={device} bs=4K count=1 seek={} oflag=direct", 2 * SIZE / 4096 - 1));
    // Blank again, for a filesystem.
    sh(&format!("blkdiscard -f {device}"));
    bed.detach().await;
}

async fn a_pod_has_its_files_again_after_its_device_was_deleted_by_hand(bed: &Bed) {
    let ledger = bed.mount().await.join("ledger");
    fs::write(&ledger, "row 1").unwrap();
    File::open(&ledger).unwrap().sync_all().unwrap();
    assert!(bed.client.detach_volume(bed.id()).await.is_err(), "it is mounted");
    bed.devices(1)[0].delete().unwrap();
    assert!(bed.attachment().await.failed);
    bed.unmount().await;
    assert_eq!(fs::read(bed.mount().await.join("ledger")).unwrap(), b"row 1");
    bed.unmount().await;
}

/// R4.
async fn a_device_that_gave_errors_is_not_served_again(bed: &Bed) {
    let device = bed.attach().await;
    // Neither the other copy nor a majority can be reached.
    bed.lab.signal(2, REPLICATOR, SIGSTOP, None).unwrap();
    assert_fails(write(&device)).await;
    assert!(bed.attachment().await.failed);
    // This changes the note of a device that works.
    bed.client.lift_limits(bed.id(), true).await.unwrap();
    bed.end(SIGKILL);
    let waiting = waiting_write(&device).await;
    bed.lab.signal(2, REPLICATOR, SIGCONT, None).unwrap();
    bed.start().await;
    assert_fails(waiting).await;
}

async fn nobody_waits_for_ever(bed: &Bed) {
    let label = bed.owner(2).label(1);
    UblkDevice::add(&Spec { size: SIZE, depth: 1, longest_request: 4096, label }).unwrap();

    // The holder ends it,
    let device = bed.attach().await;
    bed.end(SIGKILL);
    assert_fails(waiting_write(&device).await).await;
    bed.start().await;

    // or the next daemon,
    let device = bed.attach().await;
    bed.kill_with_holder();
    let waiting = waiting_write(&device).await;
    bed.start().await;
    assert_fails(waiting).await;

    // or the removal of Holdfast.
    let device = bed.attach().await;
    bed.kill_with_holder();
    let waiting = waiting_write(&device).await;
    let (programs, node) = (bed.lab.programs.display(), bed.lab.layout.node_dir(1));
    sh(&format!("{programs}/holdfast-leave --kubelet /run/kubelet --directory {}", node.display()));
    assert_fails(waiting).await;
    assert_eq!((bed.devices(1).len(), bed.devices(2).len()), (0, 1), "another node's stays");

    bed.lab.down().unwrap();
    assert!(bed.devices(2).is_empty());
}

/// Only these kernels have the module: here whole daemons use it.
fn the_kernel_encrypts_if_it_can_change_keys(bed: &Bed) {
    let wanted = hostio::process::kernel_version() >= (6, 14);
    for namespace in [1, 2].map(|node| bed.lab.layout.namespace(node)) {
        let said = sh(&format!("nsenter --net=/run/netns/{namespace} cat /proc/net/tls_stat"));
        let counted = |name| {
            let mut lines = said.lines().filter(|line| line.contains(name));
            lines.any(|line| line.split_whitespace().last() != Some("0"))
        };
        assert_eq!(
            ["TlsCurrTxSw", "TlsCurrRxSw", "Error"].map(counted),
            [wanted, wanted, false],
            "{said}"
        );
    }
}

async fn life() {
    let bed = Bed::new().await;
    every_kind_of_request_is_served(&bed).await;
    writers_notice_no_restart(&bed).await;
    the_kernel_encrypts_if_it_can_change_keys(&bed);
    it_grows_at_once_or_with_the_next_attach(&bed).await;
    a_pod_has_its_files_again_after_its_device_was_deleted_by_hand(&bed).await;
    a_device_that_gave_errors_is_not_served_again(&bed).await;
    nobody_waits_for_ever(&bed).await;
    sh("! dmesg | grep -E 'WARNING: CPU|BUG:|Call Trace' >&2");
}

#[tokio::test]
async fn devices_live_and_end_on_the_kernel_of_debian_13() {
    on_kernel("trixie", life()).await;
}

#[tokio::test]
async fn devices_live_and_end_on_the_newest_kernel() {
    on_kernel("trixie-backports", life()).await;
}

//! The lifecycle of ublk devices in a lab of two nodes. All cases share one boot, because booting
//! takes most of the time.

use super::qemu::on_kernel;
use client::Client;
use client::api::Attachment;
use e2e::{Stamper, TIMEOUT, differing_blocks, eventually};
use hostio::ublk::{Owner, Spec, UblkDevice, find};
use lab::daemons::{FD_STORE, REPLICATOR, config_file};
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

/// Node 1 of the lab, and a volume with a replica on each node.
struct Fixture {
    lab: Lab,
    client: Client,
    kubelet: Kubelet,
    volume: Volume,
}

impl Drop for Fixture {
    fn drop(&mut self) {
        if std::thread::panicking() {
            e2e::print_log_tails(&self.lab);
            // A write that still waits would keep the test from ending.
            self.lab.down().ok();
        }
    }
}

impl Fixture {
    async fn new() -> Self {
        let plan = Plan { pool_bytes: 1 << 30, ..Plan::new("/run/lab".into(), 2) };
        let lab = Lab::up(&plan).await.unwrap();
        let config = config_file(&lab.layout, 1);
        let rest = fs::read_to_string(&config).unwrap();
        let settings = "frontend = \"ublk\"\ndevice_grace_seconds = 3";
        fs::write(config, format!("{settings}\n{rest}")).unwrap();
        let kubelet = Kubelet::new(&lab.layout, lab.controller_node);
        let claim = Claim {
            name: "one".into(),
            size: SIZE,
            fs_type: "ext4".into(),
            parameters: [].into(),
            node: 1,
        };
        let volume = kubelet.create_volume(&claim).await.unwrap();
        let fixture = Self { client: lab.local_client(1).unwrap(), lab, kubelet, volume };
        fixture.end(SIGTERM);
        fixture.start().await;
        fixture
    }

    fn id(&self) -> &str {
        &self.volume.volume_id
    }

    fn end(&self, signal: Signal) {
        self.lab.signal(1, REPLICATOR, signal, Some(TIMEOUT)).unwrap();
    }

    /// Kills the replicator and the fd store, so that no process owns the devices.
    fn kill_with_fd_store(&self) {
        self.end(SIGKILL);
        for fd_store in self.lab.processes(1, FD_STORE).unwrap() {
            fd_store.signal(SIGKILL).unwrap();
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
        self.kubelet.mount(1, &self.volume, "ext4", TIMEOUT).await.unwrap()
    }

    async fn unmount(&self) {
        self.kubelet.unmount(1, &self.volume, TIMEOUT).await.unwrap();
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

/// Starts a write to the last block of the first [`SIZE`] bytes. The task returns whether it
/// succeeded.
fn write(device: &str) -> JoinHandle<bool> {
    let file = File::options().write(true).custom_flags(nix::libc::O_DIRECT).open(device).unwrap();
    spawn_blocking(move || file.write_all_at(BufMut::zeroed(4096).as_slice(), SIZE - 4096).is_ok())
}

/// Like [`write`] while no daemon runs: asserts that the write blocks.
async fn waiting_write(device: &str) -> JoinHandle<bool> {
    let write = write(device);
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    assert!(!write.is_finished(), "it did not wait");
    write
}

async fn assert_fails(write: JoinHandle<bool>) {
    assert!(!tokio::time::timeout(TIMEOUT, write).await.unwrap().unwrap());
}

async fn every_kind_of_request_is_served(fixture: &Fixture) {
    let device = fixture.attach().await;
    let properties =
        "cd /sys/block/ublkb*/queue; cat logical_block_size physical_block_size write_cache fua";
    assert_eq!(sh(properties), "512\n4096\nwrite back\n1\n");
    // Apply the same operations to the device and to a model file, including partial blocks.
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
    let flushes = fixture.attachment().await.flushes;
    File::open(&device).unwrap().sync_data().unwrap();
    assert!(fixture.attachment().await.flushes > flushes);
    sh(&format!("blockdev --setro {device}"));
    assert_fails(write(&device)).await;
    fixture.detach().await;
    assert!(write(&fixture.attach().await).await.unwrap(), "read-only ends with the device");
}

/// R14.
async fn writers_notice_no_restart(fixture: &Fixture) {
    let device = PathBuf::from(fixture.attach().await);
    let writers = [0, 1, 2, 3].map(|sector| Stamper::in_sector(sector, &device, 32).unwrap());
    let go_on = async || {
        let before = writers.each_ref().map(Stamper::writes);
        let all = || writers.iter().zip(before).all(|(one, before)| one.writes() > before + 8);
        eventually("all write", async || Ok(all())).await.unwrap();
    };
    for signal in [SIGKILL, SIGTERM] {
        go_on().await;
        fixture.end(signal);
        fixture.lab.start(1).unwrap();
    }
    go_on().await;
    for stamped in writers.map(|writer| writer.stop().unwrap()) {
        assert_eq!(stamped.error, None);
        stamped.check(&device).unwrap();
    }
    assert_eq!(
        differing_blocks(&fixture.lab, 1, &fixture.client, fixture.id(), 2).await.unwrap(),
        0
    );
}

/// R25.
async fn device_expands_online_or_at_next_attach(fixture: &Fixture) {
    fixture.lab.client(1).unwrap().expand_volume(fixture.id(), 2 * SIZE).await.unwrap();
    if hostio::process::kernel_version() < (6, 16) {
        let refused = fixture.client.resize_device(fixture.id()).await.unwrap_err();
        assert_eq!(refused.code(), Code::FailedPrecondition, "{refused}");
        fixture.detach().await;
    }
    let device = fixture.attach().await;
    assert_eq!(fixture.client.resize_device(fixture.id()).await.unwrap(), 2 * SIZE);
    sh(&format!("dd if=data of={device} bs=4K count=1 seek={} oflag=direct", 2 * SIZE / 4096 - 1));
    // Blank again, for a filesystem.
    sh(&format!("blkdiscard -f {device}"));
    fixture.detach().await;
}

async fn a_pod_has_its_files_again_after_its_device_was_deleted_by_hand(fixture: &Fixture) {
    let ledger = fixture.mount().await.join("ledger");
    fs::write(&ledger, "row 1").unwrap();
    File::open(&ledger).unwrap().sync_all().unwrap();
    assert!(fixture.client.detach_volume(fixture.id()).await.is_err(), "it is mounted");
    fixture.devices(1)[0].delete().unwrap();
    assert!(fixture.attachment().await.failed);
    fixture.unmount().await;
    assert_eq!(fs::read(fixture.mount().await.join("ledger")).unwrap(), b"row 1");
    fixture.unmount().await;
}

/// R4.
async fn a_device_that_gave_errors_is_not_served_again(fixture: &mut Fixture) {
    // Node 1 is the only voter, so it would continue alone if it had a replica.
    let parameters = [("repl", "1"), ("io_timeout_seconds", "10")];
    let claim = Claim {
        name: "remote".into(),
        size: SIZE,
        fs_type: "ext4".into(),
        parameters: parameters.map(|(name, value)| (name.into(), value.into())).into(),
        node: 2,
    };
    let remote = fixture.kubelet.create_volume(&claim).await.unwrap();
    let replicated = std::mem::replace(&mut fixture.volume, remote);
    let device = fixture.attach().await;
    fixture.lab.signal(2, REPLICATOR, SIGSTOP, None).unwrap();
    assert_fails(write(&device)).await;
    assert!(fixture.attachment().await.failed);
    // On a working device, this call would rewrite the record that the next daemon resumes from.
    fixture.client.lift_limits(fixture.id(), true).await.unwrap();
    fixture.end(SIGKILL);
    let waiting = waiting_write(&device).await;
    fixture.lab.signal(2, REPLICATOR, SIGCONT, None).unwrap();
    fixture.start().await;
    assert_fails(waiting).await;
    fixture.volume = replicated;
}

async fn orphaned_io_eventually_fails(fixture: &Fixture) {
    let label = fixture.owner(2).label(1);
    UblkDevice::add(&Spec { size: SIZE, depth: 1, longest_request: 4096, label }).unwrap();

    // The waiting I/O is failed by the fd store,
    let device = fixture.attach().await;
    fixture.end(SIGKILL);
    assert_fails(waiting_write(&device).await).await;
    fixture.start().await;

    // or by the next daemon,
    let device = fixture.attach().await;
    fixture.kill_with_fd_store();
    let waiting = waiting_write(&device).await;
    fixture.start().await;
    assert_fails(waiting).await;

    // or by uninstalling Holdfast.
    let device = fixture.attach().await;
    fixture.kill_with_fd_store();
    let waiting = waiting_write(&device).await;
    let programs = fixture.lab.programs.display();
    let node = fixture.lab.layout.node_dir(1);
    sh(&format!("{programs}/holdfast-leave --kubelet /run/kubelet --directory {}", node.display()));
    assert_fails(waiting).await;
    assert_eq!(
        (fixture.devices(1).len(), fixture.devices(2).len()),
        (0, 1),
        "another node's device stays"
    );

    fixture.lab.down().unwrap();
    assert!(fixture.devices(2).is_empty());
}

async fn lifecycle() {
    let mut fixture = Fixture::new().await;
    every_kind_of_request_is_served(&fixture).await;
    writers_notice_no_restart(&fixture).await;
    device_expands_online_or_at_next_attach(&fixture).await;
    a_pod_has_its_files_again_after_its_device_was_deleted_by_hand(&fixture).await;
    a_device_that_gave_errors_is_not_served_again(&mut fixture).await;
    orphaned_io_eventually_fails(&fixture).await;
    sh("! dmesg | grep -E 'WARNING: CPU|BUG:|Call Trace' >&2");
}

#[tokio::test]
#[ignore = "only in `make prove`"]
async fn ublk_lifecycle_on_the_kernel_of_debian_13() {
    on_kernel("trixie", lifecycle()).await;
}

#[tokio::test]
#[ignore = "only in `make prove`"]
async fn ublk_lifecycle_on_the_newest_kernel() {
    on_kernel("trixie-backports", lifecycle()).await;
}

//! R14: a kernel device survives restarts and upgrades of its daemon, unless it has failed or was
//! fenced.

use e2e::{Stamped, Stamper, TIMEOUT, TestLab, differing_blocks, eventually, in_sync, lab, volume};
use lab::daemons::{FD_STORE, REPLICATOR};
use lab::soak::{Fault, FaultKind, Rot, Victim, When};
use nix::sys::signal::Signal;
use std::io::{Read as _, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tonic::Code;

const BLOCKS: u64 = 16_384;
const SIZE: u64 = 128 << 20;
/// After this time the leader marks a silent node as down.
const NODE_DOWN_TIMEOUT: Duration = Duration::from_secs(3);
/// Longer than a replicator retries one command, and shorter than a device's grace period.
const LEADERLESS: Duration = Duration::from_secs(18);
const EXIT_TIMEOUT: Option<Duration> = Some(TIMEOUT);

async fn attached(lab: &TestLab, name: &str) -> (String, PathBuf) {
    let id = volume(lab, name, SIZE).await.unwrap().volume_id;
    let device = lab.local_client(1).unwrap().attach_volume(&id, "").await.unwrap().device;
    (id, PathBuf::from(device))
}

/// Creates and attaches a volume with one replica, on node 1.
async fn attached_alone(client: &client::Client, name: &str) -> (String, PathBuf) {
    let request = client::api::CreateVolumeRequest {
        name: name.into(),
        size_bytes: SIZE,
        repl: 1,
        preferred_nodes: vec![1],
        ..Default::default()
    };
    let id = client.create_volume(request).await.unwrap().volume_id;
    let device = client.attach_volume(&id, "").await.unwrap().device;
    (id, PathBuf::from(device))
}

async fn writing(device: &Path, before: Stamped) -> Stamper {
    let stamper = Stamper::start(device, BLOCKS, before).unwrap();
    eventually("some writes", || async { Ok(stamper.writes() > 1_000) }).await.unwrap();
    stamper
}

async fn wait_for_progress(stamper: &Stamper) {
    let before = stamper.writes();
    let more = || async { Ok(stamper.writes() > before + 500) };
    eventually("writes after the restart", more).await.unwrap();
}

/// Checks that no write failed or was lost.
fn stop_and_verify(stamper: Stamper, device: &Path) {
    let stamped = stamper.stop().unwrap();
    assert_eq!(stamped.error, None);
    stamped.check(device).unwrap();
}

async fn restarted(lab: &TestLab) {
    lab.start(1).unwrap();
    lab.wait_ready([1]).await.unwrap();
}

/// Each restart gets a new epoch. Users of the device notice only a pause.
#[tokio::test(flavor = "multi_thread")]
async fn a_device_outlives_kill_and_upgrade_of_its_daemon_under_load() {
    let lab = lab(3).await.unwrap();
    let (id, device) = attached(&lab, "outliving").await;
    let mut stamped = Stamped::default();
    for (round, signal) in
        [Signal::SIGKILL, Signal::SIGTERM, Signal::SIGKILL].into_iter().enumerate()
    {
        let first = lab.local_client(1).unwrap();
        let epoch = first.get_attachment(&id).await.unwrap().epoch;
        let stamper = writing(&device, stamped).await;
        e2e::restart_replicator(&lab, 1, signal).await.unwrap();
        wait_for_progress(&stamper).await;
        let now = first.get_attachment(&id).await.unwrap();
        assert!(now.epoch > epoch && !now.failed, "round {round}: {now:?}");
        assert_eq!(PathBuf::from(now.device), device, "round {round}");
        in_sync(&lab, 1, &id).await.unwrap();
        stamped = stamper.stop().unwrap();
        assert_eq!(stamped.error, None, "round {round}");
        println!("{signal}: longest stall {} ms", stamped.longest_stall_ms);
        stamped.check(&device).unwrap();
        let different = differing_blocks(&lab, 1, &first, &id, 2).await.unwrap();
        assert_eq!(different, 0, "round {round}");
    }
    crash_does_not_hide_bit_rot(&lab, &id, &device).await;
    let first = lab.local_client(1).unwrap();
    first.detach_volume(&id).await.unwrap();
    // Without devices, a restart does not need the fd store.
    lab.signal(1, REPLICATOR, Signal::SIGTERM, EXIT_TIMEOUT).unwrap();
    restarted(&lab).await;
    assert!(!serves(&device, &id), "the device is gone");
}

/// The crash takes the checksum of a block that has rotted on the device's own node.
async fn crash_does_not_hide_bit_rot(lab: &TestLab, id: &str, device: &Path) {
    const BYTE: u8 = 0x6b;
    let offset = SIZE - 4096;
    let mut options = std::fs::File::options();
    let file =
        options.read(true).write(true).custom_flags(nix::libc::O_DIRECT).open(device).unwrap();
    let mut block = types::BufMut::copy_of(&[BYTE; 4096]);
    // Only an overwrite leaves no trace in the journal.
    for _ in 0..2 {
        file.write_all_at(block.as_slice(), offset).unwrap();
        file.sync_all().unwrap();
    }
    let rot = Fault { victim: Victim::Pod, kind: FaultKind::Rot(Rot::Volume), when: When::Steady };
    rot.inject(lab, &[1], u64::from_le_bytes([BYTE; 8])).await.unwrap();
    e2e::restart_replicator(lab, 1, Signal::SIGKILL).await.unwrap();
    file.read_exact_at(block.as_mut_slice(), offset).unwrap();
    assert!(block.as_slice() == [BYTE; 4096], "the damaged block was served");
    let first = lab.local_client(1).unwrap();
    eventually("the takeover ends", async || Ok(first.attach_volume(id, "").await.is_ok()))
        .await
        .unwrap();
}

/// Whether `device` still belongs to volume `id`. Another lab may have reused its name.
fn serves(device: &Path, id: &str) -> bool {
    let block = Path::new("/sys/block").join(device.file_name().unwrap());
    std::fs::read_to_string(block.join("loop/backing_file")).is_ok_and(|file| file.contains(id))
}

/// After a graceful shutdown the volume is not fenced, even if the restart takes longer than the
/// node-down timeout.
#[tokio::test(flavor = "multi_thread")]
async fn slow_upgrade_does_not_fence_the_volume() {
    let lab = lab(3).await.unwrap();
    let (id, device) = attached(&lab, "slow").await;
    let stamper = writing(&device, Stamped::default()).await;
    lab.signal(1, REPLICATOR, Signal::SIGTERM, EXIT_TIMEOUT).unwrap();
    tokio::time::sleep(2 * NODE_DOWN_TIMEOUT).await;
    restarted(&lab).await;
    wait_for_progress(&stamper).await;
    stop_and_verify(stamper, &device);
    let first = lab.local_client(1).unwrap();
    assert!(!first.get_attachment(&id).await.unwrap().failed);
    first.detach_volume(&id).await.unwrap();
}

/// The pod of an update that keeps crashing stops the old daemon again just after it has started.
#[tokio::test(flavor = "multi_thread")]
async fn shutdown_waits_for_a_takeover() {
    let lab = lab(3).await.unwrap();
    let (_, device) = attached(&lab, "twice").await;
    let stamper = writing(&device, Stamped::default()).await;
    let logged =
        |text| lab::daemons::last_lines(&lab.layout, 1, REPLICATOR, 10_000).matches(text).count();
    let peers = [2, 3].map(|node| lab.processes(node, REPLICATOR).unwrap()).concat();
    lab.signal(1, REPLICATOR, Signal::SIGTERM, EXIT_TIMEOUT).unwrap();
    peers.iter().for_each(|peer| peer.signal(Signal::SIGSTOP).unwrap());
    lab.start(1).unwrap();
    eventually("the daemon starts", async || Ok(logged("the node is up") == 2)).await.unwrap();
    lab.signal(1, REPLICATOR, Signal::SIGTERM, None).unwrap();
    peers.iter().for_each(|peer| peer.signal(Signal::SIGCONT).unwrap());
    eventually("it exits", async || Ok(lab.processes(1, REPLICATOR)?.is_empty())).await.unwrap();
    assert_eq!(logged("device left for the next daemon"), 2);
    restarted(&lab).await;
    wait_for_progress(&stamper).await;
    stop_and_verify(stamper, &device);
}

/// If there is no leader for longer than one command's timeout, the device keeps waiting, and the
/// volume is never reported as not attached.
#[tokio::test(flavor = "multi_thread")]
async fn a_takeover_waits_for_a_leader() {
    let lab = lab(3).await.unwrap();
    let (id, device) = attached(&lab, "leaderless").await;
    let stamper = writing(&device, Stamped::default()).await;
    for node in [2, 3, 1] {
        lab.signal(node, REPLICATOR, Signal::SIGKILL, EXIT_TIMEOUT).unwrap();
    }
    lab.start(1).unwrap();
    let first = lab.local_client(1).unwrap();
    let begun = Instant::now();
    while begun.elapsed() < LEADERLESS {
        let asked = first.with_deadline(Duration::from_secs(1)).get_attachment(&id).await;
        assert_ne!(asked.unwrap_err().code(), Code::NotFound, "after {:?}", begun.elapsed());
    }
    for node in [2, 3] {
        lab.start(node).unwrap();
    }
    lab.wait_ready([1, 2, 3]).await.unwrap();
    wait_for_progress(&stamper).await;
    assert!(!first.get_attachment(&id).await.unwrap().failed);
    stop_and_verify(stamper, &device);
    first.detach_volume(&id).await.unwrap();
}

/// Waits until the fd store `process` holds the descriptors of `devices` FUSE devices.
async fn holds_devices(process: lab::process::ProcessId, devices: usize) {
    eventually("the fd store holds the devices", async || {
        let open = std::fs::read_dir(format!("/proc/{}/fd", process.pid))?.flatten();
        let files = open.flat_map(|entry| std::fs::read_link(entry.path()));
        Ok(files.filter(|file| file == Path::new("/dev/fuse")).count() >= devices)
    })
    .await
    .unwrap();
}

/// The fd store may die too, as long as the daemon is running.
#[tokio::test(flavor = "multi_thread")]
async fn killed_fd_store_is_replaced() {
    let lab = lab(1).await.unwrap();
    let client = lab.local_client(1).unwrap();
    let (id, device) = attached_alone(&client, "kept").await;
    let stamper = writing(&device, Stamped::default()).await;
    let first = lab.processes(1, FD_STORE).unwrap();
    assert_eq!(first.len(), 1);
    first[0].signal(Signal::SIGKILL).unwrap();
    let replaced = || async {
        let now = lab.processes(1, FD_STORE)?;
        Ok(now.iter().any(|process| *process != first[0]))
    };
    eventually("a new fd store", replaced).await.unwrap();
    holds_devices(lab.processes(1, FD_STORE).unwrap()[0], 1).await;
    wait_for_progress(&stamper).await;
    lab.signal(1, REPLICATOR, Signal::SIGKILL, EXIT_TIMEOUT).unwrap();
    restarted(&lab).await;
    wait_for_progress(&stamper).await;
    stop_and_verify(stamper, &device);
    client.detach_volume(&id).await.unwrap();
}

/// An administrator may have moved the data directory to a larger disk.
#[tokio::test(flavor = "multi_thread")]
async fn a_device_outlives_a_daemon_whose_directory_is_a_link() {
    let lab = lab(1).await.unwrap();
    lab.kill(1).unwrap();
    let [usual, moved] = ["data", "moved"].map(|name| lab.layout.node_dir(1).join(name));
    std::fs::rename(&usual, &moved).unwrap();
    std::os::unix::fs::symlink(moved, usual).unwrap();
    restarted(&lab).await;
    let client = lab.local_client(1).unwrap();
    let (id, device) = attached_alone(&client, "linked").await;
    let stamper = writing(&device, Stamped::default()).await;
    lab.signal(1, REPLICATOR, Signal::SIGKILL, EXIT_TIMEOUT).unwrap();
    restarted(&lab).await;
    wait_for_progress(&stamper).await;
    stop_and_verify(stamper, &device);
    client.detach_volume(&id).await.unwrap();
}

/// A hung fd store keeps its devices, and later receives the ones that it missed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "only in `make prove`"]
async fn hung_fd_store_is_not_replaced_and_receives_all_devices_later() {
    let lab = lab(1).await.unwrap();
    let client = lab.local_client(1).unwrap();
    let mut stampers = Vec::new();
    let mut fd_stores = Vec::new();
    for name in ["before", "meanwhile"] {
        let (id, device) = attached_alone(&client, name).await;
        stampers.push((id, writing(&device, Stamped::default()).await, device));
        if fd_stores.is_empty() {
            fd_stores = lab.processes(1, FD_STORE).unwrap();
            fd_stores[0].signal(Signal::SIGSTOP).unwrap();
        }
    }
    fd_stores[0].signal(Signal::SIGCONT).unwrap();
    // The daemon retries after 10 s. It must not replace the fd store during that time.
    tokio::time::sleep(Duration::from_secs(13)).await;
    holds_devices(fd_stores[0], 2).await;
    assert_eq!(lab.processes(1, FD_STORE).unwrap(), fd_stores);
    lab.signal(1, REPLICATOR, Signal::SIGKILL, EXIT_TIMEOUT).unwrap();
    restarted(&lab).await;
    for (id, stamper, device) in stampers {
        wait_for_progress(&stamper).await;
        stop_and_verify(stamper, &device);
        client.detach_volume(&id).await.unwrap();
    }
}

/// Closing a block device waits for its cached writes. A later daemon exit or detach therefore has
/// nothing to wait for or to lose.
#[tokio::test(flavor = "multi_thread")]
async fn cached_writes_are_stored_once_the_device_is_closed() {
    const LEN: usize = 48 << 20;
    /// Bytes per second. At this rate the write-back takes longer than the daemon's timeout for one
    /// kernel call.
    const RATE: u64 = 4 << 20;
    let lab = lab(3).await.unwrap();
    let (id, device) = attached(&lab, "cached").await;
    let client = lab.client(1).unwrap();
    let limit = async |rate| {
        let request = client::api::ModifyVolumeRequest {
            volume_id: id.clone(),
            bandwidth_limit: Some(rate),
            ..Default::default()
        };
        client.modify_volume(request).await.unwrap();
    };
    limit(RATE).await;
    let data: Vec<u8> = (0..LEN as u32 / 4).flat_map(u32::to_le_bytes).collect();
    let written = data.clone();
    let to = device.clone();
    let writer = tokio::task::spawn_blocking(move || {
        // Closed, and not synced.
        std::fs::OpenOptions::new().write(true).open(to)?.write_all(&written)
    });
    writer.await.unwrap().unwrap();
    lab.signal(1, REPLICATOR, Signal::SIGTERM, EXIT_TIMEOUT).unwrap();
    restarted(&lab).await;
    let first = lab.local_client(1).unwrap();
    eventually("detached", async || match first.detach_volume(&id).await {
        // The new daemon is still resuming the device.
        Err(error) if error.code() == Code::Aborted => Ok(false),
        done => Ok(done.is_ok()),
    })
    .await
    .unwrap();

    limit(0).await;
    let second = lab.local_client(2).unwrap();
    let device = second.attach_volume(&id, "").await.unwrap().device;
    let mut read = vec![0; LEN];
    std::fs::File::open(device).unwrap().read_exact(&mut read).unwrap();
    assert!(read == data, "what was written is not there");
    second.detach_volume(&id).await.unwrap();
}

/// The daemon learns that a device was removed externally only when its connection closes.
#[tokio::test(flavor = "multi_thread")]
async fn externally_aborted_device_is_recreated_by_next_attach() {
    let lab = lab(3).await.unwrap();
    let (id, _) = attached(&lab, "removed").await;
    let table = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
    let mount = table.lines().find(|line| line.contains(&id)).unwrap();
    hostio::fuse::abort(Path::new(mount.split(' ').nth(4).unwrap())).unwrap();
    let first = lab.local_client(1).unwrap();
    let failed = || async { Ok(first.get_attachment(&id).await?.failed) };
    eventually("the attachment is known to have failed", failed).await.unwrap();
    let device = PathBuf::from(first.attach_volume(&id, "").await.unwrap().device);
    stop_and_verify(writing(&device, Stamped::default()).await, &device);
    first.detach_volume(&id).await.unwrap();
}

/// By then the device name may belong to another volume.
#[tokio::test(flavor = "multi_thread")]
async fn externally_detached_device_is_recreated_by_next_attach() {
    let lab = lab(3).await.unwrap();
    let (id, device) = attached(&lab, "detached").await;
    lab::exec::run("losetup", &["--detach", device.to_str().unwrap()]).unwrap();
    let (other, taken) = attached(&lab, "other").await;
    let first = lab.local_client(1).unwrap();
    assert!(first.get_attachment(&id).await.unwrap().failed);
    let device = PathBuf::from(first.attach_volume(&id, "").await.unwrap().device);
    assert_ne!(device, taken);
    first.detach_volume(&id).await.unwrap();
    assert!(!first.get_attachment(&other).await.unwrap().failed);
    first.detach_volume(&other).await.unwrap();
}

/// The old device of a fenced volume must never work again (guarantee 3 in
/// docs/internals/rules.md).
#[tokio::test(flavor = "multi_thread")]
async fn a_device_whose_volume_went_elsewhere_fails_and_is_removed() {
    let lab = lab(3).await.unwrap();
    let (id, device) = attached(&lab, "gone").await;
    let stamper = writing(&device, Stamped::default()).await;
    lab.signal(1, REPLICATOR, Signal::SIGKILL, EXIT_TIMEOUT).unwrap();
    let second = lab.local_client(2).unwrap();
    eventually("attached on node 2", || async { Ok(second.attach_volume(&id, "").await.is_ok()) })
        .await
        .unwrap();
    restarted(&lab).await;
    let stamped = stamper.stop().unwrap();
    assert!(stamped.error.is_some(), "the device of a superseded epoch must fail");
    let first = lab.local_client(1).unwrap();
    assert!(first.get_attachment(&id).await.is_err());
    let elsewhere = PathBuf::from(second.get_attachment(&id).await.unwrap().device);
    stamped.check_flushed(&elsewhere).unwrap();
    eventually("the old device is gone", || async { Ok(!serves(&device, &id)) }).await.unwrap();
    second.detach_volume(&id).await.unwrap();
}

/// Leaves node 1 without a quorum and without the other replica. The volume cannot be fenced, and
/// no write can complete.
async fn isolate_node_1(lab: &TestLab, id: &str) {
    // The shortest I/O timeout.
    let request = client::api::ModifyVolumeRequest {
        volume_id: id.to_owned(),
        io_timeout_seconds: Some(10),
        ..Default::default()
    };
    lab.client(1).unwrap().modify_volume(request).await.unwrap();
    let replicas = lab.client(1).unwrap().get_volume(id).await.unwrap().replicas;
    let mut others = [2, 3];
    // Kill the replica's node last. While there is a quorum, the ISR could shrink and writes would
    // continue.
    others.sort_by_key(|node| replicas.iter().any(|replica| replica.node == *node));
    for node in others {
        lab.signal(node, REPLICATOR, Signal::SIGKILL, EXIT_TIMEOUT).unwrap();
    }
}

/// R4: a failed device stays failed. The kernel has dropped the pages that it could not write, and
/// would treat them as written.
#[tokio::test(flavor = "multi_thread")]
async fn a_failed_device_is_not_served_again() {
    let lab = lab(3).await.unwrap();
    let (id, device) = attached(&lab, "failed").await;
    let stamper = writing(&device, Stamped::default()).await;
    isolate_node_1(&lab, &id).await;
    let first = lab.local_client(1).unwrap();
    let failed = || async { Ok(first.get_attachment(&id).await?.failed) };
    eventually("the engine has failed the device", failed).await.unwrap();
    assert!(stamper.stop().unwrap().error.is_some());
    for node in [2, 3] {
        lab.start(node).unwrap();
    }
    lab.wait_ready([1, 2, 3]).await.unwrap();
    lab.signal(1, REPLICATOR, Signal::SIGKILL, EXIT_TIMEOUT).unwrap();
    restarted(&lab).await;
    assert_recreated(&lab, &id).await;
}

/// Checks that node 1 did not resume the device, and that the next attach creates a working one.
async fn assert_recreated(lab: &TestLab, id: &str) {
    let first = lab.local_client(1).unwrap();
    let error = first.get_attachment(id).await.unwrap_err();
    assert_eq!(error.code(), Code::NotFound, "{error}");
    let device = PathBuf::from(first.attach_volume(id, "").await.unwrap().device);
    stop_and_verify(writing(&device, Stamped::default()).await, &device);
    first.detach_volume(id).await.unwrap();
}

/// R4 also holds if the engine times out while the daemon is shutting down and waiting for
/// in-flight I/O.
#[tokio::test(flavor = "multi_thread")]
async fn a_device_that_fails_while_its_daemon_exits_is_not_served_again() {
    let lab = lab(3).await.unwrap();
    let (id, device) = attached(&lab, "ending").await;
    let stamper = writing(&device, Stamped::default()).await;
    isolate_node_1(&lab, &id).await;
    // The engine fails the device after 10 s.
    tokio::time::sleep(Duration::from_secs(4)).await;
    lab.signal(1, REPLICATOR, Signal::SIGTERM, EXIT_TIMEOUT).unwrap();
    for node in [1, 2, 3] {
        lab.start(node).unwrap();
    }
    lab.wait_ready([1, 2, 3]).await.unwrap();
    assert!(stamper.stop().unwrap().error.is_some());
    assert_recreated(&lab, &id).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn status_names_a_device_that_could_not_be_resumed() {
    let lab = e2e::lab_with_disks(None).await.unwrap();
    let client = lab.client(1).unwrap();
    let (id, device) = attached_alone(&client, "db").await;
    let stamper = writing(&device, Stamped::default()).await;
    lab.signal(1, REPLICATOR, Signal::SIGKILL, Some(TIMEOUT)).unwrap();
    lab.set_disk(1, lab::disk::Mode::Errors).unwrap();
    lab.start(1).unwrap();
    let is_lost =
        async || Ok(client.get_node().await.is_ok_and(|node| node.lost_devices.contains_key(&id)));
    eventually("the device is given up", is_lost).await.unwrap();
    let stamped = stamper.stop().unwrap();
    assert!(stamped.error.is_some());

    lab.set_disk(1, lab::disk::Mode::Healthy).unwrap();
    e2e::in_sync(&lab, 1, &id).await.unwrap();
    let is_named = async || Ok(e2e::status(&lab, &[])?.contains("on n1 fails all I/O"));
    eventually("status names the device", is_named).await.unwrap();
    let attached = async || Ok(client.attach_volume(&id, "").await.is_ok());
    eventually("the volume is attached again", attached).await.unwrap();
    stamped.check_flushed(client.get_attachment(&id).await.unwrap().device.as_ref()).unwrap();
    eventually("healthy", async || Ok(e2e::holdfast(&lab, &["status"]).is_ok())).await.unwrap();
}

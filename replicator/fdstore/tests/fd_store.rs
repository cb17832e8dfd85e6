//! Tests of the `fd-store` program: stored devices outlive the daemon, but only for the grace
//! period.
#![allow(clippy::unwrap_used)]

use fdstore::{Device, FdStore};
use hostio::fuse;
use nix::sys::signal::Signal;
use nix::unistd::Pid;
use std::fs::File;
use std::io::{Read, Seek, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::process::Child;
use std::time::{Duration, Instant};

const PROGRAM: &str = env!("CARGO_BIN_EXE_fd-store");
/// Only ends a test that hangs.
const HANG_TIMEOUT: Duration = Duration::from_secs(60);

fn start(socket: &Path, grace: Duration) -> (FdStore, Child) {
    let (fd_store, child) = FdStore::start(Path::new(PROGRAM), socket, grace).unwrap();
    (fd_store, child.expect("no fd store was running before"))
}

fn signal(child: &Child, signal: Signal) {
    let pid = Pid::from_raw(i32::try_from(child.id()).unwrap());
    nix::sys::signal::kill(pid, signal).unwrap();
}

fn device(volume: &str, directory: &Path) -> Device {
    let mount = directory.join(volume);
    Device {
        volume: volume.into(),
        backing: mount.join("volume"),
        mount,
        ublk: None,
        note: "one".into(),
    }
}

fn file(text: &str) -> File {
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(text.as_bytes()).unwrap();
    file
}

fn text(fd: OwnedFd) -> String {
    let mut file = File::from(fd);
    let mut text = String::new();
    file.rewind().unwrap();
    file.read_to_string(&mut text).unwrap();
    text
}

/// Waits for an fd store to exit successfully.
fn ends(mut child: Child) {
    let begun = Instant::now();
    while begun.elapsed() < HANG_TIMEOUT {
        if let Some(status) = child.try_wait().unwrap() {
            return assert!(status.success(), "{status}");
        }
        std::thread::sleep(Duration::from_millis(10));
    }
    child.kill().unwrap();
    panic!("the fd store did not exit");
}

#[test]
fn devices_outlive_the_connection_and_store_exits_when_empty() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("fd-store.sock");
    let grace = Duration::from_secs(30);
    let (daemon, child) = start(&socket, grace);
    let b = device("b", directory.path());
    let a = device("a", directory.path());
    daemon.keep(&b, file("fd of b").as_fd()).unwrap();
    daemon.keep(&a, file("an earlier a").as_fd()).unwrap();
    daemon.keep(&a, file("fd of a").as_fd()).unwrap();
    daemon.note("b", "two").unwrap();
    assert!(daemon.note("c", "two").unwrap_err().to_string().contains("not stored"));
    drop(daemon);

    let successor = FdStore::connect(&socket).unwrap();
    let devices = successor.devices().unwrap();
    let (names, fds): (Vec<Device>, Vec<OwnedFd>) = devices.into_iter().unzip();
    assert_eq!(names, [a, Device { note: "two".into(), ..b }]);
    assert_eq!(fds.into_iter().map(text).collect::<Vec<_>>(), ["fd of a", "fd of b"]);
    successor.forget("a").unwrap();
    successor.forget("a").unwrap();
    successor.forget("b").unwrap();
    assert!(successor.devices().unwrap().is_empty());
    drop(successor);
    ends(child);
    assert!(FdStore::connect(&socket).is_err(), "the fd store no longer listens");
}

#[test]
fn devices_are_removed_after_the_grace_period() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("fd-store.sock");
    let grace = Duration::from_secs(1);
    let (daemon, child) = start(&socket, grace);
    let device = device("a", directory.path());
    std::fs::create_dir(&device.mount).unwrap();
    daemon.keep(&device, file("fd").as_fd()).unwrap();
    drop(daemon);
    // Daemons that only list the devices and exit do not extend the grace period.
    let begun = Instant::now();
    while let Ok(daemon) = FdStore::connect(&socket) {
        let _ = daemon.devices();
        drop(daemon);
        std::thread::sleep(Duration::from_millis(100));
        assert!(begun.elapsed() < HANG_TIMEOUT, "the grace period never ends");
    }
    ends(child);
    assert!(!device.mount.exists(), "the stored device was removed");
}

#[test]
fn sigterm_stops_the_store_while_a_daemon_is_connected() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("fd-store.sock");
    let grace = Duration::from_secs(30);
    let (daemon, child) = start(&socket, grace);
    let device = device("a", directory.path());
    std::fs::create_dir(&device.mount).unwrap();
    daemon.keep(&device, file("fd").as_fd()).unwrap();
    signal(&child, Signal::SIGTERM);
    ends(child);
    assert!(!device.mount.exists(), "the stored device was removed");
    assert!(daemon.devices().is_err());
}

#[test]
fn unresponsive_store_is_not_replaced_and_keeps_its_devices() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("fd-store.sock");
    let grace = Duration::from_secs(30);
    let (daemon, child) = start(&socket, grace);
    let [a, b] = ["a", "b"].map(|volume| device(volume, directory.path()));
    daemon.keep(&a, file("a").as_fd()).unwrap();
    signal(&child, Signal::SIGSTOP);
    assert!(daemon.keep(&b, file("b").as_fd()).is_err(), "a stopped process cannot reply");
    drop(daemon);
    let (daemon, another) = FdStore::start(Path::new(PROGRAM), &socket, grace).unwrap();
    signal(&child, Signal::SIGCONT);
    daemon.keep(&b, file("b").as_fd()).unwrap();
    assert!(another.is_none(), "no second fd store was started");
    let kept = daemon.devices().unwrap().into_iter().map(|(device, _)| device);
    assert_eq!(kept.collect::<Vec<_>>(), [a, b]);
    daemon.forget("a").unwrap();
    daemon.forget("b").unwrap();
    drop(daemon);
    ends(child);
}

/// Mounts an unserved FUSE filesystem on `at`; `None` if the test lacks the privilege.
fn mounted(at: &Path) -> Option<OwnedFd> {
    match fuse::mount_at(at, "fd-store-test") {
        Ok(fuse) => Some(fuse),
        Err(error) => {
            eprintln!("skipped: {error}");
            None
        }
    }
}

#[test]
fn mount_that_replaced_a_stored_device_is_not_removed() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("fd-store.sock");
    let (daemon, child) = start(&socket, Duration::from_secs(1));
    let [gone, here] = ["gone", "here"].map(|volume| device(volume, directory.path()));
    for device in [&gone, &here] {
        std::fs::create_dir(&device.mount).unwrap();
        let Some(fuse) = mounted(&device.mount) else { return };
        daemon.keep(device, fuse.as_fd()).unwrap();
    }
    fuse::unmount(&gone.mount, true).unwrap();
    let Some(successor) = mounted(&gone.mount) else { return };
    drop(daemon);
    ends(child);
    let left = fuse::connection_at(&gone.mount).unwrap();
    let over = fuse::is_disconnected(&successor);
    fuse::remove(&gone.mount).unwrap();
    assert!(left.is_some() && !over, "the other device's mount was removed");
    assert!(!here.mount.exists(), "the stored device was removed");
}

/// Connects as soon as the service listens.
fn connect(socket: &Path) -> FdStore {
    let begun = Instant::now();
    loop {
        match FdStore::connect(socket) {
            Ok(fd_store) => return fd_store,
            Err(error) => assert!(begun.elapsed() < HANG_TIMEOUT, "{error}"),
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

#[test]
fn service_outlives_its_devices_and_leaves_them_to_a_connected_daemon() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("created/fd-store.sock");
    let mut service = std::process::Command::new(PROGRAM);
    let service = service.args(["--grace-seconds", "1", "--socket"]).arg(&socket).spawn().unwrap();
    let a = device("a", directory.path());
    let b = device("b", directory.path());
    let daemon = connect(&socket);
    daemon.keep(&a, file("a").as_fd()).unwrap();
    daemon.forget("a").unwrap();
    drop(daemon);
    std::fs::create_dir(&b.mount).unwrap();
    let daemon = connect(&socket);
    daemon.keep(&b, file("b").as_fd()).unwrap();
    drop(daemon);
    // No daemon reconnects in time, so the service removes the device but keeps running.
    let begun = Instant::now();
    while b.mount.exists() {
        assert!(begun.elapsed() < HANG_TIMEOUT, "the grace period never ends");
        std::thread::sleep(Duration::from_millis(10));
    }
    let daemon = connect(&socket);
    assert!(daemon.devices().unwrap().is_empty());
    std::fs::create_dir(&b.mount).unwrap();
    daemon.keep(&b, file("b").as_fd()).unwrap();
    signal(&service, Signal::SIGTERM);
    ends(service);
    assert!(b.mount.exists(), "the daemon is alive and serves it");
}

/// Both storage pods of a node are deleted at once, and the daemon exits first.
#[test]
fn terminating_service_waits_for_the_next_daemon_to_take_its_devices() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("fd-store.sock");
    let mut service = std::process::Command::new(PROGRAM);
    let service = service.arg("--socket").arg(&socket).spawn().unwrap();
    let a = device("a", directory.path());
    std::fs::create_dir(&a.mount).unwrap();
    let daemon = connect(&socket);
    daemon.keep(&a, file("fd of a").as_fd()).unwrap();
    drop(daemon);
    signal(&service, Signal::SIGTERM);
    // A client that only probes the socket does not take over the devices.
    drop(connect(&socket));
    let (found, fd) = connect(&socket).devices().unwrap().remove(0);
    assert_eq!((found, text(fd)), (a.clone(), "fd of a".to_owned()));
    ends(service);
    assert!(a.mount.exists(), "the next daemon serves it");
}

#[test]
fn error_names_the_missing_program() {
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("fd-store.sock");
    let missing = directory.path().join("nothing");
    let error = FdStore::start(&missing, &socket, Duration::from_secs(1)).unwrap_err();
    assert!(error.to_string().contains("nothing"), "{error}");
}

//! Tests for finding the users of a device, and for reaching filesystems that are no longer
//! mounted.

use crate::pool::SERIAL;
use hostio::loopdev::{self, LoopDevice};
use hostio::mountinfo::DeviceNumber;
use hostio::superblock::Superblock;
use hostio::users::{self, Use, User};
use std::fs::File;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::PoisonError;

fn run(program: &str, arguments: &[&str]) {
    let output = Command::new(program).args(arguments).output().unwrap();
    assert!(output.status.success(), "{program} {arguments:?}: {output:?}");
}

/// A filesystem on a loop device, mounted at `at`; unmounted and detached on drop.
struct Disk {
    dir: tempfile::TempDir,
    device: PathBuf,
}

impl Disk {
    fn new(fs_type: &str) -> Option<Self> {
        let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
        let backing = dir.path().join("disk");
        File::create(&backing).unwrap().set_len(300 << 20).unwrap();
        let device = match LoopDevice::attach(&backing, 4096) {
            Ok(device) => device.path().to_owned(),
            Err(error) => {
                eprintln!("SKIPPED: no loop device: {error}");
                return None;
            }
        };
        run(&format!("mkfs.{fs_type}"), &["-q", device.to_str().unwrap()]);
        std::fs::create_dir(dir.path().join("at")).unwrap();
        let disk = Self { dir, device };
        disk.mount();
        Some(disk)
    }

    fn at(&self, name: &str) -> PathBuf {
        self.dir.path().join("at").join(name)
    }

    fn mount(&self) {
        run("mount", &[self.device.to_str().unwrap(), self.at("").to_str().unwrap()]);
    }

    fn unmount(&self) {
        run("umount", &["--lazy", self.at("").to_str().unwrap()]);
    }

    fn users(&self) -> Vec<User> {
        users::of(DeviceNumber::of(std::fs::metadata(&self.device).unwrap().rdev()))
    }

    /// Whether the device can be opened exclusively.
    fn is_free(&self) -> bool {
        let mut options = File::options();
        options.read(true).custom_flags(nix::libc::O_EXCL).open(&self.device).is_ok()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.at("")).output();
        loopdev::detach_at(&self.device, &self.dir.path().join("disk")).unwrap();
    }
}

/// A running process in its own mount namespace.
struct Unshared(Child);

impl Unshared {
    fn new(script: &str) -> Self {
        let mut child = Command::new("unshare")
            .args(["--mount", "--propagation", "private", "sh", "-c"])
            .arg(format!("{script}; echo there; exec sleep 600"))
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        use std::io::Read;
        child.stdout.take().unwrap().read_exact(&mut [0; 6]).unwrap();
        // The shell prints its line before the exec, so wait for the new command name.
        let comm = format!("/proc/{}/comm", child.id());
        let child = Self(child);
        kit::wait::until("the child runs sleep", || {
            std::fs::read_to_string(&comm).unwrap() == "sleep\n"
        });
        child
    }
}

impl Drop for Unshared {
    fn drop(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

fn named(users: &[User], expected: &Path, unshared: &Unshared) -> bool {
    let is = |user: &User| {
        let process = user.by.as_ref().is_some_and(|process| {
            process.pid == unshared.0.id() && ["sh", "sleep"].contains(&process.command.as_str())
        });
        let path = match &user.what {
            Use::Mount { point, here: false } => point,
            Use::File(path) => path,
            _ => return false,
        };
        process && path == expected
    };
    users.iter().any(is)
}

#[test]
fn users_are_found_in_other_mount_namespaces() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    let Some(disk) = Disk::new("ext4") else { return };
    let here = |user: &User| matches!(&user.what, Use::Mount { point, here: true } if *point == disk.at(""));
    assert!(disk.users().iter().any(here), "{:?}", disk.users());
    std::fs::create_dir(disk.at("sub")).unwrap();
    std::fs::write(disk.at("sub/ledger"), "row 1").unwrap();

    // The child inherits the mount, and opens a file that outlives it.
    let file = disk.at("sub/ledger");
    let unshared = Unshared::new(&format!("exec 5<{}", file.display()));
    disk.unmount();
    let users = disk.users();
    assert!(named(&users, &disk.at(""), &unshared), "{users:?}");
    let of_file =
        |user: &User| matches!(&user.what, Use::File(path) if path.ends_with("sub/ledger"));
    assert!(users.iter().any(of_file), "{users:?}");
    let text = users::describe(&users);
    assert!(text.contains(&format!("process {} (sleep", unshared.0.id())), "{text}");
    // Removing the mount point also unmounts it in the child's namespace.
    std::fs::remove_dir(disk.at("")).unwrap();
    let users = disk.users();
    assert!(!named(&users, &disk.at(""), &unshared) && users.iter().any(of_file), "{users:?}");
    assert!(!disk.is_free());
    drop(unshared);
    kit::wait::until("the file is closed", || disk.is_free());
    assert_eq!(disk.users(), []);

    let held = File::open(&disk.device).unwrap();
    let users = disk.users();
    assert!(matches!(users[..], [User { what: Use::Device, .. }]), "{users:?}");
    drop(held);
}

#[test]
fn a_frozen_filesystem_without_a_mount_is_thawed() {
    let _serial = SERIAL.lock().unwrap_or_else(PoisonError::into_inner);
    for fs_type in ["ext4", "xfs"] {
        let Some(disk) = Disk::new(fs_type) else { return };
        std::fs::write(disk.at("ledger"), "row 1").unwrap();
        assert!(!Superblock::at(&disk.at("")).unwrap().thaw().unwrap(), "it is not frozen");
        run("fsfreeze", &["--freeze", disk.at("").to_str().unwrap()]);
        disk.unmount();
        // A child of another test holds this process's descriptors until its exec.
        kit::wait::until("only the freeze holds the device", || {
            !disk.is_free() && disk.users().is_empty()
        });
        let hidden = Superblock::on(&disk.device).unwrap().unwrap();
        assert!(hidden.thaw().unwrap());
        hidden.sync().unwrap();
        drop(hidden);
        kit::wait::until("the device is released", || disk.is_free());
        disk.mount();
        assert_eq!(std::fs::read(disk.at("ledger")).unwrap(), b"row 1");
    }
}

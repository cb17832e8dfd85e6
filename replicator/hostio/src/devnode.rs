//! Creates device nodes where the kernel does not. In a node that is itself a container, as in kind,
//! /dev is a tmpfs with copies of the nodes that existed when the container started.
//!
//! Failures are only logged, because the caller's `open` reports the missing node.

use crate::mountinfo::MountTable;
use rustix::fs::{CWD, Dev, FileType, Mode, makedev, mknodat};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// The sysfs classes of the devices that Holdfast opens.
const CLASSES: [(&str, FileType); 3] = [
    ("block", FileType::BlockDevice),
    ("misc", FileType::CharacterDevice),
    ("ublk-char", FileType::CharacterDevice),
];
const LOOP_MAJOR: u32 = 7;
/// Nodes that are created for loop devices that do not exist yet.
const SPARE_LOOP_NODES: u32 = 64;

/// Makes `path` the node of the kernel's device of that name, if there is such a device. A node with
/// another number is replaced: ublk reuses names with new numbers.
pub fn ensure(path: &Path) {
    let found = CLASSES.into_iter().find_map(|(class, kind)| {
        let file = Path::new("/sys/class").join(class).join(path.file_name()?).join("dev");
        let text = fs::read_to_string(file).ok()?;
        let (major, minor) = text.trim().split_once(':')?;
        Some((kind, makedev(major.parse().ok()?, minor.parse().ok()?)))
    });
    if let Some((kind, number)) = found {
        create(path, kind, number);
    }
}

/// Creates the nodes of all loop devices and of the next ones to be added. `losetup` needs them, and
/// kubelet runs it for each raw block volume.
pub fn ensure_loop_nodes() {
    let is_static =
        |table: MountTable| table.top(Path::new("/dev")).is_some_and(|dev| dev.fs_type == "tmpfs");
    if !MountTable::read().is_ok_and(is_static) {
        return;
    }
    ensure(Path::new("/dev/loop-control"));
    // Each device has one minor number for itself, and one for each possible partition.
    let partitions = fs::read_to_string("/sys/module/loop/parameters/max_part").unwrap_or_default();
    let minors = partitions.trim().parse().unwrap_or(0_u32) + 1;
    // The kernel adds the lowest unused index.
    let mut spare = 0;
    for index in 0_u32.. {
        let path = format!("/dev/loop{index}");
        create(path.as_ref(), FileType::BlockDevice, makedev(LOOP_MAJOR, index * minors));
        spare += u32::from(!Path::new(&format!("/sys/block/loop{index}")).exists());
        if spare == SPARE_LOOP_NODES {
            return;
        }
    }
}

fn create(path: &Path, kind: FileType, number: Dev) {
    match fs::metadata(path) {
        Ok(found) if found.rdev() == number => return,
        Ok(_) => drop(fs::remove_file(path)),
        Err(_) => {}
    }
    if let Err(error) = mknodat(CWD, path, kind, Mode::RUSR | Mode::WUSR, number) {
        tracing::debug!(%error, path = %path.display(), "cannot create the device node");
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::loopdev::LoopDevice;
    use std::process::Command;

    /// Runs itself in a mount namespace whose /dev has only a wrong node.
    #[test]
    fn loop_devices_work_with_a_static_dev() {
        if std::env::var_os("HOLDFAST_TEST_STATIC_DEV").is_none() {
            let script = "mount -t tmpfs dev /dev && mknod /dev/loop-control c 1 3 && \
                          HOLDFAST_TEST_STATIC_DEV=1 \"$0\" with_a_static_dev";
            let mut again = Command::new("unshare");
            again.args(["--mount", "sh", "-c", script]).arg(std::env::current_exe().unwrap());
            let output = again.output().unwrap();
            assert!(String::from_utf8_lossy(&output.stdout).contains("1 passed"), "{output:?}");
            return;
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(1 << 20).unwrap();
        LoopDevice::attach(file.path(), 512).unwrap().detach().unwrap();
        assert!(fs::read_dir("/dev").unwrap().count() > SPARE_LOOP_NODES as usize);
    }
}

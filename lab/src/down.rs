//! Removes labs, including the leftovers of killed ones. Every resource is found by name, file or
//! namespace, without relying on saved state. A failed step does not stop the others, and all
//! failures are reported.
//!
//! The order matters: first the processes, so that nothing new appears; then filesystems; then the
//! loop devices under them; then the FUSE mounts that back those devices; then the rest.

use crate::layout::{Layout, MAX_NODES, number_of_namespace};
use crate::pool::{LoopDevice, loop_devices};
use crate::process::{EXIT_TIMEOUT, end_network_namespace, wait_until};
use crate::state::{REGISTRY, Registry, State, is_locked, namespaces};
use crate::{exec, net};
use anyhow::{Context as _, Result, bail};
use hostio::ublk::{self, UblkDevice};
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;
use types::NodeId;

/// How long to wait for another command to release the lab's lock before proceeding without it.
const LOCK_TIMEOUT: Duration = Duration::from_secs(20);
/// Timeout for the kernel to free a loop device after its last close. It writes back dirty data
/// first.
const LOOP_RELEASE_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Default)]
struct Failures(Vec<anyhow::Error>);

impl Failures {
    fn note<T>(&mut self, result: Result<T>) -> Option<T> {
        result.map_err(|error| self.0.push(error)).ok()
    }

    fn into_result(self) -> Result<()> {
        let texts: Vec<String> = self.0.iter().map(|error| format!("{error:#}")).collect();
        if texts.is_empty() {
            Ok(())
        } else {
            bail!("some resources could not be removed: {}", texts.join("; "))
        }
    }
}

/// Removes the lab with this number and directory.
///
/// # Errors
/// If a resource could not be removed.
pub fn lab(layout: &Layout) -> Result<()> {
    let mut failures = Failures::default();
    // Wait for a running command, whose half-created resources cannot be found yet. A hung command
    // must not block the removal.
    wait_until(LOCK_TIMEOUT, || !is_locked(&layout.dir));
    // If this lab was already removed, its number can be reassigned at any moment. A new lab is
    // registered before it has namespaces, so list the namespaces before reading the registry.
    let mut namespaces = namespaces();
    let owner = Registry::default().list()?.remove(&layout.number);
    let reassigned = owner.as_ref().is_some_and(|dir| *dir != layout.dir);
    namespaces.retain(|name| !reassigned && number_of_namespace(name) == Some(layout.number));
    // The hub sorts first. Its emulated disks must end before the processes that wait for them can.
    namespaces.sort();
    end_processes(&namespaces, &mut failures);
    failures.note(delete_ublk_devices(&layout.dir));
    // A data directory on an emulated disk holds the volumes' devices, and is itself on a device.
    for node in (1..=MAX_NODES).filter(|node| layout.system_file(*node).exists()) {
        release_storage(&layout.data_dir(node), &mut failures);
    }
    release_storage(&layout.dir, &mut failures);
    for namespace in &namespaces {
        failures.note(net::remove(namespace));
    }
    if !reassigned {
        failures.note(remove_group(Path::new(&layout.group())));
    }
    failures.note(remove_directory(&layout.dir));
    if failures.0.is_empty() && owner.is_some() && !reassigned {
        failures.note(Registry::default().release(layout.number));
    }
    failures.into_result()
}

/// Deletes the lab's ublk devices, which only its saved state identifies. This must precede
/// unmounting their filesystems, whose I/O would wait for a dead daemon.
fn delete_ublk_devices(dir: &Path) -> Result<()> {
    let Ok(Some(state)) = State::load(dir) else { return Ok(()) };
    let Ok(cluster) = state.cluster.parse() else { return Ok(()) };
    for node in 1..=state.nodes {
        ublk::find(ublk::Owner::of(cluster, NodeId(node)))?
            .iter()
            .try_for_each(UblkDevice::delete)?;
    }
    Ok(())
}

/// Removes every lab on this machine, including the leftovers of killed ones.
///
/// # Errors
/// If a resource could not be removed.
pub fn all() -> Result<()> {
    let mut failures = Failures::default();
    for (number, dir) in Registry::default().list()? {
        failures.note(lab(&Layout { number, dir }));
    }
    let ours = |name: &String| number_of_namespace(name).is_some();
    let orphans: Vec<String> = namespaces().into_iter().filter(ours).collect();
    end_processes(&orphans, &mut failures);
    for namespace in &orphans {
        failures.note(net::remove(namespace));
    }
    let left_over = |device: &LoopDevice| device.is_lab_pool() || device.is_orphan();
    for device in with_stacked(failures.note(loop_devices()).unwrap_or_default(), left_over) {
        failures.note(device.detach());
    }
    if failures.0.is_empty() {
        // The directory is removed only if empty, so a lab that is just starting keeps its entry.
        let _ = fs::remove_file(Path::new(REGISTRY).join("lock"));
        let _ = fs::remove_dir(REGISTRY);
    }
    failures.into_result()
}

fn end_processes(namespaces: &[String], failures: &mut Failures) {
    // The second pass catches processes that were starting during the first.
    for _ in 0..2 {
        for namespace in namespaces {
            let path = Layout::namespace_path(namespace);
            failures.note(end_network_namespace(&path, EXIT_TIMEOUT));
        }
    }
}

/// Unmounts and frees everything below `dir`.
fn release_storage(dir: &Path, failures: &mut Failures) {
    // If `dir` is on an emulated disk, which has ended by now, only the mount table names its volumes.
    let mounted = failures.note(mounts_below(dir, &[])).unwrap_or_default();
    let below = |device: &LoopDevice| {
        device.is_below(dir)
            || device.is_orphan_of(dir)
            || mounted.iter().any(|mount| device.is_orphan_of_mount(&mount.point))
    };
    // List the devices before unmounting: the kernel reports backing files relative to current
    // mounts.
    let found = with_stacked(failures.note(loop_devices()).unwrap_or_default(), below);
    let devices: Vec<PathBuf> = found.iter().map(|device| device.device.clone()).collect();
    let mounts = failures.note(mounts_below(dir, &devices)).unwrap_or_default();
    let (own, mounts): (Vec<_>, Vec<_>) = mounts.into_iter().partition(|mount| mount.point == dir);
    let (fuse, other): (Vec<_>, Vec<_>) =
        mounts.into_iter().partition(|mount| mount.kind.starts_with("fuse"));
    for mount in other.iter().rev() {
        failures.note(unmount(mount));
    }
    for device in &found {
        failures.note(device.detach());
    }
    // Match by backing file, not by device name: another user may already have reused a freed
    // device.
    let gone = || loop_devices().is_ok_and(|left| !left.iter().any(below));
    if !devices.is_empty() && !wait_until(LOOP_RELEASE_TIMEOUT, gone) {
        failures.note::<()>(Err(anyhow::anyhow!("a loop device of {devices:?} is still in use")));
    }
    // A mount on the directory itself is removed last, because it hides what is below it.
    for mount in fuse.iter().rev().chain(&own) {
        failures.note(unmount(mount));
    }
}

/// The `selected` devices, preceded by the loop devices on top of them, which keep them busy.
/// csi-node stacks one for a read-only block volume.
fn with_stacked(all: Vec<LoopDevice>, selected: impl Fn(&LoopDevice) -> bool) -> Vec<LoopDevice> {
    let (mut found, mut others): (Vec<_>, Vec<_>) = all.into_iter().partition(selected);
    while let Some(at) =
        others.iter().position(|upper| found.iter().any(|lower| upper.is_stacked_on(lower)))
    {
        found.insert(0, others.swap_remove(at));
    }
    found
}

#[derive(Debug, PartialEq, Eq)]
struct Mount {
    point: PathBuf,
    kind: String,
}

fn unmount(mount: &Mount) -> Result<()> {
    // Unmount lazily, so that users of a failed filesystem cannot block the removal.
    let unmounted = exec::run("umount", &["--lazy", &mount.point.to_string_lossy()]);
    // With shared propagation, removing another mount may have removed this one.
    if unmounted.is_err() && !mounts_below(&mount.point, &[])?.contains(mount) {
        return Ok(());
    }
    unmounted.map(drop)
}

/// Mounts at or below `dir`, and mounts anywhere of `devices`, in mounting order.
fn mounts_below(dir: &Path, devices: &[PathBuf]) -> Result<Vec<Mount>> {
    let text = fs::read_to_string("/proc/self/mountinfo").context("reading mounts")?;
    Ok(parse_mounts(&text, dir, devices))
}

fn parse_mounts(text: &str, dir: &Path, devices: &[PathBuf]) -> Vec<Mount> {
    let parse = |line: &str| {
        let (before, after) = line.split_once(" - ")?;
        let point = PathBuf::from(unescape(before.split(' ').nth(4)?));
        let mut after = after.split(' ');
        let kind = after.next()?.to_owned();
        let source = PathBuf::from(unescape(after.next()?));
        (point.starts_with(dir) || devices.contains(&source)).then_some(Mount { point, kind })
    };
    text.lines().filter_map(parse).collect()
}

/// mountinfo writes space, tab, newline and backslash as three octal digits (proc(5)).
fn unescape(text: &str) -> String {
    let mut plain = text.to_owned();
    for (code, character) in [("\\040", " "), ("\\011", "\t"), ("\\012", "\n"), ("\\134", "\\")] {
        plain = plain.replace(code, character);
    }
    plain
}

/// Removes a directory recursively. It is not an error if the directory does not exist.
///
/// # Errors
/// If something below cannot be removed.
pub(crate) fn remove_directory(dir: &Path) -> Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => {
            Err(error).with_context(|| format!("removing {}", dir.display()))
        }
        _ => Ok(()),
    }
}

/// Removes an empty cgroup and its children from every hierarchy, if it exists.
///
/// # Errors
/// If one of the cgroups still contains a process.
pub(crate) fn remove_group(group: &Path) -> Result<()> {
    let root = Path::new("/sys/fs/cgroup");
    // cgroup v2 has one hierarchy; v1 has one per controller.
    let mut hierarchies = vec![root.to_path_buf()];
    hierarchies
        .extend(fs::read_dir(root).into_iter().flatten().flatten().map(|entry| entry.path()));
    for group in hierarchies.iter().map(|hierarchy| hierarchy.join(group)) {
        let text = group.to_string_lossy();
        let remove = || exec::run("find", &[&*text, "-depth", "-type", "d", "-delete"]);
        // A process that has exited may still be releasing its resources.
        if group.is_dir() && !wait_until(EXIT_TIMEOUT, || remove().is_ok()) {
            remove().with_context(|| format!("the control group {text} is in use"))?;
        }
    }
    Ok(())
}

/// Removes whatever is left of the lab in `dir`. It is not an error if there is none.
pub(crate) fn down_one(dir: &Path) -> Result<()> {
    let registered = Registry::default().list()?;
    let number = registered.iter().find(|(_, known)| known.as_path() == dir).map(|(n, _)| *n);
    let number = match (number, State::load(dir)) {
        (Some(number), _) => number,
        (None, Ok(Some(state))) => state.number,
        (None, Ok(None)) => return Ok(()),
        (None, Err(error)) => return Err(error),
    };
    lab(&Layout { number, dir: dir.to_path_buf() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stacked_devices_are_released_from_the_top() {
        let backings = ["/lab/v", "/loop2", "/dev/loop0", "/other/loop0", "/dev/loop3"];
        let device = |(n, backing): (u32, &str)| LoopDevice {
            device: format!("/dev/loop{n}").into(),
            backing: Some(backing.into()),
        };
        let found = with_stacked((0..).zip(backings).map(device).collect(), |device| {
            device.is_below(Path::new("/lab"))
        });
        let names: Vec<_> = found.iter().filter_map(|device| device.device.to_str()).collect();
        assert_eq!(names, ["/dev/loop1", "/dev/loop2", "/dev/loop0"]);
    }

    #[test]
    fn mounts_are_found_by_path_and_by_device() {
        let text = "\
22 1 254:0 / / rw - ext4 /dev/vda rw
40 22 0:50 / /lab/n1/data/v rw - fuse.holdfast holdfast rw
41 22 7:3 / /lab/n1/stage/a\\040b rw - ext4 /dev/loop3 rw
42 22 7:3 / /elsewhere rw shared:1 - ext4 /dev/loop3 rw
43 22 7:9 / /laboratory rw - ext4 /dev/loop9 rw
";
        let found = parse_mounts(text, Path::new("/lab"), &[PathBuf::from("/dev/loop3")]);
        let points: Vec<&str> = found.iter().filter_map(|mount| mount.point.to_str()).collect();
        assert_eq!(points, ["/lab/n1/data/v", "/lab/n1/stage/a b", "/elsewhere"]);
        assert_eq!(found[0].kind, "fuse.holdfast");
    }
}

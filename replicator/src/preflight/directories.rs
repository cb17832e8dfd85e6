//! Checks Holdfast's and kubelet's directories. A pod looks at them through the node's init process,
//! because it would not start if it tried to mount a directory that is unsuitable.

use super::check::{Check, Outcome};
use hostio::mountinfo::{Mount, MountTable};
use rustix::fs::{AtFlags, Mode, OFlags, ResolveFlags, StatxFlags, fstatvfs, openat2, statx};
use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::Path;

/// The filesystems as one process sees them.
pub(super) struct View {
    root: File,
    mounts: MountTable,
}

impl View {
    /// `process` is a directory in /proc. Returns `None` if it is not accessible.
    pub fn of(process: &str) -> Option<Self> {
        let process = Path::new(process);
        let root = File::open(process.join("root")).ok()?;
        Some(Self { root, mounts: MountTable::read_at(process).ok()? })
    }

    /// Follows symbolic links as that process would.
    fn open(&self, path: &Path) -> Option<OwnedFd> {
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        loop {
            match openat2(&self.root, path, flags, Mode::empty(), ResolveFlags::IN_ROOT) {
                // A mount or rename anywhere on the node has raced with a `..` in a link.
                Err(rustix::io::Errno::AGAIN) => {}
                opened => return opened.ok(),
            }
        }
    }

    /// The mount on which `path` is or would be created, and its free bytes.
    fn mount_of(&self, path: &Path) -> Option<(&Mount, u64)> {
        let nearest = path.ancestors().find_map(|path| self.open(path))?;
        let id = statx(&nearest, "", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID).ok()?.stx_mnt_id;
        let space = fstatvfs(&nearest).ok()?;
        Some((self.mounts.by_id(id)?, space.f_bavail.saturating_mul(space.f_frsize)))
    }

    /// Whether a replicator has its socket in `directory`.
    pub fn has_replicator(&self, directory: &Path) -> bool {
        self.open(&directory.join("control.sock")).is_some()
    }

    /// The paths of kubelet's directory, found by the mount of a pod's service account token.
    pub fn kubelet_directories(&self, pod_uid: &str) -> Vec<&Path> {
        let pod = Path::new("pods").join(pod_uid);
        let points = self.mounts.below(Path::new("/")).map(|mount| &mount.point);
        let pods = points.filter_map(|point| point.ancestors().find(|path| path.ends_with(&pod)));
        pods.filter_map(|pod| pod.parent()?.parent()).collect()
    }

    /// `shared` requires that containers can propagate mounts through the directory.
    pub fn directory(&self, name: &'static str, path: &Path, shared: bool) -> Check {
        let shown = path.display();
        let Some((mount, free)) = self.mount_of(path) else {
            return Outcome::Warning.of(name, format!("{shown} cannot be examined"));
        };
        let point = mount.point.display();
        let fs_type = &mount.fs_type;
        let (outcome, detail) = if mount.read_only() {
            (Outcome::Missing, "a read-only filesystem; choose another directory".to_owned())
        } else if shared && !mount.shared {
            let next = format!("run `mount --make-rshared {point}` now and at each boot");
            (Outcome::Missing, format!("a mount that is not shared; {next}"))
        } else if ["tmpfs", "ramfs"].contains(&fs_type.as_str()) {
            (Outcome::Warning, format!("{fs_type}, which a reboot erases; put it on a disk"))
        } else {
            (Outcome::Ok, format!("{fs_type}, with {} free", types::format_size(free)))
        };
        outcome.of(name, format!("{shown} is on {detail}"))
    }

    /// Checks that `configured` is the directory of the kubelet that runs the pod.
    pub fn kubelet(&self, configured: &Path, pod_uid: &str) -> Check {
        const NAME: &str = "kubelet directory";
        let found = self.kubelet_directories(pod_uid);
        let actual = match found.last() {
            Some(actual) if !found.contains(&configured) => actual,
            _ => return self.directory(NAME, configured, true),
        };
        let is_link = self.open(&configured.join("pods").join(pod_uid)).is_some();
        let configured = configured.display();
        let actual = actual.display();
        let next = format!("set the chart value kubeletDirectory={actual}");
        if is_link {
            let detail = format!(
                "{configured} is a link to {actual}; if the latter is kubelet's --root-dir, {next}"
            );
            return Outcome::Warning.of(NAME, detail);
        }
        Outcome::Missing.of(NAME, format!("kubelet does not use {configured}; {next}"))
    }
}

//! The lab's pools: loop devices on sparse files.

use crate::exec::run;
use crate::layout::{DiskId, Layout, MAX_NODES, POOL_PREFIX};
use anyhow::{Context as _, Result};
use serde::Deserialize;
use std::path::{Path, PathBuf};
use types::VolumeId;

/// Creates the empty sparse file for a node's pool.
///
/// # Errors
/// If `truncate` fails.
pub fn create(layout: &Layout, disk: impl Into<DiskId>, bytes: u64) -> Result<PathBuf> {
    let file = layout.pool_file(disk);
    run("truncate", &["-s", &bytes.to_string(), &file.to_string_lossy()])?;
    Ok(file)
}

/// Like [`create`], but allocates all of the file's space.
///
/// # Errors
/// If the filesystem is out of space.
pub fn preallocate(layout: &Layout, disk: impl Into<DiskId>, bytes: u64) -> Result<PathBuf> {
    let file = layout.pool_file(disk);
    run("fallocate", &["-l", &bytes.to_string(), &file.to_string_lossy()])?;
    Ok(file)
}

/// A loop device with direct I/O and 4096-byte blocks on `file`.
///
/// This process attaches the device itself instead of running `losetup`. The kernel first writes
/// the file back, which no signal interrupts, so a killed command keeps the lab's lock until the
/// device exists and `down` can find it.
///
/// # Errors
/// If the kernel refuses.
pub fn attach(file: &Path) -> Result<PathBuf> {
    Ok(hostio::loopdev::LoopDevice::attach(file, 4096)?.path().to_owned())
}

/// Creates the sparse file `file` with an ext4 filesystem of `bytes` bytes.
///
/// # Errors
/// If `mkfs.ext4` fails.
pub fn create_filesystem(file: &Path, bytes: u64) -> Result<()> {
    let size = format!("{}k", bytes >> 10);
    run("mkfs.ext4", &["-q", "-b", "4096", &file.to_string_lossy(), &size]).map(drop)
}

/// A loop device in use.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct LoopDevice {
    /// For example /dev/loop3.
    #[serde(rename = "name")]
    pub device: PathBuf,
    /// The backing file as the kernel reports it, possibly followed by " (deleted)".
    #[serde(rename = "back-file", default)]
    pub backing: Option<String>,
}

impl LoopDevice {
    /// Detaches the device, unless it has been reused for another file since it was listed. A
    /// device that is still open is detached at its last close.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn detach(&self) -> Result<()> {
        let Some(backing) = &self.backing else { return Ok(()) };
        let backing = Path::new(backing.trim_end_matches(" (deleted)"));
        Ok(hostio::loopdev::detach_at(&self.device, backing)?)
    }

    /// Whether the backing file is or was below `dir`.
    #[must_use]
    pub fn is_below(&self, dir: &Path) -> bool {
        self.backing.as_ref().is_some_and(|backing| Path::new(backing).starts_with(dir))
    }

    /// Whether the backing file is the device `lower`. Once the mount through which it was opened
    /// is gone, the kernel reports its path without `/dev`.
    #[must_use]
    pub fn is_stacked_on(&self, lower: &Self) -> bool {
        self.backing.as_deref().is_some_and(|backing| {
            lower.device == Path::new(backing)
                || lower.device == Path::new(&format!("/dev{backing}"))
        })
    }

    /// Returns the volume and node if this is a replicator's device whose mount namespace no longer
    /// exists. The kernel then reports only the backing file's name, `/VOLUME.NODE`.
    fn orphaned(&self) -> Option<(VolumeId, u64)> {
        let (volume, node) = self.backing.as_deref()?.strip_prefix('/')?.split_once('.')?;
        Some((volume.parse().ok()?, node.parse().ok()?))
    }

    /// Whether this is a volume's device whose backing file is no longer reachable by path.
    #[must_use]
    pub fn is_orphan(&self) -> bool {
        self.orphaned().is_some()
    }

    /// Whether this is an orphan of the lab, Kubernetes cluster or Kubernetes node in `dir`.
    #[must_use]
    pub fn is_orphan_of(&self, dir: &Path) -> bool {
        let Some((volume, node)) = self.orphaned() else { return false };
        // A node of a Kubernetes cluster may have any number in Holdfast.
        let mut places = vec![format!("n{node}/data/fuse/{volume}")];
        // The default `directory`, and that of the installation scenarios.
        for directory in ["var/lib/holdfast", "var/mnt/holdfast"] {
            let installed = format!("{directory}/node-{node}/fuse/{volume}");
            places.extend((1..=MAX_NODES).map(|name| format!("n{name}/{installed}")));
            places.push(installed);
        }
        // A FUSE mount whose server is dead fails stat(2), but it exists. A filesystem whose disk is
        // dead may return EIO for any name, also for the volume of another lab.
        places.iter().any(|place| match dir.join(place).try_exists() {
            Ok(exists) => exists,
            Err(error) => error.raw_os_error() != Some(nix::libc::EIO),
        })
    }

    /// Whether this is an orphan of the volume whose FUSE filesystem is mounted at `point`.
    pub(crate) fn is_orphan_of_mount(&self, point: &Path) -> bool {
        self.orphaned()
            .is_some_and(|(volume, node)| point.ends_with(format!("n{node}/data/fuse/{volume}")))
    }

    /// Whether it is the pool of a lab, known by the file's name.
    #[must_use]
    pub fn is_lab_pool(&self) -> bool {
        let name = self.backing.as_ref().and_then(|backing| Path::new(backing).file_name());
        name.is_some_and(|name| name.to_string_lossy().starts_with(POOL_PREFIX))
    }
}

/// All loop devices in use.
///
/// # Errors
/// If `losetup` fails.
pub fn loop_devices() -> Result<Vec<LoopDevice>> {
    parse(&run("losetup", &["--list", "--json", "--output", "NAME,BACK-FILE"])?)
}

fn parse(json: &str) -> Result<Vec<LoopDevice>> {
    #[derive(Deserialize)]
    struct Listing {
        loopdevices: Vec<LoopDevice>,
    }
    if json.trim().is_empty() {
        return Ok(Vec::new());
    }
    let listing: Listing = serde_json::from_str(json).context("losetup's JSON")?;
    Ok(listing.loopdevices)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn devices_are_classified_by_backing_file() {
        let json = r#"{"loopdevices": [
            {"name":"/dev/loop0", "back-file":"/l/n1/holdfast-lab-1-n1.pool (deleted)"},
            {"name":"/dev/loop1", "back-file":"/lab/disk"}]}"#;
        let devices = parse(json).unwrap();
        assert!(devices[0].is_below(Path::new("/l")) && devices[0].is_lab_pool());
        assert!(!devices[1].is_below(Path::new("/l")) && !devices[1].is_lab_pool());
        assert!(!devices[1].is_orphan());
        let json = r#"{"loopdevices": [
            {"name":"/dev/loop2", "back-file":"/b4d60ab3-1844-4d50-9e60-975883e5f5d5.2"}]}"#;
        let orphan = &parse(json).unwrap()[0];
        assert!(orphan.is_orphan() && !orphan.is_orphan_of(Path::new("/l")));
        let dir = tempfile::tempdir().unwrap();
        let mount = dir.path().join("n2/data/fuse/b4d60ab3-1844-4d50-9e60-975883e5f5d5");
        assert!(orphan.is_orphan_of_mount(&mount));
        let other_volume = mount.with_file_name("00000000-1844-4d50-9e60-975883e5f5d5");
        assert!(!orphan.is_orphan_of_mount(&other_volume));
        std::fs::create_dir_all(mount).unwrap();
        assert!(orphan.is_orphan_of(dir.path()));
        assert_eq!(parse("").unwrap(), []);
    }
}

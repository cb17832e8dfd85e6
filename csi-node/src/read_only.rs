//! Read-only views of raw block volumes.
//!
//! A read-only bind mount of a device node does not prevent writes, and the device's own read-only
//! flag would stop other pods too. So each reader gets a read-only loop device over the volume's
//! device. Only the kernel records these views, so a restart of the plugin forgets none.

use crate::Error;
use crate::bounded::Bounded;
use core::time::Duration;
use hostio::loop_backing::read_only_source;
use hostio::loopdev::{self, LoopDevice};
use hostio::mountinfo::{Mount, MountTable};
use std::path::{Path, PathBuf};

/// These calls may wait for the volume's pending writes.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Creates a view of `device` with the same sector size, and returns its path.
pub async fn create(device: &Path, bounded: &Bounded) -> Result<PathBuf, Error> {
    let device = device.to_owned();
    let work = move || {
        let name = device.file_name().unwrap_or_default();
        let file = Path::new("/sys/block").join(name).join("queue/logical_block_size");
        let sector = std::fs::read_to_string(&file)
            .and_then(|text| text.trim().parse().map_err(std::io::Error::other))
            .map_err(Error::io("read", &file))?;
        Ok(LoopDevice::attach_read_only(&device, sector)?.path().to_owned())
    };
    bounded.run("creation of a read-only device", TIMEOUT, work).await
}

/// Removes the view that `mount` showed, if it showed one. The kernel waits for its last user.
pub async fn remove(mount: &Mount, bounded: &Bounded) -> Result<(), Error> {
    let Some(source) = mount.read_only_source() else { return Ok(()) };
    let view = Path::new("/dev").join(mount.root.file_name().unwrap_or_default());
    let work = move || Ok(loopdev::detach_at(&view, &source)?);
    bounded.run("removal of a read-only device", TIMEOUT, work).await
}

/// Removes the view that `mount` showed, unless the view is still mounted elsewhere.
pub async fn remove_if_unused(
    mount: &Mount,
    table: &MountTable,
    bounded: &Bounded,
) -> Result<(), Error> {
    let same = |other: &Mount| other.device == mount.device && other.root == mount.root;
    if table.below(Path::new("/")).any(same) { Ok(()) } else { remove(mount, bounded).await }
}

/// Removes all views of `device`, including any that an interrupted call left unmounted.
pub async fn remove_all(device: &Path, bounded: &Bounded) -> Result<(), Error> {
    let device = device.to_owned();
    let work = move || {
        for view in views(&device)? {
            loopdev::detach_at(&view, &device)?;
        }
        Ok(())
    };
    bounded.run("removal of read-only devices", TIMEOUT, work).await
}

/// Expands all views of `device` to its size.
pub async fn expand_all(device: &Path, bounded: &Bounded) -> Result<(), Error> {
    let device = device.to_owned();
    let work = move || {
        for view in views(&device)? {
            loopdev::follow_size(&view)?;
        }
        Ok(())
    };
    bounded.run("expansion of read-only devices", TIMEOUT, work).await
}

fn views(device: &Path) -> Result<Vec<PathBuf>, Error> {
    let mut found = loopdev::find_by_backing(device)?;
    found.retain(|view| read_only_source(view).is_some());
    Ok(found)
}

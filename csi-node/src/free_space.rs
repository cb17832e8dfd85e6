//! Limits the free space that a filesystem reports to what the pools can store.
//!
//! Volumes are thin-provisioned. A filesystem can see free space that the pools of its replicas do
//! not have, and then accepts writes that cannot be written back. Both ext4 and XFS can reserve
//! blocks so that no user can allocate them. This module reserves all free blocks except those that
//! the pools can back. An application then gets ENOSPC at once, can continue when space is freed,
//! and `df` shows the real figure. Writes that exceed the limit between two updates wait in the
//! engine.

use crate::mounts;
use crate::service::NodeService;
use crate::unsynced::UsageHistory;
use crate::{Error, command};
use core::sync::atomic::Ordering;
use core::time::Duration;
use hostio::clock::until_next;
use hostio::mountinfo::{Mount, MountTable};
use nix::sys::statvfs::statvfs;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Instant;
use tokio::time::sleep;
use types::VolumeId;

/// Timeout for asking the replicator for its attachments.
const REPLICATOR_TIMEOUT: Duration = Duration::from_secs(3);
/// The reservation is a number in kernel memory, so a timeout means that the filesystem is stuck.
const RESERVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The update interval while there is little free space.
const SHORT_UPDATE_INTERVAL: Duration = Duration::from_millis(500);
/// The update interval while there is ample free space.
const LONG_UPDATE_INTERVAL: Duration = Duration::from_secs(5);
/// Ample free space in bytes: more than volumes can consume between two updates.
const AMPLE_SPACE: u64 = 32 << 30;

/// Free space is low below `1 / LOW_SPACE_DIVISOR` of the pool. Trim then runs more often.
const LOW_SPACE_DIVISOR: u64 = 5;

/// Block counts of a filesystem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Blocks {
    /// Block size in bytes.
    size: u64,
    all: u64,
    /// Unused blocks, including reserved ones.
    free: u64,
}

impl Blocks {
    /// Bytes in use.
    fn used(self) -> u64 {
        self.all.saturating_sub(self.free) * self.size
    }

    /// How many blocks to reserve so that at most `available` bytes can be allocated. Never less
    /// than `usual`.
    fn reservation(self, available: u64, usual: u64) -> u64 {
        self.free.saturating_sub(available / self.size).max(usual)
    }
}

/// State kept for one filesystem between updates.
#[derive(Debug, Default)]
pub(crate) struct FilesystemState {
    /// The reservation last set on XFS, in blocks.
    reserved: Option<u64>,
    uses: UsageHistory,
}

/// The state of all filesystems, by device path.
pub(crate) type Filesystems = BTreeMap<PathBuf, FilesystemState>;

impl NodeService {
    /// Updates the reservations of all filesystems forever. Spawn it once.
    pub async fn enforce_free_space_limits(self) {
        let mut filesystems = Filesystems::new();
        let mut failing = BTreeSet::new();
        loop {
            let mut least = u64::MAX;
            if let (Ok(node), Ok(table)) =
                (self.client.with_deadline(REPLICATOR_TIMEOUT).get_node().await, MountTable::read())
            {
                // A node without a pool does not know the sizes of those that it writes to.
                let pool = if node.pool_bytes == 0 { AMPLE_SPACE } else { node.pool_bytes };
                let full = pool / LOW_SPACE_DIVISOR;
                for attachment in node.attachments.iter().filter(|a| !a.failed) {
                    let Some(available) = attachment.available_bytes else { continue };
                    least = least.min(available);
                    let device = PathBuf::from(&attachment.device);
                    let accounted =
                        attachment.volume_id.parse().ok().and_then(|id| self.syncs.accounted(id));
                    match self
                        .limit_free_space(&table, &device, available, accounted, &mut filesystems)
                        .await
                    {
                        Ok(()) => {
                            failing.remove(&device);
                        }
                        Err(error) if failing.insert(device) => {
                            let volume = &attachment.volume_id;
                            tracing::warn!(%volume, %error, "cannot limit the filesystem's free space");
                        }
                        Err(_) => {}
                    }
                }
                self.low_space.store(least < full, Ordering::Relaxed);
                let here = |volume: VolumeId| {
                    node.attachments.iter().any(|a| a.volume_id.parse() == Ok(volume))
                };
                self.syncs.keep(here);
            }
            // With no volume attached, use the short interval: the first one may find little space.
            let ample = (AMPLE_SPACE..u64::MAX).contains(&least);
            let interval = if ample { LONG_UPDATE_INTERVAL } else { SHORT_UPDATE_INTERVAL };
            sleep(until_next(interval)).await;
        }
    }

    /// Limits the filesystem on `device`, if it is mounted writable, to `available` more bytes,
    /// minus what was written since `accounted`. The pools have not counted those writes yet.
    pub(crate) async fn limit_free_space(
        &self,
        table: &MountTable,
        device: &Path,
        available: u64,
        accounted: Option<Instant>,
        filesystems: &mut Filesystems,
    ) -> Result<(), Error> {
        if device.as_os_str().is_empty() {
            return Ok(());
        }
        let (number, name) = mounts::device_number(device)?;
        let writable = |mount: &&Mount| !mount.is_device_node() && !mount.super_read_only;
        let Some(mount) = table.of(number, &name).find(writable).cloned() else {
            filesystems.remove(device);
            return Ok(());
        };
        let point = mount.point.clone();
        let stat_blocks = move || {
            let stat = statvfs(&point).map_err(Error::system("statvfs", &point))?;
            let size = stat.fragment_size();
            let all = stat.blocks();
            let free = stat.blocks_free();
            Ok(Blocks { size, all, free })
        };
        let blocks = self.bounded.run("statvfs", RESERVE_TIMEOUT, stat_blocks).await?;
        let state = filesystems.entry(device.to_owned()).or_default();
        match mount.fs_type.as_str() {
            "ext4" => {
                let available =
                    available.saturating_sub(state.uses.since(accounted, blocks.used()));
                // fs/ext4/super.c, ext4_set_resv_clusters
                let wanted = blocks.reservation(available, (blocks.all / 50).min(4096));
                let file = Path::new("/sys/fs/ext4").join(name).join("reserved_clusters");
                let set = move || set_number(&file, wanted);
                self.bounded.run("reserve blocks", RESERVE_TIMEOUT, set).await
            }
            "xfs" => limit_xfs(&mount.point, blocks, available, accounted, state).await,
            _ => Ok(()),
        }
    }
}

fn set_number(file: &Path, wanted: u64) -> Result<(), Error> {
    let text = std::fs::read_to_string(file).map_err(Error::io("read", file))?;
    if text.trim().parse() == Ok(wanted) {
        return Ok(());
    }
    std::fs::write(file, wanted.to_string()).map_err(Error::io("write", file))
}

/// XFS counts reserved blocks as used, and has no file that shows their number.
async fn limit_xfs(
    point: &Path,
    blocks: Blocks,
    available: u64,
    accounted: Option<Instant>,
    state: &mut FilesystemState,
) -> Result<(), Error> {
    // fs/xfs/xfs_mount.c, xfs_default_resblks
    let usual = (blocks.all / 20).min(8192);
    let reserved = match state.reserved {
        Some(reserved) if reserved == usual => reserved,
        _ => resblks(point, None).await?,
    };
    let blocks = Blocks { free: blocks.free + reserved, ..blocks };
    let available = available.saturating_sub(state.uses.since(accounted, blocks.used()));
    let wanted = blocks.reservation(available, usual);
    if wanted != reserved {
        resblks(point, Some(wanted)).await?;
    }
    state.reserved = Some(wanted);
    Ok(())
}

/// Sets the XFS reservation to `wanted` blocks, if given. Returns the number of available reserved
/// blocks.
async fn resblks(point: &Path, wanted: Option<u64>) -> Result<u64, Error> {
    let request = wanted.map_or_else(|| "resblks".to_owned(), |wanted| format!("resblks {wanted}"));
    let arguments = ["-x".as_ref(), "-c".as_ref(), request.as_ref(), point.as_os_str()];
    let output = command::output("xfs_io", &arguments, point, RESERVE_TIMEOUT).await?;
    let text = String::from_utf8_lossy(&output.stdout);
    let available = text.lines().find_map(|line| line.strip_prefix("available reserved blocks = "));
    let available = available.and_then(|number| number.trim().parse().ok());
    available.ok_or_else(|| command::unexpected("xfs_io", point, &output))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservation_leaves_only_the_available_space() {
        let blocks = Blocks { size: 4096, all: 10_000, free: 8_000 };
        for (available, reserved) in
            [(0, 8_000), (4096 * 3_000, 5_000), (4096 * 7_900, 200), (1 << 40, 200)]
        {
            assert_eq!(blocks.reservation(available, 200), reserved);
        }
    }
}

//! Registers staged filesystems for periodic syncs, so that unsynced writes reach the replicas
//! soon. Linux keeps dirty pages in memory for 30 s or more, and many applications cannot start
//! from the state that a node failure then leaves.
//!
//! `syncfs` is called whether or not anything was written, because /sys and /proc do not show which
//! filesystem has dirty pages. Without dirty pages XFS sends nothing, and ext4 sends one flush,
//! which the engine answers at once (R29).

use crate::maintenance::Staged;
use crate::mounts;
use crate::service::NodeService;
use client::api::Attachment;
use core::time::Duration;
use csi_common::SyncWithin;
use hostio::clock::until_next;
use hostio::mountinfo::{Mount, MountTable};
use rustix::fs::{XattrFlags, getxattr, removexattr, setxattr};
use std::path::{Path, PathBuf};
use tokio::time::sleep;
use types::VolumeId;

/// Interval between scans for staged volumes. Staging registers a volume directly; the scan finds
/// those staged before this process started.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// Timeout for asking the replicator for its attachments.
const REPLICATOR_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for reading or writing an extended attribute on the host's disk.
const XATTR_TIMEOUT: Duration = Duration::from_secs(5);

/// The directory and name of the extended attribute that keeps a volume's `sync_seconds` across
/// restarts. The directory is the parent of the staging path, which kubelet creates and removes
/// with the volume.
fn sync_attribute(point: &Path, volume: VolumeId) -> Option<(PathBuf, String)> {
    Some((point.parent()?.to_owned(), format!("trusted.holdfast.sync.{volume}")))
}

/// Loads what [`NodeService::save_sync_interval`] stored for `volume`, which is mounted at `point`.
fn saved_sync_interval(point: &Path, volume: VolumeId) -> Option<SyncWithin> {
    let (directory, name) = sync_attribute(point, volume)?;
    let mut value = [0; 8];
    let len = getxattr(&directory, &name, &mut value).ok()?;
    SyncWithin::parse(&name, core::str::from_utf8(value.get(..len)?).ok()?).ok()
}

impl NodeService {
    /// Stores the sync interval of `volume` for the next process. Call this before mounting it at
    /// `point`.
    pub(crate) async fn save_sync_interval(
        &self,
        volume: VolumeId,
        point: &Path,
        sync: SyncWithin,
    ) {
        let Some((directory, name)) = sync_attribute(point, volume) else { return };
        let work = move || {
            let noted = if sync == SyncWithin::default() {
                removexattr(&directory, &name).or_else(|errno| match errno {
                    rustix::io::Errno::NODATA | rustix::io::Errno::OPNOTSUPP => Ok(()),
                    errno => Err(errno),
                })
            } else {
                let text = sync.seconds().to_string();
                setxattr(&directory, &name, text.as_bytes(), XattrFlags::empty())
            };
            if let Err(error) = noted {
                let path = directory.display();
                tracing::warn!(%volume, %path, %error, "cannot store sync_seconds; it applies only until csi-node restarts");
            }
            Ok(())
        };
        if let Err(error) = self.bounded.run("setxattr", XATTR_TIMEOUT, work).await {
            tracing::warn!(%volume, %error, "cannot store sync_seconds; it applies only until csi-node restarts");
        }
    }

    /// Starts the periodic jobs for the filesystem of a live attachment.
    pub(crate) async fn maintain(&self, volume: VolumeId, attachment: &Attachment) {
        if attachment.failed || attachment.device.is_empty() {
            return;
        }
        let device = PathBuf::from(&attachment.device);
        let share = self.share_status(volume).await;
        let find = move || {
            let (device, name) = mounts::device_number(&device)?;
            let table = MountTable::read()?;
            let writable = |mount: &&Mount| !mount.is_device_node() && !mount.super_read_only;
            // The oldest mount is the staging mount. The pods' mounts are bound from it.
            Ok(table.of(device, &name).find(writable).map(|stage| {
                let point = stage.point.clone();
                // The server of a shared volume has the filesystem at a private path.
                let staging = share.as_ref().map_or(&point, |status| &status.path);
                let sync = saved_sync_interval(staging, volume).unwrap_or_default();
                Staged { volume, device, point, sync }
            }))
        };
        match self.bounded.run("find staging mount", XATTR_TIMEOUT, find).await {
            Ok(Some(staged)) => self.maintenance.begin(staged),
            Ok(None) => {}
            Err(error) => tracing::warn!(%volume, %error, "cannot list the staging mounts"),
        }
    }

    /// Scans for staged filesystems forever, and has their free lost blocks discarded. Spawn it once.
    pub async fn maintain_all(self) {
        loop {
            if let Err(error) = self.maintenance.forget_unmounted() {
                tracing::warn!(%error, "cannot list the staging mounts");
            }
            if let Ok(node) = self.client.with_deadline(REPLICATOR_TIMEOUT).get_node().await {
                for attachment in &node.attachments {
                    let Ok(volume) = attachment.volume_id.parse() else { continue };
                    let device = mounts::device_number(Path::new(&attachment.device));
                    if !device.is_ok_and(|(device, _)| self.maintenance.has(volume, device)) {
                        self.maintain(volume, attachment).await;
                    }
                    if !attachment.lost.is_empty() {
                        let this = self.clone();
                        let attachment = attachment.clone();
                        tokio::spawn(async move {
                            this.discard_free_lost_blocks(volume, &attachment).await;
                        });
                    }
                }
            }
            sleep(until_next(POLL_INTERVAL)).await;
        }
    }
}

//! Removes stale device nodes that a crash left in pod directories. The device name may belong to
//! another volume by now, and a restarting container would open that volume.
//!
//! Ownership comes from kubelet's `vol_data.json`, which lies next to every published path and
//! names the driver and the volume. A path without that file is never touched. A node of the
//! volume's current device is kept too, because kubelet still needs it.
//!
//! Filesystem mounts stay and return errors until kubelet unpublishes them. Without them a
//! restarting container would see an empty directory.

use crate::mounts::{self, Health};
use crate::service::NodeService;
use crate::{Error, bounded::Bounded, read_only};
use client::api::Attachment;
use core::time::Duration;
use csi_common::PLUGIN_NAME;
use hostio::mountinfo::{Mount, MountTable};
use serde::Deserialize;
use std::path::{Path, PathBuf};
use tonic::Code;
use types::VolumeId;

/// Delay between attempts to reach the replicator.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Timeout for reading a small file from the host's disk.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// What we read of `vol_data.json` (pkg/volume/csi in Kubernetes).
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct VolumeData {
    driver_name: String,
    volume_handle: String,
}

/// The paths where kubelet may keep the `vol_data.json` for `point`.
fn data_files(point: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    if let Some(parent) = point.parent() {
        files.push(parent.join("vol_data.json"));
    }
    // …/volumeDevices/publish/PV/POD and …/volumeDevices/staging/PV: data in …/volumeDevices/PV/data
    for pv in [point.parent(), Some(point)].into_iter().flatten() {
        if let Some(kind) = pv.parent()
            && (kind.ends_with("volumeDevices/publish") || kind.ends_with("volumeDevices/staging"))
            && let Some(devices) = kind.parent()
            && let Some(name) = pv.file_name()
        {
            files.push(devices.join(name).join("data/vol_data.json"));
        }
    }
    files
}

/// Returns the Holdfast volume that kubelet has recorded for `point`, if any.
pub(crate) async fn volume_at(point: &Path, bounded: &Bounded) -> Option<VolumeId> {
    let files = data_files(point);
    let read = move || {
        let read = |file: &PathBuf| {
            let text = std::fs::read(file).ok()?;
            let data: VolumeData = serde_json::from_slice(&text).ok()?;
            if data.driver_name != PLUGIN_NAME {
                return None;
            }
            data.volume_handle.parse().ok()
        };
        Ok(files.iter().find_map(read))
    };
    bounded.run("read of vol_data.json", READ_TIMEOUT, read).await.ok().flatten()
}

/// Whether `mount` belongs to the device of `attachment`, which may have failed.
fn is_of(mount: &Mount, attachment: &Attachment) -> Result<bool, Error> {
    if attachment.device.is_empty() {
        return Ok(false);
    }
    let (number, name) = mounts::device_number(Path::new(&attachment.device))?;
    Ok(mount.is_of(number, &name))
}

impl NodeService {
    /// Waits for the replicator, then removes the stale device nodes below `directory`. Spawn it
    /// once at startup.
    pub async fn remove_stale_devices(self, directory: PathBuf) {
        let mut logged = false;
        while let Err(error) = self.client.get_node().await {
            if !logged {
                tracing::info!(%error, "waiting for the replicator before looking for stale device nodes");
                logged = true;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        let table = match MountTable::read() {
            Ok(table) => table,
            Err(error) => return tracing::warn!(%error, "cannot look for stale device nodes"),
        };
        for mount in table.below(&directory).filter(|mount| mount.is_device_node()) {
            let Some(volume) = volume_at(&mount.point, &self.bounded).await else { continue };
            loop {
                let this = self.clone();
                let mount = mount.clone();
                let work = async move { this.remove_if_stale(volume, &mount).await };
                match self.run_exclusive("stale device cleanup", volume, work).await {
                    Ok(_) => break,
                    // An operation from kubelet is running on this volume and does its own cleanup.
                    Err(status) if status.code() == Code::Aborted => break,
                    // The replicator is down, or is still resuming the device that is mounted
                    // there.
                    Err(status) if status.code() == Code::Unavailable => {
                        tokio::time::sleep(RETRY_INTERVAL).await;
                    }
                    Err(status) => {
                        tracing::warn!(%volume, %status, "cannot remove a stale device node");
                        break;
                    }
                }
            }
        }
    }

    async fn remove_if_stale(&self, volume: VolumeId, mount: &Mount) -> Result<(), Error> {
        if let Some(attachment) = self.attachment(volume).await?
            && is_of(mount, &attachment)?
        {
            return Ok(());
        }
        // Something else may have been mounted there since the table was read.
        if MountTable::read()?.top(&mount.point) != Some(mount) {
            return Ok(());
        }
        tracing::warn!(%volume, path = %mount.point.display(), "removing a stale device node");
        // Kubelet's own mount of a read-only view outlasts this one, and nothing would find it later.
        read_only::remove(mount, &self.bounded).await?;
        mounts::unmount_all(&mount.point, Health::Dead, &self.bounded).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vol_data_paths_match_kubelet_layout() {
        let table = [
            (
                "/k/pods/u/volumes/kubernetes.io~csi/pv1/mount",
                vec!["/k/pods/u/volumes/kubernetes.io~csi/pv1/vol_data.json"],
            ),
            (
                "/k/plugins/kubernetes.io/csi/csi.holdfast.dev/1f/globalmount",
                vec!["/k/plugins/kubernetes.io/csi/csi.holdfast.dev/1f/vol_data.json"],
            ),
            (
                "/k/plugins/kubernetes.io/csi/volumeDevices/staging/pv1",
                vec![
                    "/k/plugins/kubernetes.io/csi/volumeDevices/staging/vol_data.json",
                    "/k/plugins/kubernetes.io/csi/volumeDevices/pv1/data/vol_data.json",
                ],
            ),
            (
                "/k/plugins/kubernetes.io/csi/volumeDevices/publish/pv1/u",
                vec![
                    "/k/plugins/kubernetes.io/csi/volumeDevices/publish/pv1/vol_data.json",
                    "/k/plugins/kubernetes.io/csi/volumeDevices/pv1/data/vol_data.json",
                ],
            ),
        ];
        for (point, wanted) in table {
            let wanted: Vec<PathBuf> = wanted.into_iter().map(PathBuf::from).collect();
            assert_eq!(data_files(Path::new(point)), wanted);
        }
        assert!(data_files(Path::new("/")).is_empty());
    }
}

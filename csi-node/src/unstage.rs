//! NodeUnstageVolume: unmount and detach the volume, whatever the state of its device.

use crate::mounts::{self, Health};
use crate::service::{NodeService, device};
use crate::{Error, read_only};
use client::api::Attachment;
use core::time::Duration;
use hostio::mountinfo::{Mount, MountTable};
use std::path::Path;
use types::VolumeId;

/// How often a running unmount checks whether its I/O is paused.
const PAUSE_POLL_INTERVAL: Duration = Duration::from_secs(1);

impl NodeService {
    /// Unmounts the mounts of a dead attachment that match `remove`, then detaches it. Device nodes
    /// must always match, because the device name may soon belong to another volume.
    pub(crate) async fn clear(
        &self,
        attachment: &Attachment,
        remove: fn(&Mount) -> bool,
    ) -> Result<(), Error> {
        tracing::warn!(epoch = attachment.epoch, "cleaning up a dead attachment");
        if !attachment.device.is_empty() {
            let (number, name) = match mounts::device_number(&device(attachment)?) {
                Ok(found) => found,
                // The device node is gone, and with it every mount that could name it.
                Err(Error::Io { .. }) => return self.detach(attachment).await,
                Err(error) => return Err(error),
            };
            loop {
                let table = MountTable::read()?;
                let Some(mount) = table.of(number, &name).rfind(|mount| remove(mount)) else {
                    break;
                };
                mounts::unmount_all(&mount.point, Health::Dead, &self.bounded).await?;
            }
        }
        self.detach(attachment).await
    }

    /// Detaches the volume. The replicator waits for remaining users of the device, names them, and
    /// finally fences them.
    pub(crate) async fn detach(&self, attachment: &Attachment) -> Result<(), Error> {
        read_only::remove_all(Path::new(&attachment.device), &self.bounded).await?;
        Ok(self.client.force_detach_volume(&attachment.volume_id).await?)
    }

    /// Unstages a volume. Idempotent. Never waits for a dead device.
    ///
    /// Kubelet calls this when no pod on the node uses the volume, so any remaining user is
    /// unexpected. During the [grace period](crate::unstage_grace) the call fails and names that
    /// user. After it, the unmount is lazy. Paused I/O gets the same grace period, and is then
    /// failed.
    pub(crate) async fn unstage(&self, volume: VolumeId, path: &Path) -> Result<(), Error> {
        let path = mounts::resolve(path, &self.bounded).await?;
        let attachment = self.attachment(volume).await?;
        let alive = Self::health(attachment.as_ref()) == Health::Alive;
        match &attachment {
            Some(attachment) if alive && !attachment.device.is_empty() => {
                let unmounted = tokio::select! {
                    biased;
                    why = self.paused(volume, attachment) => {
                        return self.unstage_paused(volume, &path, attachment, &why).await;
                    }
                    unmounted = self.unmount_live(volume, &path, attachment) => unmounted,
                };
                if matches!(unmounted, Err(Error::InUse { .. } | Error::Precondition(_))) {
                    self.unstage_grace.begin(volume);
                }
                unmounted?;
            }
            Some(_) if alive => {}
            _ => mounts::unmount_all(&path, Health::Dead, &self.bounded).await?,
        }
        mounts::recreate_mount_point(&path, &self.bounded).await;
        match &attachment {
            Some(attachment) if alive => self.detach(attachment).await?,
            Some(attachment) => self.clear(attachment, |_| true).await?,
            // Even without a device here, the metadata may still show the volume as attached to
            // this node, which blocks all other nodes.
            None => self.client.detach_volume(&volume.to_string()).await?,
        }
        self.unstage_grace.end(volume);
        Ok(())
    }

    /// Completes with the reason once the volume's I/O is paused.
    async fn paused(&self, volume: VolumeId, known: &Attachment) -> String {
        let mut why = known.paused.clone();
        while why.is_empty() {
            tokio::time::sleep(PAUSE_POLL_INTERVAL).await;
            why = self.attachment(volume).await.ok().flatten().unwrap_or_default().paused;
        }
        why
    }

    async fn unstage_paused(
        &self,
        volume: VolumeId,
        path: &Path,
        attachment: &Attachment,
        why: &str,
    ) -> Result<(), Error> {
        if !self.unstage_grace.has_expired(volume) {
            self.unstage_grace.begin(volume);
            let seconds = self.unstage_grace.period.as_secs();
            return Err(Error::Precondition(format!(
                "volume {volume}: {why}. Retry; after {seconds} s it is unstaged without its unflushed data"
            )));
        }
        self.clear(attachment, |_| true).await?;
        mounts::recreate_mount_point(path, &self.bounded).await;
        self.unstage_grace.end(volume);
        Ok(())
    }

    /// Unmounts the staging mount of a live attachment, and any other mounts of the volume in this
    /// mount namespace. On success, all written data has been submitted to the device.
    async fn unmount_live(
        &self,
        volume: VolumeId,
        path: &Path,
        attachment: &Attachment,
    ) -> Result<(), Error> {
        let (number, name) = mounts::device_number(&device(attachment)?)?;
        let late = self.unstage_grace.has_expired(volume);
        let table = MountTable::read()?;
        if let Some(other) = table.of(number, &name).find(|mount| mount.point != path) {
            let other = other.point.display();
            if !late {
                return Err(Error::Precondition(format!(
                    "volume {volume} is still published at {other}; unpublish it first"
                )));
            }
            tracing::warn!(%volume, "still published at {other} after the grace period");
        }
        self.maintenance.end(path).await;
        // The next pod waits for the write-back of this data, so do not throttle it.
        self.lift_limits(volume).await;
        let mounted = table.top(path).filter(|top| top.device == number);
        let any = || table.showing(number, &name).find(|mount| mount.device == number);
        if let Some(mount) = mounted.or_else(any) {
            mounts::thaw(&mount.point, &self.bounded).await;
            self.discard_before_unmount(attachment, &mount.point).await;
        }
        let health = if late { Health::Abandoned } else { Health::Alive };
        // Bind mounts of its directories and files, such as kubelet's subPath mounts.
        for left in table.showing(number, &name).rev().filter(|mount| mount.point != path) {
            tracing::info!(%volume, path = %left.point.display(), "unmounting a leftover mount of the volume");
            self.unmount(volume, &left.point, health).await?;
            mounts::recreate_mount_point(&left.point, &self.bounded).await;
        }
        // A mount of another device there is left from an earlier attachment.
        let health = if mounted.is_some() { health } else { Health::Dead };
        self.unmount(volume, path, health).await
    }

    async fn unmount(&self, volume: VolumeId, path: &Path, health: Health) -> Result<(), Error> {
        match mounts::unmount_all(path, health, &self.bounded).await {
            // The attachment may have failed during the umount.
            Err(error @ (Error::Stuck { .. } | Error::InUse { .. } | Error::Precondition(_))) => {
                let now = self.attachment(volume).await?;
                if Self::health(now.as_ref()) == Health::Alive {
                    return Err(error);
                }
                mounts::unmount_all(path, Health::Dead, &self.bounded).await
            }
            other => other,
        }
    }
}

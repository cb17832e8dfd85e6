//! Stage: attach the volume here and mount it once.

use crate::grow::Mounting;
use crate::mounts::{self, Health};
use crate::service::{NodeService, Stage, StageAccess, device};
use crate::{Error, filesystem};
use client::api::Attachment;
use core::time::Duration;
use csi_common::FsType;
use hostio::mountinfo::{Mount, MountTable};
use std::path::Path;
use types::VolumeId;

/// How long a stage may wait for a node that is about to give the volume back: kubelet gives up a call after 120 s, and
/// asks again after a pause that grows to as much.
const PATIENCE: Duration = Duration::from_secs(60);

impl NodeService {
    /// Stages a volume. Idempotent; a stage of a dead epoch is cleared away and made anew.
    pub(crate) async fn stage(&self, stage: Stage) -> Result<(), Error> {
        let volume = stage.volume;
        let path = mounts::resolve(&stage.path, &self.bounded).await?;
        let before = self.attachment(volume).await?;
        match &before {
            // Pods keep their mounts: without them a container that restarts would begin with an empty directory.
            Some(attachment) if attachment.failed => {
                self.clear(attachment, Mount::is_device_node).await?;
            }
            Some(attachment) => {
                let (number, _) = mounts::device_number(&device(attachment)?)?;
                let table = MountTable::read()?;
                match (table.top(&path), &stage.access) {
                    (Some(top), StageAccess::Mount { fs_type, options, read_only, .. })
                        if top.device == number =>
                    {
                        same_stage(top, *fs_type, *read_only)?;
                        if !read_only && let Ok(fs_type) = top.fs_type.parse() {
                            // Whoever mounted it may have died before it grew.
                            let (device, path) = (&device(attachment)?, path.as_path());
                            mounts::thaw_idle(device, path, &self.bounded).await?;
                            self.grow_in_use(&Mounting { volume, device, path, fs_type, options })
                                .await;
                        }
                        return Ok(());
                    }
                    _ => {}
                }
            }
            None => {}
        }
        // Whatever is mounted there now belongs to an earlier attachment.
        mounts::unmount_all(&path, Health::Dead, &self.bounded).await?;

        let id = volume.to_string();
        let attachment = self
            .client
            .attach_volume_patiently(&id, "", PATIENCE, stage.passphrases.clone())
            .await?;
        tracing::info!(epoch = attachment.epoch, device = attachment.device, "attached");
        if matches!(stage.access, StageAccess::Mount { .. }) {
            self.lift_limits(volume).await;
        }
        let mounted = self.mount(&stage, &path, &attachment).await;
        if mounted.is_err() {
            self.give_back(volume, &attachment).await;
        }
        mounted
    }

    async fn mount(
        &self,
        stage: &Stage,
        path: &Path,
        attachment: &Attachment,
    ) -> Result<(), Error> {
        if attachment.failed {
            let epoch = attachment.epoch;
            return Err(Error::Precondition(format!(
                "the attachment of epoch {epoch} failed already; stage again"
            )));
        }
        let device = device(attachment)?;
        let StageAccess::Mount { fs_type, options, read_only, sync } = &stage.access else {
            return Ok(());
        };
        mounts::make_directory(path, true, &self.bounded).await?;
        let fs_type = filesystem::ensure(stage.volume, &device, *fs_type, &self.bounded).await?;
        let options = options.clone().with_defaults(fs_type, *read_only);
        let options = if has_selinux() { options } else { options.without_labels() };
        let (volume, device, options) = (stage.volume, device.as_path(), &options);
        self.remember(volume, path, *sync).await;
        self.mount_whole(&Mounting { volume, device, path, fs_type, options }).await?;
        self.tend(volume, attachment).await;
        tracing::info!(epoch = attachment.epoch, %fs_type, path = %path.display(), "mounted");
        Ok(())
    }

    /// After a failed stage: a volume that nothing here uses must not stay held by this node.
    async fn give_back(&self, volume: VolumeId, attachment: &Attachment) {
        let used = || -> Result<bool, Error> {
            let (number, name) = mounts::device_number(&device(attachment)?)?;
            Ok(MountTable::read()?.of(number, &name).next().is_some())
        };
        // When in doubt it stays attached: the next stage or unstage finds it.
        if !matches!(used(), Ok(false)) {
            return;
        }
        if let Err(error) = self.client.detach_volume(&volume.to_string()).await {
            tracing::warn!(%error, "cannot detach after a failed stage");
        }
    }
}

/// Whether the kernel has SELinux switched on; libselinux asks in the same way.
fn has_selinux() -> bool {
    std::fs::read_to_string("/proc/filesystems").is_ok_and(|text| text.contains("selinuxfs"))
}

/// A second stage of what is staged: fine if it asks for the same.
fn same_stage(top: &Mount, fs_type: Option<FsType>, read_only: bool) -> Result<(), Error> {
    let at = top.point.display();
    if let Some(wanted) = fs_type
        && wanted.name() != top.fs_type
    {
        let is = &top.fs_type;
        return Err(Error::Conflict(format!("{at}: staged as {is}, and {wanted} was asked for")));
    }
    // A filesystem that went read-only by itself after an error is no other request.
    if read_only && !top.read_only() {
        return Err(Error::Conflict(format!("{at}: staged writable, and read-only was asked for")));
    }
    Ok(())
}

//! Mounts a filesystem, repairing it first if it has errors and expanding it to the size of its
//! volume.
//!
//! Access to the data comes first: a filesystem that cannot be expanded is mounted at its current
//! size, and an Event reports that. See docs/internals/decisions/node-plugin.md.

use crate::bounded::Bounded;
use crate::mounts::{self, Health};
use crate::service::NodeService;
use crate::superblock::Superblock;
use crate::{Error, command};
use core::time::Duration;
use csi_common::{FsType, Options};
use nix::errno::Errno;
use std::path::Path;
use types::{ErrorCode, VolumeId};

/// An expansion writes only a little metadata per GiB.
const EXPAND_TIMEOUT: Duration = Duration::from_secs(100);

/// A check reads all metadata. Kubelet times out earlier and retries while the check continues.
const REPAIR_TIMEOUT: Duration = Duration::from_secs(3600);

/// Bits of e2fsck's exit status that mean success: errors corrected, and reboot needed (for a root
/// filesystem).
const CORRECTED: i32 = 1 | 2;
/// The bit that means that errors remain.
const UNCORRECTED: i32 = 4;

/// A filesystem and where it is to be mounted.
#[derive(Clone, Copy, Debug)]
pub struct Mounting<'a> {
    pub volume: VolumeId,
    pub device: &'a Path,
    pub path: &'a Path,
    pub fs_type: FsType,
    pub options: &'a Options,
}

impl Mounting<'_> {
    async fn superblock(&self, bounded: &Bounded) -> Result<Superblock, Error> {
        Superblock::read(self.fs_type, self.device, bounded).await
    }

    async fn mount(&self, bounded: &Bounded) -> Result<(), Error> {
        let Self { device, path, fs_type, options, .. } = *self;
        let mounted = mounts::mount_filesystem(device, path, fs_type, options, bounded).await;
        mounted.map_err(|error| match error {
            Error::System { errno: Errno::EINVAL, .. } if !options.data.is_empty() => match options
                .check(fs_type)
            {
                Err(refused) => refused.into(),
                Ok(()) => Error::Options { source: Box::new(error), options: options.data.clone() },
            },
            error => error,
        })
    }
}

impl NodeService {
    /// Mounts a filesystem. Repairs it first if it is marked with errors, and expands it to its
    /// volume's size if possible.
    ///
    /// # Errors
    /// FAILED_PRECONDITION if it needs a manual repair; [`Error::System`] or [`Error::Stuck`] from
    /// the mount.
    pub(crate) async fn mount_repaired_and_expanded(
        &self,
        mounting: &Mounting<'_>,
    ) -> Result<(), Error> {
        if mounting.options.read_only() {
            return mounting.mount(&self.bounded).await;
        }
        if mounting.superblock(&self.bounded).await?.errors {
            self.repair(mounting).await?;
        }
        mounting.mount(&self.bounded).await?;
        // The error flag may have been in the journal, which the mount has just replayed.
        let marked = mounting.superblock(&self.bounded).await.is_ok_and(|found| found.errors);
        if marked && self.unmount_if_unused(mounting).await? {
            self.repair(mounting).await?;
            mounting.mount(&self.bounded).await?;
        }
        self.expand_at_stage(mounting).await
    }

    /// Unmounts the filesystem that was just mounted, and returns whether the device is now unused.
    /// If another user already holds it, mounts it again.
    async fn unmount_if_unused(&self, mounting: &Mounting<'_>) -> Result<bool, Error> {
        let Mounting { device, path, .. } = *mounting;
        if mounts::unmount_all(path, Health::Alive, &self.bounded).await.is_err() {
            return Ok(false);
        }
        if mounts::is_unused(device, &self.bounded).await {
            return Ok(true);
        }
        mounting.mount(&self.bounded).await.map(|()| false)
    }

    /// Runs `e2fsck -p`, as distributions do at boot. It applies only repairs that lose no data.
    async fn repair(&self, mounting: &Mounting<'_>) -> Result<(), Error> {
        let Mounting { volume, device, .. } = *mounting;
        tracing::warn!(%volume, "the filesystem is marked with errors: checking it");
        let path = device.to_string_lossy();
        let output =
            command::output("e2fsck", &["-p", "--", &path], device, REPAIR_TIMEOUT).await?;
        let report = command::tail(&output);
        match output.status.code() {
            Some(code) if code & !CORRECTED == 0 => {
                let message =
                    format!("ext4 was marked with errors, and e2fsck -p repaired it: {report}");
                self.report_event(volume, ErrorCode::FilesystemRepaired.name(), &message).await;
                Ok(())
            }
            Some(code) if code & UNCORRECTED != 0 => {
                let message = format!(
                    "ext4 of volume {volume} has errors that need a manual repair. It is not \
                     mounted, so that the damage does not spread: {report}. See \"e2fsck\" in docs/reference/errors.md"
                );
                self.report_event(volume, ErrorCode::FilesystemDamaged.name(), &message).await;
                Err(Error::Precondition(ErrorCode::FilesystemDamaged.tag(message)))
            }
            _ => Err(command::unexpected("e2fsck", device, &output)),
        }
    }

    /// Expands a filesystem that is mounted only at `mounting.path`. Tries an online expansion
    /// first, and falls back to resize2fs on the unmounted device if the kernel refuses.
    async fn expand_at_stage(&self, mounting: &Mounting<'_>) -> Result<(), Error> {
        let Mounting { volume, device, path, fs_type, .. } = *mounting;
        let found = mounting.superblock(&self.bounded).await.unwrap_or_default();
        if !found.is_smaller_than_device() {
            return Ok(());
        }
        let Err(refused) = expand_mounted(fs_type, device, path).await else { return Ok(()) };
        tracing::warn!(%volume, error = %refused, "cannot expand the mounted filesystem");
        let possible = found.offline_expansion_size().is_some();
        if possible && self.unmount_if_unused(mounting).await? {
            let expanded = self.expand_unmounted(mounting).await;
            mounting.mount(&self.bounded).await?;
            if let Err(error) = expanded {
                tracing::warn!(%volume, %error, "cannot expand the unmounted filesystem");
            }
        }
        self.report_if_not_expanded(mounting, &refused).await;
        Ok(())
    }

    /// Expands a staged filesystem that may be in use. Reports an Event if that fails.
    pub(crate) async fn expand_in_use(&self, mounting: &Mounting<'_>) -> Result<(), Error> {
        let expandable = mounting
            .superblock(&self.bounded)
            .await
            .is_ok_and(|found| found.is_smaller_than_device());
        if expandable
            && let Err(refused) =
                expand_mounted(mounting.fs_type, mounting.device, mounting.path).await
        {
            self.report_if_not_expanded(mounting, &refused).await;
            return Err(refused);
        }
        Ok(())
    }

    async fn report_if_not_expanded(&self, mounting: &Mounting<'_>, refused: &Error) {
        let found = mounting.superblock(&self.bounded).await.unwrap_or_default();
        let Superblock { used, device, .. } = found;
        if found.is_smaller_than_device() {
            let message = format!(
                "the filesystem has {used} of the volume's {device} bytes and is used as it is; the expansion is retried \
                 when the volume is next staged: {refused}"
            );
            self.report_event(
                mounting.volume,
                ErrorCode::FilesystemSmallerThanVolume.name(),
                &message,
            )
            .await;
        }
    }

    /// Runs `resize2fs -f`, which skips the full check that resize2fs otherwise demands (an online
    /// expansion does not check either). `-f` also ignores a journal that needs replay, and a later
    /// replay would undo the expansion and corrupt the filesystem. So call this only after our own
    /// mount and unmount.
    async fn expand_unmounted(&self, mounting: &Mounting<'_>) -> Result<(), Error> {
        let found = mounting.superblock(&self.bounded).await?;
        if found.errors || found.journal {
            return Ok(());
        }
        let Some(size) = found.offline_expansion_size() else { return Ok(()) };
        let path = mounting.device.to_string_lossy();
        let size = format!("{}K", size >> 10);
        command::run("resize2fs", &["-f", &path, &size], mounting.device, EXPAND_TIMEOUT).await
    }
}

/// Expands the filesystem on `device`, mounted at `mount_point`, to the size of the device. Does
/// nothing if it already has that size.
///
/// # Errors
/// [`Error::Program`] with the tool's output.
pub async fn expand_mounted(
    fs_type: FsType,
    device: &Path,
    mount_point: &Path,
) -> Result<(), Error> {
    match fs_type {
        FsType::Ext4 => {
            command::run("resize2fs", &[device.as_os_str()], device, EXPAND_TIMEOUT).await
        }
        FsType::Xfs => {
            let arguments = ["-d".as_ref(), mount_point.as_os_str()];
            command::run("xfs_growfs", &arguments, device, EXPAND_TIMEOUT).await
        }
    }
}

//! Formats blank volumes. The filesystem features are fixed, so that every kernel since 5.15 can
//! mount the result whatever the tools' defaults are, and the layout allows a thousandfold
//! expansion.

use crate::bounded::Bounded;
use crate::content::{self, Content};
use crate::{Error, command};
use core::time::Duration;
use csi_common::FsType;
use std::path::Path;
use types::{ErrorCode, VolumeId};

/// mkfs writes tens of MiB at most, since nothing is discarded or zeroed.
const MKFS_TIMEOUT: Duration = Duration::from_secs(100);

/// The defaults of e2fsprogs 1.47.0 in Debian 12. Later versions add features that need a newer
/// kernel or e2fsck.
const EXT4_FEATURES: &str = "none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg,sparse_super,\
                             large_file,huge_file,dir_nlink,extra_isize,metadata_csum";

/// Below this size in bytes, mkfs.ext4 assumes that the filesystem will hold small files.
const EXT4_SMALL: u64 = 512 << 20;

/// ext4 must be expandable in place to at least this many bytes. By default mkfs reserves
/// descriptor blocks for 1024 times the initial size; this setting costs half a MiB more.
const EXT4_EXPANSION_TARGET: u64 = 1 << 40;

/// As lts_5.15.conf of xfsprogs.
const XFS_FEATURES: [&str; 4] = [
    "-m",
    "crc=1,finobt=1,rmapbt=0,reflink=1,bigtime=1,inobtcount=1",
    "-i",
    "size=512,sparse=1,nrext64=0",
];

/// Features that only newer versions of mkfs.xfs have, and may enable by default. They are disabled
/// where supported.
const XFS_LATER: [(&str, &str); 4] =
    [("-m", "metadir=0"), ("-m", "autofsck=0"), ("-i", "exchange=0"), ("-n", "parent=0")];

/// Preferred size of an XFS allocation group in bytes. The size is fixed at mkfs, and a mount after
/// a crash reads the header of every group, so few large groups are best.
const XFS_GROUP: u64 = 4 << 30;

/// The smallest last allocation group that mkfs.xfs creates, in bytes.
const XFS_LAST_GROUP: u64 = 16 << 20;

/// Ensures that `device` holds a filesystem: uses the existing one, or formats a blank device.
/// Never overwrites other data.
///
/// `wanted` is the requested type. `None` accepts the existing filesystem and formats with ext4.
/// `empty` means that the volume has no allocated extent, and so is blank without being read.
///
/// # Errors
/// FAILED_PRECONDITION if the device holds something else; [`Error::Program`] if mkfs fails.
pub async fn ensure(
    volume: VolumeId,
    device: &Path,
    wanted: Option<FsType>,
    empty: bool,
    bounded: &Bounded,
) -> Result<FsType, Error> {
    let mut content = if empty {
        Content::Blank
    } else {
        content::inspect(volume, device, wanted, bounded).await?
    };
    let unfinished = content == Content::Unfinished;
    if unfinished {
        tracing::warn!(device = %device.display(), "an earlier mkfs was interrupted; formatting again");
        let path = device.to_string_lossy();
        command::run("blkdiscard", &["--", &path], device, MKFS_TIMEOUT).await?;
        content = content::inspect(volume, device, wanted, bounded).await?;
    }
    match content {
        Content::Blank => {
            let fs_type = wanted.unwrap_or(FsType::Ext4);
            format_device(volume, device, fs_type, !unfinished, bounded).await?;
            Ok(fs_type)
        }
        Content::FileSystem(found) => match wanted {
            Some(wanted) if wanted != found => Err(Error::Precondition(ErrorCode::FilesystemMismatch.tag(format!(
                "volume {volume} holds {found}, but {wanted} was requested; it is not formatted"
            )))),
            _ => Ok(found),
        },
        Content::Foreign(what) => Err(Error::Precondition(ErrorCode::FilesystemMismatch.tag(format!(
            "volume {volume} holds {what}, not ext4 or xfs; it is never formatted over. Use it as a block volume \
             (volumeMode: Block) to read the data, or create a new volume for a new filesystem"
        )))),
        Content::Unfinished => Err(Error::Precondition(format!(
            "volume {volume} holds an interrupted mkfs that could not be discarded"
        ))),
    }
}

/// `zeroed` means that the whole device is known to read as zeros.
async fn format_device(
    volume: VolumeId,
    device: &Path,
    fs_type: FsType,
    zeroed: bool,
    bounded: &Bounded,
) -> Result<(), Error> {
    let size = content::size(device, bounded).await?;
    content::mark(volume, device, bounded).await?;
    mkfs(device, fs_type, size, zeroed).await?;
    content::unmark(volume, device, bounded).await?;
    tracing::info!(device = %device.display(), %fs_type, "formatted");
    Ok(())
}

/// Runs mkfs. `size` is the size of the device in bytes.
pub(crate) async fn mkfs(
    device: &Path,
    fs_type: FsType,
    size: u64,
    zeroed: bool,
) -> Result<(), Error> {
    let path = device.to_string_lossy();
    // Skip the discard, since the volume is thin and blank. Do not force: both tools then refuse a
    // device that is in use.
    match fs_type {
        FsType::Ext4 => {
            let mut extended = "nodiscard,lazy_itable_init=1".to_owned();
            if zeroed {
                extended.push_str(",assume_storage_prezeroed=1");
            }
            if size.saturating_mul(1024) < EXT4_EXPANSION_TARGET {
                extended.push_str(&format!(",resize={}", EXT4_EXPANSION_TARGET / 4096));
            }
            let bytes_per_inode = if size < EXT4_SMALL { "4096" } else { "16384" };
            let arguments = [
                &["-q", "-b", "4096", "-O", EXT4_FEATURES, "-I", "256", "-i", bytes_per_inode][..],
                // Reserve no blocks for root: the pod gets the whole volume.
                &["-m", "0", "-E", &extended, "--", &path],
            ];
            command::run("mkfs.ext4", &arguments.concat(), device, MKFS_TIMEOUT).await
        }
        FsType::Xfs => {
            // Without arguments, mkfs.xfs only prints the options that it supports.
            let usage = command::output::<&str>("mkfs.xfs", &[], device, MKFS_TIMEOUT).await?;
            let usage = [usage.stdout, usage.stderr].concat();
            let usage = String::from_utf8_lossy(&usage);
            let later =
                XFS_LATER.iter().filter(|(_, off)| usage.contains(off.trim_end_matches('0')));
            let later = later.flat_map(|(option, off)| [*option, *off]);
            let geometry = xfs_geometry(size);
            let mut arguments = vec!["-q", "-K", "-s", "size=4096"];
            arguments.extend(XFS_FEATURES);
            arguments.extend(later);
            arguments.extend(geometry.iter().map(String::as_str));
            arguments.extend(["--", &path]);
            command::run("mkfs.xfs", &arguments, device, MKFS_TIMEOUT).await
        }
    }
}

/// Returns the allocation group arguments of mkfs.xfs for `size` bytes. It requires at least two
/// groups.
fn xfs_geometry(size: u64) -> Vec<String> {
    if size < 2 * XFS_GROUP {
        let group = size.saturating_sub(XFS_LAST_GROUP).min(XFS_GROUP);
        // The last group is too small for the log.
        return ["-d", &format!("agsize={group}"), "-l", "agnum=0"].map(str::to_owned).into();
    }
    // Up to four groups, as mkfs.xfs uses on disks, or more to keep each below 1 TiB.
    let groups = (size / XFS_GROUP).min(4).max((size >> 40) + 1);
    ["-d".into(), format!("agcount={groups}")].into()
}

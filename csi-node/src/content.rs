//! Inspects a device: does it hold a filesystem that we can mount, and if not, is it safe to
//! format?
//!
//! The first check looks for ext4 and XFS only. A filesystem can contain disk images, or leftovers
//! of them, so ZFS, RAID or swap signatures can appear in its data blocks. The second check counts
//! every signature.
//!
//! A device is blank only if blkid finds no signature *and* its first and last MiB, and 64 KiB of
//! every 1024th part, read as zeros. blkid alone is not enough: it also reports nothing for an
//! unreadable device, and an application that used the raw device may have left both ends
//! untouched.
//!
//! A node can crash during mkfs, which leaves a device that is neither blank nor a filesystem.
//! Marker blocks are therefore written before mkfs and removed after it, before the first mount. A
//! device with a marker has never been mounted, so formatting it again loses nothing.

use crate::bounded::Bounded;
use crate::claim;
use crate::{Error, command};
use core::time::Duration;
use csi_common::FsType;
use nix::fcntl::{PosixFadviseAdvice::POSIX_FADV_RANDOM, posix_fadvise};
use std::fs::File;
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::Arc;
use types::{BLOCK, VolumeId};

/// Timeout for a few MiB of I/O. It is longer than an engine may hold an I/O before failing it
/// (R4).
const IO_TIMEOUT: Duration = Duration::from_secs(30);

/// How much has to be zeros at either end, in bytes.
const ENDS: u64 = 1 << 20;

/// Number and size in bytes of the evenly spaced samples. They cover a 64 MiB device completely.
const SAMPLES: u64 = 1024;
const SAMPLE: u64 = 64 << 10;

/// The first marker block lies a third of the way from this power of two to the next.
const FIRST_MARKER: u32 = 20;

/// blkid's exit status when it finds no signature.
const BLKID_NOTHING: i32 = 2;
/// blkid's exit status when it finds conflicting signatures.
const BLKID_AMBIVALENT: i32 = 8;

/// The blkid types that the kernel's driver for `fs_type` can mount. The ext4 driver also mounts
/// ext3.
const fn names(fs_type: FsType) -> &'static str {
    match fs_type {
        FsType::Ext4 => "ext4,ext3",
        FsType::Xfs => "xfs",
    }
}

/// What is on a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Content {
    /// No signature, and all sampled ranges are zeros.
    Blank,
    /// A filesystem that we can mount.
    FileSystem(FsType),
    /// The remains of an interrupted mkfs of this plugin.
    Unfinished,
    /// Anything else, with a description for the user.
    Foreign(String),
}

/// Determines what is on `device`. `wanted` is the requested filesystem, if there is one.
///
/// # Errors
/// [`Error::Io`] if it cannot be read, [`Error::Stuck`], [`Error::Program`].
pub async fn inspect(
    volume: VolumeId,
    device: &Path,
    wanted: Option<FsType>,
    bounded: &Bounded,
) -> Result<Content, Error> {
    let of = device.to_owned();
    let marked =
        bounded.run("read of the device", IO_TIMEOUT, move || has_marker(volume, &of)).await?;
    if marked {
        return Ok(Content::Unfinished);
    }
    if let Some(fs_type) = mountable(device, wanted).await? {
        return Ok(Content::FileSystem(fs_type));
    }
    let output = probe(device, &[]).await?;
    let found = String::from_utf8_lossy(&output.stdout);
    match output.status.code() {
        Some(0) => Ok(Content::Foreign(signature(&found))),
        Some(BLKID_NOTHING) => blank(device, bounded).await,
        Some(BLKID_AMBIVALENT) => Ok(Content::Foreign("several conflicting signatures".into())),
        _ => Err(command::unexpected("blkid", device, &output)),
    }
}

/// Returns the ext4 or XFS filesystem on `device`, ignoring other signatures. If both are found,
/// for example after a format that left the old superblock behind, the requested one wins.
async fn mountable(device: &Path, wanted: Option<FsType>) -> Result<Option<FsType>, Error> {
    let both = format!("{},{}", names(FsType::Ext4), names(FsType::Xfs));
    let mut output = probe(device, &["-n", &both]).await?;
    if output.status.code() == Some(BLKID_AMBIVALENT)
        && let Some(wanted) = wanted
    {
        output = probe(device, &["-n", names(wanted)]).await?;
    }
    match output.status.code() {
        Some(0) => {
            let found = String::from_utf8_lossy(&output.stdout);
            let found = value(&found, "TYPE");
            let is = |fs_type: &FsType| names(*fs_type).split(',').any(|name| found == Some(name));
            Ok([FsType::Ext4, FsType::Xfs].into_iter().find(is))
        }
        Some(BLKID_NOTHING | BLKID_AMBIVALENT) => Ok(None),
        _ => Err(command::unexpected("blkid", device, &output)),
    }
}

async fn probe(device: &Path, which: &[&str]) -> Result<Output, Error> {
    let path = device.to_string_lossy();
    let arguments = [&["-p", "-o", "export"], which, &["--", &path]].concat();
    command::output("blkid", &arguments, device, IO_TIMEOUT).await
}

/// Looks up `key` in blkid's export format, which has one `KEY=value` per line.
fn value<'a>(export: &'a str, key: &str) -> Option<&'a str> {
    let mut pairs = export.lines().filter_map(|line| line.split_once('='));
    pairs.find(|(k, _)| *k == key).map(|(_, value)| value)
}

/// Describes blkid's result for the user.
fn signature(export: &str) -> String {
    match (value(export, "TYPE"), value(export, "PTTYPE")) {
        (Some(text), _) => format!("{text} data"),
        (None, Some(table)) => format!("a {table} partition table"),
        (None, None) => "a signature without a type".into(),
    }
}

fn open(device: &Path, write: bool) -> Result<(File, u64), Error> {
    // Writes need an exclusive open, so that they never go underneath a mounted filesystem.
    let file = if write { claim::open(device, true) } else { File::open(device) };
    let mut file = file.map_err(Error::io("open", device))?;
    let size = file.seek(SeekFrom::End(0)).map_err(Error::io("size of", device))?;
    Ok((file, size))
}

/// Each read has its own timeout, because a busy node can need minutes for all of them.
async fn blank(device: &Path, bounded: &Bounded) -> Result<Content, Error> {
    let of = device.to_owned();
    let work = move || {
        let (file, size) = open(&of, false)?;
        // Read-ahead would fill the gaps between the samples.
        posix_fadvise(&file, 0, 0, POSIX_FADV_RANDOM).map_err(Error::system("fadvise", &of))?;
        Ok((Arc::new(file), size))
    };
    let (file, size) = bounded.run("open of the device", IO_TIMEOUT, work).await?;
    let len = ENDS.min(size);
    let ends = [(0, len), (size - len, len)];
    let step = size.div_ceil(SAMPLES).next_multiple_of(BLOCK);
    let samples = (0..SAMPLES).map(|n| n * step).take_while(|at| at + SAMPLE <= size);
    let ranges: Vec<_> = ends.into_iter().chain(samples.map(|at| (at, SAMPLE))).collect();
    for (at, len) in ranges {
        let file = Arc::clone(&file);
        let of = device.to_owned();
        let has_data = move || {
            let mut bytes = vec![0xff; usize::try_from(len).unwrap_or_default()];
            file.read_exact_at(&mut bytes, at).map_err(Error::io("read", &of))?;
            Ok(bytes.iter().any(|&byte| byte != 0))
        };
        if bounded.run("read of the device", IO_TIMEOUT, has_data).await? {
            return Ok(Content::Foreign(format!("data without a known signature near {at}")));
        }
    }
    Ok(Content::Blank)
}

fn marker(volume: VolumeId) -> Vec<u8> {
    let mut block = format!("Holdfast: mkfs of volume {volume} is not finished\n").into_bytes();
    block.resize(usize::try_from(BLOCK).unwrap_or_default(), 0);
    block
}

/// Markers lie a third of the way from each power of two to the next. mkfs writes at multiples of
/// powers of two, plus one contiguous journal, so it never overwrites all of them. The offsets stay
/// valid if the volume is expanded.
fn marker_offsets(size: u64) -> impl Iterator<Item = u64> {
    let offsets = (FIRST_MARKER..u64::BITS - 1).map(|power| (1 << power) / 3 * 4 / BLOCK * BLOCK);
    offsets.take_while(move |at| at + BLOCK <= size)
}

/// Returns the offsets that hold a marker.
fn markers_found(file: &File, size: u64, volume: VolumeId) -> std::io::Result<Vec<u64>> {
    let wanted = marker(volume);
    let mut found = Vec::new();
    let mut block = wanted.clone();
    for at in marker_offsets(size) {
        block.fill(0);
        file.read_exact_at(&mut block, at)?;
        if block == wanted {
            found.push(at);
        }
    }
    Ok(found)
}

fn has_marker(volume: VolumeId, device: &Path) -> Result<bool, Error> {
    let (file, size) = open(device, false)?;
    let found = markers_found(&file, size, volume).map_err(Error::io("read", device))?;
    Ok(!found.is_empty())
}

/// Durably records on the device that mkfs has started.
///
/// # Errors
/// [`Error::Io`], [`Error::Stuck`].
pub async fn mark(volume: VolumeId, device: &Path, bounded: &Bounded) -> Result<(), Error> {
    rewrite(device, bounded, move |file, size| {
        let block = marker(volume);
        for at in marker_offsets(size) {
            file.write_all_at(&block, at)?;
        }
        Ok(())
    })
    .await
}

/// Durably removes the markers after mkfs. Must be called before the first mount. A marker block
/// that mkfs has overwritten is left alone.
///
/// # Errors
/// [`Error::Io`], [`Error::Stuck`].
pub async fn unmark(volume: VolumeId, device: &Path, bounded: &Bounded) -> Result<(), Error> {
    rewrite(device, bounded, move |file, size| {
        // The output of mkfs must be durable before the markers are removed.
        file.sync_all()?;
        let zeros = vec![0; usize::try_from(BLOCK).unwrap_or_default()];
        for at in markers_found(file, size, volume)? {
            file.write_all_at(&zeros, at)?;
        }
        Ok(())
    })
    .await
}

/// Returns the size of `device` in bytes.
///
/// # Errors
/// [`Error::Io`], [`Error::Stuck`].
pub async fn size(device: &Path, bounded: &Bounded) -> Result<u64, Error> {
    let device = device.to_owned();
    let work = move || open(&device, false).map(|(_, size)| size);
    bounded.run("open of the device", IO_TIMEOUT, work).await
}

async fn rewrite(
    device: &Path,
    bounded: &Bounded,
    change: impl FnOnce(&File, u64) -> std::io::Result<()> + Send + 'static,
) -> Result<(), Error> {
    let device: PathBuf = device.to_owned();
    let work = move || {
        let (file, size) = open(&device, true)?;
        change(&file, size).and_then(|()| file.sync_all()).map_err(Error::io("write to", &device))
    };
    bounded.run("write to the device", IO_TIMEOUT, work).await
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const VOLUME: VolumeId = VolumeId::from_bytes([7; 16]);

    fn file(size: u64) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(size).unwrap();
        file
    }

    async fn of(file: &tempfile::NamedTempFile) -> Content {
        inspect(VOLUME, file.path(), None, &Bounded::default()).await.unwrap()
    }

    fn put(file: &tempfile::NamedTempFile, at: u64, bytes: &[u8]) {
        file.as_file().write_all_at(bytes, at).unwrap();
    }

    #[tokio::test]
    async fn only_an_all_zero_device_is_blank() {
        assert_eq!(of(&file(64 << 20)).await, Content::Blank);
        for at in [0, 5000, (1 << 20) - 1, 33_333_333, 63 << 20, (64 << 20) - 1] {
            let device = file(64 << 20);
            put(&device, at, b"x");
            assert!(matches!(of(&device).await, Content::Foreign(_)), "{at}");
        }
    }

    #[tokio::test]
    async fn foreign_signatures_are_described() {
        let swap = file(64 << 20);
        put(&swap, 1024, &[1, 0, 0, 0, 255, 63]);
        put(&swap, 4086, b"SWAPSPACE2");
        assert_eq!(of(&swap).await, Content::Foreign("swap data".into()));
        let dos = file(64 << 20);
        put(&dos, 446, &[0, 0, 2, 0, 0x83, 0, 8, 0, 0, 8, 0, 0, 0, 8]);
        put(&dos, 510, &[0x55, 0xaa]);
        assert_eq!(of(&dos).await, Content::Foreign("a dos partition table".into()));
    }

    #[tokio::test]
    async fn unreadable_device_is_an_error_and_not_blank() {
        let bounded = Bounded::default();
        let error = inspect(VOLUME, Path::new("/nonexistent"), None, &bounded).await.unwrap_err();
        assert!(matches!(error, Error::Io { .. }), "{error}");
    }

    #[tokio::test]
    async fn one_marker_left_means_unfinished() {
        let bounded = Bounded::default();
        for survivor in 0..marker_offsets(64 << 20).count() {
            let device = file(64 << 20);
            mark(VOLUME, device.path(), &bounded).await.unwrap();
            for (index, at) in marker_offsets(64 << 20).enumerate() {
                if index != survivor {
                    put(&device, at, b"written by mkfs");
                }
            }
            assert_eq!(of(&device).await, Content::Unfinished);
            unmark(VOLUME, device.path(), &bounded).await.unwrap();
            assert_ne!(of(&device).await, Content::Unfinished);
        }
    }

    /// mkfs writes the superblock last. Multiples of 10 GiB are common sizes, and each starts a
    /// flex group in ext4.
    #[tokio::test]
    async fn no_mkfs_writes_over_all_markers() {
        let bounded = Bounded::default();
        let sizes = [(FsType::Ext4, 16 << 20), (FsType::Xfs, 300 << 20)];
        let usual = [1, 8, 10, 50, 100].into_iter().map(|gib| gib << 30);
        let usual = usual.flat_map(|size| [(FsType::Ext4, size), (FsType::Xfs, size)]);
        for (fs_type, size) in sizes.into_iter().chain(usual) {
            let device = file(size);
            mark(VOLUME, device.path(), &bounded).await.unwrap();
            crate::filesystem::mkfs(device.path(), fs_type, size, true).await.unwrap();
            put(&device, 0, &[0; 4096]);
            assert_eq!(of(&device).await, Content::Unfinished, "{fs_type} of {size}");
            // The markers are still found after the volume is expanded.
            device.as_file().set_len(size * 2).unwrap();
            assert_eq!(of(&device).await, Content::Unfinished, "{fs_type} of {size}, expanded");
            unmark(VOLUME, device.path(), &bounded).await.unwrap();
            assert_ne!(of(&device).await, Content::Unfinished, "{fs_type} of {size}");
        }
    }

    #[tokio::test]
    async fn another_volumes_marker_is_data() {
        let device = file(2 << 20);
        mark(VolumeId::from_bytes([8; 16]), device.path(), &Bounded::default()).await.unwrap();
        assert!(matches!(of(&device).await, Content::Foreign(_)));
    }
}

//! Free space of filesystems, and allocation of files in them. Every call may block on a disk.

use crate::ioctl;
use nix::libc;
use nix::sys::statfs::{BTRFS_SUPER_MAGIC, EXT4_SUPER_MAGIC, FUSE_SUPER_MAGIC, fstatfs, statfs};
use rustix::fs::{FallocateFlags, IFlags, fallocate, ioctl_getflags, ioctl_setflags, statvfs};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// The unit of `st_blocks`, in bytes.
const STAT_BLOCK: u64 = 512;

/// The size and the free space of a filesystem, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Filesystem {
    pub total: u64,
    /// Excludes the blocks that are reserved for root, as `df` does.
    pub available: u64,
}

impl Filesystem {
    /// Measures the filesystem that holds `path`.
    ///
    /// # Errors
    /// As for `statvfs(3)`.
    pub fn of(path: &Path) -> io::Result<Self> {
        let found = statvfs(path)?;
        let bytes = |blocks: u64| blocks.saturating_mul(found.f_frsize);
        Ok(Self { total: bytes(found.f_blocks), available: bytes(found.f_bavail) })
    }

    /// With less free space than this, the filesystem counts as nearly full: a tenth of its size,
    /// and at most 2 GiB.
    #[must_use]
    pub fn margin(&self) -> u64 {
        (self.total / 10).min(2 << 30)
    }
}

/// The file that holds a pool: the pool itself, or the backing file of its loop device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackingFile {
    pub path: PathBuf,
    /// The bytes that the file may still take from its filesystem.
    pub unallocated: u64,
    on_ext4: bool,
}

impl BackingFile {
    /// Returns `None` for a disk, for a file that this process cannot see, and for a file behind
    /// FUSE, whose figures mean nothing.
    #[must_use]
    pub fn of(pool: &Path) -> Option<Self> {
        let metadata = fs::metadata(pool).ok()?;
        let path = if metadata.is_file() { pool.to_owned() } else { behind_loop(pool, &metadata)? };
        let kind = statfs(&path).ok()?.filesystem_type();
        let unallocated = unallocated(&fs::metadata(&path).ok()?);
        let on_ext4 = kind == EXT4_SUPER_MAGIC;
        (kind != FUSE_SUPER_MAGIC).then_some(Self { path, unallocated, on_ext4 })
    }

    /// Whether `fallocate` may be used to zero a range. In an allocated file, only ext4 does that
    /// in place. XFS frees the blocks before it allocates new ones, and btrfs needs free space.
    #[must_use]
    pub fn may_zero_range(&self) -> bool {
        self.on_ext4 || self.unallocated > 0
    }
}

/// The path in sysfs is wrong if another container attached the device, and the name in the device
/// may be truncated. The inode number tells which of them is right.
fn behind_loop(device: &Path, metadata: &Metadata) -> Option<PathBuf> {
    let major = libc::major(metadata.rdev());
    let minor = libc::minor(metadata.rdev());
    let shown = fs::read_to_string(format!("/sys/dev/block/{major}:{minor}/loop/backing_file"));
    let shown = PathBuf::from(shown.ok()?.trim_end_matches('\n'));
    let (name, inode) = ioctl::loop_backing(&File::open(device).ok()?).ok()?;
    let same = |file: Metadata| file.is_file() && (file.dev(), file.ino()) == inode;
    [shown, name].into_iter().find(|path| fs::metadata(path).is_ok_and(same))
}

/// The bytes of a file that have no space in its filesystem yet.
#[must_use]
pub fn unallocated(file: &Metadata) -> u64 {
    file.len().saturating_sub(file.blocks() * STAT_BLOCK)
}

/// Allocates the first `bytes` of a file without changing its length or contents.
///
/// # Errors
/// As for `fallocate(2)`. A part of the range may have been allocated.
pub fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    Ok(rustix::io::retry_on_intr(|| fallocate(file, FallocateFlags::KEEP_SIZE, 0, bytes))?)
}

/// Makes btrfs overwrite a file in place, so that a write to allocated space needs no more space.
/// Does nothing on other filesystems.
///
/// # Errors
/// If the flag is not set afterwards. btrfs silently ignores it unless the file is empty.
pub fn disable_copy_on_write(file: &File) -> io::Result<()> {
    let copies = || ioctl_getflags(file).map(|flags| !flags.contains(IFlags::NOCOW));
    if fstatfs(file)?.filesystem_type() != BTRFS_SUPER_MAGIC || !copies()? {
        return Ok(());
    }
    // btrfs refuses NOCOW together with compression, which a file inherits from its directory.
    let uncompressed = ioctl_getflags(file)? - IFlags::COMPRESSED;
    ioctl_setflags(file, uncompressed)?;
    ioctl_setflags(file, uncompressed | IFlags::NOCOW)?;
    if copies()? { Err(io::Error::other("btrfs did not set the NOCOW attribute")) } else { Ok(()) }
}

/// Whether `error` is ENOSPC or EDQUOT.
#[must_use]
pub fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

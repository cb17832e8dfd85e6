//! Opens a pool's device or file for exclusive use by one process.

use crate::ring::Fd;
use crate::space::{BackingFile, unallocated};
use crate::{HostError, ioctl};
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::libc;
use nix::sys::uio::{pread, pwrite};
use std::fs::{File, OpenOptions};
use std::io::{Seek, SeekFrom};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use types::{BLOCK, Buf, BufMut};

/// Major number of loop devices (the kernel's devices.txt).
const LOOP_MAJOR: u32 = 7;

/// A pool opened for direct I/O and locked (R12).
///
/// The lock (flock, and O_EXCL on a block device) is a property of the open file description that
/// all I/O goes through. The kernel keeps that description open for every request in flight, so a
/// killed process's lock is released only when its last write has completed.
#[derive(Debug)]
pub struct PoolFile {
    file: Arc<OwnedFd>,
    path: PathBuf,
    size: u64,
    logical_block: u32,
    block_device: bool,
    preallocated: bool,
    may_zero_range: bool,
    /// `queue/write_zeroes_max_bytes` of a block device. It becomes 0 if the device refuses the command.
    write_zeroes: Option<File>,
    /// `queue/write_cache` of a block device, which an administrator can change at any time.
    write_cache: Option<File>,
}

impl PoolFile {
    /// Opens and locks `path`, a regular file or a block device; never waits, never creates.
    ///
    /// # Errors
    /// [`HostError::InUse`] while the pool is locked or mounted, or a killed owner's writes are in
    /// flight. Otherwise [`HostError::WrongKind`], [`HostError::NoDirectIo`] or [`HostError::Sys`].
    pub fn open(path: &Path) -> Result<Self, HostError> {
        Self::open_with(path, true, OFlag::O_DIRECT)
    }

    /// Like [`Self::open`], but with O_RDONLY and a shared lock, and also without direct I/O.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_read_only(path: &Path) -> Result<Self, HostError> {
        match Self::open_with(path, false, OFlag::O_DIRECT) {
            Err(HostError::NoDirectIo { .. }) => Self::open_with(path, false, OFlag::empty()),
            result => result,
        }
    }

    fn open_with(path: &Path, write: bool, flags: OFlag) -> Result<Self, HostError> {
        let metadata =
            std::fs::metadata(path).map_err(|error| HostError::sys("stat", path, error))?;
        let block_device = metadata.file_type().is_block_device();
        if !block_device && !metadata.is_file() {
            return Err(HostError::WrongKind { path: path.to_owned() });
        }
        let mut flags = flags | OFlag::O_CLOEXEC;
        flags.set(OFlag::O_EXCL, block_device);
        let mut file = OpenOptions::new()
            .read(true)
            .write(write)
            .custom_flags(flags.bits())
            .open(path)
            .map_err(|error| match error.raw_os_error() {
                Some(libc::EBUSY) => HostError::InUse { path: path.to_owned() },
                Some(libc::EINVAL) => HostError::NoDirectIo { path: path.to_owned() },
                _ => HostError::sys("open", path, error),
            })?;
        let locked = if write { file.try_lock() } else { file.try_lock_shared() };
        locked.map_err(|error| match error {
            std::fs::TryLockError::WouldBlock => HostError::InUse { path: path.to_owned() },
            std::fs::TryLockError::Error(error) => HostError::sys("lock", path, error),
        })?;
        let logical_block = if block_device {
            ioctl::logical_block(&file)
                .map_err(|error| HostError::sys("read the block size of", path, error))?
        } else {
            BLOCK as u32
        };
        if u64::from(logical_block) > BLOCK {
            return Err(HostError::NoDirectIo { path: path.to_owned() });
        }
        let end = file
            .seek(SeekFrom::End(0))
            .map_err(|error| HostError::sys("read the size of", path, error))?;
        let size = end - end % BLOCK;
        let preallocated = is_preallocated(&metadata);
        let may_zero_range = BackingFile::of(path).is_none_or(|file| file.may_zero_range());
        let write_zeroes = queue_setting(&metadata, "write_zeroes_max_bytes");
        let write_cache = queue_setting(&metadata, "write_cache");
        let file = Arc::new(OwnedFd::from(file));
        Ok(Self {
            file,
            path: path.to_owned(),
            size,
            logical_block,
            block_device,
            preallocated,
            may_zero_range,
            write_zeroes,
            write_cache,
        })
    }

    /// The locked file description, for [`crate::Op`]s.
    #[must_use]
    pub fn fd(&self) -> Fd {
        Arc::clone(&self.file)
    }

    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Usable bytes: whole 4096-byte blocks, as of opening.
    #[must_use]
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The device's logical block size in bytes (512 to 4096); 4096 for a file.
    #[must_use]
    pub fn logical_block(&self) -> u32 {
        self.logical_block
    }

    /// Whether it is a block device rather than a file.
    #[must_use]
    pub fn is_block_device(&self) -> bool {
        self.block_device
    }

    /// Whether all of its space was allocated when it was opened. False for a sparse file, and for
    /// a loop device, which may be backed by one.
    #[must_use]
    pub fn is_preallocated(&self) -> bool {
        self.preallocated
    }

    /// Whether [`crate::Op::Zero`] is safe and quick. If not, the caller must write zeros: it could
    /// cost an allocated file its space, or Linux would write the whole range at once.
    #[must_use]
    pub fn may_zero_range(&self) -> bool {
        let is_emulated = starts_with(self.write_zeroes.as_ref(), b"0");
        self.may_zero_range && !is_emulated
    }

    /// Whether it is a block device to which the kernel sends no flushes now. A file always needs its syncs.
    #[must_use]
    pub fn is_write_through(&self) -> bool {
        starts_with(self.write_cache.as_ref(), b"write through")
    }

    /// Fills `buf` from `offset`, blocking; for formatting and recovery.
    ///
    /// # Errors
    /// A positive errno: EINVAL for an unaligned offset or length, EIO past the end of the pool.
    pub fn read_at(&self, offset: u64, buf: &mut BufMut) -> Result<(), i32> {
        whole_blocks(offset, buf.len())?;
        let mut rest = buf.as_mut_slice();
        let mut at = offset;
        while !rest.is_empty() {
            match pread(&self.file, rest, at as libc::off_t) {
                Ok(0) => return Err(libc::EIO),
                Ok(count) => {
                    rest = &mut rest[count..];
                    at += count as u64;
                }
                Err(Errno::EINTR) => {}
                Err(errno) => return Err(errno as i32),
            }
        }
        Ok(())
    }

    /// Writes `data` at `offset`, blocking; for formatting and recovery.
    ///
    /// # Errors
    /// As [`Self::read_at`].
    pub fn write_at(&self, offset: u64, data: &Buf) -> Result<(), i32> {
        whole_blocks(offset, data.len())?;
        let mut rest = data.as_slice();
        let mut at = offset;
        while !rest.is_empty() {
            match pwrite(&self.file, rest, at as libc::off_t) {
                Ok(0) => return Err(libc::EIO),
                Ok(count) => {
                    rest = &rest[count..];
                    at += count as u64;
                }
                Err(Errno::EINTR) => {}
                Err(errno) => return Err(errno as i32),
            }
        }
        Ok(())
    }

    /// Makes every completed write durable, blocking. Never call it again after an error (R13).
    ///
    /// # Errors
    /// A positive errno.
    pub fn sync(&self) -> Result<(), i32> {
        nix::unistd::fdatasync(&self.file).map_err(|error| error as i32)
    }
}

/// Measures an open pool from another thread, without keeping it open and locked.
#[derive(Clone, Debug, Default)]
pub struct SizeGauge(Weak<OwnedFd>);

impl SizeGauge {
    /// `pool` is a [`PoolFile::fd`].
    #[must_use]
    pub fn of(pool: &Fd) -> Self {
        Self(Arc::downgrade(pool))
    }

    /// The current value of [`PoolFile::size`]; `None` once the pool is closed. Blocks.
    #[must_use]
    pub fn size(&self) -> Option<u64> {
        let end = nix::unistd::lseek(self.0.upgrade()?, 0, nix::unistd::Whence::SeekEnd).ok()?;
        Some(end.unsigned_abs() / BLOCK * BLOCK)
    }

    /// Makes the size durable, and returns the current value of [`PoolFile::is_preallocated`]. Blocks.
    ///
    /// # Errors
    /// The pool is closed, or an I/O error.
    pub fn sync(&self) -> std::io::Result<bool> {
        let locked = self.0.upgrade().ok_or(std::io::ErrorKind::NotFound)?;
        // A sync of the pool's own file description would consume an error that is the store's (R13).
        let file = File::open(format!("/proc/self/fd/{}", locked.as_raw_fd()))?;
        let metadata = file.metadata()?;
        if metadata.is_file() {
            file.sync_all()?;
        }
        Ok(is_preallocated(&metadata))
    }
}

/// Opens the sysfs file of a block device's queue that has this name.
fn queue_setting(metadata: &std::fs::Metadata, name: &str) -> Option<File> {
    if !metadata.file_type().is_block_device() {
        return None;
    }
    let device = metadata.rdev();
    let sys = format!("/sys/dev/block/{}:{}", libc::major(device), libc::minor(device));
    // A partition has the queue of its disk.
    ["queue", "../queue"]
        .into_iter()
        .find_map(|queue| File::open(format!("{sys}/{queue}/{name}")).ok())
}

/// Whether the present value of a sysfs file begins with `prefix`.
fn starts_with<const N: usize>(setting: Option<&File>, prefix: &[u8; N]) -> bool {
    let mut found = [0; N];
    setting.is_some_and(|file| pread(file, &mut found, 0).is_ok() && found == *prefix)
}

fn is_preallocated(metadata: &std::fs::Metadata) -> bool {
    if metadata.file_type().is_block_device() {
        libc::major(metadata.rdev()) != LOOP_MAJOR
    } else {
        unallocated(metadata) == 0
    }
}

/// Whether both paths lead to the same existing device or file.
#[must_use]
pub fn is_same_device(a: &Path, b: &Path) -> bool {
    let identity = |path: &Path| {
        let found = path.metadata().ok()?;
        Some(if found.file_type().is_block_device() {
            (found.rdev(), None)
        } else {
            (found.dev(), Some(found.ino()))
        })
    };
    identity(a).is_some_and(|a| Some(a) == identity(b))
}

/// A link in `/dev/disk/by-id` to the device that the kernel calls `path`, because the kernel's
/// names change between boots. Any other path is returned as it is.
#[must_use]
pub fn stable_name(path: &Path) -> PathBuf {
    let links = std::fs::read_dir("/dev/disk/by-id").into_iter().flatten().flatten();
    let links = links.map(|link| link.path());
    links
        .filter(|link| link.canonicalize().is_ok_and(|target| target == path))
        .min()
        .unwrap_or_else(|| path.to_owned())
}

/// The block devices that the kernel may have given the name `path` in another boot, such as /dev/sdc1 for
/// /dev/sdb. Devices that can be volumes are left out, because a tenant decides what those contain.
#[must_use]
pub fn similarly_named(path: &Path) -> Vec<PathBuf> {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let family = ["sd", "vd", "xvd", "nvme", "mmcblk"].into_iter().find(|of| name.starts_with(of));
    let (Some(family), Some(directory)) = (family, path.parent()) else { return Vec::new() };
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        let is_disk = std::fs::metadata(entry.path())
            .is_ok_and(|metadata| metadata.file_type().is_block_device());
        if is_disk && entry.file_name().to_string_lossy().starts_with(family) {
            found.push(entry.path());
        }
    }
    found.sort();
    found
}

fn whole_blocks(offset: u64, len: usize) -> Result<(), i32> {
    let whole = offset.is_multiple_of(BLOCK)
        && (len as u64).is_multiple_of(BLOCK)
        && offset.checked_add(len as u64).is_some_and(|end| i64::try_from(end).is_ok());
    if whole { Ok(()) } else { Err(libc::EINVAL) }
}

//! Reaches a filesystem through its block device. This works even if the filesystem is mounted only
//! in another mount namespace, or is unmounted but kept alive by open files or a freeze.

use crate::{HostError, ioctl};
use nix::errno::Errno;
use nix::libc;
use std::ffi::{CStr, CString};
use std::fs::File;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// linux/mount.h
const FSOPEN_CLOEXEC: libc::c_uint = 1;
const FSMOUNT_CLOEXEC: libc::c_uint = 1;
const FSCONFIG_SET_FLAG: libc::c_uint = 0;
const FSCONFIG_SET_STRING: libc::c_uint = 1;
const FSCONFIG_CMD_CREATE: libc::c_uint = 6;

/// The root directory of a filesystem. If [`Self::on`] opened it, it is on a private mount that
/// ends when this value is dropped.
#[derive(Debug)]
pub struct Superblock(File);

impl Superblock {
    /// Opens the filesystem on `device`, or returns `None` if the device is not held by a
    /// filesystem. Call this only while the device is in use. Otherwise the filesystem would be
    /// mounted again and its journal replayed.
    ///
    /// # Errors
    /// [`HostError::Sys`]: ENOSYS before Linux 5.2, EPERM without CAP_SYS_ADMIN.
    pub fn on(device: &Path) -> Result<Option<Self>, HostError> {
        let list = Path::new("/proc/filesystems");
        let types =
            std::fs::read_to_string(list).map_err(|error| HostError::sys("read", list, error))?;
        // Types that need no device are prefixed with "nodev".
        for name in types.lines().filter_map(|line| line.strip_prefix('\t')) {
            for read_only in [false, true] {
                match mount(device, name, read_only) {
                    Ok(root) => return Ok(Some(Self(root))),
                    Err(errno @ (Errno::ENOSYS | Errno::EPERM)) => {
                        return Err(HostError::sys("mount", device, errno));
                    }
                    // Held by a filesystem of another type, or mounted read-only.
                    Err(_) => {}
                }
            }
        }
        Ok(None)
    }

    /// The filesystem that is mounted at `point`.
    ///
    /// # Errors
    /// [`HostError::Sys`].
    pub fn at(point: &Path) -> Result<Self, HostError> {
        let mut options = File::options();
        options.read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW);
        options.open(point).map(Self).map_err(|error| HostError::sys("open", point, error))
    }

    /// Thaws a filesystem that was frozen with FIFREEZE, as by `fsfreeze`. Returns false if it was
    /// not frozen.
    ///
    /// # Errors
    /// The error of the FITHAW ioctl.
    pub fn thaw(&self) -> std::io::Result<bool> {
        match ioctl::thaw(&self.0) {
            Ok(()) => Ok(true),
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Makes all writes to the filesystem durable. Blocks for as long as the kernel itself keeps it
    /// frozen.
    ///
    /// # Errors
    /// EIO if something could not be written.
    pub fn sync(&self) -> std::io::Result<()> {
        Ok(nix::unistd::syncfs(&self.0)?)
    }
}

/// Discards free extents of at least `min_len` bytes in the range `start..start + len` of the
/// filesystem that `root` is on. Returns the bytes discarded.
///
/// # Errors
/// EOPNOTSUPP if the device does not support discard; EINVAL if `start` is beyond its end.
pub fn trim(root: &File, start: u64, len: u64, min_len: u64) -> std::io::Result<u64> {
    ioctl::trim(root, start, len, min_len)
}

/// Waits until the blocks of the files that were deleted from the filesystem of `root` are free.
///
/// # Errors
/// EIO if the deletions could not be committed.
pub fn finish_deletions(root: &File) -> std::io::Result<()> {
    // XFS frees them in the background, for which this call waits and `syncfs` does not. Other
    // filesystems refuse it.
    let _ = ioctl::xfs_free_eofblocks(root);
    Ok(nix::unistd::syncfs(root)?)
}

/// Mounts `device` without attaching the mount anywhere, and opens its root. The kernel reuses the
/// device's existing superblock.
fn mount(device: &Path, fs_type: &str, read_only: bool) -> Result<File, Errno> {
    let text = |bytes: &[u8]| CString::new(bytes).map_err(|_| Errno::EINVAL);
    let fs_type = text(fs_type.as_bytes())?;
    let source = text(device.as_os_str().as_bytes())?;
    // SAFETY: fsopen reads one string, which outlives the call, and returns a new descriptor.
    let context =
        descriptor(unsafe { libc::syscall(libc::SYS_fsopen, fs_type.as_ptr(), FSOPEN_CLOEXEC) })?;
    configure(&context, FSCONFIG_SET_STRING, Some(c"source"), Some(&source))?;
    if read_only {
        configure(&context, FSCONFIG_SET_FLAG, Some(c"ro"), None)?;
    }
    configure(&context, FSCONFIG_CMD_CREATE, None, None)?;
    // SAFETY: fsmount takes integers only and returns a new descriptor.
    let mounted = descriptor(unsafe {
        libc::syscall(libc::SYS_fsmount, context.as_raw_fd(), FSMOUNT_CLOEXEC, 0)
    })?;
    // The descriptor from fsmount only refers to the mount and does not accept ioctls.
    let flags = nix::fcntl::OFlag::O_DIRECTORY | nix::fcntl::OFlag::O_CLOEXEC;
    let root = nix::fcntl::openat(&mounted, ".", flags, nix::sys::stat::Mode::empty())?;
    Ok(root.into())
}

fn configure(
    context: &OwnedFd,
    command: libc::c_uint,
    key: Option<&CStr>,
    value: Option<&CStr>,
) -> Result<(), Errno> {
    let pointer = |text: Option<&CStr>| text.map_or(core::ptr::null(), CStr::as_ptr);
    // SAFETY: fsconfig reads at most the two strings, which outlive the call, and keeps no pointer to them.
    let answer = unsafe {
        libc::syscall(
            libc::SYS_fsconfig,
            context.as_raw_fd(),
            command,
            pointer(key),
            pointer(value),
            0,
        )
    };
    Errno::result(answer).map(drop)
}

fn descriptor(answer: libc::c_long) -> Result<OwnedFd, Errno> {
    let number = RawFd::try_from(Errno::result(answer)?).map_err(|_| Errno::EBADF)?;
    // SAFETY: the kernel has just created the descriptor for the caller, so nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(number) })
}

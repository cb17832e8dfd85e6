//! Loop devices, which turn a file that a front-end serves into a block device.
//!
//! Every call except [`find_by_backing`] may block on the thread that serves the backing file, so
//! it must not be made from that thread.

use crate::loop_backing::is_backed_by;
use crate::{HostError, devnode, ioctl};
use nix::libc;
use std::fs::{File, OpenOptions};
use std::io::{Seek as _, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// LO_FLAGS_DIRECT_IO of linux/loop.h.
const DIRECT_IO: u32 = 16;
/// LO_FLAGS_READ_ONLY.
const READ_ONLY: u32 = 1;
/// How many times `attach` tries when other processes keep claiming the free device first.
const ATTEMPTS: u32 = 16;

/// An attached loop device. Dropping it leaves it attached; see [`LoopDevice::detach`].
///
/// This value does not keep the device open. The kernel writes back a block device's page cache on
/// the last close, and the process that wrote the data must be the one that waits for that.
#[derive(Debug)]
pub struct LoopDevice {
    path: PathBuf,
    backing: PathBuf,
    direct_io: bool,
}

impl LoopDevice {
    /// Attaches a free loop device to `backing` with direct I/O and logical blocks of
    /// `block_size` bytes (512 to 4096).
    ///
    /// The kernel silently disables direct I/O where it is unsupported; check [`Self::direct_io`].
    ///
    /// # Errors
    /// [`HostError::Sys`]: ENOENT without /dev/loop-control, EINVAL for a bad block size.
    pub fn attach(backing: &Path, block_size: u32) -> Result<Self, HostError> {
        Self::configure(backing, block_size, true)
    }

    /// As [`Self::attach`], for a device that refuses writes.
    ///
    /// # Errors
    /// As [`Self::attach`].
    pub fn attach_read_only(backing: &Path, block_size: u32) -> Result<Self, HostError> {
        Self::configure(backing, block_size, false)
    }

    fn configure(backing: &Path, block_size: u32, writable: bool) -> Result<Self, HostError> {
        // The kernel reports the canonical path.
        let backing =
            &backing.canonicalize().map_err(|error| HostError::sys("open", backing, error))?;
        let file = OpenOptions::new()
            .read(true)
            .write(writable)
            .open(backing)
            .map_err(|error| HostError::sys("open", backing, error))?;
        devnode::ensure_loop_nodes();
        let control_path = Path::new("/dev/loop-control");
        let control = OpenOptions::new()
            .read(true)
            .write(true)
            .open(control_path)
            .map_err(|error| HostError::sys("open", control_path, error))?;
        let mut attempts = 0;
        loop {
            attempts += 1;
            // A device still counts as free while another process configures it, which may take
            // long. So retries create a new device.
            let index = if attempts == 1 {
                ioctl::loop_get_free(&control)
            } else {
                ioctl::loop_add(&control)
            }
            .map_err(|error| HostError::sys("get a loop device from", control_path, error))?;
            let path = PathBuf::from(format!("/dev/loop{index}"));
            devnode::ensure(&path);
            // O_EXCL keeps others from claiming it between here and LOOP_CONFIGURE.
            let opened =
                OpenOptions::new().read(true).write(true).custom_flags(libc::O_EXCL).open(&path);
            let configured = opened.and_then(|device| {
                ioctl::loop_configure(&device, &file, block_size, DIRECT_IO, backing)?;
                Ok(device)
            });
            match configured {
                Ok(device) => {
                    let flags = match ioctl::loop_flags(&device) {
                        Ok(flags) => flags,
                        Err(error) => {
                            let _ = ioctl::loop_clear(&device);
                            return Err(HostError::sys("read the state of", &path, error));
                        }
                    };
                    return Ok(Self {
                        path,
                        backing: backing.to_owned(),
                        direct_io: flags & DIRECT_IO != 0 && (flags & READ_ONLY == 0) == writable,
                    });
                }
                Err(error) if attempts < ATTEMPTS && is_taken(&error) => {}
                Err(error) => return Err(HostError::sys("configure", &path, error)),
            }
        }
    }

    /// Returns an attached device that [`find_by_backing`] found. Unlike LOOP_GET_STATUS, this does
    /// not access the backing file, whose server may be dead.
    ///
    /// # Errors
    /// [`HostError::Sys`]: ENOENT if nothing is attached to it.
    pub fn open(path: &Path, backing: &Path) -> Result<Self, HostError> {
        let name = path.file_name().unwrap_or_default();
        let state = Path::new("/sys/block").join(name).join("loop/dio");
        let direct_io = std::fs::read_to_string(&state)
            .map_err(|error| HostError::sys("read the state of", path, error))?
            .starts_with('1');
        Ok(Self { path: path.to_owned(), backing: backing.to_owned(), direct_io })
    }

    /// The device, `/dev/loopN`.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether the device is still attached to its backing file. An operator may have detached it,
    /// and its name may have been reused since. Does not access the backing file.
    #[must_use]
    pub fn is_attached(&self) -> bool {
        is_backed_by(&self.path, &self.backing)
    }

    /// Whether direct I/O on the backing file is in effect, as reported by the kernel.
    #[must_use]
    pub fn direct_io(&self) -> bool {
        self.direct_io
    }

    /// Resizes the device to `size` bytes, the new size of its backing file.
    ///
    /// # Errors
    /// [`HostError::Sys`], also if the device ends up with a different size.
    pub fn set_capacity(&self, size: u64) -> Result<(), HostError> {
        // The loop driver uses the file's cached size. For FUSE, the kernel reliably updates that
        // only from the reply to a SETATTR: it discards the size in a GETATTR reply if any I/O on
        // the file completed in the meantime.
        let backing = OpenOptions::new().write(true).open(&self.backing);
        backing
            .and_then(|backing| backing.set_len(size))
            .map_err(|error| HostError::sys("set the size of", &self.backing, error))?;
        let resize = || -> std::io::Result<()> {
            let mut device = open_device(&self.path)?;
            ioctl::loop_set_capacity(&device)?;
            match device.seek(SeekFrom::End(0))? {
                now if now == size => Ok(()),
                now => Err(std::io::Error::other(format!(
                    "the device has {now} bytes, expected {size}"
                ))),
            }
        };
        resize().map_err(|error| HostError::sys("resize", &self.path, error))
    }

    /// Detaches the device. If other processes have it open, the kernel defers that until the last
    /// close. Succeeds if the device is already detached.
    ///
    /// # Errors
    /// [`HostError::Sys`].
    pub fn detach(self) -> Result<(), HostError> {
        detach_at(&self.path, &self.backing)
    }
}

/// Detaches the device `path` from `backing`, whose server may be dead. Device names are reused as
/// soon as they are free, so a device that now has another backing file is left alone.
///
/// # Errors
/// As [`LoopDevice::detach`].
pub fn detach_at(path: &Path, backing: &Path) -> Result<(), HostError> {
    // The backing file cannot change while the device is open.
    let clear =
        |device| if is_backed_by(path, backing) { ioctl::loop_clear(&device) } else { Ok(()) };
    match open_device(path).and_then(clear) {
        Ok(()) => Ok(()),
        Err(error) if error.raw_os_error() == Some(libc::ENXIO) => Ok(()),
        Err(error) => Err(HostError::sys("detach", path, error)),
    }
}

/// Detaches every loop device over `backing`, as [`detach_at`] does.
///
/// # Errors
/// As [`find_by_backing`] and [`LoopDevice::detach`].
pub fn detach_all(backing: &Path) -> Result<(), HostError> {
    for path in find_by_backing(backing)? {
        detach_at(&path, backing)?;
    }
    Ok(())
}

/// The loop devices attached to `backing`, even if that file is no longer reachable.
///
/// Devices are matched by the path that the kernel reports. That is the full path, or only the path
/// within the file's filesystem once the mount is gone (after a lazy unmount, or when its mount
/// namespace ended with its process). The file name of `backing` must therefore be unique on this
/// host.
///
/// # Errors
/// [`HostError::Sys`] if /sys/block cannot be read.
pub fn find_by_backing(backing: &Path) -> Result<Vec<PathBuf>, HostError> {
    let block = Path::new("/sys/block");
    let mut found = Vec::new();
    for entry in std::fs::read_dir(block).map_err(|error| HostError::sys("list", block, error))? {
        let Ok(entry) = entry else { continue };
        let device = Path::new("/dev").join(entry.file_name());
        if is_backed_by(&device, backing) {
            found.push(device);
        }
    }
    found.sort();
    Ok(found)
}

/// Resizes the loop device `path` to the size of the block device that backs it.
///
/// # Errors
/// [`HostError::Sys`].
pub fn follow_size(path: &Path) -> Result<(), HostError> {
    let resized = File::open(path).and_then(|device| ioctl::loop_set_capacity(&device));
    resized.map_err(|error| HostError::sys("resize", path, error))
}

/// Whether another process configured or removed the device since it was found free.
fn is_taken(error: &std::io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EBUSY | libc::ENXIO | libc::ENODEV))
}

fn open_device(path: &Path) -> std::io::Result<File> {
    devnode::ensure(path);
    OpenOptions::new().read(true).write(true).open(path)
}

//! Mounting and unmounting, bounded in time.

use crate::bounded::Bounded;
use crate::{Error, claim};
use core::time::Duration;
use csi_common::{FsType, Options};
use hostio::mountinfo::{DeviceNumber, Mount, MountTable};
use hostio::superblock::Superblock;
use hostio::users::Use;
use nix::errno::Errno;
use nix::libc::{O_CLOEXEC, O_TMPFILE};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::fs::OpenOptions;
use std::io::ErrorKind;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// A mount may replay a journal, each I/O of which may take as long as R4 allows.
const MOUNT_LIMIT: Duration = Duration::from_secs(60);

/// Unmounting from a live device writes out what is dirty.
const UNMOUNT_LIMIT: Duration = Duration::from_secs(60);

/// Unmounting from a dead device: nothing is to be saved, so nothing is to be waited for.
const DEAD_LIMIT: Duration = Duration::from_secs(3);

/// Looking at paths; only a dead mount on the way makes this take any time.
const PATH_LIMIT: Duration = Duration::from_secs(5);

/// Making a file without a name.
const PROBE_LIMIT: Duration = Duration::from_secs(2);

const KEEP: MntFlags = MntFlags::UMOUNT_NOFOLLOW;

/// Whether a device can still save what is written to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Health {
    /// Its attachment works: unmounting waits for dirty data, and a mount in use is left alone.
    Alive,
    /// Its attachment works, and whoever uses the mount has had his time: dirty data are waited for, and what is open
    /// stays so, on a filesystem that nobody finds any more.
    Left,
    /// Its epoch is over, or nobody serves it: unmounting never waits.
    Dead,
}

/// Number and name (`loop7`) of the block device at `path`.
///
/// # Errors
/// [`Error::Io`] if there is none.
pub fn device_number(path: &Path) -> Result<(DeviceNumber, PathBuf), Error> {
    let rdev = std::fs::metadata(path).map_err(Error::io("look at", path))?.rdev();
    Ok((DeviceNumber::of(rdev), PathBuf::from(path.file_name().unwrap_or_default())))
}

/// `path` as the mount table spells it: with the links of its parents followed. The last part must not be
/// a link. A path whose parent does not exist is returned as it is.
///
/// # Errors
/// FAILED_PRECONDITION for a link, [`Error::Io`].
pub async fn resolve(path: &Path, bounded: &Bounded) -> Result<PathBuf, Error> {
    let path = path.to_owned();
    let work = move || {
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
            return Ok(path);
        };
        let resolved = match parent.canonicalize() {
            Ok(parent) => parent.join(name),
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(path),
            Err(error) => return Err(Error::io("resolve", parent)(error)),
        };
        match resolved.read_link() {
            Ok(_) => Err(Error::Precondition(format!(
                "{}: is a symbolic link; accepted: a directory, or for a block volume a file",
                path.display()
            ))),
            Err(_) => Ok(resolved),
        }
    };
    bounded.run("path lookup", PATH_LIMIT, work).await
}

/// Creates the directory `path`; `parents` too if wanted. One that exists is fine.
///
/// # Errors
/// FAILED_PRECONDITION if something else is there or the parent is missing; [`Error::Io`].
pub async fn make_directory(path: &Path, parents: bool, bounded: &Bounded) -> Result<(), Error> {
    let path = path.to_owned();
    let work = move || match std::fs::DirBuilder::new().recursive(parents).create(&path) {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == ErrorKind::AlreadyExists && path.is_dir() => Ok(()),
        Err(error) => Err(cannot_create(&path, error, "a directory")),
    };
    bounded.run("mkdir", PATH_LIMIT, work).await
}

/// Creates the empty file `path`. An empty file that exists is fine.
///
/// # Errors
/// As [`make_directory`].
pub async fn make_file(path: &Path, bounded: &Bounded) -> Result<(), Error> {
    let path = path.to_owned();
    let work = move || match OpenOptions::new().write(true).create_new(true).open(&path) {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {
            match std::fs::symlink_metadata(&path) {
                Ok(found) if found.is_file() && found.len() == 0 => Ok(()),
                _ => Err(cannot_create(&path, error, "an empty file")),
            }
        }
        Err(error) => Err(cannot_create(&path, error, "an empty file")),
    };
    bounded.run("create", PATH_LIMIT, work).await
}

fn cannot_create(path: &Path, error: std::io::Error, what: &str) -> Error {
    match error.kind() {
        ErrorKind::AlreadyExists | ErrorKind::NotFound | ErrorKind::NotADirectory => {
            Error::Precondition(format!(
                "{}: {error}; wanted: {what}, or nothing there and its parent directory",
                path.display()
            ))
        }
        _ => Error::io("create", path)(error),
    }
}

/// Removes the directory or file that a publish made: only if empty. What is gone already is fine.
///
/// # Errors
/// [`Error::Io`].
pub async fn remove_target(path: &Path, bounded: &Bounded) -> Result<(), Error> {
    let path = path.to_owned();
    let work = move || {
        let removed = match std::fs::symlink_metadata(&path) {
            Ok(found) if found.is_dir() => std::fs::remove_dir(&path),
            Ok(found) if found.is_file() && found.len() == 0 => std::fs::remove_file(&path),
            Ok(_) => Err(std::io::Error::other("is not an empty file or directory of ours")),
            Err(error) => Err(error),
        };
        match removed {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                Err(Error::io("remove", &path)(error))
            }
            _ => Ok(()),
        }
    };
    bounded.run("remove", PATH_LIMIT, work).await
}

/// Mounts the filesystem on `device` at `target`.
///
/// # Errors
/// [`Error::System`], [`Error::Stuck`].
pub async fn mount_filesystem(
    device: &Path,
    target: &Path,
    fs_type: FsType,
    options: &Options,
    bounded: &Bounded,
) -> Result<(), Error> {
    let attempt = |options: Options| {
        let (device, target) = (device.to_owned(), target.to_owned());
        bounded.run("mount", MOUNT_LIMIT, move || {
            let data = Some(options.data.as_str()).filter(|data| !data.is_empty());
            let attempt =
                || mount(Some(&device), &target, Some(fs_type.name()), options.flags, data);
            claim::outwait(attempt, |errno| *errno == Errno::EBUSY)
                .map_err(Error::system("mount", &target))
        })
    };
    let mounted = match attempt(options.clone()).await {
        // XFS refuses a UUID that it has mounted already: that of a dead mount of an earlier epoch that
        // some process still holds, or of a volume that this one is a copy of. The device is ours alone.
        Err(Error::System { errno: Errno::EINVAL, .. }) if fs_type == FsType::Xfs => {
            tracing::warn!(device = %device.display(), "mounting again with nouuid");
            let mut options = options.clone();
            options.add("nouuid");
            attempt(options).await
        }
        other => other,
    };
    mounted?;
    // The kernel may have had it all the time, frozen by somebody who is gone.
    thaw(target, bounded).await;
    Ok(())
}

/// Ends a freeze (`fsfreeze`, a backup's hook) of the filesystem mounted at `path`. Whoever began it is late or gone:
/// a frozen filesystem takes no writes, and keeps its device when it is unmounted.
pub async fn thaw(path: &Path, bounded: &Bounded) {
    let point = path.to_owned();
    let work = move || {
        let thawed = Superblock::at(&point)?.thaw();
        thawed.map_err(Error::io("thaw", point))
    };
    match bounded.run("thaw", PATH_LIMIT, work).await {
        Ok(false) => {}
        Ok(true) => tracing::warn!(path = %path.display(), "the filesystem was frozen: thawed"),
        Err(error) => tracing::warn!(%error, "cannot see whether the filesystem is frozen"),
    }
}

/// As [`thaw`], for the filesystem on `device`, unless a pod has it: then the freeze may be a backup's that is at work.
pub async fn thaw_idle(device: &Path, staging: &Path, bounded: &Bounded) -> Result<(), Error> {
    let (number, name) = device_number(device)?;
    if MountTable::read()?.of(number, &name).all(|mount| mount.point == staging) {
        thaw(staging, bounded).await;
    }
    Ok(())
}

/// Makes the empty directory `path` anew. What is mounted on it in other mount namespaces ends with the old one
/// (mount_namespaces(7)): copies of a mount that was made here, in agents that see the host's directories. A
/// container's own mounts, which lie on its own directories, stay.
pub async fn renew(path: &Path, bounded: &Bounded) {
    let directory = path.to_owned();
    let work = move || {
        let Ok(old) = std::fs::symlink_metadata(&directory) else { return Ok(()) };
        if !old.is_dir() || std::fs::remove_dir(&directory).is_err() {
            // Not empty: what was there before anything was mounted stays.
            return Ok(());
        }
        let made = std::fs::create_dir(&directory)
            .and_then(|()| std::os::unix::fs::chown(&directory, Some(old.uid()), Some(old.gid())))
            .and_then(|()| std::fs::set_permissions(&directory, old.permissions()));
        made.map_err(Error::io("make anew", &directory))
    };
    if let Err(error) = bounded.run("make a mount point anew", PATH_LIMIT, work).await {
        tracing::warn!(%error, "copies of the mount may be left in other mount namespaces");
    }
}

/// Whether the filesystem mounted at `path` takes no more writes, as ext4 and XFS do after an error. One that does
/// not answer may only wait for its device, or be frozen.
pub async fn has_stopped(path: &Path, bounded: &Bounded) -> bool {
    let path = path.to_owned();
    let work = move || {
        // Never has a name, and is gone with its descriptor.
        let made = OpenOptions::new().write(true).custom_flags(O_TMPFILE | O_CLOEXEC).open(&path);
        let errno = made.err().and_then(|error| error.raw_os_error()).map(Errno::from_raw);
        Ok(matches!(errno, Some(Errno::EROFS | Errno::EIO)))
    };
    bounded.run("write to the filesystem", PROBE_LIMIT, work).await.unwrap_or(false)
}

/// Binds `source` (a mount point or a device node) to `target`, read-only if wanted; `like` are the options
/// of the mount that is bound, which stay. After an error nothing is mounted.
///
/// # Errors
/// [`Error::System`], [`Error::Stuck`].
pub async fn bind(
    source: &Path,
    target: &Path,
    read_only: bool,
    like: &[String],
    bounded: &Bounded,
) -> Result<(), Error> {
    const NONE: Option<&str> = None;
    let flags =
        MsFlags::MS_REMOUNT | MsFlags::MS_BIND | MsFlags::MS_RDONLY | Options::repeated(like);
    let (source, target) = (source.to_owned(), target.to_owned());
    let work = move || {
        mount(Some(&source), &target, NONE, MsFlags::MS_BIND, NONE)
            .map_err(Error::system("bind mount", &target))?;
        if read_only && let Err(errno) = mount(NONE, &target, NONE, flags, NONE) {
            if let Err(errno) = umount2(&target, KEEP | MntFlags::MNT_DETACH) {
                tracing::error!(path = %target.display(), %errno, "cannot undo a bind mount");
            }
            return Err(Error::system("read-only remount", &target)(errno));
        }
        Ok(())
    };
    bounded.run("bind mount", MOUNT_LIMIT, work).await
}

/// Unmounts everything that is stacked on `path`. Only what could be ours is touched. Nothing mounted is
/// fine.
///
/// # Errors
/// FAILED_PRECONDITION if the mount is in use or not one of ours; [`Error::Stuck`] if a live device did
/// not take its dirty data in time: the kernel goes on with it.
pub async fn unmount_all(path: &Path, health: Health, bounded: &Bounded) -> Result<(), Error> {
    loop {
        let table = MountTable::read()?;
        let Some(top) = table.top(path) else { return Ok(()) };
        refuse_foreign(top)?;
        let before = table.at(path).count();
        unmount_top(top, health, bounded).await?;
        if MountTable::read()?.at(path).count() >= before {
            return Err(Error::Precondition(format!("{}: still mounted", path.display())));
        }
    }
}

fn refuse_foreign(mount: &Mount) -> Result<(), Error> {
    // All that this plugin ever mounts.
    if matches!(mount.fs_type.as_str(), "ext4" | "xfs") || mount.is_device_node() {
        return Ok(());
    }
    Err(Error::Precondition(format!(
        "{}: a {} filesystem is mounted there, which is not Holdfast's; unmount it first",
        mount.point.display(),
        mount.fs_type
    )))
}

async fn unmount_top(top: &Mount, health: Health, bounded: &Bounded) -> Result<(), Error> {
    let (flags, limit) = match health {
        Health::Alive => (KEEP, UNMOUNT_LIMIT),
        Health::Left => (KEEP | MntFlags::MNT_DETACH, UNMOUNT_LIMIT),
        Health::Dead => (KEEP | MntFlags::MNT_DETACH, DEAD_LIMIT),
    };
    let path = &top.point;
    let target = path.clone();
    let work = move || umount2(&target, flags).map_err(Error::system("umount", &target));
    match bounded.run("umount", limit, work).await {
        // The mount leaves the table before the device is waited for. The rest is the kernel's business:
        // it ends when the device is torn down.
        Err(Error::Stuck { .. }) if health == Health::Dead => {
            tracing::warn!(path = %path.display(), "umount of a dead device goes on in the kernel");
            Ok(())
        }
        // Somebody else was faster.
        Err(Error::System { errno: Errno::EINVAL, .. }) => Ok(()),
        Err(Error::System { errno: Errno::EBUSY, .. }) => {
            Err(Error::InUse { path: path.clone(), by: users(top.device, path, bounded).await })
        }
        other => other,
    }
}

/// Who keeps the filesystem on `device`, mounted at `path`, from being unmounted, for people.
async fn users(device: DeviceNumber, path: &Path, bounded: &Bounded) -> String {
    let within = |mount: &&Mount| mount.point != path;
    if let Ok(table) = MountTable::read()
        && let Some(inner) = table.below(path).find(within)
    {
        return format!("something else is mounted at {}", inner.point.display());
    }
    let look = move || {
        let mut users = hostio::users::of(device);
        // The one that is to go.
        users.retain(|user| !matches!(user.what, Use::Mount { here: true, .. }));
        Ok(hostio::users::describe(&users))
    };
    let found = bounded.run("search for users", PATH_LIMIT, look).await;
    found.unwrap_or_else(|error| format!("by whom could not be seen: {error}"))
}

/// Whether nobody has the device for himself: mounted, in whatever mount namespace, or still being written out.
pub async fn is_unused(device: &Path, bounded: &Bounded) -> bool {
    let device = device.to_owned();
    let work = move || Ok(claim::open(&device, false).is_ok());
    bounded.run("open of the device", PATH_LIMIT, work).await.unwrap_or(false)
}

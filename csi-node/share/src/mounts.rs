//! NFS mounts, and the directories in memory that outlive this process.

use crate::error::Error;
use crate::rpc::NFS_PORT;
use crate::threads::blocking;
use core::time::Duration;
use hostio::mountinfo::{DeviceNumber, MountTable};
use hostio::namespace::{Network, set_thread_host_name};
use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use std::path::Path;
use std::process::Stdio;
use std::{fs, io};
use tokio::process::Command;
use tokio::time::timeout;

/// A mount leaves the table at once. The last one then waits for the server, at most this long.
const DETACH_TIMEOUT: Duration = Duration::from_secs(5);
/// Two requests of the largest size. Linux's default of 128 KiB leaves the relays and the server
/// waiting for each other.
const READ_AHEAD_KIB: u32 = 2048;
pub const NONE: Option<&str> = None;

/// Whether a filesystem is mounted on `directory`, which must not be an NFS mount.
pub fn is_mounted(directory: &Path) -> bool {
    let device = |path: &Path| nix::sys::stat::stat(path).map(|found| found.st_dev);
    device(directory) != device(&directory.join(".."))
}

/// Creates `directory` as a ramfs that only root can read. Unlike a tmpfs it is never swapped, so it
/// may hold a key. Idempotent.
pub fn create_in_memory(directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    if !is_mounted(directory) {
        let flags = MsFlags::MS_NODEV | MsFlags::MS_NOSUID | MsFlags::MS_NOEXEC;
        mount(Some("holdfast"), directory, Some("ramfs"), flags, Some("mode=700"))?;
    }
    Ok(())
}

/// Undoes [`create_in_memory`], and logs a failure. It deletes no file, because a volume might be
/// mounted below.
pub fn remove_from_memory(directory: &Path) {
    let _ = umount2(directory, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW);
    if let Err(error) = fs::remove_dir(directory)
        && error.kind() != io::ErrorKind::NotFound
    {
        tracing::warn!(%error, "cannot remove {}", directory.display());
    }
}

/// Has the kernel load its NFS client, by a mount on `path` that lacks a server and so cannot succeed.
pub async fn require_nfs_client(path: &Path) -> Result<(), Error> {
    if fs::read_to_string("/proc/filesystems").is_ok_and(|known| known.contains("\tnfs4\n")) {
        return Ok(());
    }
    let path = path.to_owned();
    match blocking(move || Ok(mount(NONE, &path, Some("nfs4"), MsFlags::empty(), NONE))).await {
        Ok(Err(Errno::ENODEV)) => Err(Error::NoNfsClient),
        _ => Ok(()),
    }
}

/// Mounts the server that listens in `network`. Waits until that answers.
pub async fn mount_nfs(
    network: Network,
    session: u64,
    path: &Path,
    flags: MsFlags,
    options: &str,
) -> Result<(), Error> {
    let target = path.to_owned();
    // On a hard mount, `timeo` (in tenths of a second) fails no request. It keeps the backoff between
    // connection attempts well below the lease, for the time in which this process is down.
    let data = format!("vers=4.1,addr=127.0.0.1,port={NFS_PORT},hard,timeo=100,{options}");
    let work = move || {
        // The server tells clients apart by their host names.
        set_thread_host_name(&format!("s{session}"))?;
        Ok(mount(
            Some("127.0.0.1:/"),
            &target,
            Some("nfs4"),
            flags,
            Some(data.trim_end_matches(',')),
        )?)
    };
    blocking(move || network.run(work)).await.map_err(|error| {
        match error.raw_os_error().map(Errno::from_raw) {
            Some(Errno::ENODEV | Errno::EPROTONOSUPPORT) => Error::NoNfsClient,
            _ => Error::io("mount the shared volume at", path)(error),
        }
    })
}

/// Sets the read-ahead of the NFS filesystems that use `network`. No mount option does that.
pub fn raise_read_ahead(network: &Network) -> io::Result<()> {
    for DeviceNumber { major, minor } in nfs_devices(network)? {
        let file = format!("/sys/class/bdi/{major}:{minor}/read_ahead_kb");
        fs::write(file, READ_AHEAD_KIB.to_string())?;
    }
    Ok(())
}

/// The NFS filesystems that use `network`, including those that are unmounted but still open.
pub fn nfs_devices(network: &Network) -> io::Result<Vec<DeviceNumber>> {
    let table = match network.run(|| fs::read_to_string("/proc/thread-self/net/nfsfs/volumes")) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        other => other?,
    };
    // The columns are NV, SERVER, PORT, DEV, FSID and FSC.
    let device = |line: &str| {
        let (major, minor) = line.split_whitespace().nth(3)?.split_once(':')?;
        Some(DeviceNumber { major: major.parse().ok()?, minor: minor.parse().ok()? })
    };
    Ok(table.lines().filter_map(device).collect())
}

/// Lazily unmounts everything at `path`, whether or not its server answers. Idempotent.
///
/// # Errors
/// [`Error::Io`] if a mount stays.
pub async fn detach(path: &Path) -> Result<(), Error> {
    let arguments = ["--lazy", "--no-canonicalize", "--internal-only", "--no-mtab"];
    let mounts = MountTable::read()?.at(path).count();
    for remaining in (0..mounts).rev() {
        let result = run("umount", &arguments, path, DETACH_TIMEOUT).await;
        if MountTable::read()?.at(path).count() > remaining {
            result.map_err(Error::io("unmount", path))?;
        }
    }
    Ok(())
}

/// Writes back the NFS mount at `path`.
pub async fn sync(path: &Path, limit: Duration) -> Result<(), Error> {
    run("sync", &["-f"], path, limit).await.map_err(Error::io("sync", path))
}

/// Runs a program for a system call that may wait for NFS writeback.
async fn run(program: &str, arguments: &[&str], path: &Path, limit: Duration) -> io::Result<()> {
    let mut command = Command::new(program);
    command.args(arguments).arg(path).stdin(Stdio::null()).kill_on_drop(true);
    let output = timeout(limit, command.output()).await??;
    if !output.status.success() {
        return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(())
}

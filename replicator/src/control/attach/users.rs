//! Deals with the remaining users of a device that is being detached: a mount in another namespace,
//! an open file, device-mapper. They are identified and waited for, and finally left with I/O
//! errors. The volume cannot be attached elsewhere until then.

use crate::control::device::{Device, blocking};
use core::time::Duration;
use hostio::HostError;
use hostio::mountinfo::DeviceNumber;
use hostio::superblock::Superblock;
use hostio::users::{Use, User, describe};
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use types::{ErrorCode, VolumeId};

/// How long users have to close the device.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long flushing their writes may take.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(60);

/// What a detach does about users of the device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::control) enum Users {
    /// Any user makes the detach fail.
    Refuse,
    /// A mount on the node makes the detach fail, because it may still be needed. Other users are
    /// evicted.
    EvictUnlessMounted,
    /// All users are evicted.
    EvictAll,
}

/// Waits for the users of a healthy device to close it. If some do not, flushes their writes and
/// returns a description of them; the caller must then fail the device.
///
/// # Errors
/// FAILED_PRECONDITION if `users` does not allow evicting them, UNAVAILABLE if the flush fails.
pub(super) async fn wait_for_users(
    device: &Device,
    volume: VolumeId,
    users: Users,
) -> Result<Option<String>, Status> {
    let Some(path) = device.path().map(Path::to_owned) else { return Ok(None) };
    if !device.in_use().await {
        return Ok(None);
    }
    let found = search(&path).await;
    let here = |user: &User| matches!(user.what, Use::Mount { here: true, .. });
    if users == Users::Refuse || (users == Users::EvictUnlessMounted && found.iter().any(here)) {
        return Err(Status::failed_precondition(ErrorCode::VolumeInUse.tag(format!(
            "the device {} of volume {volume} is in use: {}. Unmount it, or wait",
            path.display(),
            describe(&found)
        ))));
    }
    tracing::info!(%volume, users = describe(&found), "waiting for users of the device");
    let deadline = Instant::now() + CLOSE_TIMEOUT;
    thaw(volume, &path).await;
    while device.in_use().await {
        if Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            continue;
        }
        let found = describe(&search(&path).await);
        flush(volume, &path, &found).await?;
        return Ok(device.in_use().await.then_some(found));
    }
    Ok(None)
}

pub(super) async fn search(device: &Path) -> Vec<User> {
    let device = device.to_owned();
    let look = move || {
        let number = DeviceNumber::of(std::fs::metadata(device)?.rdev());
        Ok::<_, io::Error>(hostio::users::of(number))
    };
    blocking("look for users of the device", look).await.unwrap_or_default()
}

/// A filesystem that was frozen and then unmounted keeps its device open until it is thawed, but
/// has no mount point left through which a user could thaw it.
async fn thaw(volume: VolumeId, device: &Path) {
    let device = device.to_owned();
    let thaw = move || match Superblock::on(&device)? {
        Some(filesystem) => Ok(filesystem.thaw()?),
        None => Ok::<_, Failed>(false),
    };
    match blocking("thaw the filesystem", thaw).await {
        Ok(false) => {}
        Ok(true) => tracing::warn!(%volume, "the filesystem was frozen and has been thawed"),
        Err(status) => {
            tracing::warn!(%volume, error = status.message(), "the filesystem may still be frozen")
        }
    }
}

/// An error while thawing or syncing a filesystem.
#[derive(Debug, thiserror::Error)]
enum Failed {
    #[error(transparent)]
    Host(#[from] HostError),
    #[error(transparent)]
    Kernel(#[from] io::Error),
}

async fn flush(volume: VolumeId, device: &Path, users: &str) -> Result<(), Status> {
    let path: PathBuf = device.to_owned();
    let flush = move || -> Result<(), Failed> {
        if let Some(filesystem) = Superblock::on(&path)? {
            filesystem.sync()?;
        }
        // Also flush writes to the raw device.
        Ok(File::open(&path)?.sync_all()?)
    };
    let flushed = timeout(FLUSH_TIMEOUT, tokio::task::spawn_blocking(flush)).await;
    let error = match flushed {
        Ok(Ok(Ok(()))) => return Ok(()),
        Ok(Ok(Err(error))) => error.to_string(),
        Ok(Err(_)) => "the call panicked".to_owned(),
        Err(_) => format!("it took longer than {} s", FLUSH_TIMEOUT.as_secs()),
    };
    Err(Status::unavailable(ErrorCode::VolumeInUse.tag(format!(
        "volume {volume} is still in use ({users}), and its data cannot be flushed: {error}"
    ))))
}

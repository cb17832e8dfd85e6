//! The device of an attachment: an NBD socket, plus a kernel device that is a loop device on a FUSE
//! mount, [`super::kernel_nbd`] or [`super::ublk`]. Blocking calls run off the async runtime, with
//! a timeout.
//!
//! The fd store has a copy of the /dev/fuse descriptor from before the device is reported until it
//! is removed, so that the device outlives this process (R14).

use super::blocking::{blocking, kernel, log};
use super::host::Host;
use super::kernel_nbd::KernelNbd;
use super::memory::{Memory, deposit_key};
use super::note::Note;
use super::ublk::Ublk;
use super::users;
use client::api::EventKind;
use control::{Device, DeviceUsers, Frontend};
use core::sync::atomic::{AtomicBool, Ordering};
use data::WriteBackLog;
use encryption::DataKey;
use frontend::select::Kind;
use hostio::HostError;
use hostio::loopdev::LoopDevice;
use hostio::queue::{Originals, Queue};
use hostio::users::User;
use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tonic::Status;
use types::{EngineInstance, VolumeId};

/// A device that is being served; clones are the same device.
#[derive(Clone)]
pub(super) struct ServedDevice {
    pub(super) host: Arc<Host>,
    pub(super) frontend: Frontend,
    pub(super) reason: String,
    pub(super) volume: VolumeId,
    pub(super) nbd_socket: PathBuf,
    pub(super) mount: PathBuf,
    pub(super) backing: PathBuf,
    /// Set for the fuse-loop front-end, once the loop device exists.
    pub(super) device: Option<Arc<LoopDevice>>,
    pub(super) fuse: Option<Arc<OwnedFd>>,
    pub(super) nbd: Option<KernelNbd>,
    pub(super) ublk: Option<Ublk>,
    pub(super) engines: BTreeSet<EngineInstance>,
    /// Set if the volume is encrypted.
    pub(super) key: Option<DataKey>,
    /// Set for a kernel device.
    pub(super) write_back_log: Option<WriteBackLog>,
    /// The volume's I/O limits are suspended.
    pub(super) limits_lifted: Arc<AtomicBool>,
    /// What the queue of the kernel device was set to before.
    pub(super) queue: Originals,
}

impl ServedDevice {
    fn to_note(&self, device: PathBuf) -> Note {
        let connections = self.nbd.as_ref().map(KernelNbd::connections);
        let grace_seconds = self.nbd.as_ref().map(|nbd| nbd.grace().as_secs());
        let limits_lifted = self.limits_lifted();
        let ublk = self.ublk.as_ref().map(|ublk| ublk.0.label().0);
        Note {
            engines: self.engines.clone(),
            device,
            connections,
            grace_seconds,
            ublk,
            limits_lifted,
            queue: self.queue.clone(),
        }
    }

    /// The device's entry for the fd store.
    fn described(&self) -> Result<fdstore::Device, Status> {
        let note = self.to_note(self.path().map(Path::to_owned).unwrap_or_default());
        Ok(fdstore::Device {
            volume: self.volume.to_string(),
            mount: self.mount.clone(),
            backing: self.backing.clone(),
            ublk: note.ublk,
            note: note.text()?,
        })
    }

    /// Updates the note of a preserved device. A failure is only logged: its worst consequence is
    /// that the next daemon removes the device, if it starts before [`Device::preserve`].
    pub(super) async fn note(&self, device: PathBuf) {
        let fd_store = Arc::clone(&self.host.fd_store);
        let volume = self.volume;
        let note = self.to_note(device);
        let noted = match &self.nbd {
            Some(nbd) => nbd.keep(&note).await,
            None => blocking("update the fd store", move || fd_store.note(volume, &note)).await,
        };
        if let Err(status) = noted {
            tracing::warn!(%volume, error = status.message(), "cannot update the device's note");
        }
    }

    /// Hands the kernel device back as it was found. Its name must not have been reused.
    async fn restore_queue(&self, device: PathBuf) {
        let originals = self.queue.clone();
        let restore = move || {
            Queue::of(&device).restore(&originals);
            Ok(())
        };
        log(self.volume, kernel("restore the settings of the device's queue", restore).await);
    }

    async fn forget(&self) {
        let fd_store = Arc::clone(&self.host.fd_store);
        let volume = self.volume;
        let forget = move || {
            fd_store.forget(volume);
            Ok::<(), HostError>(())
        };
        log(volume, blocking("update the fd store", forget).await);
    }
}

#[tonic::async_trait]
impl Device for ServedDevice {
    fn frontend(&self) -> Frontend {
        self.frontend
    }

    fn reason(&self) -> &str {
        &self.reason
    }

    fn path(&self) -> Option<&Path> {
        let nbd = self.nbd.as_ref().map(KernelNbd::path);
        let ublk = self.ublk.as_ref().map(|ublk| ublk.0.path());
        self.device.as_ref().map(|device| device.path()).or(nbd).or(ublk)
    }

    fn nbd_socket(&self) -> &Path {
        &self.nbd_socket
    }

    fn is_there(&self) -> bool {
        self.device.as_ref().is_none_or(|device| device.is_attached())
            && self.ublk.as_ref().is_none_or(|ublk| ublk.0.exists())
    }

    fn key(&self) -> Option<&DataKey> {
        self.key.as_ref()
    }

    fn limits_lifted(&self) -> bool {
        self.limits_lifted.load(Ordering::Relaxed)
    }

    fn set_limits_lifted(&self, lifted: bool) {
        self.limits_lifted.store(lifted, Ordering::Relaxed);
    }

    async fn resize(&self, size: u64) -> Result<(), Status> {
        if let Some(nbd) = &self.nbd {
            return nbd.resize(size).await;
        }
        if let Some(ublk) = &self.ublk {
            return ublk.resize(size).await;
        }
        let Some(device) = self.device.clone() else { return Ok(()) };
        kernel("resize the loop device", move || device.set_capacity(size)).await
    }

    async fn relink(&self, left: usize) -> bool {
        let Some(nbd) = &self.nbd else { return false };
        nbd.relink(&self.host, self.volume, left).await;
        true
    }

    async fn preserve(&self) {
        let fd_store = Arc::clone(&self.host.fd_store);
        let kept = async {
            if let Some(nbd) = &self.nbd {
                return nbd.keep(&self.to_note(nbd.path().to_owned())).await;
            }
            let fd = match (&self.fuse, &self.ublk) {
                (Some(fuse), _) => Arc::clone(fuse),
                (None, Some(_)) => {
                    Arc::new(kernel("reach ublk", hostio::ublk::open_control).await?)
                }
                (None, None) => return Ok(()),
            };
            let device = self.described()?;
            blocking("hand the device to the fd store", move || fd_store.keep(&device, &fd)).await
        };
        let key_kept = match (&self.key, self.path()) {
            (Some(key), Some(_)) => deposit_key(&self.host, self.volume, key).await,
            _ => Ok(()),
        };
        if let Err(status) = kept.await.and(key_kept) {
            let message = format!("the device will not survive a restart: {}", status.message());
            tracing::warn!(volume = %self.volume, "{message}");
            self.host.events.local(
                EventKind::DeviceNotPreserved,
                Some(self.volume),
                None,
                &message,
            );
        } else if let Some(write_back_log) = self.write_back_log.clone() {
            // Without the log, the next daemon resumes from the local replica.
            let deposited =
                Memory::WriteBackLog.deposit(&self.host, self.volume, write_back_log).await;
            if let Err(status) = deposited {
                let error = status.message();
                tracing::warn!(volume = %self.volume, error, "cannot preserve the write-back log");
            }
        }
    }

    async fn save_note(&self) {
        if let Some(path) = self.path() {
            self.note(path.to_owned()).await;
        }
    }

    async fn is_preserved(&self) -> bool {
        if self.key.is_some() && !Memory::Key.is_deposited(&self.host, self.volume).await {
            return false;
        }
        if let Some(nbd) = &self.nbd {
            return nbd.is_kept();
        }
        let fd_store = Arc::clone(&self.host.fd_store);
        let volume = self.volume;
        let asked = move || Ok::<bool, HostError>(fd_store.keeps(volume));
        // After a timeout, assume that it is preserved. If it is not, it ends with this process
        // anyway.
        (self.fuse.is_some() || self.ublk.is_some())
            && blocking("ask the fd store", asked).await.unwrap_or(true)
    }

    async fn disown(&self) {
        if self.key.is_some() {
            Memory::Key.withdraw(&self.host, self.volume).await;
        }
        if let Some(nbd) = &self.nbd {
            nbd.disown();
        } else if let Some(ublk) = &self.ublk {
            // A ublk device survives this process, so the fd store must keep its entry, marked as
            // failed.
            let note = Note { engines: BTreeSet::new(), ..self.to_note(ublk.0.path().to_owned()) };
            let fd_store = Arc::clone(&self.host.fd_store);
            let volume = self.volume;
            if blocking("update the fd store", move || fd_store.note(volume, &note)).await.is_err()
            {
                self.forget().await;
            }
        } else if self.frontend == Frontend::Kernel(Kind::FuseLoop) {
            self.forget().await;
        }
        if self.write_back_log.is_some() {
            Memory::WriteBackLog.withdraw(&self.host, self.volume).await;
        }
    }

    async fn suspend(&self) {
        if let Err(error) = self.host.data.detach_frontends(self.volume).await {
            tracing::warn!(volume = %self.volume, %error, "cannot suspend the device");
        }
        if let Some(nbd) = &self.nbd {
            nbd.suspend().await;
        }
        let _ = std::fs::remove_file(&self.nbd_socket);
    }

    async fn remove(&self, dead: bool) {
        let volume = self.volume;
        if let Err(error) = self.host.data.expect_end(volume).await {
            tracing::warn!(%volume, %error, "while detaching");
        }
        // This comes first, so that a half-removed device is never resumed.
        self.disown().await;
        if let Some(nbd) = &self.nbd {
            // A change of the queue waits for its requests, so this daemon must be answering them.
            if nbd.is_served() && !dead {
                self.restore_queue(nbd.path().to_owned()).await;
            }
            nbd.remove(volume).await;
        }
        if let Some(ublk) = &self.ublk {
            if dead {
                // Deleting waits for the responses to all fetched requests.
                self.host.data.fail_engine(volume);
            }
            if log(volume, ublk.delete().await).is_some() {
                self.forget().await;
            }
        }
        if self.frontend == Frontend::Kernel(Kind::FuseLoop) {
            let abort = |mount: PathBuf| kernel("abort FUSE", move || hostio::fuse::abort(&mount));
            if dead {
                log(volume, abort(self.mount.clone()).await);
            }
            for device in hostio::loopdev::find_by_backing(&self.backing).unwrap_or_default() {
                self.restore_queue(device).await;
            }
            let backing = self.backing.clone();
            let detach = move || hostio::loopdev::detach_all(&backing);
            if log(volume, kernel("detach the loop device", detach).await).is_none() {
                log(volume, abort(self.mount.clone()).await);
            }
            let mount = self.mount.clone();
            log(volume, kernel("unmount FUSE", move || hostio::fuse::remove(&mount)).await);
        }
        if let Err(error) = self.host.data.detach_frontends(volume).await {
            tracing::warn!(%volume, %error, "while detaching");
        }
        // A stale socket file is harmless, and is replaced at the next attach.
        let _ = std::fs::remove_file(&self.nbd_socket);
    }
}

#[tonic::async_trait]
impl DeviceUsers for ServedDevice {
    async fn in_use(&self) -> bool {
        let Some(path) = self.path() else { return false };
        self.is_there() && users::in_use(path).await
    }

    async fn users(&self) -> Vec<User> {
        let Some(path) = self.path() else { return Vec::new() };
        users::search(path).await
    }

    async fn users_were_killed(&self) -> bool {
        let Some(path) = self.path() else { return false };
        users::were_killed(path).await
    }

    async fn thaw(&self) {
        if let Some(path) = self.path() {
            users::thaw(self.volume, path).await;
        }
    }

    async fn flush(&self) -> Result<(), String> {
        let Some(path) = self.path() else { return Ok(()) };
        users::flush(path).await
    }
}

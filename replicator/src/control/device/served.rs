//! The device of an attachment: an NBD socket, plus a kernel device that is a loop device on a FUSE
//! mount, [`super::kernel_nbd`] or [`super::ublk`]. Blocking calls run off the async runtime, with
//! a timeout.
//!
//! The fd store has a copy of the /dev/fuse descriptor from before the device is reported until it
//! is removed, so that the device outlives this process (R14).

use super::blocking::{KERNEL_TIMEOUT, blocking, kernel, log};
use super::host::Host;
use super::kernel_nbd::KernelNbd;
use super::memory::{Memory, deposit_key};
use super::note::{Inherited, Kept, Note};
use super::ublk::Ublk;
use crate::config::Config;
use crate::control::status::data_status;
use client::api::EventKind;
use data::WriteBackLog;
use encryption::DataKey;
use frontend::select::Kind;
use hostio::HostError;
use hostio::loopdev::LoopDevice;
use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tonic::Status;
use types::{EngineInstance, SECTOR, VolumeId};

/// What serves the device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::control) enum Frontend {
    /// A kernel block device.
    Kernel(Kind),
    /// Only the NBD Unix socket.
    Nbd,
}

impl Frontend {
    pub(in crate::control) const fn as_str(self) -> &'static str {
        match self {
            Self::Kernel(kind) => kind.name(),
            Self::Nbd => "nbd",
        }
    }
}

/// A device that is being served; clones are the same device.
#[derive(Clone, Debug)]
pub(in crate::control) struct Device {
    frontend: Frontend,
    reason: String,
    volume: VolumeId,
    nbd_socket: PathBuf,
    mount: PathBuf,
    backing: PathBuf,
    /// Set for the fuse-loop front-end, once the loop device exists.
    device: Option<Arc<LoopDevice>>,
    fuse: Option<Arc<OwnedFd>>,
    nbd: Option<KernelNbd>,
    ublk: Option<Ublk>,
    engines: BTreeSet<EngineInstance>,
    /// Set if the volume is encrypted.
    key: Option<DataKey>,
    /// Set for a kernel device.
    write_back_log: Option<WriteBackLog>,
    /// The volume's I/O limits are suspended.
    pub(in crate::control) limits_lifted: bool,
}

/// Where the FUSE filesystem of `volume` is mounted.
pub(super) fn mount_directory(data_dir: &Path, volume: VolumeId) -> PathBuf {
    data_dir.join("fuse").join(volume.to_string())
}

/// The only file of that filesystem, which represents the volume. Its name is unique on this host:
/// once the daemon's mount namespace is gone, the kernel reports only this name as a loop device's
/// backing file (see [`hostio::loopdev::find_by_backing`]).
pub(in crate::control) fn backing_file(config: &Config, volume: VolumeId) -> PathBuf {
    mount_directory(&config.data_dir, volume).join(format!("{volume}.{}", config.node.0))
}

fn nbd_socket(data_dir: &Path, volume: VolumeId) -> PathBuf {
    data_dir.join("nbd").join(format!("{volume}.sock"))
}

impl Device {
    /// Serves `volume`, whose engine is active. On failure nothing is left.
    pub(in crate::control) async fn create(
        host: Host<'_>,
        volume: VolumeId,
        frontend: Frontend,
        instance: EngineInstance,
        key: Option<DataKey>,
    ) -> Result<Self, Status> {
        let mut device = Self { key, ..Self::new(host, volume, frontend) };
        device.engines.insert(instance);
        match device.serve(host, instance).await {
            Ok(()) => Ok(device),
            Err(status) => {
                device.remove(host, true).await;
                Err(status)
            }
        }
    }

    fn new(host: Host<'_>, volume: VolumeId, frontend: Frontend) -> Self {
        Self {
            frontend,
            reason: match host.frontend {
                Ok(selection) if frontend == Frontend::Kernel(selection.kind) => {
                    selection.reason.clone()
                }
                _ => "requested explicitly, or inherited from the previous daemon".to_owned(),
            },
            volume,
            nbd_socket: nbd_socket(&host.config.data_dir, volume),
            mount: mount_directory(&host.config.data_dir, volume),
            backing: backing_file(host.config, volume),
            device: None,
            fuse: None,
            nbd: None,
            ublk: None,
            engines: BTreeSet::new(),
            key: None,
            write_back_log: None,
            limits_lifted: false,
        }
    }

    async fn serve_nbd(&self, host: Host<'_>) -> Result<(), Status> {
        let listener =
            host.config.reserve().retry(|| listen(&self.nbd_socket)).map_err(|error| {
                Status::internal(format!("NBD socket {}: {error}", self.nbd_socket.display()))
            })?;
        host.data
            .attach_nbd(self.volume, listener)
            .await
            .map_err(|error| data_status("NBD front-end", &error))
    }

    async fn serve_fuse(&self, host: Host<'_>, fuse: &OwnedFd) -> Result<(), Status> {
        let fuse = fuse
            .try_clone()
            .map_err(|error| Status::internal(format!("cannot copy a descriptor: {error}")))?;
        let name = self.backing.file_name().unwrap_or_default().to_string_lossy().into_owned();
        host.data
            .attach_fuse(self.volume, fuse, name)
            .await
            .map_err(|error| data_status("FUSE front-end", &error))
    }

    /// Has the engine list its unreplicated writes. This must precede the first write, and reuses an
    /// inherited log, so that the fd store never has an outdated one.
    async fn log_write_back(
        &mut self,
        host: Host<'_>,
        engine: EngineInstance,
    ) -> Result<(), Status> {
        let log = match &self.write_back_log {
            Some(log) => log.clone(),
            None => self.write_back_log.insert(WriteBackLog::create()?).clone(),
        };
        log.reset(engine);
        let logging = host.data.log_write_back(self.volume, log).await;
        logging.map_err(|error| data_status("starting the write-back log", &error))
    }

    async fn serve(&mut self, host: Host<'_>, instance: EngineInstance) -> Result<(), Status> {
        let volume = self.volume;
        if self.frontend != Frontend::Nbd {
            self.log_write_back(host, instance).await?;
        }
        self.serve_nbd(host).await?;
        match self.frontend {
            Frontend::Nbd => return Ok(()),
            Frontend::Kernel(Kind::FuseLoop) => self.create_fuse_loop(host).await?,
            Frontend::Kernel(Kind::KernelNbd) => {
                let size = self.size(host).await?;
                self.nbd = Some(KernelNbd::create(host, volume, size).await?);
            }
            Frontend::Kernel(Kind::Ublk) => {
                // A caller can request ublk on a node whose default is another front-end.
                frontend::select::probe(Kind::Ublk).map_err(|missing| {
                    Status::failed_precondition(format!("front-end \"ublk\": {missing}"))
                })?;
                let ublk = Ublk::add(host.config, self.size(host).await?).await?;
                self.ublk.insert(ublk).start(host, volume).await?;
            }
        }
        self.preserve(host).await;
        Ok(())
    }

    /// The volume's size in bytes, according to its engine.
    async fn size(&self, host: Host<'_>) -> Result<u64, Status> {
        let gone = || Status::aborted(format!("volume {} lost its engine", self.volume));
        Ok(host.data.engine_status(self.volume).await.ok_or_else(gone)?.size)
    }

    async fn create_fuse_loop(&mut self, host: Host<'_>) -> Result<(), Status> {
        let volume = self.volume;
        let mount = self.mount.clone();
        let source = format!("holdfast-{volume}");
        host.config.reserve().retry(|| std::fs::create_dir_all(&mount)).map_err(|error| {
            Status::internal(format!("cannot create {}: {error}", mount.display()))
        })?;
        let fuse = kernel("mount FUSE", move || hostio::fuse::mount_at(&mount, &source)).await?;
        let fuse = Arc::clone(self.fuse.insert(Arc::new(fuse)));
        self.serve_fuse(host, &fuse).await?;
        let backing = self.backing.clone();
        let device =
            kernel("attach a loop device", move || LoopDevice::attach(&backing, SECTOR as u32))
                .await?;
        if !device.direct_io() {
            tracing::warn!(%volume, device = %device.path().display(), "the kernel refused direct I/O on the loop device: data is cached twice");
        }
        self.device = Some(Arc::new(device));
        Ok(())
    }

    /// Wraps a device of the previous daemon, without serving it yet.
    pub(in crate::control) fn inherited(
        host: Host<'_>,
        inherited: Inherited,
        instance: EngineInstance,
    ) -> Self {
        let Inherited { volume, note, kept, key, write_back_log } = inherited;
        let mut device = match kept {
            Kept::Fuse(fuse) => {
                let device = Self::new(host, volume, Frontend::Kernel(Kind::FuseLoop));
                Self { fuse: Some(Arc::new(fuse)), ..device }
            }
            Kept::Ublk(ublk) => {
                let device = Self::new(host, volume, Frontend::Kernel(Kind::Ublk));
                Self { ublk: Some(Ublk(Arc::new(ublk))), ..device }
            }
            Kept::Nbd(nbd) => {
                let device = Self::new(host, volume, Frontend::Kernel(Kind::KernelNbd));
                let nbd = KernelNbd::inherited(host.config, volume, nbd, &note);
                Self { nbd: Some(nbd), ..device }
            }
        };
        device.engines = note.engines;
        device.key = key;
        device.write_back_log = write_back_log;
        device.limits_lifted = note.limits_lifted;
        device.engines.insert(instance);
        device
    }

    /// Serves an inherited device with the active engine `instance`. The kernel resends its
    /// unanswered requests.
    pub(in crate::control) async fn resume(
        &mut self,
        host: Host<'_>,
        path: PathBuf,
        instance: EngineInstance,
    ) -> Result<(), Status> {
        self.engines = BTreeSet::from([instance]);
        if self.write_back_log.is_none() {
            // An fd store that did not respond may still have the log of an earlier engine.
            self.note(host, path.clone()).await;
        }
        self.log_write_back(host, instance).await?;
        self.serve_nbd(host).await?;
        if let Some(nbd) = &mut self.nbd {
            nbd.resume(host, self.volume).await?;
        }
        if let Some(ublk) = &self.ublk {
            ublk.resume(host, self.volume).await?;
        }
        if let Some(fuse) = self.fuse.clone() {
            self.resume_fuse_loop(host, path, fuse).await?;
        }
        self.preserve(host).await;
        Ok(())
    }

    async fn resume_fuse_loop(
        &mut self,
        host: Host<'_>,
        path: PathBuf,
        fuse: Arc<OwnedFd>,
    ) -> Result<(), Status> {
        let backing = self.backing.clone();
        let again = Arc::clone(&fuse);
        let open = move || {
            let device = LoopDevice::open(&path, &backing)?;
            hostio::fuse::resend(&again)?;
            Ok(device)
        };
        self.device = Some(Arc::new(kernel("take over the kernel device", open).await?));
        self.serve_fuse(host, &fuse).await
    }

    fn to_note(&self, device: PathBuf) -> Note {
        let connections = self.nbd.as_ref().map(KernelNbd::connections);
        let grace_seconds = self.nbd.as_ref().map(|nbd| nbd.grace().as_secs());
        let limits_lifted = self.limits_lifted;
        let ublk = self.ublk.as_ref().map(|ublk| ublk.0.label().0);
        Note {
            engines: self.engines.clone(),
            device,
            connections,
            grace_seconds,
            ublk,
            limits_lifted,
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

    /// Preserves the device for the next daemon, in the fd store or with a note on disk. If that
    /// fails, the device still works, but is removed when this process exits or the next one
    /// starts.
    pub(in crate::control) async fn preserve(&self, host: Host<'_>) {
        let fd_store = Arc::clone(host.fd_store);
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
            (Some(key), Some(_)) => deposit_key(host, self.volume, key).await,
            _ => Ok(()),
        };
        if let Err(status) = kept.await.and(key_kept) {
            let message = format!("the device will not survive a restart: {}", status.message());
            tracing::warn!(volume = %self.volume, "{message}");
            host.events.local(EventKind::DeviceNotPreserved, Some(self.volume), None, &message);
        } else if let Some(write_back_log) = self.write_back_log.clone() {
            // Without the log, the next daemon resumes from the local replica.
            let deposited = Memory::WriteBackLog.deposit(host, self.volume, write_back_log).await;
            if let Err(status) = deposited {
                let error = status.message();
                tracing::warn!(volume = %self.volume, error, "cannot preserve the write-back log");
            }
        }
    }

    /// Updates the note of a preserved device. A failure is only logged: its worst consequence is
    /// that the next daemon removes the device, if it starts before [`Self::preserve`].
    pub(in crate::control) async fn note(&self, host: Host<'_>, device: PathBuf) {
        let fd_store = Arc::clone(host.fd_store);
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

    /// Whether the device outlives this process.
    pub(in crate::control) async fn is_kept(&self, host: Host<'_>) -> bool {
        if self.key.is_some() && !Memory::Key.is_deposited(host, self.volume).await {
            return false;
        }
        if let Some(nbd) = &self.nbd {
            return nbd.is_kept();
        }
        let fd_store = Arc::clone(host.fd_store);
        let volume = self.volume;
        let asked = move || Ok::<bool, HostError>(fd_store.keeps(volume));
        // After a timeout, assume that it is preserved. If it is not, it ends with this process
        // anyway.
        (self.fuse.is_some() || self.ublk.is_some())
            && blocking("ask the fd store", asked).await.unwrap_or(true)
    }

    /// Stops serving the device without removing it. Further requests wait for the next daemon.
    pub(in crate::control) async fn suspend(&self, host: Host<'_>) {
        if let Err(error) = host.data.detach_frontends(self.volume).await {
            tracing::warn!(volume = %self.volume, %error, "cannot suspend the device");
        }
        if let Some(nbd) = &self.nbd {
            nbd.suspend().await;
        }
        let _ = std::fs::remove_file(&self.nbd_socket);
    }

    /// Stops preserving the device, so that it is removed when this process exits or the next one
    /// starts.
    pub(in crate::control) async fn disown(&self, host: Host<'_>) {
        if self.key.is_some() {
            Memory::Key.withdraw(host, self.volume).await;
        }
        if let Some(nbd) = &self.nbd {
            nbd.disown();
        } else if let Some(ublk) = &self.ublk {
            // A ublk device survives this process, so the fd store must keep its entry, marked as
            // failed.
            let note = Note { engines: BTreeSet::new(), ..self.to_note(ublk.0.path().to_owned()) };
            let fd_store = Arc::clone(host.fd_store);
            let volume = self.volume;
            if blocking("update the fd store", move || fd_store.note(volume, &note)).await.is_err()
            {
                self.forget(host).await;
            }
        } else if self.frontend == Frontend::Kernel(Kind::FuseLoop) {
            self.forget(host).await;
        }
        if self.write_back_log.is_some() {
            Memory::WriteBackLog.withdraw(host, self.volume).await;
        }
    }

    async fn forget(&self, host: Host<'_>) {
        let fd_store = Arc::clone(host.fd_store);
        let volume = self.volume;
        let forget = move || {
            fd_store.forget(volume);
            Ok::<(), HostError>(())
        };
        log(volume, blocking("update the fd store", forget).await);
    }

    /// Removes the device without ever hanging. If `dead`, also fails the kernel's outstanding
    /// requests.
    pub(in crate::control) async fn remove(self, host: Host<'_>, dead: bool) {
        let volume = self.volume;
        if let Err(error) = host.data.expect_end(volume).await {
            tracing::warn!(%volume, %error, "while detaching");
        }
        // This comes first, so that a half-removed device is never resumed.
        self.disown(host).await;
        if let Some(nbd) = &self.nbd {
            nbd.remove(volume).await;
        }
        if let Some(ublk) = &self.ublk {
            if dead {
                // Deleting waits for the responses to all fetched requests.
                host.data.fail_engine(volume);
            }
            if log(volume, ublk.delete().await).is_some() {
                self.forget(host).await;
            }
        }
        if self.frontend == Frontend::Kernel(Kind::FuseLoop) {
            let abort = |mount: PathBuf| kernel("abort FUSE", move || hostio::fuse::abort(&mount));
            if dead {
                log(volume, abort(self.mount.clone()).await);
            }
            let backing = self.backing.clone();
            let detach = move || hostio::loopdev::detach_all(&backing);
            if log(volume, kernel("detach the loop device", detach).await).is_none() {
                log(volume, abort(self.mount.clone()).await);
            }
            let mount = self.mount.clone();
            log(volume, kernel("unmount FUSE", move || hostio::fuse::remove(&mount)).await);
        }
        if let Err(error) = host.data.detach_frontends(volume).await {
            tracing::warn!(%volume, %error, "while detaching");
        }
        // A stale socket file is harmless, and is replaced at the next attach.
        let _ = std::fs::remove_file(&self.nbd_socket);
    }

    /// Resizes the kernel device to the engine's new size.
    pub(in crate::control) async fn resize(&self, size: u64) -> Result<(), Status> {
        if let Some(nbd) = &self.nbd {
            return nbd.resize(size).await;
        }
        if let Some(ublk) = &self.ublk {
            return ublk.resize(size).await;
        }
        let Some(device) = self.device.clone() else { return Ok(()) };
        kernel("resize the loop device", move || device.set_capacity(size)).await
    }

    /// Whether the kernel device still exists; an operator may have detached it by hand.
    pub(in crate::control) fn is_there(&self) -> bool {
        self.device.as_ref().is_none_or(|device| device.is_attached())
            && self.ublk.as_ref().is_none_or(|ublk| ublk.0.exists())
    }

    /// Whether the kernel device is open exclusively (for example, mounted) or has writes in
    /// flight.
    pub(in crate::control) async fn in_use(&self) -> bool {
        let Some(path) = self.path().map(Path::to_owned).filter(|_| self.is_there()) else {
            return false;
        };
        let probe = move || {
            use std::os::unix::fs::OpenOptionsExt;
            let flags = nix::fcntl::OFlag::O_EXCL | nix::fcntl::OFlag::O_NONBLOCK;
            let opened =
                std::fs::OpenOptions::new().read(true).custom_flags(flags.bits()).open(&path);
            // Close it on this blocking thread: the last close waits until the kernel has flushed
            // its cache.
            let taken =
                opened.map(drop).is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy);
            taken || is_being_written(&path)
        };
        let probed = tokio::time::timeout(KERNEL_TIMEOUT, tokio::task::spawn_blocking(probe)).await;
        probed.map_or(true, |taken| taken.unwrap_or(false))
    }

    pub(in crate::control) fn path(&self) -> Option<&Path> {
        let nbd = self.nbd.as_ref().map(KernelNbd::path);
        let ublk = self.ublk.as_ref().map(|ublk| ublk.0.path());
        self.device.as_ref().map(|device| device.path()).or(nbd).or(ublk)
    }

    pub(in crate::control) const fn kernel_nbd(&self) -> Option<&KernelNbd> {
        self.nbd.as_ref()
    }

    pub(in crate::control) const fn key(&self) -> Option<&DataKey> {
        self.key.as_ref()
    }

    pub(in crate::control) fn nbd_socket(&self) -> &Path {
        &self.nbd_socket
    }

    pub(in crate::control) const fn frontend(&self) -> Frontend {
        self.frontend
    }

    pub(in crate::control) fn reason(&self) -> &str {
        &self.reason
    }
}

/// Whether a kernel device has writes in flight. The last process to close it may still be waiting
/// for them.
fn is_being_written(device: &Path) -> bool {
    let name = device.file_name().unwrap_or_default();
    let counts = std::fs::read_to_string(Path::new("/sys/block").join(name).join("inflight"));
    // Reads, then writes.
    counts.is_ok_and(|counts| counts.split_whitespace().nth(1).is_some_and(|writes| writes != "0"))
}

fn listen(path: &Path) -> io::Result<UnixListener> {
    if let Some(parent) = path.parent() {
        std::fs::create_dir_all(parent)?;
    }
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(path)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600))?;
    listener.set_nonblocking(true)?;
    Ok(listener)
}

//! The device of an attachment: NBD socket, and a kernel device that is FUSE mount and loop device,
//! [`super::kernel_nbd`] or [`super::ublk`]. Everything that can block runs beside the runtime, within a time limit.
//!
//! The /dev/fuse descriptor of a kernel device is also with the device holder, from before the
//! device is shown until it is removed: so it outlives this process (R14).

use super::blocking::{KERNEL, blocking, kernel, log};
use super::escrow;
use super::host::Host;
use super::kernel_nbd::KernelNbd;
use super::note::{Inherited, Kept, Note};
use super::ublk::Ublk;
use crate::config::Config;
use crate::control::status::data_status;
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
    /// Of a kernel device, once there is one.
    device: Option<Arc<LoopDevice>>,
    fuse: Option<Arc<OwnedFd>>,
    nbd: Option<KernelNbd>,
    ublk: Option<Ublk>,
    engines: BTreeSet<EngineInstance>,
    /// Of an encrypted volume.
    key: Option<DataKey>,
    /// The limits of its I/O do not hold for now.
    pub(in crate::control) limits_lifted: bool,
}

/// Where the FUSE filesystem of `volume` is mounted.
pub(super) fn mount_directory(data_dir: &Path, volume: VolumeId) -> PathBuf {
    data_dir.join("fuse").join(volume.to_string())
}

/// The volume as the one file of that filesystem. No other file on this host has its name: when the mount
/// namespace that a loop device's file was opened in has ended with its daemon, the kernel says nothing
/// but this name (see [`hostio::loopdev::find_by_backing`]).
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
        match device.serve(host).await {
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
                _ => "asked for, or made by a former daemon".to_owned(),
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
            limits_lifted: false,
        }
    }

    async fn serve_nbd(&self, host: Host<'_>) -> Result<(), Status> {
        let listener = listen(&self.nbd_socket).map_err(|error| {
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

    async fn serve(&mut self, host: Host<'_>) -> Result<(), Status> {
        let volume = self.volume;
        self.serve_nbd(host).await?;
        match self.frontend {
            Frontend::Nbd => return Ok(()),
            Frontend::Kernel(Kind::FuseLoop) => self.make_fuse_loop(host).await?,
            Frontend::Kernel(Kind::KernelNbd) => {
                let size = self.size(host).await?;
                self.nbd = Some(KernelNbd::create(host, volume, size).await?);
            }
            Frontend::Kernel(Kind::Ublk) => {
                // It may be asked for by name on a node that chose another one.
                frontend::select::probe(Kind::Ublk).map_err(|missing| {
                    Status::failed_precondition(format!("front-end \"ublk\": {missing}"))
                })?;
                let ublk = Ublk::add(host.config, self.size(host).await?).await?;
                self.ublk.insert(ublk).start(host, volume).await?;
            }
        }
        self.hand_over(host).await;
        Ok(())
    }

    /// Bytes of the volume, as its engine has them.
    async fn size(&self, host: Host<'_>) -> Result<u64, Status> {
        let gone = || Status::aborted(format!("volume {} lost its engine", self.volume));
        Ok(host.data.engine_status(self.volume).await.ok_or_else(gone)?.size)
    }

    async fn make_fuse_loop(&mut self, host: Host<'_>) -> Result<(), Status> {
        let volume = self.volume;
        let mount = self.mount.clone();
        let source = format!("holdfast-{volume}");
        std::fs::create_dir_all(&mount).map_err(|error| {
            Status::internal(format!("cannot make {}: {error}", mount.display()))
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

    /// A device that a former daemon left; nobody serves it yet.
    pub(in crate::control) fn inherited(
        host: Host<'_>,
        inherited: Inherited,
        instance: EngineInstance,
    ) -> Self {
        let Inherited { volume, note, kept, key } = inherited;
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
        device.limits_lifted = note.limits_lifted;
        device.engines.insert(instance);
        device
    }

    /// Serves an inherited device with the active engine `instance`; the kernel sends again what
    /// nobody answered.
    pub(in crate::control) async fn resume(
        &mut self,
        host: Host<'_>,
        path: PathBuf,
        instance: EngineInstance,
    ) -> Result<(), Status> {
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
        self.engines = BTreeSet::from([instance]);
        self.hand_over(host).await;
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

    /// What the holder is to know of a kernel device.
    fn described(&self) -> Result<holder::Device, Status> {
        let note = self.to_note(self.path().map(Path::to_owned).unwrap_or_default());
        Ok(holder::Device {
            volume: self.volume.to_string(),
            mount: self.mount.clone(),
            backing: self.backing.clone(),
            ublk: note.ublk,
            note: note.text()?,
        })
    }

    /// Gives the holder what it needs to keep the device, or notes it. Without that the device works,
    /// and ends with this process, or with the next one's start.
    pub(in crate::control) async fn hand_over(&self, host: Host<'_>) {
        let keeper = Arc::clone(host.keeper);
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
            blocking("hand the device to its holder", move || keeper.keep(&device, &fd)).await
        };
        let key_kept = match (&self.key, self.path()) {
            (Some(key), Some(_)) => escrow::deposit(host, self.volume, key.clone()).await,
            _ => Ok(()),
        };
        if let Err(status) = kept.await.and(key_kept) {
            let message = format!("it will not survive a restart: {}", status.message());
            tracing::warn!(volume = %self.volume, "{message}");
            host.events.local("device_not_kept", Some(self.volume), None, &message);
        }
    }

    /// Has it noted who may serve an inherited device; the rest is known. Without that a successor of ours
    /// removes the device if it comes before [`Self::hand_over`]: no reason to remove it now.
    pub(in crate::control) async fn note(&self, host: Host<'_>, device: PathBuf) {
        let (keeper, volume) = (Arc::clone(host.keeper), self.volume);
        let note = self.to_note(device);
        let noted = match &self.nbd {
            Some(nbd) => nbd.keep(&note).await,
            None => blocking("tell the device holder", move || keeper.note(volume, &note)).await,
        };
        if let Err(status) = noted {
            tracing::warn!(%volume, error = status.message(), "a device is taken over without a note");
        }
    }

    /// Whether the device outlives this process.
    pub(in crate::control) async fn is_kept(&self, host: Host<'_>) -> bool {
        if self.key.is_some() && !escrow::is_deposited(host, self.volume).await {
            return false;
        }
        if let Some(nbd) = &self.nbd {
            return nbd.is_kept();
        }
        let (keeper, volume) = (Arc::clone(host.keeper), self.volume);
        let asked = move || Ok::<bool, HostError>(keeper.keeps(volume));
        // No answer in time is none: a device that is not kept after all ends with this process.
        (self.fuse.is_some() || self.ublk.is_some())
            && blocking("ask the device holder", asked).await.unwrap_or(true)
    }

    /// Stops serving the device without ending it: what the kernel sends from here on waits for a
    /// successor.
    pub(in crate::control) async fn retire(&self, host: Host<'_>) {
        if let Err(error) = host.data.detach_frontends(self.volume).await {
            tracing::warn!(volume = %self.volume, %error, "while retiring");
        }
        if let Some(nbd) = &self.nbd {
            nbd.retire().await;
        }
        let _ = std::fs::remove_file(&self.nbd_socket);
    }

    /// Has it kept for nobody: it ends with this process, or with the next one's start.
    pub(in crate::control) async fn disown(&self, host: Host<'_>) {
        if self.key.is_some() {
            escrow::withdraw(host, self.volume).await;
        }
        if let Some(nbd) = &self.nbd {
            nbd.disown();
        } else if let Some(ublk) = &self.ublk {
            // It does not end with this process: the holder has to know it still, as one that no engine may serve.
            let note = Note { engines: BTreeSet::new(), ..self.to_note(ublk.0.path().to_owned()) };
            let (keeper, volume) = (Arc::clone(host.keeper), self.volume);
            if blocking("tell the device holder", move || keeper.note(volume, &note)).await.is_err()
            {
                self.forget(host).await;
            }
        } else if self.frontend == Frontend::Kernel(Kind::FuseLoop) {
            self.forget(host).await;
        }
    }

    async fn forget(&self, host: Host<'_>) {
        let (keeper, volume) = (Arc::clone(host.keeper), self.volume);
        let forget = move || {
            keeper.forget(volume);
            Ok::<(), HostError>(())
        };
        log(volume, blocking("tell the device holder", forget).await);
    }

    /// Takes the device away without ever hanging; `dead` also fails what the kernel still waits for.
    pub(in crate::control) async fn remove(self, host: Host<'_>, dead: bool) {
        let volume = self.volume;
        if let Err(error) = host.data.expect_end(volume).await {
            tracing::warn!(%volume, %error, "while detaching");
        }
        // First: what is half removed must not be taken over.
        self.disown(host).await;
        if let Some(nbd) = &self.nbd {
            nbd.remove(volume).await;
        }
        if let Some(ublk) = &self.ublk {
            if dead {
                // The kernel waits for the answers to what was fetched.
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
        // A socket file of no listener is harmless, and replaced at the next attach.
        let _ = std::fs::remove_file(&self.nbd_socket);
    }

    /// Makes the kernel device as large as the engine has become.
    pub(in crate::control) async fn resize(&self, size: u64) -> Result<(), Status> {
        if let Some(nbd) = &self.nbd {
            return nbd.resize(size).await;
        }
        if let Some(ublk) = &self.ublk {
            return ublk.resize(size).await;
        }
        let Some(device) = self.device.clone() else { return Ok(()) };
        kernel("grow the loop device", move || device.set_capacity(size)).await
    }

    /// Whether the kernel device is still there: somebody may have detached it by hand.
    pub(in crate::control) fn is_there(&self) -> bool {
        self.device.as_ref().is_none_or(|device| device.is_attached())
            && self.ublk.as_ref().is_none_or(|ublk| ublk.0.is_there())
    }

    /// Whether somebody has the kernel device for himself (a mounted filesystem, for one), or it is being written.
    pub(in crate::control) async fn in_use(&self) -> bool {
        let Some(path) = self.path().map(Path::to_owned).filter(|_| self.is_there()) else {
            return false;
        };
        let look = move || {
            use std::os::unix::fs::OpenOptionsExt;
            let flags = nix::fcntl::OFlag::O_EXCL | nix::fcntl::OFlag::O_NONBLOCK;
            let opened =
                std::fs::OpenOptions::new().read(true).custom_flags(flags.bits()).open(&path);
            // Closed here: whoever is the last one waits until the kernel has written out its cache.
            let taken =
                opened.map(drop).is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy);
            taken || is_being_written(&path)
        };
        let looked = tokio::time::timeout(KERNEL, tokio::task::spawn_blocking(look)).await;
        looked.map_or(true, |taken| taken.unwrap_or(false))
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

/// Whether writes to a kernel device are under way: the last one who closed it may still be waiting for them.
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

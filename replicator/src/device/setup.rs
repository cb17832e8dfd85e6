//! Connects a new or inherited device to its engine.

use super::blocking::kernel;
use super::host::Host;
use super::kernel_nbd::KernelNbd;
use super::note::{Inherited, Kept};
use super::served::ServedDevice;
use super::ublk::Ublk;
use crate::config::Config;
use control::{Device, Frontend, data_status};
use data::WriteBackLog;
use encryption::DataKey;
use frontend::select::Kind;
use hostio::loopdev::LoopDevice;
use hostio::queue::{Originals, Queue};
use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tonic::Status;
use types::{EngineInstance, SECTOR, VolumeId};

/// Where the FUSE filesystem of `volume` is mounted.
fn mount_directory(data_dir: &Path, volume: VolumeId) -> PathBuf {
    data_dir.join("fuse").join(volume.to_string())
}

/// The only file of that filesystem, which represents the volume. Its name is unique on this host:
/// once the daemon's mount namespace is gone, the kernel reports only this name as a loop device's
/// backing file (see [`hostio::loopdev::find_by_backing`]).
pub(super) fn backing_file(config: &Config, volume: VolumeId) -> PathBuf {
    mount_directory(&config.data_dir, volume).join(format!("{volume}.{}", config.node.0))
}

fn nbd_socket(data_dir: &Path, volume: VolumeId) -> PathBuf {
    data_dir.join("nbd").join(format!("{volume}.sock"))
}

impl ServedDevice {
    /// Serves `volume`, which is active or diverted. On failure nothing is left.
    pub(super) async fn create(
        host: &Arc<Host>,
        volume: VolumeId,
        frontend: Frontend,
        instance: EngineInstance,
        key: Option<DataKey>,
    ) -> Result<Self, Status> {
        let mut device = Self { key, ..Self::new(host, volume, frontend) };
        device.engines.insert(instance);
        match device.serve(instance).await {
            Ok(()) => Ok(device),
            Err(status) => {
                device.remove(true).await;
                Err(status)
            }
        }
    }

    fn new(host: &Arc<Host>, volume: VolumeId, frontend: Frontend) -> Self {
        Self {
            host: Arc::clone(host),
            frontend,
            reason: match &host.frontend {
                Ok(selection) if frontend == Frontend::Kernel(selection.kind) => {
                    selection.reason.clone()
                }
                _ => "requested explicitly, or inherited from the previous daemon".to_owned(),
            },
            volume,
            nbd_socket: nbd_socket(&host.config.data_dir, volume),
            mount: mount_directory(&host.config.data_dir, volume),
            backing: backing_file(&host.config, volume),
            device: None,
            fuse: None,
            nbd: None,
            ublk: None,
            engines: BTreeSet::new(),
            key: None,
            write_back_log: None,
            limits_lifted: Arc::default(),
            queue: Originals::new(),
        }
    }

    async fn serve_nbd(&self) -> Result<(), Status> {
        let listener =
            self.host.config.reserve().retry(|| listen(&self.nbd_socket)).map_err(|error| {
                Status::internal(format!("NBD socket {}: {error}", self.nbd_socket.display()))
            })?;
        self.host
            .data
            .attach_nbd(self.volume, listener)
            .await
            .map_err(|error| data_status("NBD front-end", &error))
    }

    async fn serve_fuse(&self, fuse: &OwnedFd) -> Result<(), Status> {
        let fuse = fuse
            .try_clone()
            .map_err(|error| Status::internal(format!("cannot copy a descriptor: {error}")))?;
        let name = self.backing.file_name().unwrap_or_default().to_string_lossy().into_owned();
        self.host
            .data
            .attach_fuse(self.volume, fuse, name)
            .await
            .map_err(|error| data_status("FUSE front-end", &error))
    }

    /// Has the engine list its unreplicated writes. This must precede the first write, and reuses an
    /// inherited log, so that the fd store never has an outdated one.
    async fn log_write_back(&mut self, engine: EngineInstance) -> Result<(), Status> {
        let log = match &self.write_back_log {
            Some(log) => log.clone(),
            None => self.write_back_log.insert(WriteBackLog::create()?).clone(),
        };
        log.reset(engine);
        let logging = self.host.data.log_write_back(self.volume, log).await;
        logging.map_err(|error| data_status("starting the write-back log", &error))
    }

    async fn serve(&mut self, instance: EngineInstance) -> Result<(), Status> {
        let volume = self.volume;
        if self.frontend != Frontend::Nbd {
            self.log_write_back(instance).await?;
        }
        self.serve_nbd().await?;
        match self.frontend {
            Frontend::Nbd => return Ok(()),
            Frontend::Kernel(Kind::FuseLoop) => self.create_fuse_loop().await?,
            Frontend::Kernel(Kind::KernelNbd) => {
                let size = self.size().await?;
                self.nbd = Some(KernelNbd::create(&self.host, volume, size).await?);
            }
            Frontend::Kernel(Kind::Ublk) => {
                // A caller can request ublk on a node whose default is another front-end.
                frontend::select::probe(Kind::Ublk).map_err(|missing| {
                    Status::failed_precondition(format!("front-end \"ublk\": {missing}"))
                })?;
                let ublk = Ublk::add(&self.host.config, self.size().await?).await?;
                self.ublk.insert(ublk).start(&self.host, volume).await?;
            }
        }
        self.configure_queue().await?;
        self.preserve().await;
        Ok(())
    }

    /// Replaces the settings that the kernel device has by default, or from an earlier user. A device
    /// that is in use must be left alone: the change would wait, uninterruptibly, for I/O that is paused.
    async fn configure_queue(&mut self) -> Result<(), Status> {
        let Some(queue) = self.path().map(Queue::of) else { return Ok(()) };
        let configure = move || {
            queue.enable_flushes()?;
            Ok(queue.configure())
        };
        self.queue = kernel("set up the device's queue", configure).await?;
        Ok(())
    }

    /// The volume's size in bytes, according to its data thread.
    async fn size(&self) -> Result<u64, Status> {
        let size = self.host.data.device_size(self.volume).await;
        size.map_err(|_| Status::aborted(format!("volume {} lost its engine", self.volume)))
    }

    async fn create_fuse_loop(&mut self) -> Result<(), Status> {
        let volume = self.volume;
        let mount = self.mount.clone();
        let source = format!("holdfast-{volume}");
        self.host.config.reserve().retry(|| std::fs::create_dir_all(&mount)).map_err(|error| {
            Status::internal(format!("cannot create {}: {error}", mount.display()))
        })?;
        let fuse = kernel("mount FUSE", move || hostio::fuse::mount_at(&mount, &source)).await?;
        let fuse = Arc::clone(self.fuse.insert(Arc::new(fuse)));
        self.serve_fuse(&fuse).await?;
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
    pub(super) fn inherited(host: &Arc<Host>, inherited: Inherited) -> Self {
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
                let nbd = KernelNbd::inherited(&host.config, volume, nbd, &note);
                Self { nbd: Some(nbd), ..device }
            }
        };
        device.engines = note.engines;
        device.queue = note.queue;
        device.key = key;
        device.write_back_log = write_back_log;
        device.set_limits_lifted(note.limits_lifted);
        device
    }

    /// Serves an inherited device with the active engine `instance`. The kernel resends its
    /// unanswered requests.
    pub(super) async fn resume(
        &mut self,
        path: PathBuf,
        instance: EngineInstance,
    ) -> Result<(), Status> {
        self.engines = BTreeSet::from([instance]);
        if self.write_back_log.is_none() {
            // An fd store that did not respond may still have the log of an earlier engine.
            self.note(path.clone()).await;
        }
        self.log_write_back(instance).await?;
        self.serve_nbd().await?;
        if let Some(nbd) = &mut self.nbd {
            nbd.resume(&self.host, self.volume).await?;
        }
        if let Some(ublk) = &self.ublk {
            ublk.resume(&self.host, self.volume).await?;
        }
        if let Some(fuse) = self.fuse.clone() {
            self.resume_fuse_loop(path, fuse).await?;
        }
        self.preserve().await;
        Ok(())
    }

    async fn resume_fuse_loop(&mut self, path: PathBuf, fuse: Arc<OwnedFd>) -> Result<(), Status> {
        let backing = self.backing.clone();
        let again = Arc::clone(&fuse);
        let open = move || {
            let device = LoopDevice::open(&path, &backing)?;
            hostio::fuse::resend(&again)?;
            Ok(device)
        };
        self.device = Some(Arc::new(kernel("take over the kernel device", open).await?));
        self.serve_fuse(&fuse).await
    }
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

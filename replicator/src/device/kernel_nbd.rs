//! A device of the kernel's NBD driver. The kernel keeps it while no daemon is running (R14), and
//! resends unanswered requests on the sockets that the next daemon supplies. A note on disk stores
//! what that daemon needs to know.

use super::blocking::{blocking, log};
use super::host::Host;
use super::note::Note;
use crate::config::Config;
use control::data_status;
use core::sync::atomic::AtomicBool;
use core::sync::atomic::Ordering::Relaxed;
use core::time::Duration;
use credentials::mirror;
use hostio::nbd::{NbdDevice, Spec};
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;
use tonic::Status;
use types::{Instant, MAX_IO, SECTOR, VolumeId};

/// The kernel's request timeout, after which it checks whether the socket was replaced. Nothing
/// else happens, so this is the most that it adds to a restart.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// Clones refer to the same device.
#[derive(Clone, Debug)]
pub(super) struct KernelNbd {
    device: NbdDevice,
    backend: String,
    note: PathBuf,
    reserve: hostio::reserve::Reserve,
    /// One, unless release 0.4.0 has created the device with more. The number cannot be changed.
    connections: usize,
    /// How long the kernel lets requests wait for a socket.
    grace: Duration,
    /// When the previous daemon last served the device; `None` once this daemon serves it.
    unserved: Option<Instant>,
    /// The sockets were closed for the next daemon, so the last-served time must no longer advance.
    suspended: Arc<AtomicBool>,
}

/// A note's modification time stores when its device was last served, as CLOCK_BOOTTIME. The wall
/// clock may jump, and no device survives a reboot.
fn stamp(at: Instant) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_nanos(at.0)
}

/// The prefix of the backend identifiers of this node's devices; the volume id follows.
fn backends(config: &Config) -> String {
    format!("holdfast/{}/{}/", config.cluster, config.node)
}

fn notes(data_dir: &Path) -> PathBuf {
    data_dir.join("kernel-nbd")
}

fn note_of(data_dir: &Path, volume: VolumeId) -> PathBuf {
    notes(data_dir).join(format!("{volume}.json"))
}

/// Returns the previous daemon's devices with their notes, and removes devices that have no valid
/// note. Blocking.
pub(super) fn inherit(config: &Config) -> Vec<(VolumeId, Note, NbdDevice)> {
    let mut inherited = Vec::new();
    for (device, name) in hostio::nbd::find(&backends(config)) {
        let noted = name.parse::<VolumeId>().ok().and_then(|volume| {
            let text = mirror::read(&note_of(&config.data_dir, volume), Note::is_valid).ok()?;
            let note: Note = serde_json::from_str(&text).ok()?;
            (note.device == device.path()).then_some((volume, note))
        });
        match noted {
            Some((volume, note)) => inherited.push((volume, note, device)),
            None => {
                let path = device.path().display();
                tracing::info!(device = %path, name, "removing a leftover of the previous daemon");
                if let Err(error) = device.disconnect() {
                    tracing::warn!(device = %path, %error, "cannot remove a leftover");
                }
            }
        }
    }
    // Remove the notes of devices that no longer exist, as after a reboot. All mirrors go, too:
    // resuming a device writes its note again.
    for entry in std::fs::read_dir(notes(&config.data_dir)).into_iter().flatten().flatten() {
        let path = entry.path();
        let kept = |volume: &VolumeId| note_of(&config.data_dir, *volume) == path;
        if !inherited.iter().any(|(volume, ..)| kept(volume)) {
            let _ = std::fs::remove_file(&path);
        }
    }
    inherited
}

impl KernelNbd {
    /// Rebuilds a device from the previous daemon's note. Assumes one connection if the note has no
    /// count.
    pub(super) fn inherited(
        config: &Config,
        volume: VolumeId,
        device: NbdDevice,
        noted: &Note,
    ) -> Self {
        let note = note_of(&config.data_dir, volume);
        let served = std::fs::metadata(&note).and_then(|note| note.modified()).ok();
        let served = served.and_then(|at| at.duration_since(SystemTime::UNIX_EPOCH).ok());
        let served = served.and_then(|at| u64::try_from(at.as_nanos()).ok()).unwrap_or_default();
        Self {
            device,
            backend: format!("{}{volume}", backends(config)),
            note,
            reserve: config.reserve(),
            connections: noted.connections.unwrap_or(1),
            grace: noted.grace_seconds.map_or(config.device_grace, Duration::from_secs),
            unserved: Some(Instant(served)),
            suspended: Arc::default(),
        }
    }

    /// Creates a device for `volume`, whose engine must be active.
    pub(super) async fn create(host: &Host, volume: VolumeId, size: u64) -> Result<Self, Status> {
        let config = &host.config;
        let backend = format!("{}{volume}", backends(config));
        let sockets = connect(host, volume, 1).await?;
        let grace = config.device_grace;
        let wanted = backend.clone();
        let device = blocking("configure the kernel's nbd", move || {
            let spec = Spec {
                size,
                block: SECTOR as u32,
                flags: frontend::TRANSMISSION_FLAGS,
                dead_timeout: grace,
                backend: &wanted,
            };
            let device = NbdDevice::connect(&spec, &sockets)?;
            let set = device.set_request_timeout(REQUEST_TIMEOUT);
            set.inspect_err(|_| drop(device.disconnect()))?;
            if let Err(error) = device.set_max_request_size(MAX_IO) {
                tracing::debug!(%error, "cannot raise the maximum request size");
            }
            Ok::<_, hostio::HostError>(device)
        })
        .await?;
        let note = note_of(&config.data_dir, volume);
        let suspended = Arc::default();
        Ok(Self {
            device,
            backend,
            note,
            reserve: config.reserve(),
            connections: 1,
            grace,
            unserved: None,
            suspended,
        })
    }

    /// Reconnects an inherited device, whose sockets all closed when the previous daemon exited.
    ///
    /// Fails if the device may have been unserved for longer than the kernel waits. The kernel has
    /// then failed requests, and a new socket would hide that (R4).
    pub(super) async fn resume(&mut self, host: &Host, volume: VolumeId) -> Result<(), Status> {
        self.is_waiting()?;
        self.link(host, volume, self.connections).await?;
        self.is_waiting()?;
        self.unserved = None;
        Ok(())
    }

    fn is_waiting(&self) -> Result<(), Status> {
        let waits = self.unserved.map(|since| hostio::clock::boottime().since(since));
        match waits.filter(|waits| *waits >= self.grace) {
            None => Ok(()),
            Some(waits) => {
                let waits = waits.as_secs_f64();
                let grace = self.grace.as_secs();
                let text = format!(
                    "it was not served for {waits:.1} s, and the kernel only waits {grace} s"
                );
                Err(Status::aborted(text))
            }
        }
    }

    /// Sets the last-served time to now. Blocking.
    pub(super) fn note_served(&self) -> io::Result<()> {
        File::options().write(true).open(&self.note)?.set_modified(stamp(hostio::clock::boottime()))
    }

    /// Sets the last-served time for the last time.
    pub(super) async fn suspend(&self) {
        self.suspended.store(true, Relaxed);
        let device = self.clone();
        let _ =
            blocking("record when a device was last served", move || device.note_served()).await;
    }

    /// Replaces a closed connection, unless the `left` remaining ones are all that the device was
    /// configured with.
    pub(super) async fn relink(&self, host: &Host, volume: VolumeId, left: usize) {
        if left >= self.connections {
            return;
        }
        tracing::warn!(%volume, device = %self.path().display(), "replacing a dead connection");
        log(volume, self.link(host, volume, 1).await);
    }

    /// Replaces dead sockets with `count` new ones.
    async fn link(&self, host: &Host, volume: VolumeId, count: usize) -> Result<(), Status> {
        let sockets = connect(host, volume, count).await?;
        let device = self.device.clone();
        let backend = self.backend.clone();
        let reconnect = move || device.reconnect(&backend, &sockets);
        blocking("reconnect the kernel's nbd", reconnect).await
    }

    /// Atomically writes the note for the next daemon.
    pub(super) async fn keep(&self, note: &Note) -> Result<(), Status> {
        let path = self.note.clone();
        let text = note.text().map_err(Status::from)?;
        let served = self.unserved;
        let write = move || -> io::Result<()> {
            if let Some(directory) = path.parent() {
                std::fs::create_dir_all(directory)?;
            }
            let fresh = path.with_extension("new");
            let mut file = File::create(&fresh)?;
            file.write_all(text.as_bytes())?;
            file.set_modified(stamp(served.unwrap_or_else(hostio::clock::boottime)))?;
            mirror::remove(&path);
            std::fs::rename(&fresh, &path)?;
            // The note works without its mirror.
            let _ = mirror::create(&path, &text);
            Ok(())
        };
        let reserve = self.reserve.clone();
        blocking("save a device note for the next daemon", move || reserve.retry(write)).await
    }

    pub(super) fn is_kept(&self) -> bool {
        self.note.exists()
    }

    /// Deletes the note, so that the next daemon does not resume the device.
    pub(super) fn disown(&self) {
        mirror::remove(&self.note);
        let _ = std::fs::remove_file(&self.note);
    }

    /// Removes the device. Requests that the kernel is still waiting for fail.
    pub(super) async fn remove(&self, volume: VolumeId) {
        let device = self.device.clone();
        log(volume, blocking("disconnect the kernel's nbd", move || device.disconnect()).await);
    }

    pub(super) async fn resize(&self, size: u64) -> Result<(), Status> {
        let device = self.device.clone();
        let backend = self.backend.clone();
        blocking("resize the kernel's nbd", move || device.resize(&backend, size)).await
    }

    pub(super) const fn connections(&self) -> usize {
        self.connections
    }

    pub(super) const fn grace(&self) -> Duration {
        self.grace
    }

    pub(super) fn path(&self) -> &Path {
        self.device.path()
    }

    /// Whether this daemon has connected the device.
    pub(super) const fn is_served(&self) -> bool {
        self.unserved.is_none()
    }

    pub(super) fn is_suspended(&self) -> bool {
        self.suspended.load(Relaxed)
    }
}

/// Creates `count` connections, serves their server ends, and returns the kernel's ends.
async fn connect(host: &Host, volume: VolumeId, count: usize) -> Result<Vec<OwnedFd>, Status> {
    let mut kernel_ends = Vec::new();
    for _ in 0..count {
        let (kernel, server) = hostio::nbd::connection()?;
        host.data
            .attach_kernel_nbd(volume, server)
            .await
            .map_err(|error| data_status("NBD front-end", &error))?;
        kernel_ends.push(kernel);
    }
    Ok(kernel_ends)
}

//! The daemon's link to its device holder (R14): a service if one is configured, else started with the
//! first kernel device, inherited from a former daemon, replaced when it dies. One that is only silent for a
//! while is asked again, never replaced.

use super::note::Note;
use crate::config::Config;
use core::fmt::Display;
use core::time::Duration;
use holder::{Holder, HolderError};
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use tokio::net::UnixStream;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use types::VolumeId;

/// How often a service that is not there is looked for.
const SERVICE: Duration = Duration::from_secs(1);
/// How often a holder is asked that does not answer in time, on a new connection each time: a late answer
/// must not be taken for that to the next question.
const ATTEMPTS: u32 = 3;
/// How long a former daemon's holder may be silent: without it the devices of running pods are lost.
const INHERIT: Duration = Duration::from_secs(15);
/// Before a holder that is there gets again what it did not take.
const AGAIN: Duration = Duration::from_secs(10);

/// See the module.
#[derive(Debug)]
pub struct Keeper {
    /// `None`: the holder is a service.
    program: Option<PathBuf>,
    socket: PathBuf,
    grace: Duration,
    link: Mutex<Option<Holder>>,
    /// The holder has devices of ours.
    gave: AtomicBool,
    /// It has not taken one.
    owes: AtomicBool,
    /// A device was handed to the holder, or was not taken.
    changed: Notify,
}

impl Keeper {
    /// Without a holder yet.
    #[must_use]
    pub fn new(config: &Config) -> Self {
        let service = config.device_holder_socket.clone();
        Self {
            program: service.is_none().then(|| config.device_holder.clone()),
            socket: service.unwrap_or_else(|| config.data_dir.join("holder.sock")),
            grace: config.device_grace,
            link: Mutex::new(None),
            gave: AtomicBool::new(false),
            owes: AtomicBool::new(false),
            changed: Notify::new(),
        }
    }

    /// Whether there may be a holder soon although there is none now: somebody else starts it.
    pub(in crate::control) const fn may_come(&self) -> bool {
        self.program.is_none()
    }

    /// What a former daemon left, if its holder still lives. Blocking.
    pub(super) fn inherit(&self) -> Vec<(holder::Device, OwnedFd)> {
        let until = std::time::Instant::now() + INHERIT;
        loop {
            match self.with(Self::connect, Holder::devices) {
                Ok(devices) => return devices,
                Err(HolderError::Broken(_)) if std::time::Instant::now() < until => {
                    std::thread::sleep(SERVICE / 10);
                }
                Err(HolderError::Unreachable(_)) => return Vec::new(),
                Err(error) => {
                    tracing::warn!(%error, "a former daemon's device holder is of no use");
                    return Vec::new();
                }
            }
        }
    }

    pub(super) fn connect(&self) -> Result<Holder, HolderError> {
        Holder::connect(&self.socket)
    }

    /// Runs `ask` with the holder, which `find` finds if there is no link to it. A link on which no answer
    /// came is given up for a new one. Blocking.
    pub(super) fn with<T>(
        &self,
        find: impl Fn(&Self) -> Result<Holder, HolderError>,
        ask: impl Fn(&Holder) -> Result<T, HolderError>,
    ) -> Result<T, HolderError> {
        let mut link = self.link.lock().unwrap_or_else(PoisonError::into_inner);
        let mut attempt = 1;
        loop {
            let holder = link.take().map_or_else(|| find(self), Ok)?;
            match ask(&holder) {
                Err(HolderError::Broken(_)) if attempt < ATTEMPTS => attempt += 1,
                Err(HolderError::Broken(error)) => return Err(HolderError::Broken(error)),
                answered => {
                    *link = Some(holder);
                    return answered;
                }
            }
        }
    }

    /// Has the holder keep a device; if there is none, the service is connected to or one started.
    /// Blocking.
    pub(super) fn keep(
        &self,
        device: &holder::Device,
        fuse: &impl AsFd,
    ) -> Result<(), HolderError> {
        let kept = self.with(Self::find, |holder| holder.keep(device, fuse.as_fd()));
        match kept {
            Ok(()) => self.gave.store(true, Ordering::Release),
            Err(HolderError::Refused(_)) => {}
            Err(_) => self.owes.store(true, Ordering::Release),
        }
        self.changed.notify_one();
        kept
    }

    fn find(&self) -> Result<Holder, HolderError> {
        let Some(program) = &self.program else { return self.connect() };
        let (holder, child) = Holder::start(program, &self.socket, self.grace)?;
        if let Some(mut child) = child {
            // Whoever started a process has to bury it.
            std::thread::spawn(move || child.wait());
        }
        Ok(holder)
    }

    /// Changes the note of a kept device. Blocking.
    pub(super) fn note(&self, volume: VolumeId, note: &Note) -> Result<(), HolderError> {
        let text = note.text()?;
        self.with(Self::connect, |holder| holder.note(&volume.to_string(), &text))
    }

    /// Has a device kept no longer. Blocking. Without a holder nothing is kept.
    pub(super) fn forget(&self, volume: impl Display) {
        if let Err(error) = self.with(Self::connect, |holder| holder.forget(&volume.to_string())) {
            tracing::debug!(%volume, %error, "no device holder to tell");
        }
    }

    /// Whether the device of `volume` is kept. Blocking. Where there is no holder nothing is; one that is
    /// silent may have it.
    pub(super) fn keeps(&self, volume: impl Display) -> bool {
        match self.with(Self::connect, |holder| holder.keeps(&volume.to_string())) {
            Ok(kept) => kept,
            Err(HolderError::Unreachable(_)) => false,
            Err(error) => {
                tracing::warn!(%volume, %error, "the device holder does not say whether it has the device");
                true
            }
        }
    }

    /// Completes when the holder is gone, or there is one that does not have all devices.
    pub(in crate::control) async fn lost(&self) {
        let mut there = true;
        loop {
            // A connection of its own: the holder never speaks on it, so all that can come is its end.
            let Ok(connection) = self.connect().and_then(watch) else {
                if self.gave.swap(false, Ordering::AcqRel) {
                    sleep(SERVICE).await;
                    return;
                }
                there = false;
                match self.program {
                    Some(_) => self.changed.notified().await,
                    // It may come by itself.
                    None => drop(timeout(SERVICE, self.changed.notified()).await),
                }
                continue;
            };
            if self.owes.swap(false, Ordering::AcqRel) {
                if there {
                    sleep(AGAIN).await;
                }
                return;
            }
            tokio::select! {
                _ = connection.readable() => {
                    self.gave.store(false, Ordering::Release);
                    return;
                }
                () = self.changed.notified() => {}
            }
        }
    }
}

fn watch(holder: Holder) -> Result<UnixStream, HolderError> {
    let socket = std::os::unix::net::UnixStream::from(OwnedFd::from(holder));
    socket.set_nonblocking(true)?;
    Ok(UnixStream::from_std(socket)?)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use uuid::Uuid;

    fn keeper_at(socket: PathBuf) -> Keeper {
        Keeper {
            program: Some("/nonexistent/another-holder".into()),
            socket,
            grace: Duration::from_secs(30),
            link: Mutex::new(None),
            gave: AtomicBool::new(false),
            owes: AtomicBool::new(false),
            changed: Notify::new(),
        }
    }

    /// A daemon that ends must not take a device away because of its silence.
    #[test]
    fn a_silent_holder_may_have_the_device() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("holder.sock");
        let keeper = keeper_at(socket.clone());
        let volume = VolumeId(Uuid::new_v4());
        assert!(!keeper.keeps(volume), "nobody is there");
        let _silent = hostio::unix::listen(&socket).unwrap();
        assert!(keeper.keeps(volume));
    }

    #[test]
    fn a_holder_that_answers_late_is_asked_again_and_not_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("holder.sock");
        let listener = hostio::unix::listen(&socket).unwrap();
        let late = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_secs(3));
            holder::serve(listener.into(), Duration::from_secs(30), holder::Life::Needed)
        });
        let keeper = keeper_at(socket);
        let volume = VolumeId(Uuid::new_v4());
        let mount = directory.path().join("volume");
        let device = holder::Device {
            volume: volume.to_string(),
            backing: mount.join("volume"),
            mount,
            ublk: None,
            note: String::new(),
        };
        keeper.keep(&device, &tempfile::tempfile().unwrap()).unwrap();
        assert!(keeper.keeps(volume));
        assert_eq!(keeper.inherit().len(), 1, "by a successor, too");
        keeper.forget(volume);
        assert!(!keeper.keeps(volume));
        drop(keeper);
        late.join().unwrap().unwrap();
    }
}

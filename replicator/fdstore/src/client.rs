//! The daemon's client for the fd store.

use crate::message::{Device, MAX_MESSAGE, Request, Response, decode, encode};
use hostio::{HostError, unix};
use nix::errno::Errno;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;
use thiserror::Error;

/// How long the fd store may take to reply.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// Why a request to the fd store failed.
#[derive(Debug, Error)]
pub enum FdStoreError {
    /// No fd store is running, or it cannot be reached.
    #[error(transparent)]
    Unreachable(#[from] HostError),
    /// The fd store could not be started.
    #[error("cannot start {program:?}")]
    Start {
        program: std::path::PathBuf,
        #[source]
        source: io::Error,
    },
    /// The connection broke.
    #[error("the fd store does not answer")]
    Broken(#[source] io::Error),
    /// The fd store rejected the request.
    #[error("the fd store refused: {0}")]
    Refused(String),
}

impl From<io::Error> for FdStoreError {
    fn from(error: io::Error) -> Self {
        Self::Broken(error)
    }
}

/// A connection to the fd store. The fd store keeps its devices at least as long as a connection is
/// open.
#[derive(Debug)]
pub struct FdStore {
    socket: OwnedFd,
}

impl FdStore {
    /// Connects to the fd store that listens on `socket`.
    ///
    /// # Errors
    /// [`FdStoreError::Unreachable`] if there is none.
    pub fn connect(socket: &Path) -> Result<Self, FdStoreError> {
        Ok(Self { socket: unix::connect(socket, REPLY_TIMEOUT)? })
    }

    /// Connects to the fd store that listens on `socket`, or starts one there if there is none. The
    /// fd store outlives this process and waits up to `grace` for the next daemon.
    ///
    /// An fd store that is merely slow is never replaced. It would keep its devices and eventually
    /// remove them, even if they were in use by then.
    ///
    /// # Errors
    /// [`FdStoreError::Start`], [`FdStoreError::Unreachable`].
    pub fn start(
        program: &Path,
        socket: &Path,
        grace: Duration,
    ) -> Result<(Self, Option<Child>), FdStoreError> {
        match Self::connect(socket) {
            Err(FdStoreError::Unreachable(error)) if has_no_listener(&error) => {}
            present => return Ok((present?, None)),
        }
        // The child inherits the listening socket, so it is reachable from the start.
        let listener = unix::listen(socket)?;
        let child = Command::new(program)
            .arg("--grace-seconds")
            .arg(grace.as_secs().to_string())
            .current_dir("/")
            .stdin(Stdio::from(listener))
            .stdout(Stdio::null())
            .spawn()
            .map_err(|source| FdStoreError::Start { program: program.to_owned(), source })?;
        Ok((Self::connect(socket)?, Some(child)))
    }

    /// Stores `device` with its descriptor `fuse`, replacing any device of the same volume.
    /// Idempotent.
    ///
    /// # Errors
    /// [`FdStoreError`]. Devices that were stored earlier are not affected.
    pub fn keep(&self, device: &Device, fuse: BorrowedFd<'_>) -> Result<(), FdStoreError> {
        self.done(&Request::Keep(device.clone()), Some(fuse))
    }

    /// Replaces the note of a stored device.
    ///
    /// # Errors
    /// [`FdStoreError::Refused`] if the device is not stored.
    pub fn note(&self, volume: &str, note: &str) -> Result<(), FdStoreError> {
        self.done(&Request::Note { volume: volume.into(), note: note.into() }, None)
    }

    /// Drops a device from the store without removing it from the kernel. Idempotent.
    ///
    /// # Errors
    /// [`FdStoreError`].
    pub fn forget(&self, volume: &str) -> Result<(), FdStoreError> {
        self.done(&Request::Forget { volume: volume.into() }, None)
    }

    /// Whether the device of `volume` is stored.
    ///
    /// # Errors
    /// [`FdStoreError`].
    pub fn keeps(&self, volume: &str) -> Result<bool, FdStoreError> {
        // Start after the name without its last character. Only names with that prefix can come
        // before the name itself.
        let mut after = volume.char_indices().next_back().map(|(at, _)| volume[..at].to_owned());
        loop {
            match self.call(&Request::Next { after }, None)?.0 {
                Response::Device(device) if device.volume.as_str() < volume => {
                    after = Some(device.volume);
                }
                Response::Device(device) => return Ok(device.volume == volume),
                Response::End => return Ok(false),
                other => return Err(unexpected(other)),
            }
        }
    }

    /// Returns all stored devices, each with a duplicate of its descriptor.
    ///
    /// # Errors
    /// [`FdStoreError`].
    pub fn devices(&self) -> Result<Vec<(Device, OwnedFd)>, FdStoreError> {
        let mut devices: Vec<(Device, OwnedFd)> = Vec::new();
        loop {
            let after = devices.last().map(|(device, _)| device.volume.clone());
            match self.call(&Request::Next { after }, None)? {
                (Response::Device(device), Some(fuse)) => devices.push((device, fuse)),
                (Response::End, _) => return Ok(devices),
                (other, _) => return Err(unexpected(other)),
            }
        }
    }

    fn done(&self, request: &Request, fd: Option<BorrowedFd<'_>>) -> Result<(), FdStoreError> {
        match self.call(request, fd)?.0 {
            Response::Done => Ok(()),
            other => Err(unexpected(other)),
        }
    }

    fn call(
        &self,
        request: &Request,
        fd: Option<BorrowedFd<'_>>,
    ) -> Result<(Response, Option<OwnedFd>), FdStoreError> {
        unix::send(&self.socket, &encode(request)?, fd)?;
        let mut buffer = vec![0; MAX_MESSAGE];
        let (len, fd) = unix::receive(&self.socket, &mut buffer)?;
        if len == 0 {
            return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
        }
        Ok((decode(&buffer[..len])?, fd))
    }
}

/// The underlying socket. The fd store never sends unprompted, so the socket becomes readable only
/// when the fd store is gone.
impl From<FdStore> for OwnedFd {
    fn from(fd_store: FdStore) -> Self {
        fd_store.socket
    }
}

/// Whether a connection failed because no process listens on the socket.
fn has_no_listener(error: &HostError) -> bool {
    [Errno::ENOENT, Errno::ECONNREFUSED].contains(&Errno::from_raw(error.errno()))
}

fn unexpected(response: Response) -> FdStoreError {
    match response {
        Response::Refused { reason } => FdStoreError::Refused(reason),
        other => FdStoreError::Refused(format!("unexpected answer {other:?}")),
    }
}

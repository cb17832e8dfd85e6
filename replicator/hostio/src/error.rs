//! The crate's error type, which preserves the errno.

use std::io;
use std::path::{Path, PathBuf};
use thiserror::Error;

/// Failure of a host resource. Data-path errors are bare errnos in [`crate::Completion`].
#[derive(Debug, Error)]
pub enum HostError {
    /// Another process has the pool or device open, or a killed process's writes are still in
    /// flight (R12).
    #[error("{path:?} is in use by another process")]
    InUse { path: PathBuf },
    /// The path is neither a regular file nor a block device.
    #[error("{path:?} is neither a regular file nor a block device")]
    WrongKind { path: PathBuf },
    /// The filesystem or device does not support direct I/O in 4096-byte blocks.
    #[error("{path:?} does not allow direct I/O in 4096-byte blocks")]
    NoDirectIo { path: PathBuf },
    /// An offset or length is not a multiple of 4096 bytes.
    #[error("{what} {value} is not a multiple of 4096 bytes")]
    Unaligned {
        /// The name of the argument.
        what: &'static str,
        /// Its value, in bytes.
        value: u64,
    },
    /// A system call failed; `source` has its errno.
    #[error("cannot {action} {path:?}")]
    Sys {
        /// A verb phrase that completes "cannot … PATH".
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

impl HostError {
    pub(crate) fn sys(action: &'static str, path: &Path, source: impl Into<io::Error>) -> Self {
        Self::Sys { action, path: path.to_owned(), source: source.into() }
    }

    /// The errno behind this error, positive.
    #[must_use]
    pub fn errno(&self) -> i32 {
        use nix::libc;
        match self {
            Self::InUse { .. } => libc::EBUSY,
            Self::WrongKind { .. } | Self::NoDirectIo { .. } | Self::Unaligned { .. } => {
                libc::EINVAL
            }
            Self::Sys { source, .. } => source.raw_os_error().unwrap_or(libc::EIO),
        }
    }
}

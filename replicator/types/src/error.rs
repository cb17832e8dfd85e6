//! The errors of I/O on a volume, and their errno values.

use thiserror::Error;

/// Why an I/O on a volume failed, as a front-end reports it to the kernel or to its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum IoError {
    /// EIO: a disk failed, or the engine could not make the I/O durable in time (R4).
    #[error("I/O error")]
    Io,
    /// ENOSPC: a pool is full; nothing was changed.
    #[error("no space left in a pool")]
    NoSpace,
    /// EINVAL: misaligned, empty or out of bounds.
    #[error("invalid offset or length")]
    Invalid,
    /// ESHUTDOWN, reported to the kernel as EIO: the epoch was superseded or the engine was stopped
    /// (guarantee 3).
    #[error("the attachment was superseded by a later epoch")]
    Fenced,
}

impl IoError {
    /// The positive errno for FUSE. NBD uses the same numbers.
    #[must_use]
    pub const fn errno(self) -> i32 {
        match self {
            Self::Io | Self::Fenced => 5,
            Self::NoSpace => 28,
            Self::Invalid => 22,
        }
    }
}

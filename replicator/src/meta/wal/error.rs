//! Errors of a running log.

use crate::meta::error::describe_io;
use std::io;
use std::path::PathBuf;
use thiserror::Error;

/// Failure of a running log. It is fatal, except in a scrub.
#[derive(Debug, Error)]
pub enum WalError {
    /// A file operation failed, errno kept.
    #[error("{}", describe_io(action, path, source))]
    Io {
        /// The operation, as a verb.
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The log accepts no writes after a failed one (R13).
    #[error("an earlier write of the log failed")]
    Failed,
    /// A record is too long.
    #[error("a record cannot be encoded: {0}")]
    Encode(String),
}

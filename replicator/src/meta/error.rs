//! Errors that keep the metadata member from starting.

use metadata::{CodecError, DriverError};
use std::io;
use std::path::{Path, PathBuf};
use thiserror::Error;
use types::{ClusterId, ErrorCode, NodeId};

/// A failure of the metadata member. All are fatal for this process.
#[derive(Debug, Error)]
pub enum MetaError {
    /// Another process serves this directory.
    #[error("{} is in use by another process", dir.display())]
    InUse { dir: PathBuf },
    /// The directory belongs to another node or cluster.
    #[error(
        "{} belongs to node {found_node} of cluster {found_cluster}, not to node {node} of cluster {cluster}",
        dir.display()
    )]
    Foreign {
        dir: PathBuf,
        node: NodeId,
        cluster: ClusterId,
        found_node: NodeId,
        found_cluster: ClusterId,
    },
    /// The directory has been used, but its log is gone.
    #[error("{} the Raft log in {} is lost: {detail}", ErrorCode::DataDirectoryLost, dir.display())]
    LogLost { dir: PathBuf, detail: String },
    /// The log is damaged.
    #[error("{} is corrupt at byte {offset}: {detail}", path.display())]
    Corrupt { path: PathBuf, offset: u64, detail: String },
    /// The file was written by another version of Holdfast.
    #[error("{}: {source}; run that version, or see docs/tasks/install/upgrade.md", path.display())]
    Version {
        path: PathBuf,
        #[source]
        source: CodecError,
    },
    /// The log cannot be continued.
    #[error("the metadata in {} cannot be used", dir.display())]
    Driver {
        dir: PathBuf,
        #[source]
        source: DriverError,
    },
    /// An I/O error, errno kept.
    #[error("{}", describe_io(action, path, source))]
    Io {
        /// The operation, as a verb.
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The configuration is invalid.
    #[error("{field}: {value} is not accepted; accepted: {accepted}")]
    Config { field: &'static str, value: String, accepted: &'static str },
}

/// The message of a failed file operation. A full filesystem gets its own code, because the bare
/// ENOSPC could be mistaken for a full pool.
pub(super) fn describe_io(action: &str, path: &Path, source: &io::Error) -> String {
    let message = format!("{action} {}", path.display());
    match source.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            ErrorCode::RaftLogOutOfSpace.tag(message)
        }
        _ => message,
    }
}

pub(super) fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> MetaError {
    let path = path.to_path_buf();
    move |source| MetaError::Io { action, path, source }
}

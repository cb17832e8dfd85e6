//! Why a call about this node's pools fails, and the gRPC status of each failure.

use super::disks::DiskError;
use crate::status::{CommandError, data_status, invalid};
use data::DataError;
use metadata::{CodecError, ProposeError, Refused, UnsupportedVersion};
use policy::orphan::HasSeedData;
use std::path::PathBuf;
use thiserror::Error;
use tonic::Status;
use types::{ErrorCode, NodeId, PoolId, VolumeId};

/// Why a pool's catalog was not read or written.
#[derive(Debug, Error)]
pub(crate) enum CatalogError {
    #[error("the pool is closed")]
    Closed,
    #[error("{doing}: {source}")]
    Data { doing: &'static str, source: DataError },
    #[error(transparent)]
    Unsupported(#[from] UnsupportedVersion),
    /// The stored catalog must not be replaced from this node's state.
    #[error("node {0} has not caught up with the cluster")]
    NodeIsBehind(NodeId),
    #[error("the pool {path} is newer than the leader's log")]
    NewerThanLeader { path: String },
    #[error(transparent)]
    Encoding(#[from] CodecError),
    #[error(transparent)]
    Raft(#[from] ProposeError),
    /// The write may still complete.
    #[error("writing the pool's catalog timed out")]
    TimedOut,
    #[error("the daemon is stopping")]
    Stopping,
}

impl From<CatalogError> for Status {
    fn from(error: CatalogError) -> Self {
        match &error {
            CatalogError::Data { doing, source } => data_status(doing, source),
            CatalogError::Encoding(_) => Self::internal(error.to_string()),
            CatalogError::Closed
            | CatalogError::Unsupported(_)
            | CatalogError::NodeIsBehind(_)
            | CatalogError::NewerThanLeader { .. }
            | CatalogError::Raft(_)
            | CatalogError::TimedOut
            | CatalogError::Stopping => Self::unavailable(error.to_string()),
        }
    }
}

/// Why an operator's request about a pool, an orphan or a salvage failed. A `node` is the name of this node.
#[derive(Debug, Error)]
pub(crate) enum RequestError {
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Catalog(#[from] CatalogError),
    #[error("{doing}: {source}")]
    Data { doing: &'static str, source: DataError },
    #[error("{field} is not {accepted}")]
    Invalid { field: &'static str, value: String, accepted: &'static str },

    // `holdfast pool add`
    #[error("{path} is already a pool of {node}, as {known}")]
    AlreadyAPool { path: PathBuf, node: String, known: String },
    #[error(
        "{path} is in the place of a failed pool; run `holdfast node replace-disk {node} {known}`"
    )]
    InPlaceOfFailedPool { path: PathBuf, node: String, known: String },
    #[error("the pool is open, but not on record yet; see `holdfast pool list`")]
    AdditionNotRecorded,

    // `holdfast pool remove`
    #[error("no node has pool {0}; see `holdfast pool list`")]
    UnknownPool(PoolId),
    #[error("{path} holds orphans; adopt or delete them first: see `holdfast orphan list`")]
    HoldsOrphans { path: String },
    #[error("the leader has not recorded the removal; try again")]
    RemovalNotRecorded,

    // `holdfast node replace-disk`
    #[error("{node} has no pool; add one with `holdfast pool add`")]
    NoDisks { node: String },
    #[error("name the disk of {node} that is to be replaced; accepted: {}", paths.join(", "))]
    DiskNotNamed { node: String, paths: Vec<String> },
    #[error("{path} replaces no pool; run `holdfast pool add {node} {path}`")]
    NothingToReplace { node: String, path: String },
    #[error(
        "the pool of {node} works, so nothing was changed; to replace a working disk, run \
         `holdfast pool drain {node} {path}` and then put in the blank one"
    )]
    PoolWorks { node: String, path: String },
    #[error(
        "{node} has no blank disk at {path}, so nothing was changed: {reason}; put a blank disk or \
         a file of zeros there"
    )]
    NotBlank { node: String, path: String, reason: String },

    // Orphans and salvage
    #[error("node {node} has no orphan {id:.64}; see `holdfast orphan list`")]
    UnknownOrphan { node: String, id: String },
    #[error("the pool is closed")]
    PoolClosed,
    #[error(transparent)]
    HasSeedData(#[from] HasSeedData),
    #[error("the pool of {node} has no data of volume {volume}")]
    NothingToSalvage { node: String, volume: VolumeId },
}

impl From<Refused> for RequestError {
    fn from(refused: Refused) -> Self {
        Self::Command(refused.into())
    }
}

impl From<RequestError> for Status {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::Command(error) => error.into(),
            RequestError::Disk(error) => error.into(),
            RequestError::Catalog(error) => error.into(),
            RequestError::Data { doing, source } => data_status(doing, &source),
            RequestError::Invalid { field, value, accepted } => invalid(field, value, accepted),
            RequestError::AlreadyAPool { .. } => Self::already_exists(error.to_string()),
            RequestError::UnknownPool(_)
            | RequestError::UnknownOrphan { .. }
            | RequestError::NothingToSalvage { .. } => {
                Self::not_found(ErrorCode::NotFound.tag(error))
            }
            RequestError::AdditionNotRecorded
            | RequestError::RemovalNotRecorded
            | RequestError::PoolClosed => Self::unavailable(error.to_string()),
            RequestError::InPlaceOfFailedPool { .. }
            | RequestError::HoldsOrphans { .. }
            | RequestError::NoDisks { .. }
            | RequestError::DiskNotNamed { .. }
            | RequestError::NothingToReplace { .. }
            | RequestError::PoolWorks { .. }
            | RequestError::NotBlank { .. }
            | RequestError::HasSeedData(_) => Self::failed_precondition(error.to_string()),
        }
    }
}

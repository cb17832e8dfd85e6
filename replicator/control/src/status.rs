//! Converts the failures that several parts share to gRPC statuses.

use client::{LEADER_ADDRESS, LEADER_ID};
use data::DataError;
use metadata::{ProposeError, Refused, State};
use policy::targets::Refusal;
use thiserror::Error;
use tonic::{Code, Status};
use types::{BlockResult, ErrorCode, IoError, NodeId};

/// Why a command did not succeed.
#[derive(Debug, Error)]
pub enum CommandError {
    /// Raft applied the command and refused it.
    #[error(transparent)]
    Refused(#[from] Refused),
    /// No response arrived in time, so the command may or may not have been applied.
    #[error("no response from the metadata leader: {reason}")]
    Unknown {
        /// The last error.
        reason: String,
    },
}

impl From<CommandError> for Status {
    fn from(error: CommandError) -> Self {
        match error {
            CommandError::Refused(refused) => refused_status(&refused),
            unknown @ CommandError::Unknown { .. } => {
                Self::unavailable(ErrorCode::NoQuorum.tag(unknown))
            }
        }
    }
}

/// PERMISSION_DENIED, with its error code.
#[must_use]
pub fn denied(message: String) -> Status {
    Status::permission_denied(ErrorCode::PermissionDenied.tag(message))
}

/// RESOURCE_EXHAUSTED for replicas that cannot be placed, or UNAVAILABLE if their source is unreachable.
#[must_use]
pub fn placement_status(refusal: &Refusal) -> Status {
    let code = if matches!(refusal, Refusal::NoSource(_)) {
        Code::Unavailable
    } else {
        Code::ResourceExhausted
    };
    Status::new(code, refusal.code().tag(refusal))
}

/// Converts a refusal to a gRPC status with the same message.
#[must_use]
pub fn refused_status(refused: &Refused) -> Status {
    let code = match refused {
        Refused::Invalid { .. } | Refused::GroupMember { .. } => Code::InvalidArgument,
        Refused::Conflict { .. } => Code::AlreadyExists,
        Refused::NoVolume { .. }
        | Refused::NoSnapshot { .. }
        | Refused::NoReplica { .. }
        | Refused::NoNode { .. }
        | Refused::NoPool { .. } => Code::NotFound,
        Refused::SmallerThanSource { .. } => Code::OutOfRange,
        Refused::OutOfSpace { .. } | Refused::BadPlacement { .. } => Code::ResourceExhausted,
        Refused::NeedsFence { .. }
        | Refused::NeedsSeal { .. }
        | Refused::Creating { .. }
        | Refused::Populating { .. }
        | Refused::Reverting { .. }
        | Refused::AttachedInternally { .. } => Code::Unavailable,
        Refused::Superseded { .. }
        | Refused::WrongState { .. }
        | Refused::IsrChanged { .. }
        | Refused::ReplicasChanged { .. }
        | Refused::SpecChanged { .. }
        | Refused::KeyChanged { .. }
        | Refused::SnapshotMissing { .. }
        | Refused::SnapshotState { .. }
        | Refused::ClientsChanged { .. }
        | Refused::SnapshotInProgress { .. } => Code::Aborted,
        _ => Code::FailedPrecondition,
    };
    Status::new(code, error_code(refused).tag(refused))
}

/// The stable code of a refusal. The match is exhaustive so that a new refusal must be given one.
const fn error_code(refused: &Refused) -> ErrorCode {
    match refused {
        Refused::Invalid { .. } | Refused::GroupMember { .. } => ErrorCode::InvalidParameter,
        Refused::Conflict { .. } | Refused::IdReused { .. } => ErrorCode::NameConflict,
        Refused::NoVolume { .. }
        | Refused::NoSnapshot { .. }
        | Refused::NoReplica { .. }
        | Refused::NoNode { .. }
        | Refused::NoPool { .. } => ErrorCode::NotFound,
        Refused::NotRegistered { .. } => ErrorCode::NodeNotRegistered,
        Refused::VersionUnsupported { .. } | Refused::NotFinalized { .. } => {
            ErrorCode::VersionMismatch
        }
        Refused::NodeRemoved { .. } => ErrorCode::NodeRemoved,
        Refused::PoolMissing { .. } => ErrorCode::PoolMismatch,
        Refused::OutOfSpace { .. } => ErrorCode::InsufficientCapacity,
        Refused::BadPlacement { .. } => ErrorCode::InsufficientNodes,
        Refused::HasClients { .. } => ErrorCode::VolumeShared,
        Refused::Migrating { .. } => ErrorCode::VolumeMigrating,
        Refused::AttachedTo { .. } => ErrorCode::AttachedElsewhere,
        Refused::NeedsFence { .. } | Refused::NeedsSeal { .. } => ErrorCode::FencingInProgress,
        Refused::Creating { .. }
        | Refused::Populating { .. }
        | Refused::Reverting { .. }
        | Refused::AttachedInternally { .. } => ErrorCode::VolumeNotReady,
        Refused::SnapshotInProgress { .. } | Refused::SourceInUse { .. } => ErrorCode::SnapshotBusy,
        Refused::SmallerThanSource { .. } => ErrorCode::SmallerThanSource,
        Refused::SnapshotMissing { .. }
        | Refused::LastSnapshotReplica { .. }
        | Refused::EmptyIsr { .. }
        | Refused::NeedsNoSalvage { .. }
        | Refused::NotEligible { .. } => ErrorCode::ReplicaNotEligible,
        Refused::Deleting { .. } => ErrorCode::VolumeDeleting,
        Refused::NodeIsDown { .. } => ErrorCode::NodeDown,
        Refused::TooManyDown { .. } => ErrorCode::NoQuorum,
        Refused::NodeInUse { .. } => ErrorCode::NodeInUse,
        Refused::Superseded { .. }
        | Refused::WrongState { .. }
        | Refused::SnapshotState { .. }
        | Refused::IsrChanged { .. }
        | Refused::ReplicasChanged { .. }
        | Refused::SpecChanged { .. }
        | Refused::KeyChanged { .. }
        | Refused::ClientsChanged { .. }
        | Refused::NotDown { .. } => ErrorCode::ConcurrentOperation,
    }
}

/// The response of a member that is not the leader: a redirect, or UNAVAILABLE if no leader is
/// known.
#[must_use]
pub fn not_leader(state: &State, here: NodeId, leader: Option<NodeId>) -> Status {
    let Some(leader) = leader.filter(|leader| *leader != here) else { return no_leader() };
    let Some(node) = state.nodes.get(&leader) else { return no_leader() };
    let Ok(address) = node.control_address.parse() else { return no_leader() };
    let mut status =
        Status::failed_precondition(format!("node {here} is not the leader, node {leader} is"));
    status.metadata_mut().insert(LEADER_ID, leader.0.into());
    status.metadata_mut().insert(LEADER_ADDRESS, address);
    status
}

fn no_leader() -> Status {
    Status::unavailable(ErrorCode::NoQuorum.tag("the cluster has no metadata leader now"))
}

/// The status for a failed local proposal or read.
#[must_use]
pub fn propose_status(error: &ProposeError, state: &State, here: NodeId) -> Status {
    match error {
        ProposeError::NotLeader { leader } => not_leader(state, here, *leader),
        other => Status::unavailable(other.to_string()),
    }
}

/// The status for a failed operation of the data thread.
#[must_use]
pub fn data_status(doing: &str, error: &DataError) -> Status {
    match error {
        // A client retries UNAVAILABLE, and would report the scrub of the remaining replicas as a success.
        DataError::ComparisonFailed(_) => Status::aborted(error.to_string()),
        _ => Status::unavailable(format!("{doing}: {error}")),
    }
}

/// INVALID_ARGUMENT that names the field, the value and what is accepted.
#[must_use]
pub fn invalid(field: &str, value: impl core::fmt::Display, accepted: &str) -> Status {
    let value: String = value.to_string().chars().take(200).collect();
    Status::invalid_argument(
        ErrorCode::InvalidParameter
            .tag(format!("{field}: {value:?} is not accepted; accepted: {accepted}")),
    )
}

/// Converts the result of a write by the control plane. `what` names the work in the message.
pub(crate) fn written(what: &str, result: Result<BlockResult, DataError>) -> Result<(), Status> {
    match result {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(error @ IoError::NoSpace)) => {
            Err(Status::resource_exhausted(ErrorCode::PoolFull.tag(error)))
        }
        Ok(Err(error)) => Err(Status::aborted(format!("{what}: {error}; try again"))),
        Err(error) => Err(data_status(what, &error)),
    }
}

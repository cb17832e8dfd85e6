//! Request validation errors, and the mapping of failures to gRPC codes.

use thiserror::Error;
use tonic::{Code, Status};
use types::ErrorCode;

/// The CSI field that holds mount options.
pub(crate) const MOUNT_FLAGS: &str = "volume_capability.mount.mount_flags";

/// Why a request is rejected before any work is done. Each message names the field, the value and
/// what would be accepted (guarantee 6 in docs/internals/rules.md).
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RequestError {
    /// INVALID_ARGUMENT: a required field is empty.
    #[error("{field} is missing; accepted: {accepted}")]
    Missing {
        /// Name of the field in csi.proto.
        field: &'static str,
        accepted: &'static str,
    },
    /// INVALID_ARGUMENT: a value that is not accepted.
    #[error("{field} {value:?} is not accepted; accepted: {accepted}")]
    Invalid {
        /// Name of the field in csi.proto, or of the parameter.
        field: String,
        /// The value, shortened.
        value: String,
        accepted: String,
    },
    /// INVALID_ARGUMENT: a feature that Holdfast does not support.
    #[error("{what} is not supported; {instead}")]
    Unsupported {
        /// The requested feature.
        what: String,
        /// What the user can do instead.
        instead: &'static str,
    },
    /// OUT_OF_RANGE: no valid size lies in the capacity range.
    #[error("capacity range: {reason}")]
    OutOfRange {
        /// Why no size fits, with the numbers.
        reason: String,
    },
    /// OUT_OF_RANGE: the capacity range does not allow the size of the content source.
    #[error("capacity range: {reason}")]
    SmallerThanSource {
        /// Names the field and both sizes.
        reason: String,
    },
    /// NOT_FOUND: the text is not a Holdfast volume id.
    #[error("{field} {id:?} names no volume: Holdfast's volume ids are lower-case UUIDs")]
    NoVolume {
        /// Name of the field in csi.proto.
        field: &'static str,
        /// The id, shortened.
        id: String,
    },
    /// NOT_FOUND: the text is not a Holdfast snapshot id.
    #[error("{field} {id:?} names no snapshot: Holdfast's snapshot ids are lower-case UUIDs")]
    NoSnapshot {
        /// Name of the field in csi.proto.
        field: &'static str,
        /// The id, shortened.
        id: String,
    },
    /// ABORTED: another operation on the same volume is in flight.
    #[error("{running} is in flight for {key}; try again when it is done")]
    Busy {
        /// Volume id or name.
        key: String,
        /// The operation in flight.
        running: &'static str,
    },
}

impl RequestError {
    /// [`RequestError::Invalid`] with the value shortened to something that fits a log line.
    #[must_use]
    pub fn invalid(field: impl Into<String>, value: &str, accepted: impl Into<String>) -> Self {
        Self::Invalid { field: field.into(), value: shorten(value), accepted: accepted.into() }
    }

    #[must_use]
    pub const fn code(&self) -> Code {
        match self {
            Self::Missing { .. } | Self::Invalid { .. } | Self::Unsupported { .. } => {
                Code::InvalidArgument
            }
            Self::OutOfRange { .. } | Self::SmallerThanSource { .. } => Code::OutOfRange,
            Self::NoVolume { .. } | Self::NoSnapshot { .. } => Code::NotFound,
            Self::Busy { .. } => Code::Aborted,
        }
    }

    /// The stable code that goes in front of the message.
    #[must_use]
    pub fn error_code(&self) -> ErrorCode {
        match self {
            Self::Invalid { field, .. } if field.starts_with(MOUNT_FLAGS) => {
                ErrorCode::InvalidMountOption
            }
            Self::Missing { .. }
            | Self::Invalid { .. }
            | Self::Unsupported { .. }
            | Self::OutOfRange { .. } => ErrorCode::InvalidParameter,
            Self::SmallerThanSource { .. } => ErrorCode::SmallerThanSource,
            Self::NoVolume { .. } | Self::NoSnapshot { .. } => ErrorCode::NotFound,
            Self::Busy { .. } => ErrorCode::ConcurrentOperation,
        }
    }
}

impl From<RequestError> for Status {
    fn from(error: RequestError) -> Self {
        Self::new(error.code(), error.error_code().tag(&error))
    }
}

/// Truncates a caller's value to 128 characters.
pub(crate) fn shorten(value: &str) -> String {
    value.chars().take(128).collect()
}

/// Converts a replicator error to a CSI status. It keeps the code and the message, which may name
/// the node to which the volume is attached. Codes that mean nothing to a CSI caller become
/// INTERNAL.
#[must_use]
pub fn from_client(error: &client::Error) -> Status {
    let code = match error.code() {
        code @ (Code::InvalidArgument
        | Code::NotFound
        | Code::AlreadyExists
        | Code::FailedPrecondition
        | Code::ResourceExhausted
        | Code::OutOfRange
        | Code::Aborted
        | Code::Unavailable
        | Code::DeadlineExceeded) => code,
        _ => Code::Internal,
    };
    Status::new(code, error.message())
}

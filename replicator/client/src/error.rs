//! The errors of control API calls. They preserve the gRPC code.

use core::time::Duration;
use thiserror::Error;
use tonic::{Code, Status};
use types::ErrorCode;

/// Why a call of the control API failed.
#[derive(Debug, Error)]
pub enum Error {
    /// No endpoint was given.
    #[error(
        "no replicator endpoint: specify at least one, such as unix:///run/holdfast/control.sock"
    )]
    NoEndpoint,
    /// The text is not a valid endpoint.
    #[error(
        "endpoint {text:?}: {reason}; accepted: http://IP:PORT, IP:PORT, IP or unix:///ABSOLUTE/PATH"
    )]
    Endpoint { text: String, reason: String },
    /// A node has no endpoint, and its address cannot be reached from the caller's network.
    #[error(
        "node {node} is in another network namespace, and none of the endpoints is its socket; name \
         the sockets of all nodes (for a lab: eval \"$(holdfast-lab env)\")"
    )]
    OtherNetwork { node: String },
    /// The replicator returned an error that a retry would not fix.
    #[error("{call} at {endpoint}: {}", status.message())]
    Status {
        /// Name of the call in `control.proto`.
        call: &'static str,
        /// The endpoint that responded.
        endpoint: String,
        /// Not a `source`, because the message above already includes it.
        status: Box<Status>,
    },
    /// The deadline passed without a response other than UNAVAILABLE.
    #[error("{call}: {}", describe(*after, last.as_deref()))]
    Deadline {
        /// Name of the call in `control.proto`.
        call: &'static str,
        after: Duration,
        /// The last response or transport error, if any. Not a `source`, like `status` above.
        last: Option<Box<Status>>,
    },
}

/// Describes a missed deadline, quoting the server's last message if there was one.
fn describe(after: Duration, last: Option<&Status>) -> String {
    let after = after.as_secs_f32();
    match last {
        None => format!("no answer within {after} s"),
        Some(status) if is_broken(status) => {
            format!("no answer within {after} s; last: {}", status.message())
        }
        Some(status) => format!("{} (after {after} s)", status.message()),
    }
}

impl Error {
    /// The response's gRPC code, or UNAVAILABLE or DEADLINE_EXCEEDED after a missed deadline.
    #[must_use]
    pub fn code(&self) -> Code {
        match self {
            Self::NoEndpoint | Self::Endpoint { .. } => Code::InvalidArgument,
            Self::OtherNetwork { .. } => Code::Unavailable,
            Self::Status { status, .. } => status.code(),
            Self::Deadline { last: Some(_), .. } => Code::Unavailable,
            Self::Deadline { last: None, .. } => Code::DeadlineExceeded,
        }
    }

    /// The replicator's message, without the call name and endpoint.
    #[must_use]
    pub fn message(&self) -> String {
        match self {
            Self::Status { status, .. } => status.message().to_owned(),
            Self::Deadline { after, last, .. } => describe(*after, last.as_deref()),
            other => other.to_string(),
        }
    }

    /// The stable code in the replicator's message, if it has one.
    #[must_use]
    pub fn error_code(&self) -> Option<ErrorCode> {
        ErrorCode::find(&self.message())
    }

    /// Converts to a status with the same code and message, for a service that forwards the error.
    #[must_use]
    pub fn to_status(&self) -> Status {
        Status::new(self.code(), self.message())
    }
}

/// Whether the status was created locally from a transport error. A server's response has no
/// source.
pub(crate) fn is_broken(status: &Status) -> bool {
    std::error::Error::source(status).is_some()
}

/// Adds the likely cause to the error of a plain TCP connection that was accepted and then broke,
/// which is how a port with TLS responds.
pub(crate) fn suggest_credentials(status: Status) -> Status {
    let mut causes =
        std::iter::successors(std::error::Error::source(&status), |cause| cause.source());
    if !is_broken(&status) || causes.any(|cause| cause.is::<tonic::ConnectError>()) {
        return status;
    }
    let message = format!("{}; if the cluster uses TLS, pass --credentials", status.message());
    let mut explained = Status::new(status.code(), message);
    explained.set_source(std::sync::Arc::new(status));
    explained
}

/// Adds what to do to a redirect that leads into another network namespace.
pub(crate) fn suggest_sockets(redirect: Status) -> Status {
    let message = format!(
        "{}; its address is in another network namespace, so name the sockets of all nodes as \
         endpoints (for a lab: eval \"$(holdfast-lab env)\")",
        redirect.message()
    );
    Status::with_metadata(redirect.code(), message, redirect.metadata().clone())
}

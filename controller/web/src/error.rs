//! Errors of the web UI: at startup, and in requests.

use axum::http::StatusCode;
use core::net::SocketAddr;
use core::time::Duration;
use std::io;
use std::path::PathBuf;
use thiserror::Error;
use tokio::time::timeout;
use tonic::Code;

/// Timeout of a Kubernetes API call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Why the web UI could not start.
#[derive(Debug, Error)]
pub enum StartError {
    /// Plain HTTP on an address other than loopback.
    #[error(
        "{0} is refused without TLS: tokens would cross the network in plain text; accepted: a loopback address"
    )]
    Exposed(SocketAddr),
    #[error("cannot listen on {0}")]
    Listen(SocketAddr, #[source] io::Error),
    #[error("cannot read the token in {0}")]
    Token(PathBuf, #[source] io::Error),
    #[error("the token in {0} is too short; accepted: {1} random characters or more")]
    ShortToken(PathBuf, usize),
    #[error("cannot create a Kubernetes API client")]
    Kubernetes(#[source] Box<kube::Error>),
}

/// Why a request failed. The message is shown to the user.
#[derive(Debug, Error)]
pub enum Error {
    #[error("the token is not valid or has expired")]
    Unauthenticated,
    #[error("{user} may not {verb}: this requires a ClusterRoleBinding to the role {role}")]
    Forbidden { user: String, verb: &'static str, role: &'static str },
    #[error("{0} not found")]
    NotFound(String),
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Unavailable(String),
    #[error("{}", .0.message())]
    Cluster(#[from] client::Error),
    #[error(transparent)]
    Drain(#[from] health::drain::Error),
    #[error("Kubernetes rejected the request: {0}")]
    Kubernetes(String),
    #[error("cannot get a certificate with your token: {0}")]
    Certificate(#[from] client::credentials::Error),
}

impl Error {
    pub fn status(&self) -> StatusCode {
        match self {
            Self::Unauthenticated => StatusCode::UNAUTHORIZED,
            Self::Forbidden { .. } => StatusCode::FORBIDDEN,
            Self::NotFound(_) => StatusCode::NOT_FOUND,
            Self::Invalid(_) => StatusCode::BAD_REQUEST,
            Self::Unavailable(_) | Self::Certificate(_) => StatusCode::SERVICE_UNAVAILABLE,
            Self::Drain(_) | Self::Kubernetes(_) => StatusCode::CONFLICT,
            Self::Cluster(error) => match error.code() {
                Code::InvalidArgument => StatusCode::BAD_REQUEST,
                Code::NotFound => StatusCode::NOT_FOUND,
                Code::Unavailable | Code::DeadlineExceeded => StatusCode::SERVICE_UNAVAILABLE,
                _ => StatusCode::CONFLICT,
            },
        }
    }
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) => Self::Kubernetes(status.message),
            other => Self::Unavailable(format!("cannot reach Kubernetes: {other}")),
        }
    }
}

/// Awaits a Kubernetes API call, with a timeout.
pub async fn with_timeout<T>(call: impl Future<Output = kube::Result<T>>) -> Result<T, Error> {
    let late =
        |_| Error::Unavailable(format!("Kubernetes did not respond within {CALL_TIMEOUT:?}"));
    Ok(timeout(CALL_TIMEOUT, call).await.map_err(late)??)
}

//! Why Kubernetes cannot be reached, and why a call has failed.

use core::time::Duration;
use kube::core::Status;
use thiserror::Error;

/// Why a Kubernetes client could not be created.
#[derive(Debug, Error)]
pub enum ConnectError {
    #[error("not in a pod, and --kubeconfig is missing")]
    NotInPod(#[source] kube::config::InClusterError),
    #[error("cannot use --kubeconfig {path}")]
    Kubeconfig {
        path: String,
        #[source]
        source: kube::config::KubeconfigError,
    },
    #[error("cannot create a Kubernetes API client")]
    Client(#[source] Box<kube::Error>),
    #[error("{0} is not accepted as the address of an API server")]
    Address(core::net::SocketAddr),
    #[error("a client that was supplied by a test has no configuration to derive another from")]
    NoConfiguration,
}

/// Why an API call failed. `call` names the call, such as "list pods".
#[derive(Debug, Error)]
pub enum CallError {
    #[error("{call}: no answer from the Kubernetes API within {} s", limit.as_secs())]
    Timeout { call: String, limit: Duration },
    /// The API server has answered with an error.
    #[error("{call}: {status}")]
    Refused { call: String, status: Box<Status> },
    /// The connection has failed.
    #[error("{call}: {source}")]
    Transport { call: String, source: Box<kube::Error> },
    #[error("cannot encode or decode a Kubernetes object: {0}")]
    Json(#[from] serde_json::Error),
    #[error("cannot build a request to Kubernetes: {0}")]
    Request(#[from] kube::core::request::Error),
    #[error("{0:?} is not a valid Kubernetes name")]
    InvalidName(String),
}

impl CallError {
    /// The HTTP status with which the API server has refused the call.
    pub fn code(&self) -> Option<u16> {
        match self {
            Self::Refused { status, .. } => Some(status.code),
            _ => None,
        }
    }

    /// Whether the object exists already, or has changed since it was read.
    pub fn is_conflict(&self) -> bool {
        self.code() == Some(409)
    }

    /// Whether the object or its kind does not exist.
    pub fn is_not_found(&self) -> bool {
        self.code() == Some(404)
    }

    /// Whether the API server answered at all.
    pub fn answered(&self) -> bool {
        self.code().is_some()
    }
}

//! Why the CA cannot do its work for now. It retries after each of these errors.

use thiserror::Error;

#[derive(Debug, Error)]
pub enum CaError {
    #[error(transparent)]
    Kubernetes(#[from] k8s::CallError),
    #[error("the Kubernetes API did not answer")]
    Timeout,
    #[error(transparent)]
    Credentials(#[from] credentials::Error),
    #[error("cannot create a certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    #[error("no node has registered yet")]
    NoCluster,
    #[error("the key {key} of {object} is malformed: {source}")]
    Malformed { object: &'static str, key: &'static str, source: serde_json::Error },
}

impl CaError {
    /// Whether another replica of the CA has written the object first.
    pub fn is_conflict(&self) -> bool {
        matches!(self, Self::Kubernetes(error) if error.is_conflict())
    }
}

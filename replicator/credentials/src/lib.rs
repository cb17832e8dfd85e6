//! Mutual TLS 1.3 with certificates from the cluster's own certificate authority (CA).
//!
//! A certificate names the cluster and its [`Subject`]: a node number or a role. Only the cluster's
//! CA is trusted, so certificates of other clusters and of public CAs are rejected. A client
//! verifies that it reached the intended node. A server learns the client's subject and uses it for
//! authorization.
//!
//! A process keeps its key, its certificate and the trusted CAs in one PEM file, in that order, so
//! that they can be replaced atomically ([`Credentials::follow`]).
//!
//! Reading order: `subject`, `ca`, `identity` (the TLS configuration), `shared` and `file` (loading
//! and reloading), `mirror`, `removed`, `renewal`, `mandate`. Clusters without Kubernetes also use
//! `registrar`, `service` and `enrolment`.
#![forbid(unsafe_code)]

mod ca;
mod ciphers;
pub mod enrolment;
mod error;
pub mod file;
mod handshake_limit;
mod identity;
pub mod mandate;
pub mod mirror;
mod registrar;
mod removed;
pub mod renewal;
pub mod secret;
pub mod service;
mod shared;
mod stream;
mod subject;
#[cfg(test)]
mod tests;

pub use ca::{CertificateAuthority, LIFETIME, REQUESTED_USAGES, Request, Terms, USER_SIGNER};
pub use ciphers::Cipher;
pub use error::Error;
pub use handshake_limit::HandshakeLimit;
pub use identity::{Peer, TlsIdentity};
pub use registrar::{Registrar, Settings, Token};
pub use removed::RemovedNodes;
pub use shared::Credentials;
pub use stream::{Stream, accept, connect, connect_unix, secure, starts_with_tls};
pub use subject::{METRICS_NAME, Subject};

//! Who speaks to whom: certificates of a cluster's own authority, and TLS 1.3 with one on either side.
//!
//! A certificate names the cluster and its [`Holder`]: a node by its number, or a part of Holdfast. Only this authority is
//! trusted, so that another cluster's certificates, and the public's, are worth nothing here. Whoever connects checks that it
//! has reached the node that it means; whoever is connected to learns who is there, and decides what he may do.
//!
//! Everything that a process needs is in one file ([`Credentials::follow`]), so that it is always complete: the key, its
//! certificate, and the authorities that are trusted, in PEM and in this order.
//!
//! Reading order: `holder`, `authority`, `present` (what is shown and trusted), `admission` (plain text, removed nodes),
//! `shared` and `file` (how a process has them), `renewal`; for clusters without Kubernetes `registrar`, `service`, `enrolment`.
#![forbid(unsafe_code)]

mod admission;
mod authority;
pub mod enrolment;
mod error;
pub mod file;
mod holder;
mod lobby;
mod present;
mod registrar;
pub mod renewal;
pub mod secret;
pub mod service;
mod shared;
mod stream;
#[cfg(test)]
mod tests;

pub use admission::Admission;
pub use authority::{Authority, LIFETIME, REQUESTED_USAGES, Request};
pub use error::Error;
pub use holder::{Holder, METRICS_NAME};
pub use lobby::Lobby;
pub use present::Present;
pub use registrar::{Registrar, Settings, Token};
pub use shared::Credentials;
pub use stream::{HANDSHAKE, Stream, accept, connect};

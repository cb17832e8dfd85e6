//! The CSI controller plugin: the life of volumes and snapshots, over the replicators' control API.
//!
//! And, if told to, the failover controller ([`failover`]).
//!
//! It keeps no state of its own: what exists is what Raft says. It must never wait without a bound.
#![forbid(unsafe_code)]

pub mod authority;
mod capacity;
mod check;
mod controller;
mod convert;
mod create;
pub mod failover;
mod foreign;
mod health;
mod limits;
mod members;
pub mod metrics;
mod page;
mod parameters;
mod readiness;
mod scraper;
mod snapshots;
mod source;
#[cfg(test)]
mod tests;
mod topology;

pub use controller::ControllerService;
pub use members::follow_members;
pub use page::Page;
pub use readiness::{LeaderReachable, probe};

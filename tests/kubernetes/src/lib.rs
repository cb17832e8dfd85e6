//! Shared code for the scenarios in `tests/`, which test Holdfast on a real Kubernetes cluster.
//!
//! The environment names the cluster (see [`fixture::Fixture::find`]); without one, every scenario
//! reports that it is skipped. Each scenario works in its own namespace and deletes it afterwards.
//!
//! Scenarios fail only for wrong results, never because the machine is slow. They wait for states,
//! and the only time limit is [`TIMEOUT`]. Concurrent scenarios compete for the CPU, and exec
//! probes are expensive, so only PostgreSQL has one that runs every second, as it does in practice.
#![forbid(unsafe_code)]

pub mod deployment;
pub mod drain;
pub mod fixture;
pub mod ledger;
pub mod postgres;
pub mod services;
pub mod stateful_set;
pub mod timed_cut;

use std::time::Duration;

/// The timeout for every wait. It only ends a hang, so it is many times the expected duration.
pub const TIMEOUT: Duration = Duration::from_secs(600);
/// [`TIMEOUT`] as a flag for kubectl.
pub const KUBECTL_TIMEOUT: &str = "--timeout=600s";

/// Calls `check` until it returns a value. Returns `None` after `timeout`.
pub fn poll<T>(timeout: Duration, check: impl FnMut() -> Option<T>) -> Option<T> {
    // Most checks start kubectl, which takes CPU time from the cluster.
    kit::wait::poll(timeout, Duration::from_millis(500), check)
}

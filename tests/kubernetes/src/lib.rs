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

use std::time::{Duration, Instant};

/// The timeout for every wait. It only ends a hang, so it is many times the expected duration.
pub const TIMEOUT: Duration = Duration::from_secs(600);
/// [`TIMEOUT`] as a flag for kubectl.
pub const KUBECTL_TIMEOUT: &str = "--timeout=600s";

const SHORTEST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(3);

/// Calls `check` until it returns a value. Returns `None` after `timeout`.
///
/// Most checks start kubectl, which takes about 0.15 s of CPU time from the cluster. The pauses
/// therefore grow with the wait, so that polling does not slow down a cluster that is slow already.
pub fn poll<T>(timeout: Duration, mut check: impl FnMut() -> Option<T>) -> Option<T> {
    let begun = Instant::now();
    loop {
        let found = check();
        if found.is_some() || begun.elapsed() >= timeout {
            return found;
        }
        std::thread::sleep((begun.elapsed() / 5).clamp(SHORTEST_PAUSE, LONGEST_PAUSE));
    }
}

//! Holdfast on a real Kubernetes cluster: what the scenarios in `tests/` share.
//!
//! A cluster is given by the environment (see [`bed::Bed::find`]); without one every scenario says
//! that it is skipped. Everything a scenario makes lies in a namespace of its own and goes with it.
//!
//! Processor time is short while scenarios run side by side, and starting a program in a pod takes some: only PostgreSQL is probed
//! that way every second, as its users do.
#![forbid(unsafe_code)]

pub mod bed;
pub mod deployment;
pub mod ledger;
pub mod postgres;
pub mod services;
pub mod stateful_set;

use std::time::{Duration, Instant};

/// Looks until `look` finds something; `None` after `patience`.
pub fn poll<T>(patience: Duration, mut look: impl FnMut() -> Option<T>) -> Option<T> {
    let begun = Instant::now();
    loop {
        if let Some(found) = look() {
            return Some(found);
        }
        if begun.elapsed() > patience {
            return None;
        }
        std::thread::sleep(Duration::from_millis(500));
    }
}

//! Holdfast on a real Kubernetes cluster: what the scenarios in `tests/` share.
//!
//! A cluster is given by the environment (see [`bed::Bed::find`]); without one every scenario says
//! that it is skipped. Everything a scenario makes lies in a namespace of its own and goes with it.
//!
//! A probe that starts a program every second takes a twentieth of a core, and so does kubectl: pods here are probed that way
//! only until they have started.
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

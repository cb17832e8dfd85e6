//! The lab: a multi-node Holdfast cluster on one machine, for demos and end-to-end tests. The
//! program `holdfast-lab` is its command line.
//!
//! Each node is a network namespace on a bridge, with the real daemons and a loop device as its
//! pool. The bridge and the clients are in one more namespace, the *hub*. [`demo`] shows PostgreSQL
//! surviving the failure of its node, [`soak`] injects many kinds of faults, and [`kubernetes`]
//! runs a real Kubernetes cluster on such nodes.
//!
//! This crate must never leak a resource. [`down`] finds each one by name ([`layout`]), even if the
//! process that created it was killed.
#![forbid(unsafe_code)]

/// Prints a line and ignores errors. A closed pipe (`… | head -1`) must not cause a panic, because
/// the lab still has to be cleaned up.
macro_rules! say {
    ($($text:tt)*) => {{
        use std::io::Write as _;
        let _ = writeln!(std::io::stdout(), $($text)*);
    }};
}

pub mod ca;
pub mod canary;
pub mod clock;
pub mod cluster;
pub mod command;
mod conditions;
pub mod daemons;
pub mod demo;
pub mod disk;
pub mod down;
pub mod exec;
pub mod guard;
pub mod journal;
pub mod kubelet;
pub mod kubernetes;
pub mod layout;
pub mod ledger;
mod lifetime;
pub mod machine;
pub mod net;
pub mod page;
pub mod pool;
pub mod postgres;
pub mod process;
pub mod rpc;
pub mod runbook;
pub mod shares;
pub mod soak;
pub mod state;
pub mod wait;
pub mod wall_clock;
pub mod witness;

pub use cluster::{Lab, Plan};
pub use guard::Guard;

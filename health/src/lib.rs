//! Assesses the health of a cluster and explains its problems, for the CLI and the web UI.
//!
//! An [`Observer`] queries the leader and every node within a time limit. [`diagnose`] is a pure
//! function of the resulting [`Observation`], so one from a support archive is diagnosed like a live
//! one. This crate must never report as healthy what it could not verify. Only [`drain`] changes
//! anything in a cluster.
#![forbid(unsafe_code)]

mod backups;
pub mod binding;
mod cause;
mod certificates;
mod cluster;
mod condition;
mod contents;
mod damage;
mod diagnosis;
pub mod drain;
pub mod failover_time;
mod filesystems;
mod finding;
mod installation;
pub mod kubernetes;
pub mod maintenance;
pub mod migration;
pub mod moves;
mod observation;
mod observer;
mod paths;
#[cfg(test)]
mod reference;
mod resolver;
pub mod restores;
mod roots;
pub mod shares;
pub mod space;
mod speed;
pub mod startup;
mod table;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod troubleshooting;
pub mod why;

pub use backups::describe_backups;
pub use cause::Cause;
pub use condition::{Condition, Health};
pub use contents::Contents;
pub use damage::{describe_losses, describe_lost};
pub use diagnosis::{Diagnosis, diagnose};
pub use finding::{Finding, MAX_NAMED, abridged};
pub use installation::has_stuck_pods;
pub use observation::{
    Observation, Progress, awaiting_failover, in_sync, label, size, used_percent,
};
pub use observer::{OBSERVE_TIMEOUT, Observer};
pub use resolver::NodeResolver;

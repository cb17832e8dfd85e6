//! The decisions of the control plane: when a node is down, what the Raft leader does next, what a
//! node's pool must contain, and what an engine is told.
//!
//! Everything here is a pure function of the applied state and of times that the caller passes in.
//! There is no clock, network or task. The daemon carries out the decisions with gRPC and threads,
//! and the simulator with simulated ones, so both run the same logic.
#![forbid(unsafe_code)]

pub mod attachment;
pub mod authorization;
pub mod capacity;
pub mod catalog;
pub mod family;
pub mod fence;
pub mod group;
pub mod jobs;
pub mod leader;
pub mod links;
pub mod liveness;
pub mod membership;
pub mod migration;
pub mod newest;
pub mod orphan;
pub mod paths;
pub mod pool;
pub mod rebalance;
pub mod recovery;
pub mod reopen;
pub mod replace;
#[cfg(test)]
mod salvage_tests;
#[cfg(test)]
mod several_pools_tests;
pub mod share_server;
pub mod sharing;
pub mod snapshot;
pub mod targets;
#[cfg(test)]
mod testing;
pub mod upgrade;
pub mod usage;
mod worklist;

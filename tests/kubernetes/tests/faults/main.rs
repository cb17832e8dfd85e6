//! Failures and disruptive operations. The scenarios affect the whole cluster, so they run one at a
//! time.
#![allow(clippy::unwrap_used)]

mod certificates;
mod devices;
mod failover;
mod node_removal;
mod operations;
mod timing;
mod workloads;

//! Failures and disruptive operations. The scenarios affect the whole cluster, so they run one at a
//! time.

mod certificates;
mod claim_move;
mod cloudnative_pg;
mod devices;
mod diagnosis;
mod failover;
mod kubevirt;
mod maintenance;
mod node_removal;
mod operations;
mod pauses;
mod support;
mod timing;
mod workloads;

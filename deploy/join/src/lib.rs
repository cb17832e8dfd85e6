//! Prepares a Kubernetes node before its replicator starts: registers it under a node number,
//! prepares the pool that the administrator configured, writes the configuration files, and adds
//! the node to the cluster unless it is an initial voter.
//!
//! Reading order: `registry` (the agreed state, without I/O), `object` (its storage in one
//! ConfigMap, updated by compare-and-set), `pool` (the pool's device), `inspect` (its contents),
//! `files` (the files on the node), `certificate`, `cluster` (requests to the running cluster).
//! `leave` is the reverse. `handover` passes the daemons from a node's old pod to its new one, once
//! `update` allows it.
#![forbid(unsafe_code)]

pub mod certificate;
pub mod cluster;
pub mod devices;
pub mod files;
pub mod handover;
pub mod inspect;
pub mod io_uring;
pub mod leave;
pub mod network;
pub mod object;
pub mod pool;
pub mod pool_file;
pub mod registry;
pub mod update;

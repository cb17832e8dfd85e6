//! Integration tests of the daemon, on loopback addresses.
#![allow(clippy::unwrap_used)]

mod absent_voter;
mod added_pool;
mod bit_rot;
mod common;
mod control_plane;
mod copied_node;
mod creation;
mod damage;
mod data_directory;
mod data_path;
mod group_snapshots;
mod halted;
mod io_timeout;
mod joining;
mod last_replica_reboots;
mod metadata_kill;
mod migration;
mod mover;
mod no_pool;
mod orphan;
mod pool_metadata;
mod pool_swap;
mod replacement;
mod restart_grace;
mod shares;
mod snapshots;
mod stalled;
mod stalled_jobs;
mod superseded;

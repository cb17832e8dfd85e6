//! The command line of `replicator`. docs/reference/replicator.md is generated from its help.

use crate::config::Settings;
use clap::{Parser, Subcommand};
use std::path::PathBuf;

/// The storage daemon of a Holdfast node.
///
/// Every node of a Holdfast cluster runs one. It stores volume replicas in its pools (disks or
/// files), agrees with the other nodes through Raft on which node may write each volume, and serves
/// the volumes attached to this node as block devices. It shuts down cleanly on SIGTERM.
///
/// Without Kubernetes, initialize the pool once with `replicator pool init --pool /dev/DISK
/// --cluster UUID`. Then run `replicator --config FILE`. The file is TOML, and its keys are the names
/// of the flags below with `_` for `-`. Flags override the file.
#[derive(Debug, Parser)]
#[command(name = "replicator", version = metadata::RELEASE, args_conflicts_with_subcommands = true)]
pub struct Arguments {
    #[command(subcommand)]
    pub command: Option<Action>,
    /// Configuration file (TOML)
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    pub settings: Settings,
}

#[derive(Debug, Subcommand)]
pub enum Action {
    /// Initialize, inspect, export or erase a pool while the daemon is not running
    #[command(subcommand)]
    Pool(PoolAction),
    /// Check that this node has what Holdfast needs, and say how to fix what it lacks
    Preflight(crate::preflight::Options),
}

#[derive(Debug, Subcommand)]
pub enum PoolAction {
    #[command(flatten)]
    Offline(crate::offline::Tool),
    /// Initialize a disk, partition, loop device or file as a pool
    ///
    /// Writes Holdfast's on-disk layout. A device that already contains data is rejected unless
    /// --force is given.
    Init {
        /// The device or file
        #[arg(long, value_name = "PATH")]
        pool: PathBuf,
        /// UUID of the cluster that the pool will belong to
        #[arg(long, value_name = "UUID")]
        cluster: String,
        /// Overwrite existing data on the device
        #[arg(long)]
        force: bool,
        /// Do nothing if the device is already a pool of this cluster
        #[arg(long, conflicts_with = "force")]
        if_needed: bool,
    },
    /// Erase a pool of this cluster
    ///
    /// Erases its metadata, wrapped keys and partition table, but does not overwrite the data blocks.
    /// A device that is not a pool of this cluster is left untouched.
    Wipe {
        /// The device or file
        #[arg(long, value_name = "PATH")]
        pool: PathBuf,
        /// UUID of the cluster that the pool belongs to
        #[arg(long, value_name = "UUID")]
        cluster: String,
    },
}

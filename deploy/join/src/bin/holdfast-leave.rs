//! `holdfast-leave`: removes Holdfast's files, mounts and devices from a Kubernetes node.
#![forbid(unsafe_code)]

use anyhow::Result;
use clap::Parser;
use join::leave::Leave;
use std::path::PathBuf;

/// Removes what Holdfast left on this node: stale mounts, loop and ublk devices, sockets and
/// kubelet directories.
///
/// Runs in a pod of `holdfast uninstall` after Holdfast's daemons have stopped. Volume data is kept
/// unless --wipe is true.
#[derive(Debug, Parser)]
#[command(name = "holdfast-leave", version)]
struct Arguments {
    /// Where the node's root directory is mounted, with shared mount propagation
    #[arg(long, value_name = "DIRECTORY", default_value = "/")]
    root: PathBuf,
    /// Holdfast's data directory on the node
    #[arg(long, value_name = "DIRECTORY", default_value = "/var/lib/holdfast")]
    directory: PathBuf,
    /// Kubelet's directory
    #[arg(long, value_name = "DIRECTORY", default_value = "/var/lib/kubelet")]
    kubelet: PathBuf,
    /// Also remove the pool, the Raft log and the node's identity
    #[arg(long, value_name = "BOOL", action = clap::ArgAction::Set, default_value_t = false)]
    wipe: bool,
    /// The replicator program, used to wipe a pool on a block device
    #[arg(long, value_name = "PROGRAM", default_value = "/usr/bin/replicator")]
    replicator: PathBuf,
    /// Remove nothing and sleep forever; a pod that runs this shows that its clean-up has finished
    #[arg(long)]
    stay: bool,
}

fn main() -> Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
    let arguments = Arguments::parse();
    if arguments.stay {
        loop {
            std::thread::park();
        }
    }
    let Arguments { root, directory, kubelet, wipe, replicator, stay: _ } = arguments;
    Leave { root, directory, kubelet, wipe, replicator }.run()?;
    tracing::info!("clean-up of this node is complete");
    Ok(())
}

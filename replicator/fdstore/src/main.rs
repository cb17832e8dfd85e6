//! The `fd-store` program. It is either started by the daemon, with a listening socket as its
//! standard input, or run as a service.
#![forbid(unsafe_code)]

use anyhow::Context;
use clap::Parser;
use fdstore::Life;
use nix::errno::Errno;
use nix::unistd::setsid;
use std::os::fd::AsFd;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::time::Duration;

/// Keeps the kernel devices of a node's volumes alive while its replicator restarts.
///
/// The replicator starts this program when the first volume is attached, and passes a listening
/// Unix socket as standard input. The program exits when it has no devices left. If no replicator
/// reconnects within the grace period, it removes the devices, fails their waiting I/O and exits.
///
/// With --socket it runs as a long-lived service for a replicator that is configured with
/// `fd_store_socket`. On Kubernetes it runs that way in its own pod.
#[derive(Debug, Parser)]
#[command(name = "fd-store", version)]
struct Cli {
    /// How long devices are kept while no replicator is connected
    #[arg(long, value_name = "SECONDS", default_value = "30",
          value_parser = clap::value_parser!(u64).range(1..=3600))]
    grace_seconds: u64,
    /// Listen on this Unix socket and run until SIGTERM
    #[arg(long, value_name = "PATH")]
    socket: Option<PathBuf>,
}

fn main() -> anyhow::Result<()> {
    let cli = Cli::parse();
    // Start a new session, so that signals to the daemon's terminal or process group do not reach
    // this process.
    match setsid() {
        Ok(_) | Err(Errno::EPERM) => {}
        Err(errno) => return Err(errno).context("cannot start a new session"),
    }
    // The OOM killer must not choose this process, and memory reclaim must not make it wait for the
    // devices that it has to remove. Both settings need privileges and are best effort.
    let _ = std::fs::write("/proc/self/oom_score_adj", "-1000");
    let _ = hostio::process::io_flusher();
    // Each device takes up to three descriptors.
    let _ = hostio::process::raise_nofile();
    let grace = Duration::from_secs(cli.grace_seconds);
    if let Some(socket) = cli.socket {
        if let Some(directory) = socket.parent() {
            std::fs::create_dir_all(directory).with_context(|| directory.display().to_string())?;
        }
        fdstore::serve(hostio::unix::listen(&socket)?.into(), grace, Life::Service)?;
        return Ok(());
    }
    let listener = std::io::stdin().as_fd().try_clone_to_owned()?;
    let listener = UnixListener::from(listener);
    listener.local_addr().context(
        "standard input is not a listening Unix socket; pass --socket, or let the replicator start this program",
    )?;
    fdstore::serve(listener, grace, Life::OnDemand)?;
    Ok(())
}

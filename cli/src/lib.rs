//! The `holdfast` command line, with which administrators inspect and manage a cluster.
//!
//! Administrators run it on their own machines, so this crate must not depend on anything that
//! exists only on Linux; `tests/tidy` checks its dependencies. The one command that needs a node's
//! block devices, `holdfast bench`, runs the separate program `holdfast-bench`, which uses the
//! public modules of this crate.
#![forbid(unsafe_code)]
// Some helpers serve only `holdfast backup`.
#![cfg_attr(not(feature = "backup"), allow(dead_code, unused_imports))]

mod adopt;
#[cfg(feature = "backup")]
mod backups;
#[cfg(not(feature = "backup"))]
#[path = "backups/left_out.rs"]
mod backups;
pub mod bench;
mod claim;
mod cluster;
pub mod command;
pub mod connection;
mod diagnosis;
mod gather;
mod installation;
mod provisioning;
pub mod terminal;
#[cfg(test)]
mod testing;
mod toolbox;
mod volume;

use std::io;
use std::process::ExitCode;
use tracing_subscriber::EnvFilter;
use types::ErrorCode;

const IN_A_POD: &str = "In a node's pod, `holdfast` has only the permissions of that node. Run this \
    command on your own machine with your kubeconfig, using the `holdfast` of the cluster's release.";

/// Sets up logging (filtered by `HOLDFAST_LOG`), runs `program`, and prints its error, if any, to
/// standard error. Returns the exit status.
pub async fn report(program: impl Future<Output = anyhow::Result<ExitCode>>) -> ExitCode {
    // jiff warns that the image has no time zone database, which no command needs.
    let filter = EnvFilter::try_from_env("HOLDFAST_LOG")
        .unwrap_or_else(|_| EnvFilter::new("warn,rustic_core=off,jiff=error"));
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_ansi(io::IsTerminal::is_terminal(&io::stderr()))
        .with_writer(io::stderr)
        .init();
    match program.await {
        Ok(status) => status,
        Err(error) if terminal::output::is_broken_pipe(&error) => ExitCode::SUCCESS,
        Err(error) => {
            let message = format!("{error:#}");
            eprintln!("holdfast: {message}");
            if ErrorCode::find(&message) == Some(ErrorCode::PermissionDenied)
                && std::env::var_os(connection::own_pods::NODE_POD_VARIABLE).is_some()
            {
                eprintln!("{IN_A_POD}");
            }
            backups::exit_status(&error)
        }
    }
}

//! `holdfast-handover`: lets a node's new pod take a daemon over from its old pod.
#![forbid(unsafe_code)]

use anyhow::{Result, ensure};
use clap::Parser;
use join::handover::Role;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::{Command, ExitCode};

/// Runs a daemon in only one of this node's pods.
///
/// Has the pod that runs the daemon stop it, and then starts COMMAND. If yet another pod takes over,
/// this one stands by, and resumes when that pod's daemon exits. Needs the host's network namespace.
#[derive(Debug, Parser)]
#[command(name = "holdfast-handover", version)]
struct Arguments {
    /// UID of this pod
    #[arg(long, env = "POD_UID", value_name = "UID")]
    pod_uid: String,
    /// COMMAND is a probe: fail instead of running it until this pod has taken over
    #[arg(long)]
    probe: bool,
    /// Name of the daemon, the same in all pods
    name: String,
    /// The program and its arguments
    #[arg(last = true, required = true)]
    command: Vec<String>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<ExitCode> {
    let log = tracing_subscriber::fmt().with_writer(std::io::stderr);
    log.with_ansi(false).log_internal_errors(false).init();
    let Arguments { pod_uid, probe, name, command: words } = Arguments::parse();
    let role = Role::new(&name);
    let mut command = Command::new(&words[0]);
    command.args(&words[1..]);
    if probe {
        ensure!(role.was_taken_by(&pod_uid).await, "the previous pod's {name} has not stopped yet");
        return Err(command.exec().into());
    }
    let status = role.run(&pod_uid, &mut command.into()).await?;
    // As a container runtime reports a signal.
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    Ok(code.map_or(ExitCode::FAILURE, |code| ExitCode::from(code as u8)))
}

//! `holdfast-controller`: the crates in this folder. On Kubernetes, each
//! subcommand runs in pods of its own, with its own permissions. They are one program so that the pods
//! of a node share its pages (docs/internals/decisions/authorization.md).
#![forbid(unsafe_code)]

mod bindings;
mod claims;
mod controllers;
mod default_class;
mod process;
mod refusals;
mod servers;
mod web_server;

use anyhow::{Result, ensure};
use clap::{Parser, Subcommand};
use k8s::Kubernetes;
use std::net::IpAddr;
use std::path::PathBuf;
use tokio::signal::unix::{SignalKind, signal};

/// The port that the Service holdfast-placement has only while its pods decide about drains.
const GUARD_SERVICE_PORT: u16 = 7430;

/// Holdfast's controllers. Without a subcommand: failover, backup schedules and the upkeep of pods.
///
/// It connects to any replicator, follows redirects to the Raft leader, and keeps no state. Every
/// flag can also be set in the TOML file given by --config, with _ instead of -. Flags take
/// precedence.
#[derive(Debug, Parser)]
#[command(name = "holdfast-controller", version, args_conflicts_with_subcommands = true)]
struct CommandLine {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    controllers: controllers::Arguments,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Serve the web UI, the metrics and the admission webhooks. Each runs only if its flags are set.
    Web(Box<servers::Arguments>),
    /// Run the cluster's CA on Kubernetes.
    Ca {
        /// Holdfast's namespace.
        #[arg(long)]
        namespace: String,
        /// Also keep the certificate and the SnapshotMetadataService of changed block tracking.
        #[arg(long)]
        snapshot_metadata: bool,
        /// Log filter: error, warn, info, debug, trace, or target=level,…
        #[arg(long, value_name = "FILTER", default_value = "info")]
        log: String,
        /// Kubeconfig file [default: the pod's service account]
        #[arg(long, value_name = "FILE")]
        kubeconfig: Option<PathBuf>,
    },
    /// Run as a node's guard pod, which is ready while the webhook accepts connections.
    Guard {
        /// The IP address of the webhook's Service.
        service: IpAddr,
    },
    /// Exit with status 0 if a pod has received its certificate.
    HasCertificate {
        /// The file in which the pod keeps it.
        file: PathBuf,
    },
}

fn main() -> Result<()> {
    let CommandLine { command, controllers } = CommandLine::parse();
    match command {
        None => controllers.run(),
        Some(Command::Web(servers)) => servers.run(),
        Some(Command::Ca { namespace, snapshot_metadata, log, kubeconfig }) => {
            until_terminated(async {
                csi_common::log_to_stderr(&log)?;
                let kubernetes = Kubernetes::new(kubeconfig.as_deref()).await?;
                ca::run(kubernetes, namespace, snapshot_metadata).await;
                Ok(())
            })
        }
        Some(Command::Guard { service }) => until_terminated(async {
            Ok(webhook::run_guard((service, GUARD_SERVICE_PORT).into()).await?)
        }),
        Some(Command::HasCertificate { file }) => {
            ensure!(file.exists(), "no certificate yet; check that a holdfast-ca pod is running");
            Ok(())
        }
    }
}

/// Runs `work` on this thread until SIGTERM, which a container's first process would otherwise ignore.
fn until_terminated(work: impl Future<Output = Result<()>>) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate())?;
        tokio::select! {
            _ = terminate.recv() => Ok(()),
            result = work => result,
        }
    })
}

//! `holdfast`: what a person does with a cluster from a shell.
#![forbid(unsafe_code)]

mod archive;
mod authority;
mod bench;
mod cluster;
mod doors;
mod drain;
mod failovers;
mod install;
mod key_files;
mod kubectl;
mod manual;
mod objects;
mod output;
mod plugin;
mod progress;
mod redact;
mod replica;
mod snapshot;
mod source;
mod status;
mod support;
mod target;
mod uninstall;
mod volume;
mod why;

use anyhow::Result;
use clap::{CommandFactory as _, Parser, Subcommand};
use output::Output;
use std::io::{self, ErrorKind::BrokenPipe};
use std::path::PathBuf;
use std::process::ExitCode;
use target::Target;
use tracing_subscriber::EnvFilter;

/// Replicated block storage: volumes, nodes, and a cluster to try it all on (`holdfast lab`).
#[derive(Parser)]
#[command(name = "holdfast", version, arg_required_else_help = true)]
struct Arguments {
    #[command(flatten)]
    target: Target,
    /// Print JSON instead of tables.
    #[arg(long, global = true)]
    json: bool,
    /// End when standard input does: how `kubectl holdfast` takes its command in a pod with it.
    #[arg(long, hide = true)]
    tethered: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Whether data are safe, and why not: exit status 0 (healthy), 1 (degraded) or 2 (in danger).
    Status(status::StatusArguments),
    /// What is wrong with a pod, a claim, a volume or a node, and the next step.
    Why(why::WhyArguments),
    /// Makes one archive with logs, state, events and versions of all nodes, without secrets.
    Support(support::SupportArguments),
    /// How fast a volume is against its node's disk, and where the time of a commit goes. Its data are not touched.
    Bench(bench::BenchArguments),
    /// The cluster as a whole.
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    /// Members of the cluster.
    #[command(subcommand)]
    Node(cluster::NodeCommand),
    /// Volumes: make, show, attach, grow, compare, delete.
    #[command(subcommand)]
    Volume(volume::VolumeCommand),
    /// Snapshots of volumes: take, show, delete; `volume create --from-snapshot` makes a volume of one.
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// Copies of volumes: where they are.
    #[command(subcommand)]
    Replica(replica::ReplicaCommand),
    /// What happened: node losses, fences, replicas going and coming back.
    Events(cluster::EventsArguments),
    /// Volumes that were taken from lost nodes, and how long each step of it took.
    Failovers(failovers::FailoversArguments),
    /// The certificate authority of a cluster that is not on Kubernetes.
    #[command(subcommand)]
    Authority(authority::AuthorityCommand),
    /// What is applied to a Kubernetes cluster to install Holdfast.
    Install(install::InstallArguments),
    /// Takes Holdfast off a Kubernetes cluster; data stay on the nodes unless --wipe is given.
    Uninstall(uninstall::UninstallArguments),
    /// A cluster of several nodes on this machine.
    Lab(lab::command::Arguments),
    /// Prints a shell's completion script: `source <(holdfast completion bash)`.
    Completion {
        /// For which shell.
        shell: clap_complete::Shell,
    },
    /// Writes the man pages.
    Man {
        /// Where to, for example /usr/local/share/man/man1.
        directory: PathBuf,
    },
    /// What `kubectl holdfast` asks of a pod.
    #[command(hide = true)]
    Gather { depth: source::Depth },
}

#[tokio::main]
async fn main() -> ExitCode {
    let filter = EnvFilter::try_from_env("HOLDFAST_LOG").unwrap_or_else(|_| EnvFilter::new("warn"));
    tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).init();
    match run(Arguments::parse()).await {
        Ok(status) => status,
        // Whoever read the output has seen enough: `holdfast … | head -1`.
        Err(error) if error.downcast_ref::<io::Error>().is_some_and(|e| e.kind() == BrokenPipe) => {
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("holdfast: {error:#}");
            ExitCode::FAILURE
        }
    }
}

async fn run(arguments: Arguments) -> Result<ExitCode> {
    let local = matches!(
        arguments.command,
        Command::Authority(_)
            | Command::Cluster(cluster::ClusterCommand::Joining(_))
            | Command::Install(_)
            | Command::Uninstall(_)
            | Command::Lab(_)
            | Command::Completion { .. }
            | Command::Man { .. }
    );
    // These need files or Kubernetes' objects from here, and ask a pod for the rest themselves.
    let gathers =
        matches!(arguments.command, Command::Status(_) | Command::Why(_) | Command::Support(_));
    if !local && !gathers && plugin::is_called(std::env::args_os().next()) {
        if matches!(arguments.command, Command::Bench(_)) {
            return plugin::run_on_its_node(&arguments.target).await;
        }
        return plugin::run(&arguments.target, std::env::args_os().skip(1)).await;
    }
    if arguments.tethered {
        plugin::end_with_input();
    }
    let output = Output { json: arguments.json };
    let target = arguments.target;
    if let Some(path) = target.credentials.as_deref().filter(|_| !local) {
        authority::renew(path).await;
    }
    let done = match arguments.command {
        Command::Status(arguments) => return status::status(&target, arguments, output).await,
        Command::Why(arguments) => why::why(&target, arguments, output).await,
        Command::Support(arguments) => support::support(&target, arguments, output).await,
        Command::Bench(arguments) => bench::bench(&target, arguments, output).await,
        Command::Gather { depth } => source::print(&target, depth, output).await,
        Command::Completion { shell } => manual::completion(Arguments::command(), shell, output),
        Command::Man { directory } => manual::pages(Arguments::command(), &directory),
        Command::Cluster(command) => cluster::cluster(&target, command, output).await,
        Command::Node(command) => cluster::node(&target, command, output).await,
        Command::Volume(command) => volume::volume(&target, command, output).await,
        Command::Snapshot(command) => snapshot::snapshot(&target, command, output).await,
        Command::Replica(command) => replica::replica(&target, command, output).await,
        Command::Events(arguments) => cluster::events(&target, arguments, output).await,
        Command::Failovers(arguments) => failovers::show(&target, &arguments, output).await,
        Command::Authority(command) => authority::authority(command, output).await,
        Command::Install(arguments) => output.line(install::install(&arguments)?.trim_end()),
        Command::Uninstall(arguments) => uninstall::uninstall(&arguments, output),
        Command::Lab(arguments) => lab::command::run(arguments).await,
    };
    done.map(|()| ExitCode::SUCCESS)
}

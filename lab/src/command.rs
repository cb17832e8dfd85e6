//! The command line of `holdfast-lab`.

use crate::cluster::{Lab, POOL_BYTES, Plan};
use crate::daemons::HOLDFAST_LAB;
use crate::demo::{self, Options, verdict};
use crate::down::down_one;
use crate::lifetime::{absolute, cleaned, finish, guard, known, termination_signal};
use crate::machine::relay;
use crate::state::State;
use crate::{canary, conditions, disk, down, kubernetes, ledger, net, page, shares, soak};
use anyhow::{Context as _, Result, bail};
use std::path::{Path, PathBuf};

/// The default directory of a lab.
pub const DEFAULT_DIR: &str = "/var/lib/holdfast-lab";

/// Run a multi-node Holdfast cluster on this machine, for demos and tests. Requires root.
#[derive(Clone, Debug, clap::Parser)]
#[command(name = "holdfast-lab", version, arg_required_else_help = true)]
pub struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Clone, Debug, clap::Args)]
struct Place {
    /// Directory of the lab, created and removed with it (a path of at most 40 bytes).
    #[arg(long, default_value = DEFAULT_DIR)]
    dir: PathBuf,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum Command {
    /// Create a lab (network namespaces, pools, daemons) and print its sockets, addresses and web
    /// page.
    Up {
        #[command(flatten)]
        place: Place,
        /// Number of nodes.
        #[arg(long, default_value_t = 3)]
        nodes: u64,
        /// Number of pools per node.
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=16))]
        pools: u64,
        /// Size of each pool (a sparse file), in GiB.
        #[arg(long, default_value_t = POOL_BYTES >> 30)]
        pool_gib: u64,
        /// Nodes to run in a virtual machine (user-mode Linux), where `kill` acts as a power cut.
        /// These nodes have no CSI plugin.
        #[arg(long, value_delimiter = ',')]
        machines: Vec<u64>,
        /// Put the pools on emulated disks, which `holdfast-lab disk` controls.
        #[arg(long)]
        disks: bool,
        /// Put each node's data directory, with its Raft log, on the same disk as its pool.
        #[arg(long, requires = "disks")]
        shared_disk: bool,
    },
    /// Stop a lab and remove all of its resources, even after a crash.
    Down {
        #[command(flatten)]
        place: Place,
        /// Remove every lab on this machine, including leftovers of killed ones.
        #[arg(long, conflicts_with = "dir")]
        all: bool,
    },
    /// Show a lab's sockets, addresses, daemons and network conditions.
    Status {
        #[command(flatten)]
        place: Place,
    },
    /// Print shell commands that point `holdfast` at a lab: eval "$(holdfast-lab env)".
    Env {
        #[command(flatten)]
        place: Place,
    },
    /// Cut a node off the network: silently drop all its traffic in both directions.
    Cut {
        /// Node number.
        node: u64,
        #[command(flatten)]
        place: Place,
    },
    /// Reconnect a node that was cut off.
    Heal {
        /// Node number.
        node: u64,
        #[command(flatten)]
        place: Place,
    },
    /// Set the rate and the delay of links. Without options, remove both.
    Link {
        #[command(flatten)]
        link: conditions::LinkArguments,
        #[command(flatten)]
        place: Place,
    },
    /// Silently drop large or random frames between nodes. Without options, stop dropping them.
    Filter {
        #[command(flatten)]
        filter: conditions::FilterArguments,
        #[command(flatten)]
        place: Place,
    },
    /// Turn the switch that connects all nodes off or on.
    Switch {
        state: net::Switch,
        #[command(flatten)]
        place: Place,
    },
    /// Slow down, stall, damage or fail emulated disks, and print their settings and counters as JSON.
    Disk {
        #[command(flatten)]
        disk: conditions::DiskArguments,
        #[command(flatten)]
        place: Place,
    },
    /// Kill a node's daemons with SIGKILL.
    Kill {
        /// Node number.
        node: u64,
        #[command(flatten)]
        place: Place,
    },
    /// Cut the power of a node with emulated disks. `start` turns it on again.
    PowerCut {
        /// Node number.
        node: u64,
        /// Decides which unflushed blocks are kept, lost or torn.
        #[arg(long, default_value_t = 0)]
        seed: u64,
        #[command(flatten)]
        place: Place,
    },
    /// Restart a node's daemons and wait until they are ready.
    Start {
        /// Node number.
        node: u64,
        #[command(flatten)]
        place: Place,
    },
    /// Run a shell script on a node, inside its virtual machine if it has one.
    Shell {
        /// Node number.
        node: u64,
        /// The script's text, for `sh -eu`.
        script: String,
        #[command(flatten)]
        place: Place,
    },
    /// Run the failover demo on a new lab: PostgreSQL survives the failure of its node.
    Demo {
        #[command(flatten)]
        place: Place,
        /// Output directory for report.json and timeline.svg.
        #[arg(long, default_value = "target/demo")]
        out: PathBuf,
        /// Leave the lab running afterwards; remove it with `holdfast-lab down`.
        #[arg(long)]
        keep: bool,
    },
    /// Run a soak test on a new lab: inject one fault after another under a workload, and check the
    /// data after each.
    Soak {
        #[command(flatten)]
        place: Place,
        #[command(flatten)]
        soak: soak::command::Arguments,
        /// Leave the lab running afterwards, even on failure; remove it with `holdfast-lab down`.
        #[arg(long)]
        keep: bool,
    },
    /// Measure on a new lab what PostgreSQL sees of each kind and length of outage (7 minutes).
    Outages {
        #[command(flatten)]
        place: Place,
        /// Measure only the outages whose name contains one of these texts, such as switch,disk.
        #[arg(long, value_delimiter = ',')]
        only: Vec<String>,
        /// Leave the lab running afterwards, even on failure; remove it with `holdfast-lab down`.
        #[arg(long)]
        keep: bool,
    },
    /// Run a real Kubernetes cluster with Holdfast on this machine.
    Kubernetes(kubernetes::command::Arguments),
    /// Run the ledger client of the demo and the soak test.
    #[command(hide = true)]
    Ledger(ledger::Arguments),
    /// Relay a Unix socket to the control API of a node in a virtual machine.
    #[command(hide = true)]
    Relay(relay::Arguments),
    /// Expose the CSI node plugin of this virtual machine to the lab's network.
    #[command(hide = true)]
    ExposePlugin,
    /// Run the workload of one pod on a shared volume.
    #[command(hide = true)]
    ShareWriter(shares::writer::Arguments),
    /// Forward a local port to the web UI.
    #[command(hide = true)]
    Forward(page::Arguments),
    /// Remove a lab when the command that created it dies.
    #[command(hide = true)]
    Guard(crate::guard::Arguments),
    /// Emulate a pool's disk, with fault injection.
    #[command(hide = true)]
    ServeDisk(disk::server::Arguments),
    /// Delay the frames that a node sends.
    #[command(hide = true)]
    DelayLine(net::delay::Arguments),
    /// Run one of the demo's I/O canaries on the node that is cut off.
    #[command(hide = true)]
    Canary {
        #[command(subcommand)]
        canary: canary::Canary,
    },
}

/// Runs a `holdfast-lab` command.
///
/// # Errors
/// If the command fails. The message is meant for the user.
pub async fn run(arguments: Arguments) -> Result<()> {
    match arguments.command {
        Command::Up { place, nodes, pools, pool_gib, machines, disks, shared_disk } => {
            let plan = Plan {
                pools,
                pool_bytes: pool_gib << 30,
                machines: machines.into_iter().collect(),
                disks,
                shared_disk,
                rebalance_after_seconds: Some(300),
                ..Plan::new(absolute(&place.dir)?, nodes)
            };
            up(&plan).await
        }
        Command::Down { all: true, .. } => down::all(),
        Command::Down { place, .. } => down_one(&absolute(&place.dir)?),
        Command::Status { place } => status(&open(&place)?).await,
        Command::Env { place } => {
            let lab = open(&place)?;
            crate::ca::certify_user(&lab.layout)?;
            say!("{}", lab.shell_environment());
            Ok(())
        }
        Command::Cut { node, place } => open(&place)?.cut(node),
        Command::Heal { node, place } => open(&place)?.heal(node),
        Command::Link { link, place } => link.apply(&open(&place)?),
        Command::Filter { filter, place } => filter.apply(&open(&place)?),
        Command::Switch { state, place } => open(&place)?.set_switch(state),
        Command::Disk { disk, place } => disk.apply(&open(&place)?),
        Command::Kill { node, place } => open(&place)?.kill(node),
        Command::PowerCut { node, seed, place } => {
            let lab = open(&place)?;
            let loss = lab.cut_power(node, seed)?;
            say!("{}", serde_json::to_string(&loss)?);
            lab.set_disk(node, disk::Mode::Healthy)
        }
        Command::Start { node, place } => {
            let lab = open(&place)?;
            lab.start(node)?;
            lab.wait_ready([node]).await
        }
        Command::Shell { node, script, place } => {
            say!("{}", shares::sh(&open(&place)?, node, &script).await?.trim_end());
            Ok(())
        }
        Command::Demo { place, out, keep } => demo(&place, out, keep).await,
        Command::Soak { place, soak, keep } => {
            with_new_lab(&place, keep, async |plan| soak::command::run(plan, &soak).await).await
        }
        Command::Outages { place, only, keep } => {
            with_new_lab(&place, keep, async |plan| soak::outages::run(&plan, &only).await).await
        }
        Command::Kubernetes(arguments) => kubernetes::command::run(arguments).await,
        Command::Ledger(arguments) => ledger::run(arguments).await,
        Command::Relay(arguments) => relay::run(arguments).await,
        Command::ExposePlugin => relay::expose_plugin().await,
        Command::ShareWriter(arguments) => shares::writer::run(&arguments),
        Command::Forward(arguments) => page::run(&arguments),
        Command::Guard(arguments) => crate::guard::run(&arguments),
        Command::DelayLine(arguments) => net::delay::run(&arguments),
        Command::ServeDisk(arguments) => {
            tokio::task::spawn_blocking(move || disk::server::run(&arguments)).await?
        }
        Command::Canary { canary } => canary::run(canary).await,
    }
}

fn open(place: &Place) -> Result<Lab> {
    Lab::open(&absolute(&place.dir)?)
}

async fn up(plan: &Plan) -> Result<()> {
    // Clean up after a failure only if the directory did not already hold a lab.
    let ours = !known(&plan.dir)?;
    let termination_signal = termination_signal()?;
    let created = tokio::select! {
        created = Lab::up(plan) => created,
        signal = termination_signal => Err(anyhow::anyhow!("interrupted by {signal}")),
    };
    match created.and_then(|lab| lab.open_page().map(|()| lab)) {
        Ok(lab) => {
            say!("{}", lab.describe().trim_end());
            let dir = if plan.dir == Path::new(DEFAULT_DIR) {
                String::new()
            } else {
                format!(" --dir {}", plan.dir.display())
            };
            let program = lab.programs.join(HOLDFAST_LAB);
            say!("To use `holdfast` with this lab: eval \"$({} env{dir})\"", program.display());
            Ok(())
        }
        Err(error) if ours => Err(cleaned(error, &plan.dir)),
        Err(error) => Err(error),
    }
}

async fn demo(place: &Place, out: PathBuf, keep: bool) -> Result<()> {
    let run = async |plan| verdict(&demo::run(&Options { plan, out, quiet: false }).await?);
    with_new_lab(place, keep, run).await?;
    say!(
        "Next: `make kubernetes` runs the same demo on a real Kubernetes cluster and leaves it running."
    );
    Ok(())
}

/// Runs `work`, which creates a lab of three nodes, and then removes the lab unless `keep` is set.
async fn with_new_lab(
    place: &Place,
    keep: bool,
    work: impl AsyncFnOnce(Plan) -> Result<()>,
) -> Result<()> {
    let dir = absolute(&place.dir)?;
    let ours = !known(&dir)?;
    let _guard = guard(&dir, ours, keep)?;
    let termination_signal = termination_signal()?;
    let result = tokio::select! {
        result = work(Plan::new(dir.clone(), 3)) => result,
        signal = termination_signal => Err(anyhow::anyhow!("interrupted by {signal}")),
    };
    finish(result, &dir, ours, keep)
}

async fn status(lab: &Lab) -> Result<()> {
    say!("{}", lab.describe().trim_end());
    let state = State::load(&lab.layout.dir)?.context("the lab no longer exists")?;
    for node in 1..=lab.nodes {
        let daemons = state.daemons.get(&node).into_iter().flatten();
        let daemons: Vec<String> = daemons
            .map(|(name, process)| {
                let state =
                    if process.is_alive() { format!("{}", process.pid) } else { "down".into() };
                format!("{name} {state}")
            })
            .collect();
        let cut = if net::is_cut(&lab.layout, node)? { ", CUT OFF" } else { "" };
        let pool = state.pools.get(&node).map(|pools| {
            pools.iter().map(|pool| pool.to_string_lossy()).collect::<Vec<_>>().join(", ")
        });
        say!(
            "  n{node}: {}; pool {}{cut}",
            daemons.join(", "),
            pool.unwrap_or_else(|| "none".into())
        );
    }
    for condition in net::describe(&lab.layout)? {
        say!("  {condition}");
    }
    if state.daemons.is_empty() {
        bail!("this lab never started a daemon; remove its leftovers with `holdfast-lab down`");
    }
    Ok(())
}

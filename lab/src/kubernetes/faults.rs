//! Fault injection for the nodes of a Kubernetes cluster, for users and for tests.

use super::{Cluster, balancer, control, leaders, node, objects};
use crate::exec::run;
use crate::layout::Layout;
use crate::net::{self, Cut};
use crate::process::{
    EXIT_TIMEOUT, end_network_namespace, in_network_namespace, named_in_network_namespace,
    wait_until,
};
use anyhow::{Result, bail, ensure};
use nix::sys::signal::Signal;
use std::time::Duration;

/// The grace period between SIGTERM and power-off when a node is shut down.
const SHUTDOWN: Duration = Duration::from_secs(10);

impl Cluster {
    /// Silently drops all traffic of a node and its pods.
    ///
    /// # Errors
    /// If there is no such node or `nft` fails.
    pub fn cut(&self, node: u64) -> Result<()> {
        self.check_node(node)?;
        net::cut(&self.layout, node, Cut::All)
    }

    /// Reconnects a node that was cut off.
    ///
    /// # Errors
    /// If there is no such node or `nft` fails.
    pub fn heal(&self, node: u64) -> Result<()> {
        self.check_node(node)?;
        net::heal(&self.layout, node)
    }

    /// Powers a node off, which removes its processes, mounts and devices. Its directory remains.
    ///
    /// # Errors
    /// If there is no such node or a resource cannot be removed.
    pub fn crash(&self, node: u64) -> Result<()> {
        self.check_node(node)?;
        node::crash(&self.layout, node)
    }

    /// Starts a node that is powered off.
    ///
    /// # Errors
    /// If there is no such node, or it is already running.
    pub fn boot(&self, node: u64) -> Result<()> {
        self.check_node(node)?;
        self.change(|state| {
            let running = state.machines.get(&node).is_some_and(|machine| machine.is_alive());
            ensure!(!running, "node {node} is already running");
            let machine = node::boot(self, node)?;
            state.machines.insert(node, machine);
            Ok(())
        })
    }

    /// Sends SIGTERM to every process of a node, waits for the grace period, and powers it off.
    fn shut_down(&self, node: u64) -> Result<()> {
        let enter = self.on_node(node)?;
        let args = |command| {
            let args = enter[1..].iter().map(String::as_str).chain(["sh", "-c", command]);
            args.collect::<Vec<_>>()
        };
        run(&enter[0], &args("kill -TERM -1"))?;
        // Only the init process and this check itself should remain.
        let few = "[ $(ls -d /proc/[0-9]* | wc -l) -le 4 ]";
        wait_until(SHUTDOWN, || run(&enter[0], &args(few)).is_ok());
        self.crash(node)
    }

    /// Injects the fault `name`, for the scripts in `faults` (see
    /// `tests/kubernetes/src/fixture.rs`).
    pub(super) fn fault(&self, name: &str, node: &str) -> Result<()> {
        let number = || super::cluster::number(node);
        let link = |state| {
            let port = format!("port{}", number()?);
            run("ip", &["-n", &self.layout.hub(), "link", "set", &port, state]).map(drop)
        };
        match name {
            "cut" => self.cut(number()?),
            "heal" => self.heal(number()?),
            "link-down" => link("down"),
            "link-up" => link("up"),
            "crash" => self.crash(number()?),
            "shutdown" => self.shut_down(number()?),
            "boot" => self.boot(number()?),
            // A stopped API server neither responds nor refuses connections.
            "api-cut" => self.signal_api(Signal::SIGSTOP),
            "api-heal" => self.signal_api(Signal::SIGCONT),
            "new-control-plane" => self.replace_control_plane(),
            "lead-controller-manager" => {
                leaders::move_lease(self, "kube-controller-manager", number()?)
            }
            "lead-scheduler" => leaders::move_lease(self, "kube-scheduler", number()?),
            "lead-etcd" => leaders::move_etcd_leader(self, number()?),
            "serve-kubelets" => balancer::concentrate_on(self, number()?),
            _ => bail!("unknown fault {name:?}"),
        }
    }

    /// Starts an empty control plane in place of the old one, and applies Holdfast's manifests.
    fn replace_control_plane(&self) -> Result<()> {
        let hub = Layout::namespace_path(&self.layout.hub());
        let old = in_network_namespace(&hub)?;
        end_network_namespace(&hub, EXIT_TIMEOUT)?;
        let closed = || old.iter().all(|process| process.has_closed_files());
        ensure!(wait_until(EXIT_TIMEOUT, closed), "the old control plane still holds its ports");
        std::fs::remove_dir_all(self.layout.dir.join("etcd"))?;
        control::start(self)?;
        objects::apply(self)
    }

    fn signal_api(&self, signal: Signal) -> Result<()> {
        let hub = Layout::namespace_path(&self.layout.hub());
        let servers = named_in_network_namespace(&hub, "kube-apiserver")?;
        servers.iter().try_for_each(|server| server.signal(signal))
    }
}

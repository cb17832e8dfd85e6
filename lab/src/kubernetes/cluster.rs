//! A running Kubernetes cluster: its saved state, and access to its nodes and its API server.

use super::Tuning;
use crate::exec::run;
use crate::layout::Layout;
use crate::process::{ProcessId, wait_until};
use crate::state::lock;
use anyhow::{Context as _, Result, bail, ensure};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Timeout for each part of a cluster to become ready. It only ends a hang.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(600);
/// The same timeout as a flag for `kubectl wait` and `kubectl rollout status`.
pub(super) const KUBECTL_TIMEOUT: &str = "--timeout=600s";

/// The state saved in a cluster's directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct State {
    pub(super) number: u8,
    pub(super) nodes: u64,
    pub(super) programs: PathBuf,
    pub(super) ipv6: bool,
    #[serde(default)]
    pub(super) guests: u64,
    #[serde(default)]
    pub(super) stacked: Option<Tuning>,
    /// The parent of each node's init process.
    pub(super) machines: BTreeMap<u64, ProcessId>,
}

impl State {
    pub(super) fn save(&self, dir: &Path) -> Result<()> {
        let path = Self::path(dir);
        let fresh = dir.join("kubernetes.new");
        fs::write(&fresh, serde_json::to_string_pretty(self)?)
            .and_then(|()| fs::rename(&fresh, &path))
            .with_context(|| format!("writing {}", path.display()))
    }

    fn load(dir: &Path) -> Result<Self> {
        let path = Self::path(dir);
        let text = fs::read_to_string(&path).with_context(|| {
            let dir = dir.display();
            format!("no cluster in {dir}; create one with `holdfast-lab kubernetes up --dir {dir}`")
        })?;
        serde_json::from_str(&text).with_context(|| format!("reading {}", path.display()))
    }

    fn path(dir: &Path) -> PathBuf {
        dir.join("kubernetes.json")
    }
}

/// A running Kubernetes cluster on this machine.
#[derive(Clone, Debug)]
pub struct Cluster {
    /// Names, addresses and paths.
    pub layout: Layout,
    /// Number of nodes, which are numbered from 1.
    pub nodes: u64,
    /// Directory of the Kubernetes programs.
    pub(super) programs: PathBuf,
    pub(super) ipv6: bool,
    /// How many of the last nodes run in user-mode Linux.
    pub(super) guests: u64,
    /// Set if the control plane runs on the nodes.
    pub(super) stacked: Option<Tuning>,
}

impl Cluster {
    /// Opens the cluster in `dir`.
    ///
    /// # Errors
    /// If there is none.
    pub fn open(dir: &Path) -> Result<Self> {
        let state = State::load(dir)?;
        let layout = Layout { number: state.number, dir: dir.to_path_buf() };
        Ok(Self {
            layout,
            nodes: state.nodes,
            programs: state.programs,
            ipv6: state.ipv6,
            guests: state.guests,
            stacked: state.stacked,
        })
    }

    pub(super) fn change<T>(&self, what: impl FnOnce(&mut State) -> Result<T>) -> Result<T> {
        let _lock = lock(&self.layout.dir)?;
        let mut state = State::load(&self.layout.dir)?;
        let result = what(&mut state)?;
        state.save(&self.layout.dir)?;
        Ok(result)
    }

    pub(super) fn check_node(&self, node: u64) -> Result<()> {
        ensure!(
            (1..=self.nodes).contains(&node),
            "node {node}: this cluster has nodes 1 to {}",
            self.nodes
        );
        Ok(())
    }

    pub(super) const fn is_guest(&self, node: u64) -> bool {
        node + self.guests > self.nodes
    }

    /// Returns a node's init process.
    pub(super) fn machine(&self, node: u64) -> Result<ProcessId> {
        self.check_node(node)?;
        let machine = State::load(&self.layout.dir)?.machines.get(&node).copied();
        let first = machine.filter(|machine| machine.is_alive());
        let first = first.and_then(|machine| crate::process::only_child(machine.pid));
        first.with_context(|| format!("node {node} is not running"))
    }

    /// Returns the command prefix that runs a command in a node's namespaces.
    ///
    /// # Errors
    /// If the node is not running, or is a guest.
    pub fn on_node(&self, node: u64) -> Result<Vec<String>> {
        let first = self.machine(node)?.pid.to_string();
        ensure!(!self.is_guest(node), "node {node} has its own kernel: use `kubectl debug node`");
        let args = ["nsenter", "--target", &first, "--all", "--wdns=/", "--"];
        Ok(args.map(str::to_owned).into())
    }

    /// Runs kubectl and returns its output.
    ///
    /// # Errors
    /// If kubectl fails.
    pub fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        run(&self.layout.dir.join("kubectl").to_string_lossy(), arguments)
    }

    /// Applies YAML or JSON manifests.
    ///
    /// # Errors
    /// If kubectl fails.
    pub fn apply(&self, objects: &str) -> Result<()> {
        let kubectl = self.layout.dir.join("kubectl");
        // The lab owns this cluster, so it may overwrite fields of other field managers.
        let apply = ["apply", "--server-side", "--force-conflicts", "-f", "-"];
        crate::exec::run_with_input(&kubectl.to_string_lossy(), &apply, objects).map(drop)
    }

    /// Runs kubectl until it succeeds.
    pub(super) fn wait_for(&self, arguments: &[&str]) -> Result<()> {
        let mut last = Ok(String::new());
        let done = wait_until(STEP_TIMEOUT, || {
            last = self.kubectl(arguments);
            last.is_ok()
        });
        match last {
            Err(error) if !done => bail!("timed out after {STEP_TIMEOUT:?}: {error:#}"),
            _ => Ok(()),
        }
    }
}

/// Parses a node number (`2`) or name (`n2`).
pub(super) fn number(node: &str) -> Result<u64> {
    let digits = node.strip_prefix('n').unwrap_or(node);
    digits.parse().with_context(|| {
        format!("invalid node {node:?}: expected a number or a name, such as 1 or n1")
    })
}

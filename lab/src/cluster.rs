//! Creating a lab, and injecting faults into it.

use crate::layout::{DiskId, Layout};
use crate::net::{Cut, Filter, Link, Switch};
use crate::process::{ProcessId, named_in_network_namespace, wait_until};
use crate::state::{Registry, State, check_nodes, lock};
use crate::{daemons, disk, down, machine, net, page, pool, rpc, wall_clock};
use anyhow::{Context as _, Result, bail, ensure};
use client::Client;
use nix::sys::signal::Signal;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The default size of a pool, in bytes.
pub const POOL_BYTES: u64 = 10 << 30;
/// Timeout for the daemons to become ready. It only ends a hang.
const READY_TIMEOUT: Duration = Duration::from_secs(180);
/// Timeout for a single readiness probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The specification of a new lab.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The lab's directory, as an absolute path.
    pub dir: PathBuf,
    /// Number of nodes.
    pub nodes: u64,
    /// Number of pools per node. A virtual machine has one.
    pub pools: u64,
    /// Size of each pool, in bytes.
    pub pool_bytes: u64,
    /// Nodes that run in a virtual machine ([`machine`]).
    pub machines: BTreeSet<u64>,
    /// Memory of each virtual machine, in MiB; `None` for the default.
    pub machine_mib: Option<u64>,
    /// The directory of NFS-Ganesha. With it, every node runs a CSI plugin that accepts shared
    /// volumes, even in a virtual machine.
    pub ganesha: Option<PathBuf>,
    /// Whether the pools are on emulated disks with fault injection ([`disk`]).
    pub disks: bool,
    /// With `disks`: whether a node's data directory, which holds its Raft log, is on the same disk
    /// as its pool.
    pub shared_disk: bool,
    /// With `disks`: whether the replicators' wall clocks can be set wrong ([`wall_clock`]).
    pub clocks: bool,
    /// Whether the pools are preallocated files instead of loop devices on sparse files. This has
    /// one layer fewer, like a real node.
    pub preallocated: bool,
    /// Seconds after which an unreachable replica is replaced (R27); `None` for the default.
    pub replace_after_seconds: Option<u64>,
    /// Seconds before replicas are rebalanced; `None` keeps them where they are put.
    pub rebalance_after_seconds: Option<u64>,
    /// Whether the nodes run without TLS, to measure its cost.
    pub plain: bool,
    /// The directory of the programs, if not that of this build.
    pub programs: Option<PathBuf>,
}

impl Plan {
    /// A lab of `nodes` nodes in `dir`, with default settings.
    #[must_use]
    pub fn new(dir: PathBuf, nodes: u64) -> Self {
        let machines = BTreeSet::new();
        Self {
            dir,
            nodes,
            pools: 1,
            pool_bytes: POOL_BYTES,
            machines,
            machine_mib: None,
            ganesha: None,
            disks: false,
            shared_disk: false,
            clocks: false,
            preallocated: false,
            replace_after_seconds: None,
            rebalance_after_seconds: None,
            plain: false,
            programs: None,
        }
    }

    /// Returns the device or file for a pool.
    fn create_disk(&self, layout: &Layout, id: DiskId, programs: &Path) -> Result<PathBuf> {
        if self.preallocated {
            pool::preallocate(layout, id, self.pool_bytes)
        } else if self.disks {
            daemons::new_boot_id(layout, id.node)?;
            disk::create(layout, id, programs, self.pool_bytes, self.shared_disk && id.number == 1)
        } else {
            pool::attach(&pool::create(layout, id, self.pool_bytes)?)
        }
    }
}

/// A running lab.
#[derive(Clone, Debug)]
pub struct Lab {
    /// Names, addresses and paths.
    pub layout: Layout,
    /// The cluster's UUID.
    pub cluster: String,
    /// Number of nodes, which are numbered from 1.
    pub nodes: u64,
    /// Node that runs the CSI controller.
    pub controller_node: u64,
    /// Directory of the programs.
    pub programs: PathBuf,
}

impl Lab {
    /// Opens the lab in `dir`.
    ///
    /// # Errors
    /// If there is none.
    pub fn open(dir: &Path) -> Result<Self> {
        let state = State::load(dir)?.with_context(|| {
            format!(
                "no lab in {}; create one with `holdfast-lab up --dir {}`",
                dir.display(),
                dir.display()
            )
        })?;
        Ok(Self::of(dir, &state))
    }

    fn of(dir: &Path, state: &State) -> Self {
        Self {
            layout: Layout { number: state.number, dir: dir.to_path_buf() },
            cluster: state.cluster.clone(),
            nodes: state.nodes,
            controller_node: state.controller_node,
            programs: state.programs.clone(),
        }
    }

    /// Creates a lab and waits until every node is ready. If this fails or is cancelled, the
    /// resources created so far remain until [`down::lab`] removes them.
    ///
    /// # Errors
    /// If the host lacks a prerequisite, or the daemons do not become ready.
    pub async fn up(plan: &Plan) -> Result<Self> {
        check_nodes(plan.nodes)?;
        ensure!(
            nix::unistd::geteuid().is_root(),
            "a lab requires root, to create namespaces, loop devices and mounts"
        );
        let controller_node = (1..=plan.nodes).rev().find(|node| !plan.machines.contains(node));
        let controller_node = controller_node
            .context("--machines: at least one node must run outside a virtual machine")?;
        let programs = plan.programs.clone().map_or_else(daemons::programs, Ok)?;
        let layout = Registry::default().claim(&plan.dir)?;
        fs::create_dir_all(&plan.dir)?;
        let mut state = State {
            number: layout.number,
            cluster: uuid::Uuid::new_v4().to_string(),
            nodes: plan.nodes,
            controller_node,
            pool_bytes: plan.pool_bytes,
            machines: plan.machines.clone(),
            machine_mib: plan.machine_mib,
            ganesha: plan.ganesha.clone(),
            disks: plan.disks,
            replace_after_seconds: plan.replace_after_seconds,
            rebalance_after_seconds: plan.rebalance_after_seconds,
            plain: plan.plain,
            programs,
            pools: BTreeMap::new(),
            daemons: BTreeMap::new(),
        };
        state.save(&plan.dir)?;
        {
            let _lock = lock(&plan.dir)?;
            net::create_hub(&layout)?;
            if plan.disks {
                daemons::share_mounts(&plan.dir)?;
            }
            for node in 1..=plan.nodes {
                net::create_node(&layout, node)?;
                fs::create_dir_all(layout.node_dir(node))?;
                if plan.clocks {
                    wall_clock::create(&layout, node)?;
                }
                let pools = if plan.machines.contains(&node) {
                    net::release_address(&layout, node)?;
                    vec![machine::create(&layout, node, plan.pool_bytes)?]
                } else {
                    let create = |number| {
                        plan.create_disk(&layout, DiskId { node, number }, &state.programs)
                    };
                    (1..=plan.pools).map(create).collect::<Result<_>>()?
                };
                state.pools.insert(node, pools);
                state.save(&plan.dir)?;
                daemons::configure(&layout, &state, node)?;
                daemons::format_pools(&state, node)?;
            }
            daemons::start_ca(&layout, &state)?;
            for node in 1..=plan.nodes {
                daemons::start(&layout, &mut state, node)?;
            }
        }
        let lab = Self::of(&plan.dir, &state);
        for node in crate::layout::initial_voters(plan.nodes) + 1..=plan.nodes {
            let name = Layout::node_name(node);
            let control_address = layout.control_address(node).to_string();
            lab.client(1)?
                .with_deadline(READY_TIMEOUT)
                .add_node(client::api::AddNodeRequest { node, name, control_address })
                .await?;
        }
        lab.wait_ready(1..=plan.nodes).await?;
        Ok(lab)
    }

    fn change<T>(&self, what: impl FnOnce(&mut State) -> Result<T>) -> Result<T> {
        let _lock = lock(&self.layout.dir)?;
        let mut state = State::load(&self.layout.dir)?.context("the lab no longer exists")?;
        what(&mut state)
    }

    /// Checks that the lab has a node with this number.
    ///
    /// # Errors
    /// If it has none. The message gives the valid range.
    pub fn check_node(&self, node: u64) -> Result<()> {
        ensure!(
            (1..=self.nodes).contains(&node),
            "node {node}: this lab has nodes 1 to {}",
            self.nodes
        );
        Ok(())
    }

    /// Drops all of a node's traffic in both directions.
    ///
    /// # Errors
    /// As [`Lab::cut_some`].
    pub fn cut(&self, node: u64) -> Result<()> {
        self.cut_some(node, Cut::All)
    }

    /// Drops some of a node's traffic.
    ///
    /// # Errors
    /// If there is no such node, it is a virtual machine (whose packets bypass the host's filters),
    /// or `nft` fails.
    pub fn cut_some(&self, node: u64, cut: Cut) -> Result<()> {
        self.check_node(node)?;
        let state = State::load(&self.layout.dir)?.context("the lab no longer exists")?;
        ensure!(
            !state.machines.contains(&node),
            "node {node} is a virtual machine, which cannot be cut off"
        );
        net::cut(&self.layout, node, cut)
    }

    /// Reconnects a node that was cut off.
    ///
    /// # Errors
    /// If there is no such node or `nft` fails.
    pub fn heal(&self, node: u64) -> Result<()> {
        self.check_node(node)?;
        net::heal(&self.layout, node)
    }

    /// Sets the rate and the delay of a node's link.
    ///
    /// # Errors
    /// If there is no such node, and as [`net::set_link`].
    pub fn set_link(&self, node: u64, link: Link) -> Result<()> {
        self.check_node(node)?;
        net::set_link(&self.layout, &self.programs, node, link)
    }

    /// Makes the switch drop some frames between `node` and `peer`, or between `node` and all other
    /// nodes. The default filter undoes an earlier call for the same nodes.
    ///
    /// # Errors
    /// If there is no such node, and as [`net::set_filter`].
    pub fn set_filter(&self, node: u64, peer: Option<u64>, filter: Filter) -> Result<()> {
        peer.into_iter().chain([node]).try_for_each(|node| self.check_node(node))?;
        net::set_filter(&self.layout, self.nodes, node, peer, filter)
    }

    /// Turns the switch that connects all nodes off or on.
    ///
    /// # Errors
    /// If `ip` or `nft` fails.
    pub fn set_switch(&self, switch: Switch) -> Result<()> {
        net::set_switch(&self.layout, self.nodes, switch)
    }

    /// Kills the node's daemons with SIGKILL. For a virtual machine this is a power cut.
    ///
    /// # Errors
    /// If there is no such node or a daemon does not exit.
    pub fn kill(&self, node: u64) -> Result<()> {
        self.check_node(node)?;
        self.change(|state| daemons::kill(&self.layout, state, node))
    }

    /// Kills all processes of a node: its daemons, their children, and the users of its volumes.
    ///
    /// # Errors
    /// If there is no such node or a process does not exit.
    pub fn crash(&self, node: u64) -> Result<()> {
        self.check_node(node)?;
        daemons::crash(&self.layout, node)
    }

    /// Simulates a power cut on a node with an emulated disk. Its processes are killed, its boot id
    /// changes, and `seed` decides which unflushed writes are lost. The disks stay off until
    /// [`Lab::set_disk`] is called. Returns what the first has lost.
    ///
    /// # Errors
    /// If there is no such node or disk, or a process does not exit.
    pub fn cut_power(&self, node: u64, seed: u64) -> Result<disk::Loss> {
        self.crash(node)?;
        daemons::new_boot_id(&self.layout, node)?;
        for id in self.disks(node).skip(1) {
            disk::cut_power(&self.layout, id, seed ^ id.number)?;
        }
        disk::cut_power(&self.layout, node, seed)
    }

    /// The emulated disks of a node. The first is always listed, so that its absence is reported.
    pub(crate) fn disks(&self, node: u64) -> impl Iterator<Item = DiskId> {
        let all = (1..).map(move |number| DiskId { node, number });
        all.take_while(|id| id.number == 1 || self.layout.disk_socket(*id).exists())
    }

    /// Makes all disks of a node fail, hang or work again.
    ///
    /// # Errors
    /// If there is no such node or disk.
    pub fn set_disk(&self, node: u64, mode: disk::Mode) -> Result<()> {
        self.check_node(node)?;
        self.disks(node).try_for_each(|id| disk::set_mode(&self.layout, id, mode))
    }

    /// Makes each block on a node's disks that begins with `prefix` unreadable, and returns their
    /// number. The data must have been flushed.
    ///
    /// # Errors
    /// If there is no such node or disk.
    pub fn add_bad_sectors(
        &self,
        node: u64,
        prefix: &[u8],
        sector: disk::BadSector,
    ) -> Result<usize> {
        self.check_node(node)?;
        let mut blocks = 0;
        for id in self.disks(node) {
            for offset in disk::find_blocks(&self.layout, id, prefix)? {
                disk::add_bad_sector(&self.layout, id, offset, sector)?;
                blocks += 1;
            }
        }
        Ok(blocks)
    }

    /// Sets the speed of a node's disk.
    ///
    /// # Errors
    /// If there is no such node or disk.
    pub fn set_disk_profile(&self, node: u64, profile: disk::Profile) -> Result<()> {
        self.check_node(node)?;
        disk::set_profile(&self.layout, node, profile)
    }

    /// Returns the requests that a node's pool has sent to its disk since the lab was created.
    ///
    /// # Errors
    /// If there is no such node or disk.
    pub fn disk_counters(&self, node: u64) -> Result<disk::Counters> {
        self.check_node(node)?;
        Ok(disk::status(&self.layout, node)?.counters)
    }

    /// Sends a signal to one of a node's daemons. With a `limit`, waits that long for it to exit.
    ///
    /// # Errors
    /// If there is no such daemon, or it does not exit in time.
    pub fn signal(
        &self,
        node: u64,
        daemon: &str,
        signal: Signal,
        limit: Option<Duration>,
    ) -> Result<()> {
        self.check_node(node)?;
        let state = State::load(&self.layout.dir)?.context("the lab no longer exists")?;
        let process = daemons::process(&state, node, daemon)?;
        process.signal(signal)?;
        let gone = |limit| wait_until(limit, || !process.is_alive());
        ensure!(limit.is_none_or(gone), "{daemon} of node {node} did not exit");
        Ok(())
    }

    /// Returns a node's processes whose program is called `name`, including children of daemons.
    ///
    /// # Errors
    /// If there is no such node or /proc cannot be listed.
    pub fn processes(&self, node: u64, name: &str) -> Result<Vec<ProcessId>> {
        self.check_node(node)?;
        let namespace = Layout::namespace_path(&self.layout.namespace(node));
        named_in_network_namespace(&namespace, name)
    }

    /// Starts the node's daemons that are not running; see [`Lab::wait_ready`].
    ///
    /// # Errors
    /// If there is no such node or a daemon cannot be started.
    pub fn start(&self, node: u64) -> Result<()> {
        self.check_node(node)?;
        self.change(|state| daemons::start(&self.layout, state, node))
    }

    /// Has all daemons that start from now on run the programs in `directory`, to test an upgrade.
    ///
    /// # Errors
    /// If the lab's state cannot be written.
    pub fn install(&self, directory: &Path) -> Result<()> {
        self.change(|state| {
            state.programs = directory.into();
            state.save(&self.layout.dir)
        })
    }

    /// Returns the control sockets of all nodes in node order, as `unix://PATH,unix://PATH,…`.
    /// This is a value for `holdfast --endpoints` or `HOLDFAST_ENDPOINTS`.
    #[must_use]
    pub fn endpoints(&self) -> String {
        let endpoint = |node| format!("unix://{}", self.layout.control_socket(node).display());
        (1..=self.nodes).map(endpoint).collect::<Vec<_>>().join(",")
    }

    /// Returns the environment variables that make `holdfast` an administrator of this lab.
    #[must_use]
    pub fn variables(&self) -> [(&'static str, String); 2] {
        let credentials = self.layout.user_credentials().display().to_string();
        [("HOLDFAST_ENDPOINTS", self.endpoints()), ("HOLDFAST_CREDENTIALS", credentials)]
    }

    /// Returns POSIX shell commands that put the lab's programs on the `PATH` and point `holdfast`
    /// at this lab.
    #[must_use]
    pub fn shell_environment(&self) -> String {
        let quoted = |text: &str| format!("'{}'", text.replace('\'', r"'\''"));
        let exports =
            self.variables().map(|(name, value)| format!("export {name}={}", quoted(&value)));
        format!(
            "{}\nexport PATH={}:\"$PATH\"",
            exports.join("\n"),
            quoted(&self.programs.to_string_lossy())
        )
    }

    /// Returns a client for all replicators over their Unix sockets, which tries `node` first.
    ///
    /// # Errors
    /// If a socket path does not fit.
    pub fn client(&self, node: u64) -> Result<Client> {
        rpc::replicators(&self.layout, core::iter::once(node).chain(self.others(node)))
    }

    /// Returns a client for the replicator on `node` only.
    ///
    /// # Errors
    /// If the socket path does not fit.
    pub fn local_client(&self, node: u64) -> Result<Client> {
        rpc::replicators(&self.layout, [node])
    }

    /// All nodes but `node`.
    pub fn others(&self, node: u64) -> impl Iterator<Item = u64> + use<> {
        (1..=self.nodes).filter(move |other| *other != node)
    }

    /// Waits until the nodes' replicators report that they are ready (leader known, metadata
    /// applied, pool open) and their CSI plugins respond.
    ///
    /// # Errors
    /// If a daemon exits or does not become ready. The message includes the end of its log.
    pub async fn wait_ready(&self, nodes: impl IntoIterator<Item = u64>) -> Result<()> {
        let nodes: Vec<u64> = nodes.into_iter().collect();
        let state = State::load(&self.layout.dir)?.context("the lab no longer exists")?;
        let machines = state.machines.iter().filter(|node| nodes.contains(node));
        let mut watchdogs: Vec<_> = machines.copied().map(machine::Watchdog::new).collect();
        let mut end = Instant::now() + READY_TIMEOUT;
        for node in nodes {
            loop {
                let missing = match self.missing(node).await? {
                    None => break,
                    Some(missing) => missing,
                };
                // User-mode Linux occasionally hangs while it starts. Each gets a second attempt.
                for hung in watchdogs.extract_if(.., |watchdog| watchdog.has_expired(&self.layout))
                {
                    self.kill(hung.node)?;
                    self.start(hung.node)?;
                    end = Instant::now() + READY_TIMEOUT;
                }
                if Instant::now() >= end {
                    bail!(
                        "{} of node {node} is not ready after {READY_TIMEOUT:?}; {}",
                        missing,
                        daemons::log_tail(&self.layout, node, missing)
                    );
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Returns the first daemon of `node` that is not ready yet.
    async fn missing(&self, node: u64) -> Result<Option<&'static str>> {
        let state = State::load(&self.layout.dir)?.context("the lab no longer exists")?;
        for name in daemons::names(&state, node) {
            let process = state.daemons.get(&node).and_then(|daemons| daemons.get(name));
            if !process.is_some_and(|process| process.is_alive()) {
                bail!(
                    "{name} of node {node} exited; {}",
                    daemons::log_tail(&self.layout, node, name)
                );
            }
            let ready = match name {
                daemons::REPLICATOR => self.replicator_ready(node).await,
                daemons::RELAY => true,
                daemons::CSI_NODE | daemons::CSI_RELAY => {
                    probe(&self.layout.csi_socket(node)).await
                }
                daemons::CONTROLLER => probe(&self.layout.probe_socket(node)).await,
                _ => probe(&self.layout.controller_socket(node)).await,
            };
            if !ready {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    async fn replicator_ready(&self, node: u64) -> bool {
        let Ok(client) = self.local_client(node) else { return false };
        let client = client.with_deadline(PROBE_TIMEOUT);
        client.get_node().await.is_ok_and(|node| node.ready && node.leader != 0)
    }

    /// Stops the lab and removes all of its resources.
    ///
    /// # Errors
    /// If a resource could not be removed. The others are removed regardless.
    pub fn down(&self) -> Result<()> {
        down::lab(&self.layout)
    }

    /// Makes the web UI reachable from the host. [`Lab::describe`] then includes its link.
    ///
    /// # Errors
    /// As [`page::open`].
    pub fn open_page(&self) -> Result<()> {
        page::open(&self.layout, &self.programs, self.controller_node)
    }

    /// Describes the lab's sockets and addresses, for the user.
    #[must_use]
    pub fn describe(&self) -> String {
        let mut text = format!(
            "lab {} in {}: cluster {}\n",
            self.layout.number,
            self.layout.dir.display(),
            self.cluster
        );
        for node in 1..=self.nodes {
            text += &format!(
                "  n{node}  control  {}  unix://{}\n      replicas {}\n      csi-node unix://{}\n",
                self.layout.control_address(node),
                self.layout.control_socket(node).display(),
                self.layout.data_address(node),
                self.layout.csi_socket(node).display(),
            );
            if node == self.controller_node {
                let socket = self.layout.controller_socket(node);
                text += &format!("      csi-controller unix://{}\n", socket.display());
            }
            if node == self.controller_node && self.has_controller() {
                let metrics = self.layout.metrics_address(node);
                let pem = self.layout.scraper_credentials();
                text +=
                    &format!("      metrics  {metrics}, client certificate {}\n", pem.display());
            }
        }
        text += &format!(
            "  TCP addresses are reachable only inside the lab: nsenter --net={} COMMAND\n",
            Layout::namespace_path(&self.layout.hub()).display()
        );
        if !self.has_controller() {
            text += "  For metrics and the web UI, run `make programs` before you create a lab.\n";
        } else if let Some(link) = page::link(&self.layout) {
            text += &format!("  web UI {link}\n");
        }
        text
    }

    fn has_controller(&self) -> bool {
        self.programs.join(daemons::CONTROLLER).is_file()
    }
}

async fn probe(socket: &Path) -> bool {
    let probe = async {
        let mut identity = rpc::csi_identity(socket).await?;
        let answer = identity.probe(proto::csi::ProbeRequest {}).await?.into_inner();
        // An absent value means ready (CSI specification, Probe).
        Ok::<_, anyhow::Error>(answer.ready.unwrap_or(true))
    };
    matches!(timeout(PROBE_TIMEOUT, probe).await, Ok(Ok(true)))
}

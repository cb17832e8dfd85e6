//! `holdfast-join`: prepares a node of a Kubernetes cluster for its replicator.
#![forbid(unsafe_code)]

use anyhow::{Context as _, Result};
use ca::Requester;
use clap::Parser;
use client::api::{AddNodeRequest, GetClusterResponse, Pool};
use client::credentials::Credentials;
use join::devices::Devices;
use join::files::{self, PoolEntry, control};
use join::handover::Role;
use join::inspect::{self, Contents};
use join::network::Subnet;
use join::object::Object;
use join::pool::{Place, Pools, Traits};
use join::registry::{Candidate, JoinError, Registry};
use join::{certificate, cluster, io_uring};
use k8s::Kubernetes;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use types::ErrorCode;
use uuid::Uuid;

/// How often the files that only a start reads are verified.
const SCRUB_INTERVAL: Duration = Duration::from_secs(600);
/// The retry interval while waiting for the initial voters or for a Raft leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The timeouts of the Kubernetes API are long, because kubelet restarts a failed init container slowly.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const CALL_TIMEOUT: Duration = Duration::from_secs(60);

/// Prepares this node for its replicator: node number, pool, configuration and certificate.
///
/// Runs as an init container on every start of the replicator's pod, and is idempotent. Nodes
/// coordinate through the ConfigMap holdfast-registry in Holdfast's namespace.
#[derive(Debug, Parser)]
#[command(name = "holdfast-join", version)]
struct Arguments {
    /// Name of this node in Kubernetes
    #[arg(long, env = "NODE_NAME", value_name = "NAME")]
    node_name: String,
    /// IP address at which other nodes reach this node
    #[arg(long, env = "HOST_IP", value_name = "IP")]
    address: IpAddr,
    /// Namespace that Holdfast is installed in
    #[arg(long, env = "NAMESPACE", value_name = "NAME")]
    namespace: String,
    /// Subnet of this node's address for replication [default: use --address]
    #[arg(long, env = "STORAGE_NETWORK", value_name = "CIDR")]
    storage_network: Option<Subnet>,
    /// Number of nodes that must register before the cluster is bootstrapped: 1, 3 or 5 [default:
    /// 3, or 1 if the DaemonSet has fewer nodes]
    #[arg(long, env = "INITIAL_VOTERS", value_name = "N")]
    initial_voters: Option<usize>,
    /// Kubelet's root directory, to be checked
    #[arg(long, value_name = "DIRECTORY", default_value = "/var/lib/kubelet")]
    kubelet_directory: PathBuf,
    /// The replicator's front-end, to be checked
    #[arg(long, value_name = "NAME", default_value = "auto")]
    frontend: String,
    /// Holdfast's data directory on this node
    #[arg(long, value_name = "DIRECTORY", default_value = "/var/lib/holdfast")]
    directory: PathBuf,
    /// Also write the daemons' configuration here, where the node's next pod cannot change it
    #[arg(long, value_name = "DIRECTORY")]
    pod_directory: Option<PathBuf>,
    /// Pool configuration (JSON)
    #[arg(long, value_name = "FILE", default_value = "/etc/holdfast/pools.json")]
    pools: PathBuf,
    /// The replicator program, used to read the pool and to format a new one
    #[arg(long, value_name = "PROGRAM", default_value = "/usr/bin/replicator")]
    replicator: PathBuf,
    /// Allow io_uring for privileged processes, if the kernel allows it for none
    #[arg(long)]
    enable_io_uring: bool,
    /// Prepare nothing; keep running and renew the certificate of an already prepared node
    #[arg(long)]
    renew: bool,
    /// Kubeconfig file [default: the pod's service account]
    #[arg(long, env = "KUBECONFIG", value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
    let Err(error) = run(Arguments::parse()).await else { return ExitCode::SUCCESS };
    // One line, because `holdfast status` shows the last one.
    eprintln!("{error:#}");
    ExitCode::FAILURE
}

async fn run(arguments: Arguments) -> Result<()> {
    let kubeconfig = arguments.kubeconfig.as_deref();
    let kubernetes = Kubernetes::with_connect_timeout(kubeconfig, CONNECT_TIMEOUT)
        .await?
        .with_timeout(CALL_TIMEOUT);
    let ca = Requester::new(kubernetes.clone(), &arguments.namespace);
    if arguments.renew {
        return renew(&arguments, &ca).await;
    }
    if arguments.enable_io_uring {
        io_uring::enable_for_privileged(Path::new(io_uring::SYSCTL))?;
    }
    preflight(&arguments).await?;
    let data_address = match arguments.storage_network {
        Some(subnet) => subnet.own_address(arguments.address)?,
        None => arguments.address,
    };
    let text = std::fs::read_to_string(&arguments.pools);
    let text = text.with_context(|| arguments.pools.display().to_string())?;
    let pools = Pools::parse(&text)?;
    let places = pools.of(&arguments.node_name, &arguments.directory)?;
    std::fs::create_dir_all(&arguments.directory)
        .with_context(|| arguments.directory.display().to_string())?;

    let object = Object::new(&kubernetes, &arguments.namespace);
    let directory = &arguments.directory;
    let name = &arguments.node_name;
    let mut node = Candidate {
        name: name.clone(),
        address: arguments.address.to_string(),
        identity: files::read_identity(directory)?,
        contents: Contents::Unknown("it was not read".into()),
        may_bootstrap: false,
    };
    let mut contents = vec![node.contents.clone(); places.len()];
    // A member's pool is not read: the previous pod may be using it, or else volumes are waiting.
    let found = object.read().await?.map(|(registry, _)| registry);
    let confirmed = found.as_ref().and_then(|registry| registry.own_identity(&node));
    if !confirmed.is_some_and(|own| files::has_been_member(directory, own.number)) {
        contents = read_pools(&arguments, &places, &mut node);
    }
    if !places.is_empty()
        && node.identity.is_none()
        && !found.is_some_and(|registry| registry.is_decided())
    {
        if let Err(error) = prepare_places(&places) {
            // The other nodes need not wait for this one.
            register(&arguments, &object, &node).await?;
            return Err(error);
        }
        node.may_bootstrap = true;
    }
    let (mut registry, credentials, view) = loop {
        let registry = enter(&arguments, &object, &node).await?;
        let entry = &registry.nodes[name];
        let credentials =
            certificate::obtain(&ca, directory, registry.cluster, entry.number).await?;
        if entry.prepared {
            let daemon_sets = kubernetes.namespaced(&arguments.namespace);
            let address = &node.address;
            let devices = Devices { daemon_sets, directory, address, credentials: &credentials };
            join::update::wait_until_safe(name, &cluster::members(&registry), &devices).await;
        }
        // A former member stays one unless the cluster reports otherwise, because the cluster may
        // need its vote to elect a leader.
        let view = if entry.prepared {
            cluster::view(&cluster::members(&registry), Some(&credentials)).await
        } else {
            GetClusterResponse::default()
        };
        if !view.removed_nodes.contains(&entry.number) {
            break (registry, credentials, view);
        }
        tracing::info!(
            entry.number,
            "the cluster has removed this node: it joins under a new number once it is admitted"
        );
        change(&object, |registry| registry.assign_number(&node)).await?;
        contents = read_pools(&arguments, &places, &mut node);
    };

    let recorded = former_pools(&arguments, &view, registry.nodes[name].number);
    let recorded = recorded.as_deref();
    let preparation = Preparation {
        arguments: &arguments,
        registry: &registry,
        node: &node,
        recorded,
        places: &places,
    };
    let devices = preparation.run(&mut contents)?;
    node.contents = Contents::most_telling(&contents);
    let own = registry.identity(&node).context("this node's entry is gone")?;
    files::write_identity(directory, &own)?;
    let mark = |registry: &mut Registry| {
        registry.nodes.entry(name.clone()).and_modify(|entry| entry.prepared = true);
    };
    let has_state = files::has_been_member(directory, own.number) || node.contents.is_used();
    let peers = loop {
        registry = change(&object, mark).await?;
        match registry.peers(&own, has_state) {
            Some(peers) => break peers,
            None => wait_for_nodes(&registry).await,
        }
    };
    // A replicator with a used pool, or without a pool, joins by itself.
    let is_new = !has_state && node.contents.pool().is_some() && !peers.is_empty();
    let addresses = (node.address.as_str(), &*data_address.to_string());
    files::write_configuration(directory, &own, addresses, peers, devices, pools.zone(name))?;
    if let Some(own) = &arguments.pod_directory {
        for file in [files::REPLICATOR, files::CSI_NODE] {
            std::fs::copy(directory.join(file), own.join(file))
                .with_context(|| format!("copying {file} to {}", own.display()))?;
        }
    }
    if is_new && own.initial_voters.is_empty() {
        add_to_cluster(&arguments, &object, &credentials, own.number).await;
    }
    tracing::info!(cluster = %own.cluster, own.number, ?own.initial_voters, "ready");
    Ok(())
}

/// Renews the certificate until SIGTERM, then exits at once, so as not to delay the next pod.
async fn renew(arguments: &Arguments, ca: &Requester) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let own =
        files::read_identity(&arguments.directory)?.context("--renew: this node has not joined")?;
    tokio::select! {
        () = certificate::renew(ca, &arguments.directory, own.cluster, own.number) => {}
        () = scrub_forever(&arguments.directory) => {}
        _ = terminate.recv() => {}
    }
    Ok(())
}

async fn scrub_forever(directory: &Path) {
    loop {
        tokio::time::sleep(SCRUB_INTERVAL).await;
        let directory = directory.to_owned();
        let _ = tokio::task::spawn_blocking(move || files::scrub(&directory)).await;
    }
}

/// Fails if the node lacks something that its replicator needs, and logs all checks.
async fn preflight(arguments: &Arguments) -> Result<()> {
    let mut command = Command::new(&arguments.replicator);
    command.args(["preflight", "--starting", "--frontend", &arguments.frontend]);
    // After a reboot, the cluster may need the node's replicas and its vote even without a front-end.
    let is_new = files::read_identity(&arguments.directory)?.is_none();
    let is_update = Role::new("replicator").is_taken().await;
    anyhow::ensure!(
        !(is_new && is_update),
        "directory: this node's replicator runs, but its data are not in {}; restore the chart value, or run \
         `holdfast uninstall` and move them first",
        arguments.directory.display()
    );
    if is_new || is_update {
        command.arg("--require-frontend");
    }
    command.arg("--directory").arg(&arguments.directory);
    command.arg("--kubelet-directory").arg(&arguments.kubelet_directory);
    let output = command.stdout(Stdio::from(std::io::stderr())).output();
    let output = output.with_context(|| format!("starting {}", arguments.replicator.display()))?;
    anyhow::ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

async fn register(arguments: &Arguments, object: &Object, node: &Candidate) -> Result<Registry> {
    let voters = match arguments.initial_voters {
        Some(voters) => voters,
        None if matches!(object.node_count().await?, 1 | 2) => 1,
        None => 3,
    };
    object.update(|found| Ok(Registry::enter(found, Uuid::new_v4(), voters, node)?)).await
}

/// Registers the node and waits until its cluster and number are final.
async fn enter(arguments: &Arguments, object: &Object, node: &Candidate) -> Result<Registry> {
    loop {
        match register(arguments, object, node).await {
            Ok(registry) if registry.is_decided() => return Ok(registry),
            Ok(registry) => wait_for_nodes(&registry).await,
            // If an administrator deletes that registry, this node recreates its own at once.
            Err(error) if matches!(error.downcast_ref(), Some(JoinError::OtherCluster { .. })) => {
                tracing::error!("{error}");
                tokio::time::sleep(4 * RETRY_INTERVAL).await;
            }
            Err(error) => return Err(error),
        }
    }
}

async fn wait_for_nodes(registry: &Registry) {
    let message = ErrorCode::WaitingForVoters.tag("waiting for more nodes, or for one with a pool");
    tracing::info!(registered = registry.reachable().len(), "{message}");
    tokio::time::sleep(RETRY_INTERVAL).await;
}

async fn change(object: &Object, change: impl Fn(&mut Registry)) -> Result<Registry> {
    let changed = |found: Option<Registry>| {
        let mut registry = found.context("the registry is gone")?;
        change(&mut registry);
        Ok(registry)
    };
    object.update(changed).await
}

/// Prepares every place, and creates missing files. Fails, with the last error, only if all of them do.
fn prepare_places(places: &[(Place, Traits)]) -> Result<()> {
    let mut is_any_usable = false;
    let mut last_error = None;
    for (place, _) in places {
        match place.prepare(true) {
            Ok(_) => is_any_usable = true,
            Err(error) => last_error = Some(error),
        }
    }
    match last_error {
        Some(error) if !is_any_usable => Err(error),
        _ => Ok(()),
    }
}

/// Reads all devices, and tells `node` what they hold.
fn read_pools(
    arguments: &Arguments,
    places: &[(Place, Traits)],
    node: &mut Candidate,
) -> Vec<Contents> {
    let all: Vec<_> = places.iter().map(|(place, _)| read_pool(arguments, place)).collect();
    node.contents = Contents::most_telling(&all);
    all
}

fn read_pool(arguments: &Arguments, place: &Place) -> Contents {
    match place {
        Place::File(path, _) | Place::Loop(path, _) if !path.exists() => Contents::NoPool,
        _ => match place.prepare(false) {
            Ok(device) => Contents::read(&arguments.replicator, &device),
            Err(error) => Contents::Unknown(format!("{error:#}")),
        },
    }
}

/// The pools of node `number` according to the leader. A cluster that needs this node's vote has no
/// leader now, so a node that still has its Raft log falls back on its last configuration.
fn former_pools(
    arguments: &Arguments,
    view: &GetClusterResponse,
    number: u64,
) -> Option<Vec<Pool>> {
    if let Some(node) = view.nodes.iter().find(|node| node.node == number) {
        return Some(node.pools.clone());
    }
    let directory = &arguments.directory;
    let paths = files::configured_pools(directory)?;
    if !files::has_been_member(directory, number) {
        return None;
    }
    Some(paths.into_iter().map(|path| Pool { path, configured: true, ..Pool::default() }).collect())
}

/// Creates and formats the pools that a node has never had.
struct Preparation<'a> {
    arguments: &'a Arguments,
    registry: &'a Registry,
    node: &'a Candidate,
    /// See [`former_pools`].
    recorded: Option<&'a [Pool]>,
    places: &'a [(Place, Traits)],
}

impl Preparation<'_> {
    /// Returns the pools for the replicator's configuration. An unusable disk is included, so that the
    /// replicator reports it, and is an error only if the node is left without any pool.
    fn run(&self, contents: &mut [Contents]) -> Result<Vec<PoolEntry>> {
        let mut pools = Vec::new();
        let mut errors = Vec::new();
        for ((place, traits), contents) in self.places.iter().zip(contents) {
            let path = self.prepare(place, contents).unwrap_or_else(|error| {
                tracing::warn!("{} is not usable: {error:#}", place.path().display());
                errors.push(error);
                Some(place.path().to_owned())
            });
            if let Some(path) = path {
                pools.push(PoolEntry { path, traits: traits.clone() });
            }
        }
        let had_pools = self.registry.nodes[&self.node.name].prepared
            && self.recorded.is_none_or(|recorded| !recorded.is_empty());
        let has_none = !had_pools && errors.len() == self.places.len();
        if has_none && let Some(error) = errors.pop() {
            return Err(error);
        }
        Ok(pools)
    }

    /// Whether it is known that no pool was at `place`. Otherwise a blank disk is a failed one (R11).
    fn is_addition(&self, place: &Place) -> bool {
        self.recorded.is_some_and(|pools| match place {
            // The record has the name of the loop device, which changes.
            Place::Loop(..) => {
                pools.iter().filter(|pool| pool.configured).count() < self.places.len()
            }
            _ => pools.iter().all(|pool| place.path().as_os_str() != pool.path.as_str()),
        })
    }

    /// Returns the path of one pool. `None` means that the node must run without it for now.
    fn prepare(&self, place: &Place, contents: &mut Contents) -> Result<Option<PathBuf>> {
        let Self { arguments, registry, node, .. } = *self;
        let entry = &registry.nodes[&node.name];
        let is_addition = self.is_addition(place);
        if is_addition {
            *contents = read_pool(arguments, place);
            // An unused pool would make a member that has lost its Raft log look new (R32).
            if contents.pool().is_none()
                && !files::has_been_member(&arguments.directory, entry.number)
            {
                tracing::warn!(
                    "the node rejoins without its new pool; restart this pod afterwards"
                );
                return Ok(None);
            }
        }
        let prepared = entry.prepared && !is_addition;
        let device = place.prepare(true)?;
        let run = |command: &[&str]| {
            tracing::info!("{}", inspect::run(&arguments.replicator, command, &device)?);
            anyhow::Ok(Contents::read(&arguments.replicator, &device))
        };
        if let Some(pool) = contents.pool().filter(|pool| pool.cluster != registry.cluster) {
            // Another cluster's pool is wiped only if it certainly holds no replica, and only for a
            // node that is not a member yet: a member may merely have been given the wrong disk.
            let may_wipe = pool.is_empty() && registry.own_identity(node).is_none();
            *contents = if may_wipe {
                run(&["wipe", "--cluster", &pool.cluster.to_string()])?
            } else {
                Contents::Unknown("it belongs to another cluster".into())
            };
        }
        if !prepared && !contents.is_used() {
            *contents = run(&["init", "--if-needed", "--cluster", &registry.cluster.to_string()])?;
            anyhow::ensure!(contents.pool().is_some(), "the new pool: {contents:?}");
        }
        Ok(Some(device))
    }
}

/// Adds this node to the running cluster, retrying until it succeeds. Idempotent.
async fn add_to_cluster(
    arguments: &Arguments,
    object: &Object,
    credentials: &Credentials,
    node: u64,
) {
    let request = AddNodeRequest {
        node,
        name: arguments.node_name.clone(),
        control_address: control(&arguments.address.to_string()),
    };
    let ask = async || {
        let (registry, _) = object.read().await?.context("the registry is gone")?;
        let client = cluster::reach(&cluster::members(&registry), Some(credentials)).await?;
        anyhow::Ok(client.add_node(request.clone()).await?)
    };
    while let Err(error) = ask().await {
        tracing::warn!(%error, "cannot join the cluster yet; retrying");
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

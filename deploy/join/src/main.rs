//! `holdfast-join`: prepares a node of a Kubernetes cluster for its replicator.
#![forbid(unsafe_code)]

use anyhow::{Context as _, Result};
use clap::Parser;
use client::api::AddNodeRequest;
use client::credentials::Credentials;
use join::certificate::Controllers;
use join::cluster;
use join::files::{self, control};
use join::inspect::{self, Contents};
use join::object::Object;
use join::pool::{Place, Pools};
use join::registry::{Candidate, JoinError, Registry};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use types::ErrorCode;
use uuid::Uuid;

/// The retry interval while waiting for the initial voters or for a Raft leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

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
    /// Number of initial Raft voters: 1, 3 or 5. The cluster is bootstrapped once that many nodes
    /// have registered
    #[arg(long, env = "INITIAL_VOTERS", value_name = "N", default_value_t = 3)]
    initial_voters: usize,
    /// Holdfast's data directory on this node
    #[arg(long, value_name = "DIRECTORY", default_value = "/var/lib/holdfast")]
    directory: PathBuf,
    /// Pool configuration (TOML)
    #[arg(long, value_name = "FILE", default_value = "/etc/holdfast/pools.toml")]
    pools: PathBuf,
    /// The replicator program, used to read the pool and to format a new one
    #[arg(long, value_name = "PROGRAM", default_value = "/usr/bin/replicator")]
    replicator: PathBuf,
    /// Prepare nothing; keep running and renew the certificate of an already prepared node
    #[arg(long)]
    renew: bool,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
    let arguments = Arguments::parse();
    let kubernetes = kube::Client::try_default().await.context("the Kubernetes API")?;
    let controllers = Controllers::new(kubernetes.clone(), &arguments.namespace);
    if arguments.renew {
        return renew(&arguments, &controllers).await;
    }
    let text = std::fs::read_to_string(&arguments.pools);
    let text = text.with_context(|| arguments.pools.display().to_string())?;
    let (place, traits) = Pools::parse(&text)?.of(&arguments.node_name)?;
    std::fs::create_dir_all(&arguments.directory)
        .with_context(|| arguments.directory.display().to_string())?;

    let object = Object::new(kubernetes, &arguments.namespace);
    let (directory, name) = (&arguments.directory, &arguments.node_name);
    let mut node = Candidate {
        name: name.clone(),
        address: arguments.address.to_string(),
        identity: files::read_identity(directory)?,
        contents: Contents::Unknown("it was not read".into()),
    };
    // Volumes wait while their replicator restarts, so a member does not spend time on its pool.
    let confirmed = object.read().await?.and_then(|(registry, _)| registry.own_identity(&node));
    if !confirmed.is_some_and(|own| files::has_been_member(directory, own.number)) {
        node.contents = read_pool(&arguments, &place);
    }
    let (mut registry, credentials) = loop {
        let registry = enter(&arguments, &object, &node).await?;
        let entry = &registry.nodes[name];
        let credentials = controllers.obtain(directory, registry.cluster, entry.number).await?;
        // A former member stays one unless the cluster reports otherwise, because the cluster may
        // need its vote to elect a leader.
        let members = cluster::members(&registry);
        if !entry.prepared
            || !cluster::has_removed(&members, Some(&credentials), entry.number).await
        {
            break (registry, credentials);
        }
        tracing::info!(
            entry.number,
            "the cluster has removed this node: it joins under a new number"
        );
        change(&object, |registry| registry.assign_number(&node)).await?;
        node.contents = read_pool(&arguments, &place);
    };

    let device = prepare_pool(&arguments, &registry, &place, &mut node)?;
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
    // A replicator with a used pool joins by itself, and one without a pool has been a member.
    let is_new = !has_state && node.contents.pool().is_some() && !peers.is_empty();
    files::write_configuration(directory, &own, &node.address, peers, &device, traits)?;
    if is_new && own.initial_voters.is_empty() {
        add_to_cluster(&arguments, &object, &credentials, own.number).await;
    }
    tracing::info!(cluster = %own.cluster, own.number, ?own.initial_voters, "ready");
    Ok(())
}

/// Renews the certificate until SIGTERM, then exits at once: the next replicator starts only after
/// this whole pod has terminated.
async fn renew(arguments: &Arguments, controllers: &Controllers) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let own =
        files::read_identity(&arguments.directory)?.context("--renew: this node has not joined")?;
    tokio::select! {
        () = controllers.renew(&arguments.directory, own.cluster, own.number) => {}
        _ = terminate.recv() => {}
    }
    Ok(())
}

/// Registers the node and waits until its cluster and number are final.
async fn enter(arguments: &Arguments, object: &Object, node: &Candidate) -> Result<Registry> {
    let fresh = Uuid::new_v4();
    let entered = |found| Ok(Registry::enter(found, fresh, arguments.initial_voters, node)?);
    loop {
        match object.update(entered).await {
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
    let message = ErrorCode::WaitingForVoters.tag("waiting for more nodes to register");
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

fn read_pool(arguments: &Arguments, place: &Place) -> Contents {
    match place {
        Place::File(path, _) | Place::Loop(path, _) if !path.exists() => Contents::NoPool,
        _ => match place.prepare(false) {
            Ok(device) => Contents::read(&arguments.replicator, &device),
            Err(error) => Contents::Unknown(format!("{error:#}")),
        },
    }
}

/// Returns the path of the pool, after formatting it if the node is new and brings none along.
fn prepare_pool(
    arguments: &Arguments,
    registry: &Registry,
    place: &Place,
    node: &mut Candidate,
) -> Result<PathBuf> {
    let prepared = registry.nodes[&node.name].prepared;
    let device = match place.prepare(true) {
        Err(error) if prepared => {
            tracing::warn!("the replicator starts without its pool: {error:#}");
            let (Place::Device(path) | Place::File(path, _) | Place::Loop(path, _)) = place;
            return Ok(path.clone());
        }
        device => device?,
    };
    let run = |command: &[&str]| {
        tracing::info!("{}", inspect::run(&arguments.replicator, command, &device)?);
        anyhow::Ok(Contents::read(&arguments.replicator, &device))
    };
    if let Some(pool) = node.contents.pool().filter(|pool| pool.cluster != registry.cluster) {
        node.contents = if pool.is_empty() && registry.own_identity(node).is_none() {
            run(&["wipe", "--cluster", &pool.cluster.to_string()])?
        } else {
            Contents::Unknown("it belongs to another cluster".into())
        };
    }
    if !prepared && !node.contents.is_used() {
        node.contents = run(&["init", "--if-needed", "--cluster", &registry.cluster.to_string()])?;
        anyhow::ensure!(node.contents.pool().is_some(), "the new pool: {:?}", node.contents);
    }
    Ok(device)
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

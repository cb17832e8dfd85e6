//! `holdfast-join`: prepares a node of a Kubernetes cluster for its replicator.
#![forbid(unsafe_code)]

use anyhow::{Context as _, Result, ensure};
use clap::Parser;
use client::api::AddNodeRequest;
use client::credentials::Credentials;
use join::certificate::Controllers;
use join::cluster;
use join::files::{self, control};
use join::object::Object;
use join::pool::{Place, Pools, Traits};
use join::registry::{Identity, JoinError, Pool, Registry};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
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
    /// The replicator program, used to format a new pool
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
    let registry = enter(&arguments, &controllers, &object).await?;
    let registry = prepare(&arguments, &object, registry, &place, traits).await?;

    let number = registry.nodes[&arguments.node_name].number;
    let directory = &arguments.directory;
    let credentials = controllers.obtain(directory, registry.cluster, number).await?;
    if files::has_been_member(&arguments.directory, number) {
        // A former member stays one unless the cluster reports otherwise, because the cluster may
        // need its vote to elect a leader.
        let members = cluster::members(&registry);
        let removed = cluster::has_removed(&members, Some(&credentials), number).await;
        ensure!(!removed, JoinError::Removed { number });
    } else if !registry.initial_voters.contains(&number) {
        add_to_cluster(&arguments, &registry, &credentials, number).await;
    }
    tracing::info!(cluster = %registry.cluster, number, initial_voters = ?registry.initial_voters, "ready");
    Ok(())
}

/// Renews the certificate until SIGTERM, then exits at once: the next replicator starts only after
/// this whole pod has terminated.
async fn renew(arguments: &Arguments, controllers: &Controllers) -> Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let own = identity(arguments)?.context("--renew: this node has not joined")?;
    tokio::select! {
        () = controllers.renew(&arguments.directory, own.cluster, own.number) => {}
        _ = terminate.recv() => {}
    }
    Ok(())
}

fn identity(arguments: &Arguments) -> Result<Option<Identity>> {
    files::read_identity(&arguments.directory)
}

/// Registers the node and waits until the cluster is bootstrapped.
async fn enter(
    arguments: &Arguments,
    controllers: &Controllers,
    object: &Object,
) -> Result<Registry> {
    let (name, address) = (&arguments.node_name, arguments.address.to_string());
    let known = identity(arguments)?;
    let fresh = Uuid::new_v4();
    let change = |found: Option<Registry>| -> Result<Registry> {
        let mut registry = Registry::begin(found, fresh, arguments.initial_voters, known.as_ref())?;
        registry.enter(name, &address, known.as_ref())?;
        Ok(registry)
    };
    let entered = object.update(change).await;
    let mut registry = match entered.as_ref().err().and_then(|error| error.downcast_ref()) {
        Some(JoinError::LogLost { number, .. })
            if is_removed(arguments, controllers, object, *number).await? =>
        {
            let number = *number;
            tracing::info!(
                number,
                "the cluster has removed this node: it joins again under a new number"
            );
            let renewed = |found: Option<Registry>| {
                let mut registry = found.context("the registry is gone")?;
                if registry.nodes.get(name).is_some_and(|entry| entry.number == number) {
                    registry.remove_node(name);
                }
                registry.enter(name, &address, None)?;
                Ok(registry)
            };
            object.update(renewed).await?
        }
        _ => entered?,
    };
    // A former member already knows its peers, and some initial voters may never come back.
    let member = |registry: &Registry| {
        files::has_been_member(&arguments.directory, registry.nodes[name].number)
    };
    while !registry.is_bootstrapped() && !member(&registry) {
        let (registered, voter_count) = (
            registry.initial_voter_addresses().len().max(registry.nodes.len()),
            registry.voter_count,
        );
        tracing::info!(
            registered,
            voter_count,
            "{}",
            ErrorCode::WaitingForVoters.tag("waiting for the initial voters")
        );
        tokio::time::sleep(RETRY_INTERVAL).await;
        registry = object.update(change).await?;
    }
    Ok(registry)
}

/// Whether the cluster has removed node `number`. Returns false if the cluster does not answer.
async fn is_removed(
    arguments: &Arguments,
    controllers: &Controllers,
    object: &Object,
    number: u64,
) -> Result<bool> {
    let Some((registry, _)) = object.read().await? else { return Ok(false) };
    let directory = &arguments.directory;
    let credentials = controllers.obtain(directory, registry.cluster, number).await?;
    Ok(cluster::has_removed(&cluster::members(&registry), Some(&credentials), number).await)
}

/// Creates the pool, stores the node's identity and writes the configuration.
async fn prepare(
    arguments: &Arguments,
    object: &Object,
    mut registry: Registry,
    place: &Place,
    traits: Traits,
) -> Result<Registry> {
    let name = &arguments.node_name;
    let mark = async |pool: Pool| {
        object
            .update(|found| {
                let mut registry = found.context("the registry is gone")?;
                let entry = registry.nodes.get_mut(name).context("this node's entry is gone")?;
                entry.pool = pool;
                Ok(registry)
            })
            .await
    };
    if registry.nodes[name].pool == Pool::Absent {
        registry = mark(Pool::Preparing).await?;
    }
    let new = registry.nodes[name].pool == Pool::Preparing;
    let device = place.prepare(new)?;
    if new {
        format(&arguments.replicator, &device, registry.cluster)?;
    }
    let number = registry.nodes[name].number;
    let mut identity = registry.identity(name).with_context(|| format!("node {number} is gone"))?;
    identity.pool = Pool::Ready;
    files::write_identity(&arguments.directory, &identity)?;
    if new {
        registry = mark(Pool::Ready).await?;
    }
    files::write_configuration(&arguments.directory, &registry, name, &device, traits)?;
    Ok(registry)
}

fn format(replicator: &Path, device: &Path, cluster: Uuid) -> Result<()> {
    let output = Command::new(replicator)
        .args(["pool", "init", "--if-needed", "--pool"])
        .arg(device)
        .arg("--cluster")
        .arg(cluster.to_string())
        .output()
        .with_context(|| format!("starting {}", replicator.display()))?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "preparing the pool: {}", error.trim());
    tracing::info!("{}", String::from_utf8_lossy(&output.stdout).trim());
    Ok(())
}

/// Adds this node to the running cluster, retrying until it succeeds. Idempotent.
async fn add_to_cluster(
    arguments: &Arguments,
    registry: &Registry,
    credentials: &Credentials,
    node: u64,
) {
    let members = cluster::members(registry);
    let request = AddNodeRequest {
        node,
        name: arguments.node_name.clone(),
        control_address: control(&arguments.address.to_string()),
    };
    let ask = async || {
        let client = cluster::reach(&members, Some(credentials)).await?;
        anyhow::Ok(client.add_node(request.clone()).await?)
    };
    while let Err(error) = ask().await {
        tracing::warn!(%error, "cannot join the cluster yet; retrying");
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

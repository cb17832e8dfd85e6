//! `holdfast-controller`: runs the crates in this folder and `backup/controller` in one process.
//! This file parses the settings and starts them.
#![forbid(unsafe_code)]

mod bindings;
mod claims;
mod web_server;

use anyhow::Context;
use claims::ClaimsService;
use clap::{Parser, ValueEnum};
use client::Client;
use client::credentials::Credentials;
use csi_common::{
    Identity, LeaderReachable, PluginError, follow_credentials, follow_members, read_config,
};
use failover::Failover;
use metrics::Access;
use proto::claims::claims_server::ClaimsServer;
use proto::csi::identity_server::IdentityServer;
use serde::Deserialize;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;
use web_server::WebServer;
use webhook::{Drains, Placement};

/// Holdfast's controllers: failover, the admission webhook, the CA, backup schedules, the metrics
/// exporter and the web UI. Each runs only if its flags are set.
///
/// It connects to any replicator, follows redirects to the Raft leader, and keeps no state. Every
/// flag can also be set in the TOML file given by --config, with _ instead of -. Flags take
/// precedence.
#[derive(Debug, Parser)]
#[command(name = "holdfast-controller", version)]
struct Arguments {
    /// TOML file with any of the settings below.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Check whether the instance at --endpoint is ready, and exit with status 0 if it is.
    #[arg(long)]
    probe: bool,
    /// Only run as a node's guard pod, which is ready while the webhook's Service at this address
    /// accepts connections.
    #[arg(long, value_name = "IP")]
    guard: Option<IpAddr>,
    #[command(flatten)]
    settings: Settings,
}

csi_common::settings! { Settings {
    /// Unix socket for --probe and for csi-controller, such as unix:///run/holdfast/controller.sock.
    #[arg(long, value_name = "URL")]
    endpoint: String,
    /// Control addresses of replicators, such as http://10.0.0.1:7420,10.0.0.2,fd00::3. Some may be
    /// down. The other members of the cluster are discovered and used as fallbacks.
    #[arg(long, value_name = "URL,…", value_delimiter = ',')]
    replicators: Vec<String>,
    /// Client certificate, key and CA certificate (PEM), from `holdfast cluster join`. Not needed
    /// with --ca-namespace.
    #[arg(long, value_name = "FILE")]
    credentials: PathBuf,
    /// Credentials of the failover controller (PEM), from a token created with --failover.
    #[arg(long, value_name = "FILE")]
    failover_credentials: PathBuf,
    /// Run the CA for the Holdfast nodes in this Kubernetes namespace.
    #[arg(long, value_name = "NAMESPACE")]
    ca_namespace: String,
    /// With --ca-namespace, keep credentials for csi-controller in this file.
    #[arg(long, value_name = "FILE")]
    csi_credentials: PathBuf,
    /// Log filter: error, warn, info, debug, trace, or target=level,… [default: info]
    #[arg(long, value_name = "FILTER")]
    log: String,
    /// Move the pods of down nodes to other nodes. Requires Kubernetes and --node-name [default:
    /// off]
    #[arg(long, value_name = "on|off")]
    failover: Switch,
    /// Run the schedules of snapshots and backups, and restore into claims. Requires --failover on and
    /// --ca-namespace [default: off]
    #[arg(long, value_name = "on|off")]
    backups: Switch,
    /// Name of this node in Kubernetes and Holdfast. The failover controller on the Raft leader's
    /// node acts first.
    #[arg(long, value_name = "NAME")]
    node_name: String,
    /// Remove a node from the cluster after it has been down and absent from Kubernetes for this
    /// long: 60 to 2592000 (30 days) [default: 600]
    #[arg(long, value_name = "SECONDS")]
    gone_after_seconds: u64,
    /// Serve the cluster's metrics on this address, such as `[::]:7427`.
    #[arg(long, value_name = "IP:PORT")]
    metrics: SocketAddr,
    /// With https, reading metrics requires a client certificate from the cluster's CA. With http,
    /// there is no authentication [default: https]
    #[arg(long, value_name = "https|http")]
    metrics_scheme: Scheme,
    /// Serve the admission webhook that places pods near their volumes on this address, such as
    /// `[::]:7430`. Requires --failover on and --placement-name.
    #[arg(long, value_name = "IP:PORT")]
    placement: SocketAddr,
    /// DNS name for the webhook's certificate, such as holdfast-placement.holdfast-system.svc.
    #[arg(long, value_name = "NAME")]
    placement_name: String,
    /// Make the drain of a node wait while the cluster needs it. Requires --placement and
    /// --ca-namespace [default: off]
    #[arg(long, value_name = "on|off")]
    drain_protection: Switch,
    /// Serve the web UI without TLS on this loopback address, such as 127.0.0.1:7440, for `kubectl
    /// port-forward` or `ssh -L`.
    #[arg(long, value_name = "IP:PORT")]
    web: SocketAddr,
    /// Serve the web UI with TLS on this address, such as `[::]:7443`. Requires --web-certificate.
    #[arg(long, value_name = "IP:PORT")]
    web_tls: SocketAddr,
    /// Directory with tls.crt and tls.key for --web-tls. The files may appear or change later.
    #[arg(long, value_name = "DIR")]
    web_certificate: PathBuf,
    /// File with the login token of the web UI, at least 32 characters long. Without it, Kubernetes
    /// authenticates users.
    #[arg(long, value_name = "FILE")]
    web_token: PathBuf,
    /// Kubeconfig file [default: the pod's service account]
    #[arg(long, value_name = "FILE")]
    kubeconfig: PathBuf,
} }

/// The port that the Service holdfast-placement has only while the controllers decide about drains.
const GUARD_SERVICE_PORT: u16 = 7430;
/// Seconds accepted for `gone_after_seconds`.
const GONE_AFTER: core::ops::RangeInclusive<u64> = 60..=30 * 86_400;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Switch {
    On,
    #[default]
    Off,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Scheme {
    #[default]
    Https,
    Http,
}

fn main() -> anyhow::Result<()> {
    let Arguments { config, probe, guard, settings } = Arguments::parse();
    if let Some(service) = guard {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        return Ok(runtime.block_on(webhook::run_guard((service, GUARD_SERVICE_PORT).into()))?);
    }
    let settings = settings.or(read_config(config.as_deref())?);
    let endpoint = settings.endpoint.context("--endpoint is missing")?;
    if probe {
        return Ok(csi_common::probe(&endpoint)?);
    }
    let replicators = settings.replicators.context("--replicators is missing")?;
    let gone_after =
        settings.gone_after_seconds.unwrap_or(failover::DEFAULT_REMOVAL_DELAY.as_secs());
    anyhow::ensure!(
        GONE_AFTER.contains(&gone_after),
        "gone_after_seconds = {gone_after} is out of range; accepted: 60 to 2592000 (30 days)"
    );
    let failover = match settings.failover.unwrap_or_default() {
        Switch::Off => None,
        Switch::On => Some(failover::Settings {
            node_name: settings
                .node_name
                .filter(|name| !name.is_empty())
                .context("--failover on needs --node-name")?,
            kubeconfig: settings.kubeconfig.clone(),
            gone_after: Duration::from_secs(gone_after),
        }),
    };
    let placement = match (settings.placement, settings.placement_name) {
        (None, _) => None,
        (Some(_), None) => anyhow::bail!("--placement needs --placement-name"),
        (Some(_), _) if failover.is_none() => anyhow::bail!("--placement needs --failover on"),
        (Some(address), Some(name)) => Some((address, name)),
    };
    let (metrics, scheme) = (settings.metrics, settings.metrics_scheme.unwrap_or_default());
    let web_server = WebServer {
        plain: settings.web,
        tls: settings.web_tls,
        certificate: settings.web_certificate,
        token: settings.web_token,
        kubeconfig: settings.kubeconfig.clone(),
    };
    let client = Client::new(&replicators).context("--replicators")?;
    let (credentials, ca) = (settings.credentials, settings.ca_namespace);
    let (kubeconfig, failover_credentials) = (settings.kubeconfig, settings.failover_credentials);
    anyhow::ensure!(
        failover.is_none()
            || ca.is_some()
            || credentials.is_some() == failover_credentials.is_some(),
        "--failover on needs both --credentials and --failover-credentials (`holdfast cluster token --failover`), or neither"
    );
    anyhow::ensure!(
        settings.csi_credentials.is_none() || ca.is_some(),
        "--csi-credentials needs --ca-namespace"
    );
    let (backups, namespace) = (settings.backups == Some(Switch::On), ca.clone());
    anyhow::ensure!(
        !backups || (failover.is_some() && ca.is_some()),
        "--backups on needs --failover on and --ca-namespace"
    );
    let guard_namespace = match settings.drain_protection.unwrap_or_default() {
        Switch::Off => None,
        Switch::On if placement.is_some() && ca.is_some() => ca.clone(),
        Switch::On => anyhow::bail!("--drain-protection on needs --placement and --ca-namespace"),
    };
    csi_common::serve(&endpoint, settings.log.as_deref(), || async {
        let [credentials, failover_credentials] = match ca {
            Some(namespace) => start_ca(namespace, kubeconfig.as_deref(), settings.csi_credentials)
                .await?
                .map(Some),
            None => [
                follow_credentials(credentials.as_deref())?,
                follow_credentials(failover_credentials.as_deref())?,
            ],
        };
        let failover_client = Client::of(client.endpoints()).with_credentials(failover_credentials);
        let client = client.with_credentials(credentials);
        tracing::info!(?replicators, failover = failover.is_some(), "starting");
        tokio::spawn(follow_members(client.clone()));
        let mut claims = None;
        if let Some(settings) = failover {
            tokio::spawn(follow_members(failover_client.clone()));
            let failover = Failover::new(&settings, &failover_client).await;
            let failover = failover.map_err(|error| PluginError::Start(error.into()))?;
            let here = settings.node_name.clone();
            if let Some(namespace) = namespace {
                let kubernetes = failover.subscribe().borrow().kubernetes.clone();
                supervise(
                    "backup",
                    backup_controller::run(
                        kubernetes,
                        client.clone(),
                        namespace,
                        here.clone(),
                        backups,
                    ),
                );
            }
            claims = Some(ClaimsServer::new(ClaimsService { seen: failover.subscribe(), here }));
            if let Some((address, name)) = placement {
                let placement = Placement::new(failover.subscribe(), settings.node_name);
                tokio::spawn(placement.clone().reschedule_stuck_pods());
                tokio::spawn(placement.clone().warn_about_new_pods());
                let drains = guard_namespace
                    .map(|namespace| Drains::new(failover.subscribe(), client.clone(), namespace));
                if let Some(drains) = &drains {
                    supervise("drain", drains.clone().maintain_guards());
                }
                let serving = placement.serve(address, name, drains);
                tokio::spawn(async move {
                    if let Err(error) = serving.await {
                        tracing::error!(%error, "cannot start the admission webhook; new pods will not be placed near their volumes");
                    }
                });
            }
            tokio::spawn(bindings::record_bindings(failover.subscribe(), client.clone()));
            supervise("failover", async {
                failover.run().await;
            });
        }
        if let Some(address) = metrics
            && let Err(error) = serve_metrics(address, scheme, &client).await
        {
            tracing::error!(%address, %error, "cannot serve metrics");
        }
        web_server.start(&client).await.map_err(|error| PluginError::Start(error.into()))?;
        let router = tonic::transport::Server::builder()
            .add_service(IdentityServer::new(Identity(LeaderReachable(client.clone()))))
            .add_optional_service(claims);
        Ok((router, async {}))
    })?;
    Ok(())
}

async fn serve_metrics(address: SocketAddr, scheme: Scheme, client: &Client) -> anyhow::Result<()> {
    let missing = "--metrics needs --credentials, --ca-namespace or --metrics-scheme http";
    let access = match scheme {
        Scheme::Https => Access::Certificates(client.credentials().context(missing)?),
        Scheme::Http => Access::Open,
    };
    let listener = metrics::bind(address).await?;
    tokio::spawn(metrics::serve(listener, access, client.clone()));
    Ok(())
}

/// Starts the CA. Returns the credentials of this process and of its failover controller, which it
/// issues once the first node has registered.
async fn start_ca(
    namespace: String,
    kubeconfig: Option<&Path>,
    csi_file: Option<PathBuf>,
) -> Result<[Credentials; 2], PluginError> {
    let kubernetes = k8s::Kubernetes::new(kubeconfig).await;
    let kubernetes = kubernetes.map_err(|error| PluginError::Start(error.into()))?;
    let (own, failover) = (Credentials::default(), Credentials::default());
    let renewed = ca::Renewed { own: own.clone(), failover: failover.clone(), csi_file };
    tokio::spawn(ca::run(kubernetes.client(), namespace, renewed));
    Ok([own, failover])
}

/// Runs a controller. It never returns, so if its task ends (by a panic), the process
/// exits in order to be restarted.
fn supervise(name: &'static str, controller: impl Future<Output = ()> + Send + 'static) {
    let running = tokio::spawn(controller);
    tokio::spawn(async move {
        let ended = running.await;
        tracing::error!(?ended, "the {name} controller ended");
        std::process::exit(1);
    });
}

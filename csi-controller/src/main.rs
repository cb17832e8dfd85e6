//! `csi-controller`: the CSI controller plugin of Holdfast.
#![forbid(unsafe_code)]

use anyhow::Context;
use clap::{Parser, ValueEnum};
use client::Client;
use client::credentials::{Credentials, enrolment};
use csi_common::{Identity, PluginError, read_config};
use csi_controller::failover::{self, Failover};
use csi_controller::metrics::{self, Access};
use csi_controller::{ControllerService, LeaderReachable, Page, authority, follow_members};
use proto::csi::controller_server::ControllerServer;
use proto::csi::identity_server::IdentityServer;
use serde::Deserialize;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The CSI controller plugin of Holdfast: creates, deletes, lists, grows and modifies volumes; and, if told
/// to, the failover controller.
///
/// Runs once per Kubernetes cluster, beside the external-provisioner, external-resizer and
/// external-snapshotter sidecars, which call it on the socket given by --endpoint. It asks any replicator of the cluster and follows
/// it to the leader; it keeps no state. Every flag may also stand in the file given by --config (TOML,
/// the same names with _ for -); flags win.
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    /// TOML file with any of the settings below.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Serve nothing: ask the one that runs at --endpoint whether it is ready, and exit with 0 if so.
    #[arg(long)]
    probe: bool,
    #[command(flatten)]
    settings: Settings,
}

csi_common::settings! { Settings {
    /// Unix socket to serve CSI on, like unix:///csi/csi.sock.
    #[arg(long, value_name = "URL")]
    endpoint: String,
    /// Control addresses of replicators, like http://10.0.0.1:7420,10.0.0.2,fd00::3; some of them may be
    /// down. The others of the cluster are learned from them, and asked after them.
    #[arg(long, value_name = "URL,…", value_delimiter = ',')]
    replicators: Vec<String>,
    /// What this shows to replicators: PEM with a key, its certificate and the cluster's authority, as `holdfast
    /// cluster join` makes it. Not needed with --authority.
    #[arg(long, value_name = "FILE")]
    credentials: PathBuf,
    /// Likewise for the failover controller, from a token made with --failover.
    #[arg(long, value_name = "FILE")]
    failover_credentials: PathBuf,
    /// Be the certificate authority of the nodes of Holdfast that are installed in this namespace of Kubernetes.
    #[arg(long, value_name = "NAMESPACE")]
    authority: String,
    /// Offer the calls that CSI 1.13 names alpha: GetSnapshot, ControllerGetVolume,
    /// ControllerGetVolumeHealth and ControllerListVolumeHealth [default: false]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    alpha: bool,
    /// What to log: error, warn, info, debug, trace, or target=level,… [default: info]
    #[arg(long, value_name = "FILTER")]
    log: String,
    /// Whether pods of lost nodes are made to run elsewhere: on or off. "on" needs Kubernetes and
    /// --node-name [default: off]
    #[arg(long, value_name = "on|off")]
    failover: Switch,
    /// Name of the node where this runs, in Kubernetes and in Holdfast: the failover controller beside
    /// the Raft leader acts first.
    #[arg(long, value_name = "NAME")]
    node_name: String,
    /// Seconds after which a node that is lost, and that Kubernetes does not have any more, is removed from the
    /// cluster: 60 to 2592000 (30 days) [default: 600]
    #[arg(long, value_name = "SECONDS")]
    gone_after_seconds: u64,
    /// Where to serve the metrics of the whole cluster, like 0.0.0.0:7427; without it, nowhere.
    #[arg(long, value_name = "IP:PORT")]
    metrics: SocketAddr,
    /// With https, --metrics wants a certificate of the cluster from whoever reads; with http anybody may [default: https]
    #[arg(long, value_name = "https|http")]
    metrics_scheme: Scheme,
    /// Where to tell the API server which nodes suit a new pod, like 0.0.0.0:7430; without it, nowhere. Needs --failover on
    /// and --placement-name.
    #[arg(long, value_name = "IP:PORT")]
    placement: SocketAddr,
    /// How the API server reaches --placement, like holdfast-placement.holdfast-system.svc: for that name is the certificate.
    #[arg(long, value_name = "NAME")]
    placement_name: String,
    /// Where to serve the web page without TLS, like 127.0.0.1:7440: on loopback only, for `kubectl port-forward` or `ssh -L`.
    #[arg(long, value_name = "IP:PORT")]
    web: SocketAddr,
    /// Where to serve the web page with TLS, like 0.0.0.0:7443. Needs --web-certificate.
    #[arg(long, value_name = "IP:PORT")]
    web_tls: SocketAddr,
    /// Directory with tls.crt and tls.key for --web-tls; they may come and change later.
    #[arg(long, value_name = "DIR")]
    web_certificate: PathBuf,
    /// File with the one token that signs in at the web page, 32 characters or more; without it, Kubernetes says who may.
    #[arg(long, value_name = "FILE")]
    web_token: PathBuf,
    /// How to reach Kubernetes for --failover on; without it, as a pod does.
    #[arg(long, value_name = "FILE")]
    kubeconfig: PathBuf,
} }

/// Seconds accepted for `gone_after_seconds`.
const GONE_AFTER: core::ops::RangeInclusive<u64> = 60..=30 * 86_400;

/// On or off.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Switch {
    On,
    #[default]
    Off,
}

/// With TLS or without.
#[derive(Clone, Copy, Debug, Default, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Scheme {
    #[default]
    Https,
    Http,
}

fn main() -> anyhow::Result<()> {
    let Arguments { config, probe, settings } = Arguments::parse();
    let settings = settings.or(read_config(config.as_deref())?);
    let endpoint = settings.endpoint.context("--endpoint is missing")?;
    if probe {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        return runtime.block_on(csi_controller::probe(&endpoint));
    }
    let replicators = settings.replicators.context("--replicators is missing")?;
    let alpha = settings.alpha.unwrap_or(false);
    let gone_after = settings.gone_after_seconds.unwrap_or(failover::GONE_FOR.as_secs());
    anyhow::ensure!(
        GONE_AFTER.contains(&gone_after),
        "gone_after_seconds = {gone_after} is refused; accepted: 60 to 2592000 (30 days)"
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
    let page = Page {
        plain: settings.web,
        tls: settings.web_tls,
        certificate: settings.web_certificate,
        token: settings.web_token,
        kubeconfig: settings.kubeconfig.clone(),
    };
    let client = Client::new(&replicators).context("--replicators")?;
    let (credentials, authority) = (settings.credentials, settings.authority);
    let (kubeconfig, of_failover) = (settings.kubeconfig, settings.failover_credentials);
    anyhow::ensure!(
        failover.is_none() || authority.is_some() || credentials.is_some() == of_failover.is_some(),
        "--failover on needs both --credentials and --failover-credentials (`holdfast cluster token --failover`), or neither"
    );
    csi_common::serve(&endpoint, settings.log.as_deref(), || async {
        let [credentials, of_failover] = match authority {
            Some(namespace) => authority_of(namespace, kubeconfig.as_deref()).await?.map(Some),
            None => [follow(credentials.as_deref())?, follow(of_failover.as_deref())?],
        };
        let failover_client = Client::of(client.endpoints()).with_credentials(of_failover);
        let client = client.with_credentials(credentials);
        tracing::info!(?replicators, alpha, failover = failover.is_some(), "the cluster");
        tokio::spawn(follow_members(client.clone()));
        if let Some(settings) = failover {
            tokio::spawn(follow_members(failover_client.clone()));
            let failover = Failover::new(&settings, &failover_client).await;
            let failover = failover.map_err(|error| PluginError::Start(error.into()))?;
            if let Some((address, name)) = placement {
                tokio::spawn(failover.placement().release());
                let serving = failover.placement().serve(address, name);
                tokio::spawn(async move {
                    if let Err(error) = serving.await {
                        tracing::error!(%error, "new pods are not sent to their data");
                    }
                });
            }
            guard(failover);
        }
        if let Some(address) = metrics
            && let Err(error) = serve_metrics(address, scheme, &client).await
        {
            tracing::error!(%address, %error, "metrics are not served");
        }
        page.start(&client).await.map_err(|error| PluginError::Start(error.into()))?;
        let router = tonic::transport::Server::builder()
            .add_service(IdentityServer::new(Identity(LeaderReachable(client.clone()))))
            .add_service(ControllerServer::new(ControllerService::new(&client, alpha)));
        Ok((router, async {}))
    })?;
    Ok(())
}

async fn serve_metrics(address: SocketAddr, scheme: Scheme, client: &Client) -> anyhow::Result<()> {
    let missing = "--metrics needs --credentials, --authority or --metrics-scheme http";
    let access = match scheme {
        Scheme::Https => Access::Certificates(client.credentials().context(missing)?),
        Scheme::Http => Access::Open,
    };
    let listener = tokio::net::TcpListener::bind(address).await?;
    tokio::spawn(metrics::serve(listener, access, client.clone()));
    Ok(())
}

/// The credentials in a file, which is renewed from now on.
fn follow(path: Option<&Path>) -> Result<Option<Credentials>, PluginError> {
    let Some(path) = path else { return Ok(None) };
    let own = Credentials::follow(path).map_err(|error| PluginError::Start(error.into()))?;
    tokio::spawn(enrolment::keep_fresh(own.clone()));
    Ok(Some(own))
}

/// Has nodes get their certificates here, and the CSI and failover controllers theirs, once the first node has entered the cluster.
async fn authority_of(
    namespace: String,
    kubeconfig: Option<&Path>,
) -> Result<[Credentials; 2], PluginError> {
    let kubernetes = failover::Kubernetes::new(kubeconfig).await;
    let kubernetes = kubernetes.map_err(|error| PluginError::Start(error.into()))?;
    let (own, failover) = (Credentials::default(), Credentials::default());
    tokio::spawn(authority::run(kubernetes.client(), namespace, own.clone(), failover.clone()));
    Ok([own, failover])
}

/// Runs the failover controller, which never ends; if it does all the same, so does this process: whoever
/// started it starts it again.
fn guard(failover: Failover) {
    let running = tokio::spawn(failover.run());
    tokio::spawn(async move {
        let ended = running.await;
        tracing::error!(?ended, "the failover controller ended");
        std::process::exit(1);
    });
}

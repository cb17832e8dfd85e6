//! The process that faces the pod network: the admission webhooks, the metrics and the web UI. On
//! Kubernetes its certificate may only read.

use crate::process::{CERTIFICATES, Switch, supervise};
use crate::web_server::WebServer;
use anyhow::{Context as _, Result};
use clap::ValueEnum;
use client::Client;
use client::credentials::Subject;
use core::net::SocketAddr;
use csi_common::{
    Identity, LeaderReachable, PluginError, follow_credentials, follow_members, read_config,
};
use k8s::{Kubernetes, Published};
use metrics::Access;
use monitor::{Installation, Monitor};
use proto::csi::identity_server::IdentityServer;
use serde::Deserialize;
use std::path::{Path, PathBuf};
use tokio::sync::watch;
use tonic::transport::Server;
use webhook::{Drains, Placement};

#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// TOML file with any of the settings below.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    settings: Settings,
}

csi_common::controller_settings! { Settings {
    /// Holdfast's namespace on Kubernetes, whose CA issues a read-only certificate in place of
    /// --credentials. Findings then also become Events. Requires --pod-name and --node-name.
    #[arg(long)]
    namespace: String,
    /// Name of this pod. Only one pod writes the Events.
    #[arg(long, value_name = "NAME")]
    pod_name: String,
    /// Name of this node, for Events.
    #[arg(long, value_name = "NAME")]
    node_name: String,
    /// Serve the cluster's metrics on this address, such as `[::]:7427`.
    #[arg(long, value_name = "IP:PORT")]
    metrics: SocketAddr,
    /// With https, reading metrics requires a client certificate from the cluster's CA. With http,
    /// there is no authentication [default: https]
    #[arg(long, value_name = "https|http")]
    metrics_scheme: Scheme,
    /// Serve the admission webhook that places pods near their volumes on this address, such as
    /// `[::]:7430`. Requires --namespace.
    #[arg(long, value_name = "IP:PORT")]
    placement: SocketAddr,
    /// With --placement, make the drain of a node wait while the cluster needs it [default: off]
    #[arg(long, value_name = "on|off")]
    drain_protection: Switch,
    /// Serve the web UI without TLS on this loopback address, such as 127.0.0.1:7440, for `kubectl
    /// port-forward` or `ssh -L`.
    #[arg(long, value_name = "IP:PORT")]
    web: SocketAddr,
    /// Serve the web UI without TLS on this address, for a proxy that adds it. The users' tokens then
    /// travel unencrypted from the proxy to here.
    #[arg(long, value_name = "IP:PORT")]
    web_behind_proxy: SocketAddr,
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

#[derive(Clone, Copy, Debug, Default, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Scheme {
    #[default]
    Https,
    Http,
}

impl Arguments {
    /// Runs until SIGTERM. An error names the flag that is missing or invalid.
    pub fn run(self) -> Result<()> {
        let mut settings = self.settings.or(read_config(self.config.as_deref())?);
        let endpoint = settings.endpoint.take().context("--endpoint is missing")?;
        let log = settings.log.take();
        Ok(csi_common::serve(&endpoint, log.as_deref(), || async {
            let client = start(settings).await.map_err(|error| PluginError::Start(error.into()))?;
            let probes = IdentityServer::new(Identity(LeaderReachable(client)));
            Ok((Server::builder().add_service(probes), async {}))
        })?)
    }
}

/// Starts the servers, and returns their client of the cluster.
async fn start(settings: Settings) -> Result<Client> {
    let replicators = settings.replicators.as_ref().context("--replicators is missing")?;
    let kubernetes = match &settings.namespace {
        Some(namespace) => {
            Some((Kubernetes::new(settings.kubeconfig.as_deref()).await?, namespace))
        }
        None => None,
    };
    let credentials = match &kubernetes {
        Some((kubernetes, namespace)) => {
            let path = Path::new(CERTIFICATES).join("web.pem");
            Some(ca::keep_renewed(kubernetes, namespace, Subject::Web, &path))
        }
        None => follow_credentials(settings.credentials.as_deref())?,
    };
    let client = Client::new(replicators).context("--replicators")?.with_credentials(credentials);
    tokio::spawn(follow_members(client.clone()));
    let installation = match kubernetes {
        Some((kubernetes, namespace)) => {
            let node = settings.node_name.clone().context("--namespace needs --node-name")?;
            let pod = settings.pod_name.clone().context("--namespace needs --pod-name")?;
            let (publisher, published) = watch::channel(Published { kubernetes, view: None });
            supervise("view", failover::follow(client.clone(), node.clone(), publisher));
            Some(Installation { published, namespace: namespace.clone(), pod, node })
        }
        None => None,
    };
    if let Some(address) = settings.placement {
        let installation = installation.as_ref().context("--placement needs --namespace")?;
        serve_webhooks(
            address,
            settings.drain_protection.unwrap_or_default(),
            installation,
            &client,
        );
    }
    let monitor = Monitor::default();
    supervise("diagnosis", monitor.clone().run(client.clone(), installation));
    if let Some(address) = settings.metrics {
        let scheme = settings.metrics_scheme.unwrap_or_default();
        serve_metrics(address, scheme, &client, monitor.clone()).await?;
    }
    let web_server = WebServer {
        plain: settings.web,
        behind_proxy: settings.web_behind_proxy,
        tls: settings.web_tls,
        certificate: settings.web_certificate,
        token: settings.web_token,
        kubeconfig: settings.kubeconfig,
    };
    web_server.start(&client, monitor).await?;
    Ok(client)
}

fn serve_webhooks(
    address: SocketAddr,
    drain_protection: Switch,
    installation: &Installation,
    client: &Client,
) {
    let Installation { published, namespace, node, .. } = installation;
    let placement = Placement::new(published.clone(), node.clone());
    tokio::spawn(placement.clone().warn_about_new_pods());
    let service_name = format!("holdfast-placement.{namespace}.svc");
    let drains = match drain_protection {
        Switch::On => Some(Drains::new(published.clone(), client.clone(), namespace.clone())),
        Switch::Off => None,
    };
    supervise("webhook", async move {
        if let Err(error) = placement.serve(address, service_name, drains).await {
            tracing::error!(?error, "cannot start the admission webhooks");
        }
    });
}

async fn serve_metrics(
    address: SocketAddr,
    scheme: Scheme,
    client: &Client,
    monitor: Monitor,
) -> Result<()> {
    let missing = "--metrics needs --credentials, --namespace or --metrics-scheme http";
    let access = match scheme {
        Scheme::Https => Access::Certificates(client.credentials().context(missing)?),
        Scheme::Http => Access::Open,
    };
    let listener = metrics::bind(address).await.context("--metrics")?;
    tokio::spawn(metrics::serve(listener, access, client.clone(), monitor));
    Ok(())
}

//! The process that changes the cluster: failover, backups, and the upkeep of guards and of stuck pods.
//! It listens on no port.

use crate::bindings::record_bindings;
use crate::claims::ClaimsService;
use crate::default_class::{self, DefaultClass};
use crate::process::{CERTIFICATES, Switch, supervise};
use crate::refusals;
use anyhow::{Context as _, Result, ensure};
use client::Client;
use client::credentials::Subject;
use core::ops::RangeInclusive;
use core::time::Duration;
use csi_common::{
    Identity, LeaderReachable, PluginError, follow_credentials, follow_members, read_config,
};
use failover::Failover;
use k8s::{Kubernetes, PodRole};
use proto::claims::claims_server::ClaimsServer;
use proto::csi::identity_server::IdentityServer;
use std::path::{Path, PathBuf};
use tonic::transport::Server;
use tonic::transport::server::Router;
use webhook::{Drains, Placement};

/// Seconds accepted for `gone_after_seconds`.
const GONE_AFTER: RangeInclusive<u64> = 60..=30 * 86_400;

#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// TOML file with any of the settings below.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Check whether the instance at --endpoint is ready, and exit with status 0 if it is.
    #[arg(long)]
    probe: bool,
    #[command(flatten)]
    settings: Settings,
}

csi_common::controller_settings! { Settings {
    /// Credentials of the failover controller (PEM), from a token created with --failover.
    #[arg(long, value_name = "FILE")]
    failover_credentials: PathBuf,
    /// Holdfast's namespace, whose CA issues the certificates. They are kept in /dev/shm, where
    /// csi-controller reads csi.pem. --credentials is then not needed.
    #[arg(long)]
    namespace: String,
    /// Run the schedules of snapshots and backups, and restore into claims. Requires --namespace
    /// [default: off]
    #[arg(long, value_name = "on|off")]
    backups: Switch,
    /// Keep a guard pod on each node. Requires --namespace [default: off]
    #[arg(long, value_name = "on|off")]
    drain_protection: Switch,
    /// Which of the chart's StorageClasses to mark as the default [default: leave them alone]
    #[arg(long, value_name = "CLASS")]
    default_class: DefaultClass,
    /// Name of this node in Kubernetes and Holdfast. The failover controller on the Raft leader's
    /// node acts first.
    #[arg(long, value_name = "NAME")]
    node_name: String,
    /// Remove a node from the cluster after it has been down and absent from Kubernetes for this
    /// long: 60 to 2592000 (30 days) [default: 600]
    #[arg(long, value_name = "SECONDS")]
    gone_after_seconds: u64,
    /// Kubeconfig file [default: the pod's service account]
    #[arg(long, value_name = "FILE")]
    kubeconfig: PathBuf,
} }

impl Arguments {
    /// Runs until SIGTERM. An error names the flag that is missing or invalid.
    pub fn run(self) -> Result<()> {
        let mut settings = self.settings.or(read_config(self.config.as_deref())?);
        let endpoint = settings.endpoint.take().context("--endpoint is missing")?;
        if self.probe {
            return Ok(csi_common::probe(&endpoint)?);
        }
        let log = settings.log.take();
        Ok(csi_common::serve(&endpoint, log.as_deref(), || async {
            let router = start(settings).await.map_err(|error| PluginError::Start(error.into()))?;
            Ok((router, async {}))
        })?)
    }
}

/// Starts the controllers, and returns the services of the Unix socket.
async fn start(settings: Settings) -> Result<Router> {
    let here = settings.node_name.clone().unwrap_or_default();
    ensure!(!here.is_empty(), "--node-name is missing");
    let gone_after =
        settings.gone_after_seconds.unwrap_or(failover::DEFAULT_REMOVAL_DELAY.as_secs());
    ensure!(
        GONE_AFTER.contains(&gone_after),
        "gone_after_seconds = {gone_after} is out of range; accepted: 60 to 2592000 (30 days)"
    );
    let backups = settings.backups == Some(Switch::On);
    let guards = settings.drain_protection == Some(Switch::On);
    ensure!(
        settings.namespace.is_some() || !(backups || guards),
        "--backups on and --drain-protection on need --namespace"
    );
    ensure!(
        settings.credentials.is_some() == settings.failover_credentials.is_some(),
        "give both --credentials and --failover-credentials (`holdfast cluster token --failover`), or neither"
    );

    let replicators = settings.replicators.context("--replicators is missing")?;
    let kubernetes = Kubernetes::new(settings.kubeconfig.as_deref()).await?;
    let connect = |subject, file_name: &str, given: Option<&Path>| -> Result<Client> {
        let credentials = match &settings.namespace {
            Some(namespace) => {
                let path = Path::new(CERTIFICATES).join(file_name);
                Some(ca::keep_renewed(&kubernetes, namespace, subject, &path))
            }
            None => follow_credentials(given)?,
        };
        let client = Client::new(&replicators).context("--replicators")?;
        let client = client.with_credentials(credentials);
        tokio::spawn(follow_members(client.clone()));
        Ok(client)
    };
    let client = connect(Subject::Controller, "csi.pem", settings.credentials.as_deref())?;
    let failover_client =
        connect(Subject::Failover, "failover.pem", settings.failover_credentials.as_deref())?;

    let failover_settings = failover::Settings {
        node_name: here.clone(),
        namespace: settings.namespace.clone(),
        kubeconfig: settings.kubeconfig,
        gone_after: Duration::from_secs(gone_after),
    };
    let failover = Failover::new(&failover_settings, &failover_client).await?;
    let seen = failover.subscribe();
    supervise("failover", failover.run());
    tokio::spawn(record_bindings(seen.clone(), client.clone()));
    if let Some(setting) = settings.default_class {
        tokio::spawn(default_class::maintain(seen.clone(), setting));
    }
    if let Some(namespace) = settings.namespace {
        let roles =
            guards.then_some(PodRole::Guard).into_iter().chain(backups.then_some(PodRole::Mover));
        tokio::spawn(refusals::record(
            seen.clone(),
            namespace.clone(),
            here.clone(),
            roles.collect(),
        ));
        tokio::spawn(Placement::new(seen.clone(), here.clone()).reschedule_stuck_pods());
        if guards {
            let drains = Drains::new(seen.clone(), client.clone(), namespace.clone());
            supervise("drain", drains.maintain_guards());
        }
        supervise(
            "backup",
            backup_controller::run(kubernetes, client.clone(), namespace, here.clone(), backups),
        );
    }
    Ok(Server::builder()
        .add_service(IdentityServer::new(Identity(LeaderReachable(client))))
        .add_service(ClaimsServer::new(ClaimsService { seen, here })))
}

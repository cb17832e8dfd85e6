//! Who may speak in a cluster that is not on Kubernetes: `holdfast cluster init`, `token`, `join`, and `holdfast authority`.

use crate::output::Output;
use anyhow::{Context as _, Result, ensure};
use clap::value_parser;
use client::credentials::{Holder, LIFETIME, Registrar, Settings, Token, enrolment, file, service};
use serde_json::json;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::net::TcpListener;
use types::{ClusterId, NodeId};

const DAY: u64 = 86_400;
/// How long a person's command waits for the authority.
const PATIENCE: Duration = Duration::from_secs(2);

/// Where the authority is.
#[derive(Clone, Debug, clap::Args)]
pub struct Home {
    /// Directory of the cluster's authority. Whoever reads it can be anybody
    #[arg(long, default_value = "/var/lib/holdfast-authority")]
    dir: PathBuf,
}

/// Who is meant.
#[derive(Clone, Copy, Debug, clap::Args)]
#[group(required = true, multiple = false)]
pub struct Whom {
    /// The node with this number
    #[arg(long, value_name = "NUMBER", value_parser = value_parser!(u64).range(1..))]
    node: Option<u64>,
    /// csi-controller
    #[arg(long)]
    controller: bool,
    /// The failover controller in csi-controller
    #[arg(long)]
    failover: bool,
    /// Prometheus or the like, which may read metrics and nothing else
    #[arg(long)]
    scraper: bool,
    /// A person with this command line
    #[arg(long)]
    administrator: bool,
    /// A person or a program that only looks
    #[arg(long)]
    observer: bool,
}

impl Whom {
    fn holder(self) -> Holder {
        match self {
            Self { node: Some(node), .. } => Holder::Node(NodeId(node)),
            Self { controller: true, .. } => Holder::Controller,
            Self { failover: true, .. } => Holder::Failover,
            Self { scraper: true, .. } => Holder::Scraper,
            Self { administrator: true, .. } => Holder::Administrator,
            _ => Holder::Observer,
        }
    }
}

/// How a cluster begins without Kubernetes.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum JoinCommand {
    /// Makes the certificate authority of a cluster that is not on Kubernetes; `holdfast authority serve` runs it.
    Init {
        #[command(flatten)]
        home: Home,
        /// Where nodes will reach it, like 10.0.0.9:7422
        #[arg(long, value_name = "IP:PORT")]
        address: SocketAddr,
        /// UUID of a cluster that exists [default: a new one]
        #[arg(long, value_name = "UUID")]
        cluster: Option<ClusterId>,
        /// How long certificates are valid; the authority may be away for six sevenths of that
        #[arg(long, default_value_t = LIFETIME.as_secs() / DAY, value_parser = value_parser!(u64).range(1..=3650))]
        days: u64,
    },
    /// Makes a join token that works once, where the authority is.
    Token {
        #[command(flatten)]
        home: Home,
        #[command(flatten)]
        whom: Whom,
        /// How long it can be used
        #[arg(long, default_value_t = 24, value_parser = value_parser!(u64).range(1..=720))]
        hours: u64,
        /// Where to write it
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Exchanges a join token for credentials, which renew themselves from then on.
    Join {
        /// As `holdfast cluster token` has written it
        #[arg(long, value_name = "FILE")]
        token_file: PathBuf,
        /// Where to write them; for a node: credentials.pem in its data directory
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
        /// The cluster runs without certificates so far: speak plain text, too, until all nodes have one
        #[arg(long)]
        take_over: bool,
    },
    /// Renews credentials if it is time. For a timer, where no program of Holdfast uses them: those of Prometheus.
    Renew {
        /// As `holdfast cluster join` has written it
        file: PathBuf,
    },
}

/// Commands on the authority.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum AuthorityCommand {
    /// Answers those who join and renew, until it is ended.
    Serve(Home),
    /// Replaces its key. Nodes follow by themselves, without a pause.
    Rotate(Home),
    /// Renews nothing for somebody any more. The certificate that he has stays valid, unless you rotate as well.
    Revoke {
        #[command(flatten)]
        home: Home,
        #[command(flatten)]
        whom: Whom,
    },
}

/// Runs one of those of `holdfast cluster`.
///
/// # Errors
/// What the authority and the operating system say.
pub async fn join(command: JoinCommand, output: Output) -> Result<()> {
    let (cluster, done) = match command {
        JoinCommand::Init { home, address, cluster, days } => {
            let (registrar, dir) = (Registrar::at(&home.dir), home.dir.display());
            ensure!(
                registrar.authority().is_err(),
                "{dir} has an authority: `holdfast authority rotate` replaces its key"
            );
            ensure!(
                !address.ip().is_unspecified() && address.port() != 0,
                "--address {address}; accepted: one that nodes can connect to"
            );
            let cluster = cluster.unwrap_or_else(|| ClusterId(uuid::Uuid::new_v4()));
            registrar.init(&Settings { cluster, address, lifetime_seconds: days * DAY })?;
            (
                cluster,
                format!(
                    "keep `holdfast authority serve --dir {dir}` running; `holdfast cluster token` lets a node in"
                ),
            )
        }
        JoinCommand::Token { home, whom, hours, out } => {
            let token =
                Registrar::at(&home.dir).token(whom.holder(), Duration::from_secs(hours * 3600))?;
            token.write(&out)?;
            (
                token.cluster,
                format!(
                    "{} lets {} in, once within {hours} h, by `holdfast cluster join`",
                    out.display(),
                    token.holder
                ),
            )
        }
        JoinCommand::Renew { file: path } => {
            enrolment::refresh(&path).await?;
            (file::read(&path)?.cluster, format!("{} is up to date", path.display()))
        }
        JoinCommand::Join { token_file, out, take_over } => {
            let token = Token::read(&token_file)?;
            if take_over {
                ensure!(
                    !is_person(token.holder),
                    "--take-over with a token for {}; accepted: for a node, for the controller",
                    token.holder
                );
                // First: a daemon that found credentials without it would shut the other nodes out.
                file::begin_takeover(&out)?;
            }
            enrolment::join(&token, &out).await?;
            (token.cluster, format!("{} has the credentials of {}", out.display(), token.holder))
        }
    };
    tell(output, cluster, &done)
}

/// Runs one of `holdfast authority`.
///
/// # Errors
/// A directory without an authority; what the operating system says.
pub async fn authority(command: AuthorityCommand, output: Output) -> Result<()> {
    use AuthorityCommand::{Revoke, Rotate, Serve};
    let (Serve(home) | Rotate(home) | Revoke { home, .. }) = &command;
    let registrar = Registrar::at(&home.dir);
    let Settings { cluster, address, .. } =
        registrar.settings().context("no authority (`holdfast cluster init` makes one)")?;
    match command {
        Serve(_) => {
            let listener = TcpListener::bind(address)
                .await
                .with_context(|| format!("listening on {address}"))?;
            tell(output, cluster, &format!("its authority answers on {address}"))?;
            Ok(service::serve(registrar, listener).await?)
        }
        Rotate(_) => {
            tell(output, cluster, &format!("authority {} signs from now on", registrar.rotate()?))
        }
        Revoke { whom, .. } => {
            let ended = registrar.revoke(whom.holder())?;
            tell(
                output,
                cluster,
                &format!("{ended} tokens and enrolments of {} are revoked", whom.holder()),
            )
        }
    }
}

fn tell(output: Output, cluster: ClusterId, done: &str) -> Result<()> {
    if output.json {
        return output
            .line(&json!({"cluster_id": cluster.to_string(), "result": done}).to_string());
    }
    output.line(&format!("cluster {cluster}: {done}"))
}

fn is_person(holder: Holder) -> bool {
    matches!(holder, Holder::Administrator | Holder::Observer)
}

/// A person has no daemon: his credentials are renewed when he uses them, and for as long as he does.
pub async fn renew(path: &Path) {
    if !enrolment::is_enrolled(path) || !file::read(path).is_ok_and(|own| is_person(own.holder)) {
        return;
    }
    match tokio::time::timeout(PATIENCE, enrolment::refresh(path)).await {
        Ok(Ok(())) => {}
        Ok(Err(error)) => tracing::warn!(%error, "the credentials stay as they are"),
        Err(_) => tracing::warn!(
            "the cluster's authority does not answer: the credentials stay as they are"
        ),
    }
    if let Ok(credentials) = client::credentials::Credentials::follow(path) {
        tokio::spawn(enrolment::keep_fresh(credentials));
    }
}

//! Counts the needless failovers of a healthy cluster under pgbench.

use super::contender::{self, Contender, Setup};
use super::hardware::Hardware;
use super::mounted::{Mounted, pgbench};
use anyhow::Result;
use client::Client;
use client::api::EventKind;
use std::path::PathBuf;
use types::FailureTimeout;

const VOLUME_BYTES: u64 = 2 << 30;

#[derive(clap::Args)]
pub struct Arguments {
    /// How long pgbench runs.
    #[arg(long, default_value_t = 60)]
    minutes: u64,
    /// The cluster's failure timeout, in seconds.
    #[arg(long, default_value_t = FailureTimeout::DEFAULT.0)]
    failure_timeout: u32,
    /// Limit pgbench to this many transactions per second.
    #[arg(long)]
    rate: Option<u32>,
    /// A temporary directory on the disk to use.
    #[arg(long, default_value = "/var/lib/holdfast-bench")]
    dir: PathBuf,
}

/// Runs `bench steady`.
pub async fn run(arguments: Arguments) -> Result<()> {
    let setup = Setup::new(VOLUME_BYTES, Hardware::Local);
    let (_site, lab) = contender::start_lab(Contender::Repl2, &arguments.dir, setup).await?;
    let cluster = lab.client(1)?;
    cluster.set_failure_timeout(Some(FailureTimeout(arguments.failure_timeout))).await?;
    let mounted = Mounted::create(&lab, VOLUME_BYTES, "ext4").await?;
    let server = mounted.start_postgres(&lab).await?;

    let rate = arguments.rate.map(|rate| format!("--rate={rate}")).unwrap_or_default();
    let options = format!("-n -c 4 -T {} {rate}", arguments.minutes * 60);
    let mut failures = Failures::default();
    tokio::select! {
        report = pgbench(&server, &options) => println!("{}", report?),
        counted = failures.count(&cluster) => counted?,
    }
    println!("{} nodes down, {} replicas dropped", failures.nodes_down, failures.replicas_dropped);
    Ok(())
}

#[derive(Default)]
struct Failures {
    nodes_down: u32,
    replicas_dropped: u32,
}

impl Failures {
    /// Prints and counts the cluster's failures. Ends only with an error.
    async fn count(&mut self, cluster: &Client) -> Result<()> {
        let mut events = cluster.watch_events(0, "").await?;
        while let Some(event) = events.message().await? {
            match event.kind() {
                EventKind::NodeDown => self.nodes_down += 1,
                EventKind::IsrShrunk => self.replicas_dropped += 1,
                _ => continue,
            }
            println!("{event:?}");
        }
        anyhow::bail!("the replicator ended the stream of events")
    }
}

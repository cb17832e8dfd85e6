//! Runs the fault of one round beside the tenants' operations.

use super::cluster::Cluster;
use crate::daemons::REPLICATOR;
use crate::process::EXIT_TIMEOUT;
use crate::soak::copy;
use crate::soak::fault::{Fault, FaultKind, When};
use anyhow::{Result, ensure};
use client::api::{ReplicaStatus, Volume, VolumeState};
use nix::sys::signal::Signal;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The longest time from the first operation until the fault, in milliseconds.
const MAX_DELAY_MS: u64 = 500;
/// How long a replicator stays away, so that its replicas leave the ISR and need a resync.
const RESYNC_ABSENCE: Duration = Duration::from_secs(4);
/// How long to wait for a resync or an attach before injecting the fault regardless.
const MOMENT_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for `status` to report a copied node.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);

/// A fault with its victims.
#[derive(Clone, Debug)]
pub(super) struct Injection {
    pub(super) fault: Fault,
    pub(super) nodes: Vec<u64>,
    /// As for [`Fault::inject`].
    pub(super) seed: u64,
}

impl Injection {
    /// Whether the fault needs a quiet cluster, and is injected before the operations begin.
    pub(super) fn comes_first(&self) -> bool {
        self.fault.kind == FaultKind::Full || self.fault.is_damage()
    }

    /// Roughly how long [`Self::run`] takes.
    pub(super) fn duration(&self) -> Duration {
        let lead = if self.fault.when == When::Resync { RESYNC_ABSENCE } else { Duration::ZERO };
        lead + self.fault.lasts()
    }

    pub(super) async fn inject(&self, cluster: &Cluster) -> Result<()> {
        cluster.note(&format!("FAULT on nodes {:?}: {}", self.nodes, self.fault));
        self.fault.inject(&cluster.lab, &self.nodes, self.seed).await
    }

    /// Injects the fault at its moment, unless it [comes first](Self::comes_first), and undoes it.
    pub(super) async fn run(self, cluster: Cluster) -> Result<()> {
        if !self.comes_first() {
            self.wait_for_moment(&cluster).await?;
            self.inject(&cluster).await?;
        }
        sleep(self.fault.lasts()).await;
        let mut reported = Ok(());
        if self.fault.kind == FaultKind::Copied {
            reported = self.expect_report_of_copy(&cluster).await;
        }
        self.fault.undo(&cluster.lab, &self.nodes).await?;
        cluster.note("FAULT undone");
        reported
    }

    async fn wait_for_moment(&self, cluster: &Cluster) -> Result<()> {
        sleep(Duration::from_millis(self.seed % MAX_DELAY_MS)).await;
        let has_come: fn(&Volume) -> bool = match self.fault.when {
            When::Steady | When::BadSector => return Ok(()),
            When::Attach => |volume| volume.state() == VolumeState::Attaching,
            When::Resync => {
                let node = 1 + self.seed % cluster.lab.nodes;
                cluster.note(&format!("FAULT on node {node}: killed, to cause resyncs"));
                cluster.lab.signal(node, REPLICATOR, Signal::SIGKILL, Some(EXIT_TIMEOUT))?;
                sleep(RESYNC_ABSENCE).await;
                cluster.lab.start(node)?;
                |volume| {
                    let mut replicas = volume.replicas.iter();
                    replicas.any(|replica| replica.status() == ReplicaStatus::Rebuilding)
                }
            }
        };
        let end = Instant::now() + MOMENT_TIMEOUT;
        while Instant::now() < end {
            if cluster
                .leader
                .get_cluster()
                .await
                .is_ok_and(|seen| seen.volumes.iter().any(has_come))
            {
                break;
            }
            sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    /// Waits until `status` names the addresses of both the node and its copy.
    async fn expect_report_of_copy(&self, cluster: &Cluster) -> Result<()> {
        let original = cluster.lab.layout.address(self.nodes[0]).to_string();
        let copy = copy::address(&cluster.lab).to_string();
        let end = Instant::now() + REPORT_TIMEOUT;
        loop {
            let status = cluster.status().await?;
            let mut texts = status.reasons.iter().map(|reason| &reason.text);
            if texts.any(|text| text.contains(&original) && text.contains(&copy)) {
                return Ok(());
            }
            ensure!(
                Instant::now() < end,
                "`status` does not name both {original} and its copy {copy}: {status}"
            );
            sleep(Duration::from_secs(1)).await;
        }
    }
}

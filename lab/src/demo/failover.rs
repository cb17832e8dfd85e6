//! The two halves of the demo: failing over from the cut node, and resyncing when it returns.

use super::checks::check_cut_node;
use super::events::Watcher;
use super::progress::Progress;
use super::report::{Report, mebibytes};
use super::setup::{Clients, Demo, FS_TYPE};
use super::timeline::{Healed, Timeline};
use super::wait::{POLL_INTERVAL, STEP_TIMEOUT, wait_for_commit, wait_for_connection};
use crate::clock::{self, seconds_between};
use crate::layout::POSTGRES_PORT;
use crate::postgres::{self, Postgres};
use crate::process::{EXIT_TIMEOUT, kill_all};
use anyhow::{Context as _, Result, bail};
use client::Client;
use client::api::{EventKind, ReplicaRole};
use std::time::Duration;
use tokio::time::{self, sleep};
use types::Instant;

/// How long the stale pod keeps attempting I/O after its node is reconnected, so that it has a
/// chance to do damage. On Kubernetes, kubelet takes 13 to 22 s to kill it.
pub(crate) const STALE_POD_LIFETIME: Duration = Duration::from_secs(3);

/// The result of the failover.
pub(super) struct Moved {
    pub(super) postgres: Postgres,
    pub(super) timeline: Timeline,
    pub(super) stage_calls: u32,
}

impl Demo {
    /// Moves PostgreSQL to the second node after the cut, and waits for its first commit.
    pub(super) async fn fail_over(
        &self,
        cut: Instant,
        watcher: &mut Watcher,
        progress: &Progress,
    ) -> Result<Moved> {
        let first = self.first;
        let second = self.second;
        let print = |what: &str, at: Instant| {
            progress.detail(&format!("{what} {:.2} s after the cut", seconds_between(cut, at)));
        };
        let detected = watcher
            .wait_for(EventKind::NodeDown, cut, STEP_TIMEOUT, |event| event.node == first)
            .await?;
        // The lab acts as kubelet, for a pod that was moved as soon as its node was declared down.
        let target = (self.lab.layout.address(second), POSTGRES_PORT).into();
        self.ledger.set_target(target)?;
        print(&format!("n{first} declared down"), detected);
        let stage_calls = self.kubelet.stage(second, &self.volume, FS_TYPE, STEP_TIMEOUT).await?;
        let staged = clock::now();
        self.kubelet.publish(second, &self.volume, FS_TYPE).await?;
        let mounted = clock::now();
        let mut postgres = self.postgres(second)?;
        postgres.start()?;
        let [fenced, sealed, attached] =
            watcher.wait_for_failover(&self.volume.volume_id, cut, STEP_TIMEOUT).await?;
        print("volume fenced", fenced);
        print("surviving replica sealed", sealed);
        print(&format!("volume attached on n{second}"), attached);
        print("filesystem mounted", mounted);
        let recovered = wait_for_connection(&self.ledger, target).await?;
        let first_commit = wait_for_commit(&self.ledger, target).await?;
        print("PostgreSQL recovered", recovered);
        print("first commit", first_commit);
        let timeline = Timeline {
            cut,
            detected,
            fenced,
            sealed,
            scheduled: None,
            attached,
            staged,
            mounted,
            started: postgres::start_time(&postgres.connect().await?).await?,
            recovered,
            first_commit,
        };
        Ok(Moved { postgres, timeline, stage_calls })
    }

    /// Reconnects the first node and waits until both replicas are in sync.
    pub(super) async fn heal(
        &self,
        timeline: &Timeline,
        stale: &mut Postgres,
        clients: &mut Clients,
        report: &mut Report,
        progress: &Progress,
    ) -> Result<Healed> {
        let at = clock::now();
        self.lab.heal(self.first)?;
        let client = self.lab.client(self.second)?;
        let volume = self.volume.volume_id.clone();
        // This needs its own task, because killing the stale pod blocks.
        let watching = tokio::spawn({
            let client = client.clone();
            let volume = volume.clone();
            async move { wait_for_sync(&client, &volume, at).await }
        });
        check_cut_node(&self.canaries, timeline, report, progress).await?;
        // The stale pod keeps running for a while, as on Kubernetes. None of its I/O may succeed.
        sleep(STALE_POD_LIFETIME).await;
        kill_all(&clients.canaries, EXIT_TIMEOUT)
            .context("a canary is stuck on the failed device")?;
        clients.canaries.clear();
        stale.kill().context("the stale PostgreSQL is stuck on the failed device")?;
        let took = self.kubelet.unmount(self.first, &self.volume, STEP_TIMEOUT).await?;
        report.stale_mount_removed_seconds = took.as_secs_f64();
        progress.detail(&format!("stale mount removed in {:.2} s", took.as_secs_f64()));
        let healed = watching.await??;
        report.heal_to_in_sync_seconds = seconds_between(at, healed.in_sync);
        record_resync(&client, &volume, self.first, report, progress).await?;
        Ok(healed)
    }
}

/// Waits until the attachment behind `client` has two replicas in sync and the cluster no longer
/// reports the volume as degraded. `at` is when the node was reconnected.
pub(crate) async fn wait_for_sync(client: &Client, volume: &str, at: Instant) -> Result<Healed> {
    let client = client.clone().with_deadline(STEP_TIMEOUT);
    let end = time::Instant::now() + STEP_TIMEOUT;
    let mut resyncing = None;
    loop {
        let replicas = client.get_attachment(volume).await?.replicas;
        let now = clock::now();
        if replicas.iter().all(|replica| replica.role() != ReplicaRole::OutOfSync) {
            let resyncing = *resyncing.get_or_insert(now);
            if replicas.iter().filter(|replica| replica.role() == ReplicaRole::Member).count() == 2
                && !client.get_volume(volume).await?.degraded
            {
                return Ok(Healed { at, resyncing, in_sync: now });
            }
        }
        if time::Instant::now() >= end {
            bail!("the replica on the reconnected node is not in sync after {STEP_TIMEOUT:?}");
        }
        // Polling more often would take CPU time from the resync.
        sleep(5 * POLL_INTERVAL).await;
    }
}

/// Records how many bytes were compared and copied to resync the replica on `node`.
pub(crate) async fn record_resync(
    client: &Client,
    volume: &str,
    node: u64,
    report: &mut Report,
    progress: &Progress,
) -> Result<()> {
    let attachment = client.get_attachment(volume).await?;
    let replica = attachment.replicas.iter().find(|replica| replica.node == node);
    let replica = replica.context("the attachment has no replica on the reconnected node")?;
    report.resynced_bytes = replica.resync_copied_bytes;
    report.resync_compared_bytes = replica.resync_compared_bytes;
    progress.detail(&format!(
        "both replicas in sync {:.1} s after reconnecting: {} compared, {} copied",
        report.heal_to_in_sync_seconds,
        mebibytes(replica.resync_compared_bytes),
        mebibytes(replica.resync_copied_bytes),
    ));
    Ok(())
}

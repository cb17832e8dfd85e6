//! The two movements of the story: away from the cut node, and back into sync.

use super::events::{Watcher, time};
use super::progress::Progress;
use super::report::{Moments, Report};
use super::setup::{Cast, FS_TYPE, LEDGER_CLIENTS, PATIENCE, Story};
use crate::clock::{self, seconds_between};
use crate::journal;
use crate::layout::POSTGRES_PORT;
use crate::ledger::{self, Files};
use crate::postgres::Postgres;
use anyhow::{Context as _, Result, bail};
use client::Client;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::{self, sleep};
use types::Instant;

/// How long a stale pod goes on after its node is back; kubelet needs 13 to 22 s to kill it.
const STALE_POD: Duration = Duration::from_secs(3);
/// Load after the heal, when both replicas are in sync again.
pub(crate) const AFTERWARDS: Duration = Duration::from_secs(3);
/// Between two looks at a file or a status.
const LOOK: Duration = Duration::from_millis(20);
/// How long a dead stage may take to go.
const TAKE_DOWN_PATIENCE: Duration = Duration::from_secs(30);

/// After the failover.
pub(super) struct Moved {
    pub(super) postgres: Postgres,
    pub(super) moments: Moments,
    pub(super) stage_calls: u32,
}

/// After the heal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Healed {
    pub(crate) at: Instant,
    pub(crate) resyncing: Instant,
    pub(crate) in_sync: Instant,
}

impl Story {
    /// From the cut to the first commit on the second node.
    pub(super) async fn fail_over(
        &self,
        cut: Instant,
        watcher: &mut Watcher,
        progress: &Progress,
    ) -> Result<Moved> {
        let (first, second) = (self.first, self.second);
        let volume = &self.volume.volume_id;
        let say = |what: &str, at: Instant| {
            progress.detail(&format!("{what} {:.2} s after the cut", seconds_between(cut, at)));
        };
        let lost = watcher
            .wait_for("node_lost", cut, PATIENCE, |event| {
                event.kind == "node_lost" && event.node == first
            })
            .await?;
        // From here on the lab is kubelet: the pod was moved as soon as the node was called lost.
        let target = (self.lab.layout.address(second), POSTGRES_PORT).into();
        self.ledger.set_target(target)?;
        say(&format!("n{first} is lost"), time(&lost));
        let stage_calls = self.kubelet.stage(second, &self.volume, FS_TYPE, PATIENCE).await?;
        let staged = clock::now();
        self.kubelet.publish(second, &self.volume, FS_TYPE).await?;
        let mounted = clock::now();
        let mut postgres = self.postgres(second)?;
        postgres.start()?;
        let of_volume = |kind: &'static str| {
            move |event: &client::api::Event| event.kind == kind && event.volume_id == *volume
        };
        let fenced = watcher.wait_for("fenced", cut, PATIENCE, of_volume("fenced")).await?;
        let sealed = watcher.wait_for("sealed", cut, PATIENCE, of_volume("sealed")).await?;
        say("fenced", time(&fenced));
        say("sealed", time(&sealed));
        say("staged", staged);
        let recovered = wait_for_connection(&self.ledger, target).await?;
        let first_commit = wait_for_commit(&self.ledger, target).await?;
        say("PostgreSQL has recovered", recovered);
        say("the ledger commits again", first_commit);
        let moments = Moments {
            cut,
            detected: time(&lost),
            fenced: time(&fenced),
            sealed: time(&sealed),
            staged,
            mounted,
            recovered,
            first_commit,
        };
        Ok(Moved { postgres, moments, stage_calls })
    }

    /// Brings the first node back and waits until both replicas are in sync.
    pub(super) async fn heal(
        &self,
        stale: &mut Postgres,
        cast: &mut Cast,
        report: &mut Report,
        progress: &Progress,
    ) -> Result<Healed> {
        let at = clock::now();
        self.lab.heal(self.first)?;
        let (client, volume) = (self.lab.client(self.second)?, self.volume.volume_id.clone());
        // A task of its own: ending the stale pod blocks.
        let watching = tokio::spawn({
            let (client, volume) = (client.clone(), volume.clone());
            async move { wait_for_sync(&client, &volume, at).await }
        });
        // The stale pod goes on for a while, as it does in Kubernetes; it must not get anywhere.
        sleep(STALE_POD).await;
        crate::process::kill_all(&cast.witnesses, Duration::from_secs(15))
            .context("a witness is stuck in the dead device")?;
        cast.witnesses.clear();
        stale.kill().context("the stale PostgreSQL is stuck on the dead device")?;
        let took = self.kubelet.take_down(self.first, &self.volume, TAKE_DOWN_PATIENCE).await?;
        report.dead_stage_unmounted_seconds = took.as_secs_f64();
        progress.detail(&format!("its dead stage is unmounted, in {:.2} s", took.as_secs_f64()));
        let healed = watching.await??;
        report.heal_to_in_sync_seconds = seconds_between(at, healed.in_sync);
        resynced(&client, &volume, self.first, report, progress).await?;
        Ok(healed)
    }
}

/// When the ledger first had a connection to `target`.
pub(crate) async fn wait_for_connection(ledger: &Files, target: SocketAddr) -> Result<Instant> {
    let path = ledger.connections();
    let here = |entry: &journal::Entry| entry.text.ends_with(&format!(" {target}"));
    let find = || Ok(journal::read(&path)?.into_iter().find(here).map(|entry| entry.at));
    poll("a connection of the ledger to the second node", PATIENCE, find).await
}

/// When the ledger first had a commit acknowledged by `target`.
pub(crate) async fn wait_for_commit(ledger: &Files, target: SocketAddr) -> Result<Instant> {
    let find = || {
        let rows = ledger::acknowledged(ledger, LEDGER_CLIENTS)?;
        let there = rows.iter().filter(|(_, _, address)| *address == target);
        Ok(there.map(|(_, at, _)| *at).min())
    };
    poll("a commit of the ledger on the second node", PATIENCE, find).await
}

/// Follows the attachment behind `client` from the heal, which was `at`, until it has two copies in sync, and the cluster says so.
pub(crate) async fn wait_for_sync(client: &Client, volume: &str, at: Instant) -> Result<Healed> {
    let (end, mut resyncing) = (time::Instant::now() + PATIENCE, None);
    loop {
        let (copies, now) = (client.get_attachment(volume).await?.replicas, clock::now());
        if copies.iter().all(|copy| copy.role != "away") {
            let resyncing = *resyncing.get_or_insert(now);
            if copies.iter().filter(|copy| copy.role == "member").count() == 2
                && !client.get_volume(volume).await?.degraded
            {
                return Ok(Healed { at, resyncing, in_sync: now });
            }
        }
        if time::Instant::now() >= end {
            bail!("the copy on the healed node is not in sync after {PATIENCE:?}");
        }
        // More looks would take the processor from the resync.
        sleep(5 * LOOK).await;
    }
}

/// What the attachment behind `client` says of the copy that came back.
pub(crate) async fn resynced(
    client: &Client,
    volume: &str,
    node: u64,
    report: &mut Report,
    progress: &Progress,
) -> Result<()> {
    let attachment = client.get_attachment(volume).await?;
    let back = attachment.replicas.iter().find(|replica| replica.node == node);
    let back = back.context("the attachment does not name the healed replica")?;
    report.resynced_bytes = back.resync_copied_bytes;
    report.resync_compared_bytes = back.resync_compared_bytes;
    progress.detail(&format!(
        "two replicas in sync {:.1} s after the heal: {:.1} MiB could differ, {:.1} MiB copied",
        report.heal_to_in_sync_seconds,
        mebibytes(back.resync_compared_bytes),
        mebibytes(back.resync_copied_bytes),
    ));
    Ok(())
}

fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// Looks until `find` finds something.
pub(crate) async fn poll<T>(
    what: &str,
    patience: Duration,
    mut find: impl FnMut() -> Result<Option<T>>,
) -> Result<T> {
    let end = time::Instant::now() + patience;
    loop {
        if let Some(found) = find()? {
            return Ok(found);
        }
        if time::Instant::now() >= end {
            bail!("there was no {what} within {patience:?}");
        }
        sleep(LOOK).await;
    }
}

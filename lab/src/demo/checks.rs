//! The demo's checks. Each records a measurement in the report, and [`failures`] alone decides what
//! passes. No check depends on how fast the machine is.

use super::progress::Progress;
use super::report::Report;
use super::setup::{Clients, Demo};
use super::timeline::{Healed, LOAD_TIME_AFTER_RESYNC, Timeline, shares};
use super::wait::{LEDGER_CLIENTS, STEP_TIMEOUT};
use crate::canary::CanaryLog;
use crate::clock::{self, seconds_between};
use crate::ledger::{self, Files};
use crate::postgres::Postgres;
use crate::process::{EXIT_TIMEOUT, ProcessId, wait_until};
use anyhow::{Context as _, Result, ensure};
use client::api::CompareReplicasResponse;
use nix::sys::signal::Signal;
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;
use types::Instant;

/// The number of rows in `pgbench_accounts` at scale 10.
const ACCOUNTS: u64 = 1_000_000;

/// Returns one sentence for each check that `report` fails.
#[must_use]
pub fn failures(report: &Report, timeline: &Timeline) -> Vec<String> {
    let mut failed = Vec::new();
    let mut check = |passed: bool, sentence: String| {
        if !passed {
            failed.push(sentence);
        }
    };
    check(
        timeline.is_in_order(),
        format!("The steps of the failover are out of order: {timeline:?}."),
    );
    check(report.acknowledged_rows > 0, "No ledger row was acknowledged.".into());
    check(
        report.lost_rows == 0,
        format!("{} acknowledged ledger rows were lost.", report.lost_rows),
    );
    check(
        report.phantom_rows == 0,
        format!("{} ledger rows are present but were never sent.", report.phantom_rows),
    );
    check(
        report.accounts_rows == ACCOUNTS,
        format!("pgbench_accounts has {} rows instead of {ACCOUNTS}.", report.accounts_rows),
    );
    check(
        report.old_epoch_acks == 0,
        format!(
            "The cut node acknowledged {} operations under the old epoch.",
            report.old_epoch_acks
        ),
    );
    // I/O on the cut node must fail once it learns of the fence (R4).
    for (what, at) in [
        ("commit", report.first_commit_error_on_cut_node),
        ("read", report.first_read_error_on_cut_node),
    ] {
        check(
            at > 0.0,
            format!("No {what} on the cut node failed after it was reconnected: I/O hangs."),
        );
    }
    check(report.replicas_identical, "The two replicas differ.".into());
    check(
        report.compared_bytes >= report.volume_bytes,
        format!(
            "The comparison read {} bytes of a {}-byte volume.",
            report.compared_bytes, report.volume_bytes
        ),
    );
    check(
        report.resynced_bytes < report.volume_bytes / 2,
        format!(
            "The resync copied {} bytes, which is half of the volume or more.",
            report.resynced_bytes
        ),
    );
    failed
}

impl Demo {
    /// Checks the accounts, the ledger and the indexes. This is valid under load.
    pub(super) async fn check_database(
        &self,
        postgres: &Postgres,
        report: &mut Report,
        progress: &Progress,
    ) -> Result<()> {
        count(&postgres.connect().await?, &self.ledger, report, progress).await?;
        postgres.amcheck().await?;
        progress.check(true, "pg_amcheck found no corruption");
        Ok(())
    }

    /// Stops the clients and checks the ledger, the indexes, all page checksums and both replicas.
    pub(super) async fn final_checks(
        &self,
        mut postgres: Postgres,
        timeline: &Timeline,
        clients: &mut Clients,
        report: &mut Report,
        progress: &Progress,
    ) -> Result<()> {
        if let Some(ledger) = clients.ledger.take() {
            stop_ledger(ledger)?;
        }
        self.check_database(&postgres, report, progress).await?;
        read_canaries(&self.canaries, timeline, report)?;
        progress.check(
            report.old_epoch_acks == 0,
            "no I/O of the stale pod succeeded after its node was reconnected",
        );
        postgres.stop()?;
        postgres.verify_checksums().await.context("verifying page checksums")?;
        progress.check(true, "pg_checksums found no bad page");
        let client = self.lab.local_client(self.second)?.with_deadline(STEP_TIMEOUT);
        record_comparison(
            &client.compare_replicas(&self.volume.volume_id).await?,
            report,
            progress,
        );
        Ok(())
    }
}

/// Terminates the ledger client and waits for it to exit.
pub(crate) fn stop_ledger(ledger: ProcessId) -> Result<()> {
    ledger.signal(Signal::SIGTERM)?;
    ensure!(wait_until(EXIT_TIMEOUT, || !ledger.is_alive()), "the ledger client did not exit");
    Ok(())
}

/// Counts the accounts, and audits the ledger table against the client's record.
pub(crate) async fn count(
    client: &tokio_postgres::Client,
    ledger: &Files,
    report: &mut Report,
    progress: &Progress,
) -> Result<()> {
    let accounts = client.query_one("select count(*) from pgbench_accounts", &[]).await?;
    report.accounts_rows = u64::try_from(accounts.get::<_, i64>(0))?;
    let verdict = ledger::audit(ledger, LEDGER_CLIENTS, client).await?;
    report.acknowledged_rows = verdict.acknowledged;
    report.lost_rows = verdict.lost.len() as u64;
    report.phantom_rows = verdict.phantom.len() as u64;
    progress.check(
        report.accounts_rows == ACCOUNTS,
        &format!("{} rows in pgbench_accounts", report.accounts_rows),
    );
    progress.check(
        report.lost_rows + report.phantom_rows == 0,
        &format!(
            "{} ledger rows acknowledged, {} lost, {} phantom",
            report.acknowledged_rows, report.lost_rows, report.phantom_rows
        ),
    );
    Ok(())
}

/// Waits until both canaries on the cut node have received an I/O error, and records when. Call
/// this after reconnecting the node: its I/O waits until it learns of the fence (R4).
pub(crate) async fn check_cut_node(
    canaries: &Path,
    timeline: &Timeline,
    report: &mut Report,
    progress: &Progress,
) -> Result<()> {
    let end = clock::now().after(STEP_TIMEOUT);
    let first_error = |name: &str| -> Result<f64> {
        let log = CanaryLog::read(&canaries.join(name))?;
        let error = log.first_error_after(timeline.cut);
        Ok(error.map_or(0.0, |(at, _)| seconds_between(timeline.cut, *at)))
    };
    loop {
        report.first_commit_error_on_cut_node = first_error("commit")?;
        report.first_read_error_on_cut_node = first_error("read")?;
        let both = report.first_commit_error_on_cut_node > 0.0
            && report.first_read_error_on_cut_node > 0.0;
        if both || clock::now() >= end {
            break;
        }
        sleep(Duration::from_millis(100)).await;
    }
    read_canaries(canaries, timeline, report)?;
    progress.check(
        report.old_epoch_acks == 0,
        &format!(
            "no I/O succeeded on the cut node after fencing (last commit at {:.2} s, last read at {:.2} s)",
            report.last_commit_on_cut_node, report.last_read_on_cut_node
        ),
    );
    let commit = report.first_commit_error_on_cut_node;
    let read = report.first_read_error_on_cut_node;
    progress.check(
        commit > 0.0 && read > 0.0,
        &format!(
            "I/O there waited, and then failed (commits at {commit:.2} s, reads at {read:.2} s)"
        ),
    );
    Ok(())
}

/// Records the last I/O that succeeded on the cut node, and counts any that succeeded too late.
pub(crate) fn read_canaries(
    canaries: &Path,
    timeline: &Timeline,
    report: &mut Report,
) -> Result<()> {
    let commits = CanaryLog::read(&canaries.join("commit"))?;
    let reads = CanaryLog::read(&canaries.join("read"))?;
    for (name, log) in [("commit", &commits), ("read", &reads)] {
        let before = log.successes.iter().any(|at| *at < timeline.cut);
        ensure!(before, "the {name} canary never succeeded before the cut, so it proves nothing");
    }
    // A commit needs both replicas, so none can succeed after the fence. A read may be served under
    // its lease until the seal, which waits for the lease to expire (R3, R8).
    report.old_epoch_acks =
        commits.successes_after(timeline.fenced) + reads.successes_after(timeline.sealed);
    let after = |at: Option<Instant>| at.map_or(0.0, |at| seconds_between(timeline.cut, at));
    report.last_commit_on_cut_node = after(commits.successes.last().copied());
    report.last_read_on_cut_node = after(reads.successes.last().copied());
    Ok(())
}

/// Adds the result of a scrub to the report.
pub(crate) fn record_comparison(
    compared: &CompareReplicasResponse,
    report: &mut Report,
    progress: &Progress,
) {
    report.compared_bytes = compared.compared_bytes;
    report.replicas_identical = compared.different_blocks == 0 && compared.replicas == 2;
    progress.check(
        report.replicas_identical,
        &format!(
            "{} replicas compared over {} MiB: {} blocks differ",
            compared.replicas,
            compared.compared_bytes >> 20,
            compared.different_blocks
        ),
    );
}

/// Completes the report with the failover's phases, the throughput and the failed checks. `times`
/// holds the completion time of every pgbench transaction.
pub(super) fn conclude(
    times: &[Instant],
    timeline: &Timeline,
    healed: Healed,
    report: &mut Report,
) {
    let mean = |from: Instant, to: Instant| {
        let count = times.iter().filter(|at| **at >= from && **at < to).count();
        count as f64 / seconds_between(from, to).max(0.001)
    };
    let before = Instant(timeline.cut.0.saturating_sub(5_000_000_000));
    report.tps_before_cut = mean(before, timeline.cut);
    report.tps_degraded = mean(timeline.first_commit.after(Duration::from_secs(1)), healed.at);
    report.tps_resyncing = mean(healed.resyncing, healed.in_sync);
    report.tps_in_sync_again = mean(healed.in_sync, healed.in_sync.after(LOAD_TIME_AFTER_RESYNC));
    report.resync_seconds = seconds_between(healed.resyncing, healed.in_sync);
    report.cut_to_first_commit_seconds = seconds_between(timeline.cut, timeline.first_commit);
    let phases = timeline.phases();
    report.phases = phases.iter().map(|phase| (phase.milestone.to_owned(), phase.at)).collect();
    report.shares = shares(&phases);
    report.failed_checks = failures(report, timeline);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::timeline::tests::sample;

    fn good() -> (Report, Timeline) {
        let report = Report {
            cut_to_first_commit_seconds: 12.88,
            acknowledged_rows: 10,
            accounts_rows: ACCOUNTS,
            volume_bytes: 1 << 30,
            compared_bytes: 1 << 30,
            replicas_identical: true,
            resynced_bytes: 1 << 20,
            first_commit_error_on_cut_node: 20.0,
            first_read_error_on_cut_node: 20.0,
            ..Report::default()
        };
        (report, sample())
    }

    #[test]
    fn slow_correct_run_passes_and_each_check_can_fail() {
        let (report, timeline) = good();
        assert_eq!(failures(&report, &timeline), Vec::<String>::new());
        type Spoil = fn(&mut Report, &mut Timeline);
        let spoilt: [(&str, Spoil); 11] = [
            ("out of order", |_, timeline| timeline.sealed = timeline.cut),
            ("No ledger row", |report, _| report.acknowledged_rows = 0),
            ("lost", |report, _| report.lost_rows = 1),
            ("never sent", |report, _| report.phantom_rows = 1),
            ("pgbench_accounts", |report, _| report.accounts_rows -= 1),
            ("old epoch", |report, _| report.old_epoch_acks = 1),
            ("No commit", |report, _| report.first_commit_error_on_cut_node = 0.0),
            ("No read", |report, _| report.first_read_error_on_cut_node = 0.0),
            ("differ", |report, _| report.replicas_identical = false),
            ("comparison read", |report, _| report.compared_bytes = 0),
            ("resync copied", |report, _| report.resynced_bytes = 1 << 30),
        ];
        for (args, spoil) in spoilt {
            let (mut report, mut timeline) = good();
            spoil(&mut report, &mut timeline);
            let failed = failures(&report, &timeline);
            assert_eq!(failed.len(), 1, "{args}: {failed:?}");
            assert!(failed[0].contains(args), "{args}: {failed:?}");
        }
    }
}

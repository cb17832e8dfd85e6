//! Checks what the two witnesses on the cut node have recorded.

use super::progress::Progress;
use super::report::Report;
use super::timeline::Timeline;
use super::wait::STEP_TIMEOUT;
use crate::clock::{self, seconds_between};
use crate::witness::WitnessLog;
use anyhow::{Result, ensure};
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;
use types::Instant;

/// Waits until both witnesses on the cut node have received an I/O error, and records when. Call
/// this after reconnecting the node: its I/O waits until it learns of the fence (R4).
pub(crate) async fn check_cut_node(
    witnesses: &Path,
    timeline: &Timeline,
    report: &mut Report,
    progress: &Progress,
) -> Result<()> {
    let end = clock::now().after(STEP_TIMEOUT);
    let first_error = |name: &str| -> Result<f64> {
        let log = WitnessLog::read(&witnesses.join(name))?;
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
    read_witnesses(witnesses, timeline, report)?;
    progress.check(
        report.old_epoch_acks == 0,
        &format!(
            "no I/O succeeded on the cut node after fencing (last commit at {:.2} s, last read at {:.2} s)",
            report.last_commit_on_cut_node, report.last_read_on_cut_node
        ),
    );
    let (commit, read) =
        (report.first_commit_error_on_cut_node, report.first_read_error_on_cut_node);
    progress.check(
        commit > 0.0 && read > 0.0,
        &format!(
            "I/O there waited, and then failed (commits at {commit:.2} s, reads at {read:.2} s)"
        ),
    );
    Ok(())
}

/// Records the last I/O that succeeded on the cut node, and counts any that succeeded too late.
pub(crate) fn read_witnesses(
    witnesses: &Path,
    timeline: &Timeline,
    report: &mut Report,
) -> Result<()> {
    let commits = WitnessLog::read(&witnesses.join("commit"))?;
    let reads = WitnessLog::read(&witnesses.join("read"))?;
    for (name, log) in [("commit", &commits), ("read", &reads)] {
        let before = log.successes.iter().any(|at| *at < timeline.cut);
        ensure!(before, "the {name} witness never succeeded before the cut, so it proves nothing");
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

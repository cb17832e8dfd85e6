//! The demo's results, as `report.json` and as a summary table.

use super::progress::Palette;
use super::timeline::{Component, Phase, Share};
use anyhow::{Result, bail};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// The contents of `report.json`. Times are in seconds after the cut, unless noted otherwise.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Report {
    /// From the cut to the first acknowledged commit on the new node.
    pub cut_to_first_commit_seconds: f64,
    /// That time split by component (`holdfast`, `kubernetes`, `application`), as durations.
    pub shares: BTreeMap<Component, Share>,
    /// When each [`Phase::milestone`] was reached.
    pub phases: BTreeMap<String, f64>,
    /// Ledger rows whose commit was acknowledged.
    pub acknowledged_rows: u64,
    /// Acknowledged rows that are missing from the database.
    pub lost_rows: u64,
    /// Rows in the database that were never sent.
    pub phantom_rows: u64,
    /// Rows in `pgbench_accounts`.
    pub accounts_rows: u64,
    /// Commits that the cut node acknowledged after the fence, plus reads that it served after the
    /// seal.
    pub old_epoch_acks: u64,
    /// Bytes copied to resync the replica on the reconnected node.
    pub resynced_bytes: u64,
    /// Size of the volume.
    pub volume_bytes: u64,
    /// Whether the full comparison of both replicas found no difference.
    pub replicas_identical: bool,
    /// Bytes that the resync compared, because their regions might have differed (R19).
    pub resync_compared_bytes: u64,
    /// Bytes that the full comparison read from each replica.
    pub compared_bytes: u64,
    /// From reconnecting the node until both replicas were in sync.
    pub heal_to_in_sync_seconds: f64,
    /// Duration of the resync itself.
    pub resync_seconds: f64,
    /// How long it took to unmount the failed volume on the reconnected node.
    pub stale_mount_removed_seconds: f64,
    /// The last commit that the cut node acknowledged.
    pub last_commit_on_cut_node: f64,
    /// The last read that the cut node served.
    pub last_read_on_cut_node: f64,
    /// The first failed commit on the cut node; 0 if none failed before it was reconnected.
    pub first_commit_error_on_cut_node: f64,
    /// The first failed read on the cut node; 0 if none failed before it was reconnected.
    pub first_read_error_on_cut_node: f64,
    /// pgbench's mean transactions per second in the 5 s before the cut.
    pub tps_before_cut: f64,
    /// The same on the new node, with one replica in sync.
    pub tps_degraded: f64,
    /// The same during the resync.
    pub tps_resyncing: f64,
    /// The same after the resync, with two replicas in sync.
    pub tps_in_sync_again: f64,
    /// Number of `NodeStageVolume` calls on the new node.
    pub stage_calls: u32,
    /// One sentence for each failed check.
    pub failed_checks: Vec<String>,
}

impl Report {
    /// Formats the summary table that the demo prints at the end.
    #[must_use]
    pub fn table(&self, phases: &[Phase], palette: Palette) -> String {
        let mut text = String::new();
        let mut row = |name: &str, value: String| {
            // Writing to a String cannot fail.
            let _ = writeln!(text, "  {name:<38} {value}");
        };
        let seconds = |value: f64| format!("{value:>5.2} s");
        row("Cut to first commit", palette.bold(&seconds(self.cut_to_first_commit_seconds)));
        for (component, share) in &self.shares {
            row(&format!("  {}", component.label()), palette.bold(&seconds(share.seconds)));
            for phase in phases.iter().filter(|phase| phase.component == *component) {
                let name = phase.step.replace('_', " ").replace("wal", "WAL");
                let end = palette.dim(&format!("(done at {:.2} s)", phase.at));
                row(&format!("    {name}"), format!("  {}  {end}", seconds(phase.seconds)));
            }
        }
        let zero = |value: u64| {
            if value == 0 { palette.green("0") } else { palette.red(&value.to_string()) }
        };
        let pair = |first: f64, second: f64| format!("{first:.2} s, {second:.2} s");
        row("Acknowledged ledger rows", self.acknowledged_rows.to_string());
        row("  lost", zero(self.lost_rows));
        row("  phantom (present but never sent)", zero(self.phantom_rows));
        row("Rows in pgbench_accounts", self.accounts_rows.to_string());
        row("I/O on the cut node after fencing", zero(self.old_epoch_acks));
        row(
            "  last commit, last read",
            pair(self.last_commit_on_cut_node, self.last_read_on_cut_node),
        );
        row(
            "  first commit error, first read error",
            pair(self.first_commit_error_on_cut_node, self.first_read_error_on_cut_node),
        );
        let sizes = [self.resynced_bytes, self.resync_compared_bytes, self.volume_bytes];
        row("Resync: copied, compared, volume size", sizes.map(mebibytes).join(", "));
        row("  reconnect to in sync", format!("{:.2} s", self.heal_to_in_sync_seconds));
        row("  stale mount removed in", format!("{:.2} s", self.stale_mount_removed_seconds));
        let identical =
            if self.replicas_identical { palette.green("yes") } else { palette.red("no") };
        row("Replicas identical", identical);
        row("pgbench before the cut", format!("{:.0} tps", self.tps_before_cut));
        row("  on one replica", format!("{:.0} tps", self.tps_degraded));
        row(
            "  during the resync",
            format!("{:.0} tps for {:.1} s", self.tps_resyncing, self.resync_seconds),
        );
        row("  after the resync", format!("{:.0} tps", self.tps_in_sync_again));
        text
    }
}

pub(super) fn mebibytes(bytes: u64) -> String {
    format!("{:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

/// Prints whether all checks passed, and returns an error if any failed.
pub(crate) fn verdict(report: &Report) -> Result<()> {
    let palette = Palette::detect();
    if report.failed_checks.is_empty() {
        say!("\n{}", palette.green("All checks passed."));
        return Ok(());
    }
    let sentences = report.failed_checks.join("\n");
    say!("\n{}", palette.red(&sentences));
    bail!("{} of the checks failed: {sentences}", report.failed_checks.len())
}

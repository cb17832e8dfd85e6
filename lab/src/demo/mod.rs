//! The failover demo. PostgreSQL runs on a replicated volume, its node is cut off the network, the
//! cluster moves the volume, and no acknowledged commit is lost. Then the node returns and its
//! replica is resynced.
//!
//! The demo acts as kubelet and injects the fault; the real daemons do everything else. It fails
//! only for wrong results. Times are reported but never checked, and timeouts only end a hang.

pub(crate) mod checks;
pub(crate) mod events;
pub(crate) mod failover;
pub mod load;
mod progress;
mod report;
mod setup;
mod svg;
mod timeline;
pub(crate) mod wait;

pub use checks::failures;
pub use progress::{Palette, Progress};
pub use report::Report;
pub(crate) use report::verdict;
pub use setup::Options;
pub use timeline::{Component, Phase, Share, Timeline};
pub(crate) use wait::STEP_TIMEOUT;

use crate::cluster::Lab;
use crate::{clock, ledger};
use anyhow::{Context as _, Result, ensure};
use events::Watcher;
use setup::{Clients, VOLUME_BYTES, create_demo};
use std::fs;
use std::path::Path;
use std::time::Duration;
pub(crate) use timeline::{Healed, LOAD_TIME_AFTER_RESYNC};
use tokio::time::sleep;
use wait::LEDGER_CLIENTS;

/// How long throughput is measured before the cut, and again after the failover.
pub(crate) const LOAD_TIME: Duration = Duration::from_secs(8);

/// Runs the demo on a new lab and leaves the lab running. The report lists the failed checks.
///
/// # Errors
/// If the demo cannot continue. A failed check alone is not an error.
pub async fn run(options: &Options) -> Result<Report> {
    let mut progress = Progress::new(8, options.quiet);
    fs::create_dir_all(&options.out)?;

    progress.step(&format!("Start a cluster of {} nodes on this machine", options.plan.nodes));
    ensure!(options.plan.nodes >= 3, "the demo needs 3 nodes to keep a quorum when one is down");
    let lab = Lab::up(&options.plan).await?;
    let leader = lab.local_client(1)?.get_node().await?.leader;
    progress.detail(&format!("Raft leader is n{leader}, {} pools ready", lab.nodes));

    progress.step("Create a volume through CSI: 1 GiB, ext4, 2 replicas");
    let demo = create_demo(lab, options, &progress).await?;
    let device = demo.bring_to_first_node(&progress).await?;

    progress.step("Start PostgreSQL on it, with pgbench and a ledger client as load");
    let mut clients = Clients::default();
    let mut stale = demo.start_database(&progress).await?;
    let load = demo.start_load(&stale, &device, &mut clients).await?;
    sleep(LOAD_TIME).await;
    let rows = ledger::acknowledged(&demo.ledger, LEDGER_CLIENTS)?.len();
    progress.detail(&format!("{rows} ledger rows acknowledged so far"));

    progress.step(&format!("Cut n{} off the network", demo.first));
    let mut watcher = Watcher::start(demo.lab.local_client(demo.second)?);
    let cut = clock::now();
    demo.lab.cut(demo.first)?;
    progress.detail("all of its traffic is silently dropped");

    progress.step("Wait for the cluster to detect the failure, fence the node and move the volume");
    let moved = demo.fail_over(cut, &mut watcher, &progress).await?;
    load.ended().await?;
    let second_load = demo.load(demo.second, "second")?;
    sleep(LOAD_TIME).await;

    progress.step("Check that no commit was lost");
    let mut report =
        Report { volume_bytes: VOLUME_BYTES, stage_calls: moved.stage_calls, ..Report::default() };
    demo.check_database(&moved.postgres, &mut report, &progress).await?;

    progress.step(&format!("Reconnect n{} and resync its replica", demo.first));
    let healed =
        demo.heal(&moved.timeline, &mut stale, &mut clients, &mut report, &progress).await?;
    sleep(LOAD_TIME_AFTER_RESYNC).await;

    progress.step("Stop the load and verify the database and both replicas");
    second_load.stop(&moved.postgres.connect().await?).await?;
    demo.final_checks(moved.postgres, &moved.timeline, &mut clients, &mut report, &progress)
        .await?;
    write_report(&demo.load_dir, &demo.out, &moved.timeline, healed, &mut report, &progress)?;
    Ok(report)
}

/// Completes the report, writes `report.json` and `timeline.svg` to `out`, and prints the summary.
pub(crate) fn write_report(
    load_dir: &Path,
    out: &Path,
    timeline: &Timeline,
    healed: Healed,
    report: &mut Report,
    progress: &Progress,
) -> Result<()> {
    let times = load::transactions(load_dir, &["first", "second"])?;
    checks::conclude(&times, timeline, healed, report);
    let chart = svg::Chart {
        rate: load::rate(&times, timeline.cut, 0.25),
        phases: timeline.phases(),
        healed: clock::seconds_between(timeline.cut, healed.at),
        in_sync: clock::seconds_between(timeline.cut, healed.in_sync),
        acknowledged: report.acknowledged_rows,
        lost: report.lost_rows,
    };
    let write = |name: &str, text: String| {
        let path = out.join(name);
        fs::write(&path, text).with_context(|| format!("writing {}", path.display()))
    };
    write("timeline.svg", chart.draw())?;
    write("report.json", serde_json::to_string_pretty(report)? + "\n")?;
    progress.line("");
    progress.line(&report.table(&timeline.phases(), progress.palette()));
    for name in ["report.json", "timeline.svg"] {
        progress.line(&format!("  {}", out.join(name).display()));
    }
    Ok(())
}

//! The main job, on real parts: PostgreSQL on a replicated volume, its node cut off, the cluster moves
//! the volume by itself, nothing acknowledged is lost; then the node comes back and is made equal again.
//!
//! The story plays kubelet and the person; everything else is the daemons' own doing. Nothing in it
//! waits for a time that a protocol should decide.

pub(crate) mod checks;
pub(crate) mod events;
pub(crate) mod failover;
pub mod load;
mod progress;
mod report;
mod setup;
mod svg;

pub use checks::{LIMIT_SECONDS, failures};
pub use progress::{Palette, Progress};
pub(crate) use report::verdict;
pub use report::{Moments, Report};
pub use setup::Options;

use crate::cluster::Lab;
use crate::{clock, ledger};
use anyhow::{Context as _, Result, ensure};
use events::Watcher;
use failover::{AFTERWARDS, Healed};
use setup::{Cast, LEDGER_CLIENTS, VOLUME_BYTES, make_volume};
use std::fs;
use std::path::Path;
use std::time::Duration;
use tokio::time::sleep;

/// Load before the cut, and after the failover before the heal.
const LOAD_TIME: Duration = Duration::from_secs(8);

/// Runs the whole story on a new lab, which stays up. The report says which checks failed.
///
/// # Errors
/// If the story cannot go on; a failed check alone is not an error.
pub async fn run(options: &Options) -> Result<Report> {
    let mut progress = Progress::new(8, options.quiet);
    fs::create_dir_all(&options.out)?;

    progress.step(&format!("a cluster of {} nodes on this machine", options.plan.nodes));
    ensure!(options.plan.nodes >= 3, "the story needs 3 nodes: one of fewer cannot be lost");
    let lab = Lab::up(&options.plan).await?;
    let leader = lab.local_client(1)?.get_node().await?.leader;
    progress.detail(&format!("Raft leader is n{leader}, {} pools ready", lab.nodes));

    progress.step("a volume through CSI: 1 GiB, ext4, repl 2");
    let story = make_volume(lab, options, &progress).await?;
    let device = story.bring_to_first_node(&progress).await?;

    progress.step("PostgreSQL on it, pgbench and a ledger as load");
    let mut cast = Cast::default();
    let mut stale = story.start_database(&progress).await?;
    let load = story.start_load(&stale, &device, &mut cast).await?;
    sleep(LOAD_TIME).await;
    let rows = ledger::acknowledged(&story.ledger, LEDGER_CLIENTS)?.len();
    progress.detail(&format!("{rows} ledger rows acknowledged so far"));

    progress.step(&format!("the cable of n{} is cut", story.first));
    let mut watcher = Watcher::start(story.lab.local_client(story.second)?);
    let cut = clock::now();
    story.lab.cut(story.first)?;
    progress.detail("all its traffic is dropped; nothing on the node is told");

    progress.step("the cluster notices, fences, and the volume moves");
    let moved = story.fail_over(cut, &mut watcher, &progress).await?;
    load.ended(Duration::from_secs(20)).await?;
    let second_load = story.load(story.second, "second")?;
    sleep(LOAD_TIME).await;

    progress.step("what was promised is checked");
    let mut report =
        Report { volume_bytes: VOLUME_BYTES, stage_calls: moved.stage_calls, ..Report::default() };
    story.check_database(&moved.postgres, &mut report, &progress).await?;
    checks::check_cut_node(&story.witnesses, &moved.moments, &mut report, &progress).await?;

    progress.step(&format!("n{} comes back", story.first));
    let healed = story.heal(&mut stale, &mut cast, &mut report, &progress).await?;
    sleep(AFTERWARDS).await;

    progress.step("everything is compared once more, at rest");
    second_load.stop(&moved.postgres.connect().await?).await?;
    story.final_checks(moved.postgres, &moved.moments, &mut cast, &mut report, &progress).await?;
    tell(&story.load_dir, &story.out, &moved.moments, healed, &mut report, &progress)?;
    Ok(report)
}

/// Writes the report and the picture.
pub(crate) fn tell(
    load_dir: &Path,
    out: &Path,
    moments: &Moments,
    healed: Healed,
    report: &mut Report,
    progress: &Progress,
) -> Result<()> {
    let times = load::transactions(load_dir, &["first", "second"])?;
    checks::conclude(&times, moments, healed, report);
    let picture = svg::Picture {
        rate: load::rate(&times, moments.cut, 0.25),
        phases: moments.phases().to_vec(),
        healed: clock::seconds_between(moments.cut, healed.at),
        in_sync: clock::seconds_between(moments.cut, healed.in_sync),
        acknowledged: report.acknowledged_rows,
        lost: report.lost_rows,
    };
    let write = |name: &str, text: String| {
        let path = out.join(name);
        fs::write(&path, text).with_context(|| format!("writing {}", path.display()))
    };
    write("timeline.svg", picture.draw())?;
    write("report.json", serde_json::to_string_pretty(report)? + "\n")?;
    progress.line("");
    progress.line(&report.table(&moments.phases(), progress.palette()));
    for name in ["report.json", "timeline.svg"] {
        progress.line(&format!("  {}", out.join(name).display()));
    }
    Ok(())
}

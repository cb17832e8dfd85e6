//! `holdfast status`: shows on one screen whether data is safe, and if not, why and what to do.

use crate::cluster::{describe, status_json};
use crate::connection::target::TargetOptions;
use crate::gather::{Examined, Origin, Source};
use crate::terminal::output::{Output, Table, is_broken_pipe, size, timestamp};
use anyhow::Result;
use client::api::{EventKind, Node, NodeState, Volume};
use health::{
    Diagnosis, Finding, Health, Observation, Progress, abridged, diagnose, in_sync, label,
    used_percent,
};
use serde_json::{Value, json};
use std::io::{IsTerminal as _, stdout};
use std::process::ExitCode;
use std::time::Duration;
use tokio::time::sleep;

/// The refresh interval of `--watch`.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The most rows per section, so that the output fits on one screen. `--json` has all of them.
const MAX_ROWS: usize = 8;
const MAX_EVENTS: usize = 5;
/// Moves the cursor home and clears the screen. This changes no terminal mode, so nothing needs
/// restoring after Ctrl-C.
const REDRAW: &str = "\x1b[H\x1b[J";

#[derive(Clone, Debug, clap::Args)]
pub struct StatusArguments {
    /// Refresh every 2 seconds until interrupted.
    #[arg(long, short, conflicts_with = "from")]
    watch: bool,
    #[command(flatten)]
    origin: Origin,
}

/// Prints the status. The exit status is 0 if healthy, 1 if degraded, and 2 if in danger or
/// unknown.
pub async fn status(
    options: &TargetOptions,
    arguments: StatusArguments,
    output: Output,
) -> ExitCode {
    // The usual exit status of an error, 1, would mean "degraded" here.
    watch(options, arguments, output).await.unwrap_or_else(|error| {
        if is_broken_pipe(&error) {
            return ExitCode::SUCCESS;
        }
        eprintln!("holdfast: {error:#}");
        exit_code(Health::Unknown)
    })
}

async fn watch(
    options: &TargetOptions,
    arguments: StatusArguments,
    output: Output,
) -> Result<ExitCode> {
    let redraw = if arguments.watch && stdout().is_terminal() { REDRAW } else { "" };
    let mut source = Source::new(options, arguments.origin).await?;
    loop {
        let Examined { seen, kubernetes, left_out } = source.examine().await?;
        let diagnosis = diagnose(&seen, &kubernetes);
        for what in left_out {
            eprintln!("warning: this diagnosis leaves out {what}");
        }
        if output.json {
            output.line(&document(&seen, &diagnosis).to_string())?;
        } else {
            output.line(&format!("{redraw}{}", screen(&seen, &diagnosis)))?;
        }
        if !arguments.watch {
            return Ok(exit_code(diagnosis.health));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn exit_code(health: Health) -> ExitCode {
    ExitCode::from(match health {
        Health::Healthy => 0,
        Health::Degraded => 1,
        Health::InDanger | Health::Unknown => 2,
    })
}

fn document(seen: &Observation, diagnosis: &Diagnosis) -> Value {
    let mut all = status_json(&seen.cluster);
    all["health"] = json!(diagnosis.health);
    all["reasons"] = json!(diagnosis.findings);
    all["backups"] = json!(seen.cluster.backups);
    all["failover_time"] = json!(seen.failover_time);
    all["progress"] = json!(seen.progress);
    all["volume_count"] = json!(seen.cluster.volume_count);
    all["unix_ms"] = json!(seen.unix_ms);
    all
}

/// The status as text.
pub fn screen(seen: &Observation, diagnosis: &Diagnosis) -> String {
    let parts = [
        headline(seen, diagnosis),
        nodes(seen, diagnosis),
        crate::cluster::upgrade::summary(&seen.cluster, seen.leader_error.is_none()),
        health::describe_backups(seen).join("\n"),
        failover_time(seen),
        volumes(seen),
        events(seen),
    ];
    let parts = parts.iter().map(|part| part.trim_end()).filter(|part| !part.is_empty());
    parts.collect::<Vec<_>>().join("\n\n")
}

fn headline(seen: &Observation, diagnosis: &Diagnosis) -> String {
    let mut text = diagnosis.health.name().to_owned();
    let nodes = &seen.cluster.nodes;
    // In the conditions before this one, the state of the other members is not known.
    let known = seen.is_reachable()
        && diagnosis
            .findings
            .iter()
            .all(|finding| finding.condition >= health::Condition::NoLeader);
    if !nodes.is_empty() && known {
        let up = nodes.iter().filter(|node| state(seen, node) == "up").count();
        let volumes = match (&seen.leader_error, seen.cluster.volume_count) {
            (Some(_), _) => "volumes unknown".to_owned(),
            (None, 1) => "1 volume".to_owned(),
            (None, count) => format!("{count} volumes"),
        };
        text += &format!(
            ": {up} of {} nodes up, {volumes}, at {} UTC",
            nodes.len(),
            time(seen.unix_ms)
        );
    }
    for (index, root) in diagnosis.roots().take(MAX_ROWS) {
        let mark = if diagnosis.harm(index) == Health::Degraded { " !" } else { "!!" };
        text += &format!("\n{mark} {}", root.text);
        text += &details(root, &Vec::from_iter(diagnosis.consequences(index)));
    }
    text + "\n" + &more(diagnosis.roots().count(), "holdfast status --json")
}

/// The lines below a root cause.
fn details(root: &Finding, consequences: &[&Finding]) -> String {
    let mut text = String::new();
    for effect in consequences.iter().take(MAX_ROWS) {
        text += &format!("\n   - {}", effect.text);
    }
    for (heading, names) in [("claims:", &root.claims), ("pods:", &root.pods)] {
        if !names.is_empty() {
            text += &format!("\n   {heading} {}", abridged(names.iter().map(String::as_str)));
        }
    }
    text += &format!("\n   cause: {}\n   next: {}", root.cause, root.next);
    for effect in consequences.iter().take(MAX_ROWS).filter(|effect| !effect.next.is_empty()) {
        text += &format!("\n   if that does not help: {}", effect.next);
    }
    text
}

/// The estimate is left out while it could be mistaken for the time of a failover that is pending.
fn failover_time(seen: &Observation) -> String {
    let nodes = &seen.cluster.nodes;
    let is_calm = nodes.len() > 1 && nodes.iter().all(|node| state(seen, node) == "up");
    seen.failover_time.as_ref().filter(|_| is_calm).map(ToString::to_string).unwrap_or_default()
}

fn time(unix_ms: u64) -> String {
    timestamp(unix_ms).strftime("%Y-%m-%d %H:%M:%S").to_string()
}

fn more(all: usize, command: &str) -> String {
    match all.saturating_sub(MAX_ROWS) {
        0 => String::new(),
        more => format!("and {more} more; see `{command}`"),
    }
}

fn state<'n>(seen: &Observation, node: &'n Node) -> &'n str {
    if node.state() == NodeState::Up && seen.report(node.node).is_none() {
        "unresponsive"
    } else {
        node.state().name()
    }
}

fn nodes(seen: &Observation, diagnosis: &Diagnosis) -> String {
    let mut nodes: Vec<&Node> = seen.cluster.nodes.iter().collect();
    if nodes.is_empty() {
        return String::new();
    }
    if nodes.len() > MAX_ROWS {
        nodes.sort_by_key(|node| {
            diagnosis.findings.iter().all(|reason| reason.node != Some(node.node))
        });
    }
    let mut table =
        Table::new(&["NODE", "STATE", "POOL", "USED", "PROVISIONED", "REPLICAS", "CLASS"]);
    for node in nodes.iter().take(MAX_ROWS) {
        let of_pool = |cell: String| if node.pools.is_empty() { "-".to_owned() } else { cell };
        let leader_mark = if node.node == seen.cluster.leader { ", leader" } else { "" };
        let is_drained = diagnosis.findings.iter().any(|finding| {
            finding.condition == health::Condition::NodeDrained && finding.node == Some(node.node)
        });
        let drained_mark = if is_drained { ", drained" } else { "" };
        table.row([
            node.name.clone(),
            format!("{}{leader_mark}{drained_mark}", state(seen, node)),
            of_pool(size(node.pool_bytes)),
            of_pool(
                seen.report(node.node)
                    .map_or("?".into(), |report| format!("{}%", used_percent(report))),
            ),
            size(node.provisioned_bytes),
            node.replica_count.to_string(),
            of_pool(node.classes()),
        ]);
    }
    table.render() + &more(nodes.len(), "holdfast node list")
}

/// Lists volumes with a task in progress, then degraded volumes with the fewest in-sync replicas
/// first.
fn volumes(seen: &Observation) -> String {
    let mut rows: Vec<(&Volume, Option<&Progress>)> = Vec::new();
    for volume in &seen.cluster.volumes {
        let slowest =
            seen.progress_of(&volume.volume_id).max_by_key(|progress| progress.seconds_left());
        if volume.degraded || slowest.is_some() {
            rows.push((volume, slowest));
        }
    }
    if rows.is_empty() {
        return String::new();
    }
    rows.sort_by_cached_key(|(volume, progress)| (progress.is_none(), in_sync(volume)));
    let mut table =
        Table::new(&["VOLUME", "IN SYNC", "REPLICAS", "PROGRESS", "SPEED", "TIME LEFT"]);
    for (volume, progress) in rows.iter().take(MAX_ROWS) {
        let replicas = volume
            .replicas
            .iter()
            .map(|replica| format!("{} {}", replica.node_name, replica.status_text()));
        let [done, speed, left] = [
            progress.map(|Progress { task, .. }| {
                format!("{} {} of {}", task.kind(), size(task.done_bytes), size(task.total_bytes))
            }),
            progress.and_then(|progress| progress.bytes_per_second).map(|speed| size(speed) + "/s"),
            progress
                .and_then(Progress::seconds_left)
                .map(|left| indicatif::HumanDuration(Duration::from_secs(left)).to_string()),
        ]
        .map(|word| word.unwrap_or_else(|| "-".into()));
        let count = format!("{} of {}", in_sync(volume), volume.repl);
        table.row([
            label(volume).to_owned(),
            count,
            replicas.collect::<Vec<_>>().join(", "),
            done,
            speed,
            left,
        ]);
    }
    table.render() + &more(rows.len(), "holdfast volume list")
}

fn events(seen: &Observation) -> String {
    // The steps of a failover are shown by `holdfast failovers`.
    let events: Vec<_> =
        seen.events.iter().filter(|event| event.kind() != EventKind::Failover).collect();
    let last = &events[events.len().saturating_sub(MAX_EVENTS)..];
    let lines: Vec<String> =
        last.iter().map(|event| format!("{}  {}", time(event.unix_ms), describe(event))).collect();
    shorten(&lines.join("\n"))
}

/// Shortens each UUID in `text` to its first group, unless that would be ambiguous.
fn shorten(text: &str) -> String {
    let words = || text.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
    let ids = || words().filter(|word| word.split('-').map(str::len).eq([8, 4, 4, 4, 12]));
    let distinct = |id: &&str| {
        words().all(|other| other == *id || !(other.starts_with(&id[..8]) || other.contains(id)))
    };
    ids().filter(distinct).fold(text.to_owned(), |text, id| text.replace(id, &id[..8]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::api::{Task, TaskKind};

    #[test]
    fn resyncing_volume_is_listed_first_with_speed_and_time_left() {
        let mut seen = Observation::default();
        let volume = |number: u32| Volume {
            volume_id: number.to_string(),
            degraded: true,
            ..Volume::default()
        };
        seen.cluster.volumes = (0..20).map(volume).collect();
        let task = Task {
            volume_id: "19".into(),
            kind: TaskKind::Resync.into(),
            node: 2,
            done_bytes: 40 << 20,
            total_bytes: 100 << 20,
        };
        seen.progress.push(Progress { task, bytes_per_second: Some(10 << 20) });
        let text = volumes(&seen);
        let lines: Vec<&str> = text.lines().collect();
        assert!(lines[1].ends_with("resync 40 MiB of 100 MiB  10 MiB/s  6 seconds"), "{text}");
        assert_eq!(lines[MAX_ROWS + 1..], ["and 12 more; see `holdfast volume list`"]);
    }

    #[test]
    fn ids_are_shortened_where_unambiguous() {
        let id = |first: u32, last: u32| format!("{first:08}-0000-4000-8000-{last:012}");
        let kept = format!("{} {} pvc-{}", id(2, 1), id(2, 2), id(3, 1));
        assert_eq!(shorten(&format!("{}; {kept}", id(1, 1))), format!("00000001; {kept}"));
    }
}

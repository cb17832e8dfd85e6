//! `holdfast failovers`: lists failovers and the time that each step took.

use crate::connection::target::Target;
use crate::terminal::output::{Output, Table, rfc3339};
use anyhow::Result;
use client::api::{FailoverStep, GetClusterResponse};
use client::record::{Failover, STEPS, learn};
use health::label;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// The column headings of [`STEPS`].
const STEP_HEADINGS: [&str; STEPS.len()] =
    ["LAST HEARTBEAT", "NODE DOWN", "FENCED", "SEALED", "POD DELETED", "ATTACHED", "FIRST WRITE"];

#[derive(Clone, Debug, clap::Args)]
pub struct FailoversArguments {
    /// Show only the failovers of this volume (id, name or claim).
    #[arg(long)]
    volume: Option<String>,
}

fn table(all: &[Failover], cluster: &GetClusterResponse) -> Table {
    let nodes: BTreeMap<_, _> =
        cluster.nodes.iter().map(|node| (node.node, node.name.clone())).collect();
    let volumes: BTreeMap<_, _> =
        cluster.volumes.iter().map(|volume| (&volume.volume_id, label(volume))).collect();
    let name = |node: Option<u64>| match node {
        Some(node) => nodes.get(&node).cloned().unwrap_or_else(|| format!("node {node}")),
        None => "-".to_owned(),
    };
    let mut headings = vec!["VOLUME", "FROM", "TO", "EPOCH", "SEALED BY", "STARTED"];
    headings.extend(STEP_HEADINGS);
    let mut table = Table::new(&headings);
    for failover in all {
        let begun = failover.begun().unwrap_or_default();
        let mut row = vec![
            volumes.get(&failover.volume_id).copied().unwrap_or(&failover.volume_id).to_owned(),
            name(failover.from()),
            name(failover.to()),
            failover.epoch.to_string(),
            name(failover.sealed_by()),
            rfc3339(begun),
        ];
        row.extend(STEPS.into_iter().map(|step| match failover.seconds(step) {
            Some(seconds) => format!("{seconds:+.3}"),
            None => "-".to_owned(),
        }));
        table.row(row);
    }
    table
}

fn json(failover: &Failover) -> Value {
    let step = |step: FailoverStep| {
        let at = failover.at(step)?;
        Some((format!("{}_unix_ms", step.name()), Value::from(at)))
    };
    let times: Map<String, Value> = STEPS.into_iter().filter_map(step).collect();
    let mut all = json!({
        "volume_id": failover.volume_id,
        "epoch": failover.epoch,
        "from": failover.from(),
        "to": failover.to(),
        "sealed_by": failover.sealed_by(),
    });
    if let Some(all) = all.as_object_mut() {
        all.extend(times);
    }
    all
}

/// Prints the failovers that are still in the event history. Each time comes from the clock of the
/// node that recorded the step.
pub async fn show(target: &Target, arguments: &FailoversArguments, output: Output) -> Result<()> {
    let client = target.client();
    let volume = match &arguments.volume {
        Some(volume) => client.find_volume(volume).await?.volume_id,
        None => String::new(),
    };
    let mut all = Vec::new();
    for event in client.last_events(u32::MAX, &volume).await? {
        learn(&mut all, &event);
    }
    // If the leader does not respond, the table has ids instead of names.
    let cluster = if output.json { None } else { client.get_cluster().await.ok() };
    let cluster = cluster.unwrap_or_default();
    output.show(&all.iter().map(json).collect(), || table(&all, &cluster))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use client::api::{EventKind, Node, Volume};

    #[test]
    fn table_shows_names_and_step_times() {
        let mut all = Vec::new();
        for (step, node, ms) in [
            (FailoverStep::LastHeartbeat, 1, 10_000),
            (FailoverStep::NodeDown, 1, 13_020),
            (FailoverStep::Sealed, 2, 13_100),
            (FailoverStep::Attached, 3, 14_000),
        ] {
            let kind = EventKind::Failover.into();
            let step = step.into();
            let message = ms.to_string();
            let event =
                client::api::Event { kind, step, node, epoch: 3, message, ..Default::default() };
            learn(&mut all, &event);
        }
        let nodes = [1, 3].map(|node| Node { node, name: format!("n{node}"), ..Node::default() });
        let volumes = vec![Volume { claim: "shop/data".into(), ..Volume::default() }];
        let cluster = GetClusterResponse { nodes: nodes.into(), volumes, ..Default::default() };
        let text = format!("{:?}", table(&all, &cluster).rows());
        assert!(text.contains("shop/data"), "{text}");
        for part in ["\"n1\", \"n3\", \"3\", \"node 2\"", "+0.000", "+3.020", "+4.000", "\"-\""] {
            assert!(text.contains(part), "{part}: {text}");
        }
        let describe = json(&all[0]);
        let numbers = (describe["node_down_unix_ms"].as_u64(), describe["sealed_by"].as_u64());
        assert_eq!(numbers, (Some(13_020), Some(2)));
        assert_eq!(describe.get("first_write_unix_ms"), None);
    }
}

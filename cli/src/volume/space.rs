//! `holdfast space`: what each volume and snapshot occupies, and what clones occupy together.

use crate::connection::target::Target;
use crate::terminal::output::{Output, Table, size};
use anyhow::Result;
use client::api::{ClusterView, Node, NodeState, Snapshot, Statistics, Volume};
use core::cmp::Reverse;
use futures::future::join_all;
use health::space::{Space, by_id, families};
use health::{OBSERVE_TIMEOUT, label};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The table names this many volumes of a family.
const NAMED_MEMBERS: usize = 3;

/// The statistics of the nodes that are up and answer, by the node's name.
async fn statistics(target: &Target) -> Result<BTreeMap<String, Statistics>> {
    let nodes = target.client().view_cluster(ClusterView::Members).await?.nodes;
    let timeout = target.timeout_or(OBSERVE_TIMEOUT);
    let ask = async |node: &Node| {
        let client = target.reach(node, timeout).await.ok()?;
        Some((node.name.clone(), client.get_statistics().await.ok()?))
    };
    let answers =
        join_all(nodes.iter().filter(|node| node.state() == NodeState::Up).map(ask)).await;
    Ok(answers.into_iter().flatten().collect())
}

/// Asks all nodes that are up. The result is by volume or snapshot id.
pub async fn measure(target: &Target) -> Result<BTreeMap<String, Space>> {
    Ok(by_id(statistics(target).await?.values()))
}

/// The families of clones in all pools.
struct Clones<'s> {
    table: Table,
    /// By volume id, an entry for each replica that has relatives in its pool.
    json: BTreeMap<&'s str, Vec<Value>>,
}

impl<'s> Clones<'s> {
    /// Leaves out the families that have none of the volumes in `labels`, which is by id.
    fn of(nodes: &'s BTreeMap<String, Statistics>, labels: &BTreeMap<&str, &str>) -> Self {
        let mut table =
            Table::new(&["NODE", "CLONES AND SOURCES", "USED TOGETHER", "AS FULL COPIES"]);
        let mut json = BTreeMap::<_, Vec<Value>>::new();
        for (node, statistics) in nodes {
            for family in statistics.pools.iter().flat_map(families) {
                let ids =
                    Vec::from_iter(family.members.iter().map(|member| member.volume_id.as_str()));
                let mut names = Vec::from_iter(ids.iter().filter_map(|id| labels.get(id).copied()));
                if ids.len() == 1 || names.is_empty() {
                    continue;
                }
                names.sort_unstable();
                names.truncate(NAMED_MEMBERS);
                let mut members = names.join(", ");
                if ids.len() > names.len() {
                    members += &format!(" and {} more", ids.len() - names.len());
                }
                let full_copies = family.full_copies_bytes();
                table.row([node.clone(), members, size(family.allocated_bytes), size(full_copies)]);
                let entry = json!({
                    "node": node,
                    "first_volume_id": ids.iter().min(),
                    "volumes": ids.len(),
                    "used_bytes": family.allocated_bytes,
                    "full_copies_bytes": full_copies,
                });
                for id in ids {
                    json.entry(id).or_default().push(entry.clone());
                }
            }
        }
        Self { table, json }
    }
}

/// The columns USED, SHARED and FREED IF DELETED.
pub fn cells(space: Option<&Space>) -> [String; 3] {
    match space {
        Some(space) => [space.used_bytes, space.shared_bytes, space.exclusive_bytes].map(size),
        None => ["-"; 3].map(String::from),
    }
}

/// Prints the volumes, largest first, each with its snapshots from old to new, and then their families.
pub async fn space(target: &Target, volume: Option<String>, output: Output) -> Result<()> {
    let client = target.client();
    let (mut volumes, deleted, only) = match volume {
        Some(text) => {
            let found = client.find_volume(&text).await?;
            (vec![found.clone()], Vec::new(), found.volume_id)
        }
        None => {
            let cluster = client.get_cluster().await?;
            (cluster.volumes, cluster.deleted_volumes, String::new())
        }
    };
    let mut snapshots = BTreeMap::<_, Vec<Snapshot>>::new();
    for snapshot in client.all_snapshots(&only).await? {
        snapshots.entry(snapshot.volume_id.clone()).or_default().push(snapshot);
    }
    let nodes = statistics(target).await?;
    let space = by_id(nodes.values());
    let labels =
        volumes.iter().chain(&deleted).map(|volume| (volume.volume_id.as_str(), label(volume)));
    let clones = Clones::of(&nodes, &labels.collect());
    volumes.sort_by_key(|volume| Reverse(space.get(&volume.volume_id)));
    let mut table = Table::new(&["NAME", "KIND", "SIZE", "USED", "SHARED", "FREED IF DELETED"]);
    let mut json = Vec::new();
    let mut row = |of: &Volume, kind: &str, id: &str, name: &str, bytes: u64| {
        let [used, shared, freed] = cells(space.get(id));
        let indent = if id == of.volume_id { "" } else { "  " };
        table.row([format!("{indent}{name}"), kind.to_owned(), size(bytes), used, shared, freed]);
        json.push(json!({
            "kind": kind,
            "id": id,
            "name": name,
            "volume_id": of.volume_id,
            "size_bytes": bytes,
            "space": space.get(id),
            "families": clones.json.get(id).cloned().unwrap_or_default(),
        }));
    };
    for (kind, volumes) in [("volume", volumes), ("deleted volume", deleted)] {
        for volume in &volumes {
            row(volume, kind, &volume.volume_id, label(volume), volume.size_bytes);
            let mut own = snapshots.remove(&volume.volume_id).unwrap_or_default();
            own.sort_by_key(|snapshot| (snapshot.sequence, snapshot.created_unix_ms));
            for snapshot in &own {
                let name = if snapshot.claim.is_empty() { &snapshot.name } else { &snapshot.claim };
                row(volume, "snapshot", &snapshot.snapshot_id, name, snapshot.size_bytes);
            }
        }
    }
    output.show(&Value::from(json), || table)?;
    if !output.json && !clones.json.is_empty() {
        output.line(&format!("\n{}", clones.table.render().trim_end()))?;
    }
    Ok(())
}

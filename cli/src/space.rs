//! `holdfast space`: what each volume and snapshot occupies.

use crate::output::{Output, Table, size};
use crate::target::Target;
use anyhow::Result;
use client::api::{ClusterView, Node, NodeState, Snapshot, Volume};
use core::cmp::Reverse;
use futures::future::join_all;
use health::space::Space;
use health::{OBSERVE_TIMEOUT, label};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Asks all nodes that are up. The result is by volume or snapshot id.
pub async fn measure(target: &Target) -> Result<BTreeMap<String, Space>> {
    let nodes = target.client().view_cluster(ClusterView::Members).await?.nodes;
    let timeout = target.timeout_or(OBSERVE_TIMEOUT);
    let ask =
        async |node: &Node| target.reach(node, timeout).await.ok()?.get_statistics().await.ok();
    let answers = join_all(nodes.iter().filter(|it| it.state() == NodeState::Up).map(ask)).await;
    Ok(health::space::by_id(answers.iter().flatten()))
}

/// The columns USED, SHARED and FREED IF DELETED.
pub fn cells(space: Option<&Space>) -> [String; 3] {
    space.map_or(["-"; 3].map(String::from), |it| {
        [it.used_bytes, it.shared_bytes, it.exclusive_bytes].map(size)
    })
}

/// Prints the volumes, largest first, each with its snapshots from old to new.
pub async fn space(target: &Target, volume: Option<String>, output: Output) -> Result<()> {
    let client = target.client();
    let (mut volumes, deleted, only) = match volume {
        Some(text) => {
            let found = client.find_volume(&text).await?;
            (vec![found.clone()], Vec::new(), found.volume_id)
        }
        None => {
            client.get_cluster().await.map(|it| (it.volumes, it.deleted_volumes, String::new()))?
        }
    };
    let mut snapshots = BTreeMap::<_, Vec<Snapshot>>::new();
    for snapshot in client.all_snapshots(&only).await? {
        snapshots.entry(snapshot.volume_id.clone()).or_default().push(snapshot);
    }
    let space = measure(target).await?;
    volumes.sort_by_key(|it| Reverse(space.get(&it.volume_id)));
    let mut table = Table::new(&["NAME", "KIND", "SIZE", "USED", "SHARED", "FREED IF DELETED"]);
    let mut json = Vec::new();
    let mut row = |of: &Volume, kind: &str, id: &str, name: &str, bytes: u64| {
        let [used, shared, freed] = cells(space.get(id));
        let indent = if id == of.volume_id { "" } else { "  " };
        table.row([format!("{indent}{name}"), kind.to_owned(), size(bytes), used, shared, freed]);
        json.push(json!({"kind": kind, "id": id, "name": name, "volume_id": of.volume_id, "size_bytes": bytes, "space": space.get(id)}));
    };
    for (kind, volumes) in [("volume", volumes), ("deleted volume", deleted)] {
        for volume in &volumes {
            row(volume, kind, &volume.volume_id, label(volume), volume.size_bytes);
            let mut own = snapshots.remove(&volume.volume_id).unwrap_or_default();
            own.sort_by_key(|snapshot| (snapshot.sequence, snapshot.created_unix_ms));
            for it in &own {
                let name = if it.claim.is_empty() { &it.name } else { &it.claim };
                row(volume, "snapshot", &it.snapshot_id, name, it.size_bytes);
            }
        }
    }
    output.show(&Value::from(json), || table)
}

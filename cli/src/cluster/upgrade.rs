//! `holdfast cluster version` and `holdfast cluster finalize` (docs/tasks/install/upgrade.md).

use crate::connection::target::Target;
use crate::terminal::confirm::Confirmation;
use crate::terminal::output::{Output, Table};
use anyhow::Result;
use client::api::{ClusterView, GetClusterResponse, Node, NodeState};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The newest cluster version that any node supports.
fn goal(cluster: &GetClusterResponse) -> u32 {
    cluster.nodes.iter().map(|node| node.newest_version).fold(cluster.version, u32::max)
}

/// One line about the releases and the cluster version; empty if they are not known. Finalizing
/// cannot be undone, so it is advised only if `cluster` is the answer of the leader.
pub fn summary(cluster: &GetClusterResponse, from_leader: bool) -> String {
    let releases = cluster
        .nodes
        .iter()
        .map(|node| node.release.as_str())
        .filter(|release| !release.is_empty());
    let releases = Vec::from_iter(BTreeSet::from_iter(releases)).join(" and ");
    let version = cluster.version;
    let goal = goal(cluster);
    let behind = cluster.nodes.iter().filter(|node| node.newest_version < goal).count();
    let never_joined = cluster.nodes.iter().find(|node| node.state() == NodeState::Unknown);
    if releases.is_empty() {
        return String::new();
    }
    if !from_leader {
        return format!("Holdfast {releases}, cluster version unknown without a leader");
    }
    let progress = if goal == version {
        String::new()
    } else if cluster.nodes.iter().any(|node| node.diverged) {
        format!("; version {goal} waits because the metadata of a node differ")
    } else if let Some(node) = never_joined {
        format!("; version {goal} waits for node {}, which has never joined", node.name)
    } else if behind == 0 {
        format!("; `holdfast cluster finalize` raises it to {goal}")
    } else {
        let all = cluster.nodes.len();
        format!("; version {goal} waits for the update of {behind} of {all} nodes")
    };
    format!("Holdfast {releases}, cluster version {version}{progress}")
}

/// Runs `holdfast cluster version`.
pub async fn version(target: &Target, output: Output) -> Result<()> {
    let client = target.client();
    let impatient = client.with_deadline(target.timeout_or(health::OBSERVE_TIMEOUT));
    let answer = impatient.view_cluster(ClusterView::NeedsAttention).await;
    let from_leader = answer.is_ok();
    let cluster = match answer {
        Ok(cluster) => cluster,
        Err(_) => client.view_cluster(ClusterView::Members).await?,
    };
    if output.json {
        let node_json = |node: &Node| {
            json!({
                "name": node.name,
                "release": node.release,
                "oldest_version": node.oldest_version,
                "newest_version": node.newest_version,
            })
        };
        let nodes = Value::from_iter(cluster.nodes.iter().map(node_json));
        return output.line(&json!({ "version": cluster.version, "nodes": nodes }).to_string());
    }
    output.line(&format!("{}\n", summary(&cluster, from_leader)))?;
    output.show(&Value::Null, || {
        let mut table = Table::new(&["NODE", "STATE", "RELEASE", "CLUSTER VERSIONS"]);
        for node in &cluster.nodes {
            let range = format!("{} to {}", node.oldest_version, node.newest_version);
            table.row([node.name.clone(), node.state().to_string(), node.release.clone(), range]);
        }
        table
    })
}

/// Runs `holdfast cluster finalize`.
pub async fn finalize(target: &Target, confirmation: Confirmation, output: Output) -> Result<()> {
    let client = target.client();
    let cluster = client.get_cluster().await?;
    let before = cluster.version;
    let version = goal(&cluster);
    if version > before {
        client.finalize_upgrade(version, true).await?;
        eprintln!(
            "All nodes support cluster version {version}. Releases that do not will no longer start."
        );
        if !confirmation.ask(&format!("Raise the cluster version from {before} to {version}?"))? {
            return Ok(());
        }
        client.finalize_upgrade(version, false).await?;
    }
    if output.json {
        return output.line(&json!({ "version": version }).to_string());
    }
    output.line(&format!("the cluster has version {version}, the newest that its nodes support"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_that_has_never_joined_is_named() {
        let running = Node { release: "0.4.0".into(), newest_version: 2, ..Node::default() };
        let absent =
            Node { name: "n2".into(), state: NodeState::Unknown.into(), ..Node::default() };
        let cluster =
            GetClusterResponse { version: 1, nodes: vec![running, absent], ..Default::default() };
        let line = summary(&cluster, true);
        assert!(line.ends_with("version 2 waits for node n2, which has never joined"), "{line}");
    }

    #[test]
    fn finalizing_is_advised_only_on_the_word_of_the_leader() {
        for (from_leader, diverged, expected) in [
            (true, false, "version 1; `holdfast cluster finalize` raises it to 2"),
            (true, true, "version 2 waits because the metadata of a node differ"),
            (false, false, "Holdfast 0.4.0, cluster version unknown without a leader"),
        ] {
            let node =
                Node { release: "0.4.0".into(), newest_version: 2, diverged, ..Node::default() };
            let cluster =
                GetClusterResponse { version: 1, nodes: vec![node], ..Default::default() };
            let line = summary(&cluster, from_leader);
            assert!(line.ends_with(expected), "{line}");
        }
    }
}

//! `holdfast node admit`: lets a removed Kubernetes node join again.
//!
//! The CA gives a node another id only if the ConfigMap `holdfast-admissions` names its present one
//! (`controller/ca/src/node_ids.rs`). No pod and no kubelet may write that ConfigMap.

use crate::connection::own_pods;
use crate::connection::target::TargetOptions;
use crate::terminal::output::Output;
use anyhow::{Context as _, Result, ensure};
use client::api::GetClusterResponse;
use k8s_openapi::api::core::v1::ConfigMap;
use serde::Serialize;
use serde_json::json;
use std::collections::BTreeMap;

const ADMISSIONS: &str = "holdfast-admissions";

/// The CA's record: node names by `CLUSTER/ID`.
type NodeIds = BTreeMap<String, String>;

/// A merge patch of a ConfigMap, in which `None` deletes an entry.
#[derive(Serialize)]
struct DataPatch<'a> {
    data: BTreeMap<&'a str, Option<String>>,
}

/// Runs `holdfast node admit`.
pub async fn admit(options: &TargetOptions, node: &str, output: Output) -> Result<()> {
    let kubectl = options.kubernetes()?.context(
        "`holdfast node admit` needs a kubeconfig instead of endpoints; without Kubernetes, create a \
         token for a new id with `holdfast cluster token`",
    )?;
    let namespace = own_pods::namespace(&kubectl).await?.context("Holdfast is not installed")?;
    let config_maps = kubectl.namespaced::<ConfigMap>(namespace);
    let published = config_maps.find("holdfast-ca")?.and_then(|map| map.data).unwrap_or_default();
    let ids = published.get("nodes.json").context(
        "ConfigMap holdfast-ca lists no nodes; check the pods of Deployment holdfast-ca",
    )?;
    let cluster = options.connect().await?.client().get_cluster().await?;
    let entries = config_maps.find(ADMISSIONS)?.and_then(|map| map.data).unwrap_or_default();
    let is_revoked = entries.get(node).is_some_and(|entry| !entry.contains('/'));
    let admission = match admission(node, &serde_json::from_str(ids)?, &cluster) {
        Ok(admission) => Some(admission),
        // It needs no other id, so only its revocation is deleted.
        Err(_) if is_revoked => None,
        Err(error) => return Err(error),
    };
    config_maps.patch(ADMISSIONS, &DataPatch { data: [(node, admission)].into() })?;
    if output.json {
        return output.line(&json!({ "name": node, "result": "admitted" }).to_string());
    }
    output.line(&format!(
        "node {node} admitted; if it was removed while its holdfast-node pod ran, delete that pod"
    ))
}

/// The comma-separated keys of the ids that `node` may replace.
fn admission(node: &str, ids: &NodeIds, cluster: &GetClusterResponse) -> Result<String> {
    let prefix = format!("{}/", cluster.cluster_id);
    let mut keys = Vec::new();
    for (key, owner) in ids {
        let Some(id) = key.strip_prefix(&prefix).filter(|_| owner == node) else { continue };
        ensure!(
            cluster.nodes.iter().all(|member| member.node.to_string() != id),
            "node {node} is a member with id {id}; accepted: a node that `holdfast node remove` has removed"
        );
        keys.push(key.as_str());
    }
    ensure!(
        !keys.is_empty(),
        "no node named {node:?} has had a certificate, and a new node joins without admission; \
         accepted: the Kubernetes name of a removed node"
    );
    Ok(keys.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::api::Node;

    #[test]
    fn only_a_former_member_is_admitted() {
        let cluster = GetClusterResponse {
            cluster_id: "c".into(),
            nodes: vec![Node { node: 1, ..Node::default() }],
            ..GetClusterResponse::default()
        };
        let ids = [("c/1", "member"), ("c/2", "removed"), ("c/3", "removed"), ("d/1", "removed")];
        let ids = ids.map(|(key, owner)| (key.to_owned(), owner.to_owned())).into();
        for (node, expected) in [("removed", Some("c/2,c/3")), ("member", None), ("new", None)] {
            assert_eq!(admission(node, &ids, &cluster).ok().as_deref(), expected);
        }
    }
}

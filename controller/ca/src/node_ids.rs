//! The record of which Kubernetes node owns which Holdfast node id.
//!
//! An id belongs to its first owner forever, and a node has one live id. It moves to another one only
//! if an administrator has admitted it. An admission names the id that may be replaced, so it works
//! once and need not be deleted.

use serde::Deserialize;
use std::collections::BTreeMap;
use thiserror::Error;
use types::{ClusterId, ErrorCode, NodeId};

/// Precedes the owner of an id that is no longer live. No node name contains a slash.
const FORMER: &str = "former/";

/// Why a node may not have an id.
#[derive(Debug, PartialEq, Eq, Error)]
pub enum ClaimError {
    #[error("node id {id} belongs to node {owner}")]
    Taken { id: NodeId, owner: String },
    #[error(
        "{} node {node} has had another id, and may join as node {id} only after an administrator runs `holdfast node admit {node}`",
        ErrorCode::NodeRemoved
    )]
    NotAdmitted { id: NodeId, node: String },
}

/// Node names by `CLUSTER/ID`. A registry that is recreated from the pools may name another cluster
/// than before.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct NodeIds(BTreeMap<String, String>);

impl NodeIds {
    pub fn to_json(&self) -> String {
        serde_json::Value::from_iter(self.0.clone()).to_string()
    }

    /// Whether any node of `cluster` has had a certificate.
    pub fn knows(&self, cluster: ClusterId) -> bool {
        let prefix = format!("{cluster}/");
        self.0.keys().any(|key| key.starts_with(&prefix))
    }

    /// Makes `id` the only live id of `node`. `admission` has the comma-separated keys that an
    /// administrator allows it to replace.
    pub fn claim(
        &mut self,
        cluster: ClusterId,
        id: NodeId,
        node: &str,
        admission: &str,
    ) -> Result<(), ClaimError> {
        let prefix = format!("{cluster}/");
        let wanted = format!("{prefix}{id}");
        if let Some(owner) = self.0.get(&wanted) {
            let owner = owner.trim_start_matches(FORMER);
            if owner != node {
                return Err(ClaimError::Taken { id, owner: owner.to_owned() });
            }
        }
        let live = self.0.iter().find(|(key, owner)| *owner == node && key.starts_with(&prefix));
        if let Some(live) = live.map(|(key, _)| key.clone()).filter(|live| *live != wanted) {
            if !admission.split(',').any(|admitted| admitted == live) {
                return Err(ClaimError::NotAdmitted { id, node: node.to_owned() });
            }
            self.0.insert(live, format!("{FORMER}{node}"));
        }
        self.0.insert(wanted, node.to_owned());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each step has the node, the id that it requests, the id that it may replace, and the outcome.
    fn play(mut ids: NodeIds, steps: &[(&str, u64, Option<u64>, &str)]) {
        let cluster = ClusterId::default();
        for (step, &(node, id, replaces, expected)) in steps.iter().enumerate() {
            let admission = replaces.map(|id| format!("{cluster}/{id}")).unwrap_or_default();
            let before = ids.clone();
            let outcome = match ids.claim(cluster, NodeId(id), node, &admission) {
                Ok(()) => "granted",
                Err(ClaimError::Taken { .. }) => "taken",
                Err(ClaimError::NotAdmitted { .. }) => "not admitted",
            };
            assert_eq!(outcome, expected, "step {step}");
            assert!(outcome == "granted" || ids == before, "step {step}");
        }
    }

    #[test]
    fn node_gets_one_id_and_one_more_for_each_admission() {
        let steps = [
            ("a", 1, None, "granted"),
            ("a", 1, None, "granted"),
            ("a", 2, None, "not admitted"),
            ("b", 1, None, "taken"),
            ("b", 2, None, "granted"),
            ("a", 2, Some(1), "taken"),
            ("a", 3, Some(11), "not admitted"),
            // A reinstalled node needs its old id to learn that it was removed.
            ("a", 1, Some(1), "granted"),
            ("a", 3, Some(1), "granted"),
            ("a", 4, Some(1), "not admitted"),
            ("a", 1, Some(1), "not admitted"),
            ("c", 1, None, "taken"),
        ];
        play(NodeIds::default(), &steps);
    }

    #[test]
    fn ids_of_another_cluster_do_not_count() {
        let ids = NodeIds([("another/1".to_owned(), "a".to_owned())].into());
        assert!(!ids.knows(ClusterId::default()));
        play(ids, &[("a", 3, None, "granted"), ("b", 1, None, "granted")]);
    }
}

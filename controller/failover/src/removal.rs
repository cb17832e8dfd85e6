//! Removes nodes that are down in Raft and no longer exist in Kubernetes.
//!
//! Otherwise such a node would remain a voter and count against the quorum. Its ID is never reused.
//! The cluster refuses the removal while the node has replicas; the Raft leader
//! is responsible for rebuilding those replicas elsewhere (R27).

use super::observe::Observed;
use super::{DEFAULT_REMOVAL_DELAY, REMOVAL_RETRY_INTERVAL};
use client::api::ReplicaState;
use core::time::Duration;
use k8s::is_down;
use std::collections::BTreeMap;

/// The time of the next removal attempt for each such node.
#[derive(Debug)]
pub struct Gone {
    after: Duration,
    due: BTreeMap<u64, Duration>,
}

impl Default for Gone {
    fn default() -> Self {
        Self::after(DEFAULT_REMOVAL_DELAY)
    }
}

impl Gone {
    /// Nodes are removed after the delay `after`.
    pub fn after(after: Duration) -> Self {
        Self { after, due: BTreeMap::new() }
    }

    /// Returns the IDs of the nodes to remove now. A node's timer restarts if it reappears. All
    /// timers restart if Kubernetes lists no nodes or most of the cluster is down.
    pub fn look(&mut self, observed: &Observed, now: Duration) -> Vec<u64> {
        let sure = !observed.nodes.is_empty() && observed.too_many_down().is_none();
        let gone = |node: &&client::api::Node| {
            sure && is_down(node) && !observed.nodes.contains_key(&node.name)
        };
        let gone: Vec<u64> =
            observed.cluster.nodes.iter().filter(gone).map(|node| node.node).collect();
        self.due.retain(|node, _| gone.contains(node));
        let mut remove = Vec::new();
        for node in gone {
            let due = self.due.entry(node).or_insert(now + self.after);
            if now >= *due {
                *due = now + REMOVAL_RETRY_INTERVAL;
                if !has_replicas(observed, node) {
                    remove.push(node);
                }
            }
        }
        remove
    }
}

/// Replicas that only await deletion do not count, because a down node will never confirm it (R27).
fn has_replicas(observed: &Observed, node: u64) -> bool {
    let bound = |replica: &client::api::Replica| {
        replica.node == node && replica.state() != ReplicaState::Deleting
    };
    observed.volumes.values().any(|v| v.replicas.iter().any(bound))
}

//! Transfers Raft leadership during a graceful shutdown, so that the cluster need not wait for an
//! election timeout.

use crate::node::Node;
use core::time::Duration;
use metadata::{NodeStatus, State};
use types::NodeId;

/// How long to wait for the transfer. After that, a normal election replaces the leader.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(500);

/// If this node is the leader, transfers leadership to another voter that is up.
pub(crate) async fn transfer_leadership(node: &Node) {
    let mut status = node.meta.watch_status();
    if !node.proposer.leads() {
        return;
    }
    let state = node.meta.state();
    let Some(to) = successor(&state, node.config.node) else { return };
    tracing::info!(node = %node.config.node, %to, "handing over leadership");
    if node.meta.transfer_leadership(to).is_err() {
        return;
    }
    let followed = status.wait_for(|status| status.leader.is_some_and(|at| at != status.node));
    if runtime::timeout(TRANSFER_TIMEOUT, followed).await.is_err() {
        tracing::warn!(node = %node.config.node, %to, "the leadership transfer timed out");
    }
}

/// The first voter other than `here` that is up.
fn successor(state: &State, here: NodeId) -> Option<NodeId> {
    let mut others = state.membership.voters.iter().copied().filter(|id| *id != here);
    others.find(|id| state.nodes.get(id).is_some_and(|node| node.status == NodeStatus::Up))
}

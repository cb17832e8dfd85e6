//! Notices that this node's Raft log cannot be trusted, and asks the leader for a new one.

use super::force::{client_at, known_addresses};
use crate::control::catalog;
use crate::control::node::Node;
use client::api::{ClusterView, RejoinRequest};
use core::time::Duration;
use futures::future::join_all;
use metadata::{State, Suspension};
use std::sync::Arc;
use tokio::time::sleep;
use tonic::Status;
use types::NodeId;

/// Shorter than an election timeout, so that former members learn of a recovery before they can
/// elect a leader.
const PROBE_TIMEOUT: Duration = Duration::from_millis(800);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const REJOIN_TIMEOUT: Duration = Duration::from_secs(10);
const REJOIN_BACKOFF: Duration = Duration::from_millis(300);
/// The index of the first entry after the bootstrap snapshot.
const FIRST_ENTRY: u64 = 2;

/// Tells Raft how far this node had come according to its pool. Call it before any Raft message is
/// received.
pub(in crate::control) async fn check_log_against_pool(node: &Node) {
    // Only an unused pool shows that a node without a log is new.
    let applied = catalog::read(node).await.map_or(FIRST_ENTRY, |(catalog, _)| catalog.applied);
    node.meta.expect_index(applied).await;
}

/// Asks the nodes that Raft does not hear from for their terms. A recovered cluster sends no
/// messages to former members that it has removed, and these may still have a quorum.
pub(in crate::control) async fn watch_generation(node: Arc<Node>) {
    loop {
        let leader = node.meta.raft_status().leader;
        let silent = |id| node.heartbeats.silence(id).is_none_or(|time| time > PROBE_INTERVAL);
        let unheard = |id: NodeId| leader.is_none_or(|at| at == node.config.node && silent(id));
        let state = node.meta.state();
        let mut addresses = known_addresses(&node, &state.nodes);
        // A recovery on a removed node must not supersede the cluster that removed it.
        addresses.retain(|(id, _)| !state.removed_nodes.contains(id));
        let probes = addresses.into_iter().filter(|(id, _)| unheard(*id)).map(|(_, address)| {
            let (client, node) = (client_at(&node, address, PROBE_TIMEOUT), &node);
            async move {
                if let Ok(theirs) = client.view_cluster(ClusterView::Members).await
                    && theirs.cluster_id == node.config.cluster.to_string()
                {
                    node.meta.observe_term(theirs.term);
                }
            }
        });
        join_all(probes).await;
        sleep(hostio::clock::until_next(PROBE_INTERVAL)).await;
    }
}

/// Whenever this node is suspended, tries to rejoin until it succeeds.
pub(in crate::control) async fn rejoin_when_suspended(node: Arc<Node>) {
    let (mut status, mut logged) = (node.meta.watch_status(), String::new());
    loop {
        let suspended = status.wait_for(|it| it.suspended.is_some()).await.map(|it| it.suspended);
        let Ok(Some(reason)) = suspended else { return };
        match rejoin(&node, reason).await {
            Ok(()) => {
                tracing::info!(%reason, "this node has rejoined the cluster with a new Raft log")
            }
            Err(error) if error.message() == logged => {}
            Err(error) => {
                logged = error.message().to_owned();
                tracing::warn!(%reason, error = logged, "this node takes no part in Raft and cannot rejoin yet; see `holdfast status`");
            }
        }
        sleep(REJOIN_BACKOFF).await;
    }
}

async fn rejoin(node: &Node, reason: Suspension) -> Result<(), Status> {
    let internal = |error: metadata::CodecError| Status::internal(error.to_string());
    let request = RejoinRequest {
        info: metadata::encode(&node.info()).map_err(internal)?,
        term: node.meta.raft_status().term,
        rolled_back: reason == Suspension::RolledBack,
    };
    // The leader may be a node that only the catalog or the leader's own messages name.
    let nodes = catalog::read(node).await.unwrap_or_default().0.nodes;
    let addresses = known_addresses(node, &nodes).into_iter();
    let client = client_at(node, node.config.control_address, REJOIN_TIMEOUT);
    client.set_endpoints(addresses.map(|(_, at)| client::Endpoint::Tcp(at)).collect());
    let answer = client.rejoin(request).await.map_err(|error| error.to_status())?;
    let state: State = metadata::decode(&answer.state).map_err(internal)?;
    catalog::rewind(node, state.applied).await?;
    node.meta.reset(state).await.map_err(|error| Status::unavailable(error.to_string()))
}

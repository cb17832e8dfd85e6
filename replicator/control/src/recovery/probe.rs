//! Finds nodes of other generations: a successor, to which this node yields, or the other side of a
//! split brain, which it only reports.
//!
//! Raft messages are not enough for that. They carry no lineage, and a recovered cluster sends none
//! to former members that it has removed.

use super::force::{inventory, known_addresses};
use super::part::Recovery;
use client::Client;
use client::api::ClusterView;
use core::net::SocketAddr;
use core::time::Duration;
use futures::future::join_all;
use metadata::{Lineage, State};
use runtime::{Instant, sleep};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::NodeId;

/// Shorter than an election timeout, so that former members learn of a recovery before they can
/// elect a leader.
const PROBE_TIMEOUT: Duration = Duration::from_millis(800);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The other side of a split brain counts as switched off after this long without an answer.
const SPLIT_TIMEOUT: Duration = Duration::from_secs(30);

/// A node that was recovered separately from this one.
struct Conflict {
    lineage: Lineage,
    /// The end of the last round of probes in which it answered.
    seen: Instant,
}

/// The lineage of this node's data.
pub(crate) async fn lineage(recovery: &Recovery) -> Lineage {
    if recovery.node.meta.is_suspended() {
        return inventory(recovery).await.lineage().clone();
    }
    recovery.node.meta.state().lineage.clone()
}

/// Probes the nodes that this one does not hear from, forever.
pub(super) async fn watch_generation(recovery: Arc<Recovery>) {
    let node = &recovery.node;
    // Connections are kept, because a handshake on a slow link can take longer than one probe.
    let mut clients = BTreeMap::new();
    let mut conflicts = BTreeMap::new();
    loop {
        let addresses = unheard(&recovery);
        clients.retain(|address, _| addresses.contains(address));
        for address in addresses {
            clients.entry(address).or_insert_with(|| node.client_at(address, PROBE_TIMEOUT));
        }
        let found = join_all(clients.values().map(|client| probe(&recovery, client))).await;
        for (name, lineage) in found.into_iter().flatten() {
            conflicts.insert(name, Conflict { lineage, seen: Instant::now() });
        }
        let ours = lineage(&recovery).await;
        conflicts.retain(|_, conflict| {
            ours.conflicts_with(&conflict.lineage) && conflict.seen.elapsed() < SPLIT_TIMEOUT
        });
        recovery.split_from.send_replace(conflicts.keys().cloned().collect());
        sleep(crate::clock::until_next(PROBE_INTERVAL)).await;
    }
}

fn unheard(recovery: &Recovery) -> BTreeSet<SocketAddr> {
    let node = &recovery.node;
    let state = node.meta.state();
    let leader = node.meta.raft_status().leader;
    let known = known_addresses(node, &state.nodes).into_iter();
    let unheard = known.filter(|(id, _)| is_unheard(recovery, &state, leader, *id));
    unheard.map(|(_, address)| address).collect()
}

/// Whether this node has no sign that node `id` follows the same `leader`. Only the leader receives
/// heartbeats, so a follower relies on the state for as long as it reaches the leader itself.
fn is_unheard(recovery: &Recovery, state: &State, leader: Option<NodeId>, id: NodeId) -> bool {
    match leader {
        None => true,
        Some(leader) if leader == recovery.node.config.node => {
            recovery.heartbeats.silence(id).is_none_or(|time| time > PROBE_INTERVAL)
        }
        Some(_) => state.is_down(id) || !recovery.heartbeat.reaches_leader(),
    }
}

/// Yields to the node of `client` if it has superseded this one. Returns its name and its lineage
/// if it was recovered separately.
async fn probe(recovery: &Recovery, client: &Client) -> Option<(String, Lineage)> {
    let node = &recovery.node;
    let answer = client.view_cluster(ClusterView::Members).await.ok();
    let answer = answer.filter(|answer| answer.cluster_id == node.config.cluster.to_string())?;
    let ours = lineage(recovery).await;
    let theirs = Lineage(answer.lineage.into_iter().collect());
    if theirs.includes(ours.generation()) {
        node.meta.observe_term(answer.term);
    }
    if !ours.conflicts_with(&theirs) {
        return None;
    }
    let address = client.endpoints().pop()?;
    let record = answer
        .nodes
        .into_iter()
        .find(|record| record.control_address.parse().ok().as_ref() == Some(&address));
    let name = record.map_or_else(|| address.to_string(), |record| record.name);
    if !recovery.split_from.borrow().contains(&name) {
        tracing::warn!(
            other = name,
            "split brain: another node was recovered separately; see `holdfast status`"
        );
        // The other probes of this round may take longer than the start of a failover.
        recovery.split_from.send_modify(|names| names.push(name.clone()));
    }
    Some((name, theirs))
}

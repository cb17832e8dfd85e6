//! Decides whether a node may be stopped on purpose, for a drain or an update
//! (docs/internals/decisions/upgrades.md).
//!
//! The leader's record alone is not enough: it shows a node as up, and its replicas as in sync, for
//! some seconds after the node has stopped. Another node therefore counts only if it has responded
//! itself, and a replica only if the volume's engine agrees.

use crate::finding::abridged;
use crate::observation::{Observation, label};
use client::api::{
    Node, NodeState, PoolState, RaftRole, Replica, ReplicaRole, ReplicaStatus, Volume, VolumeState,
};
use std::collections::BTreeSet;

/// With fewer members, the quorum depends on one node however long it waits.
const MIN_REDUNDANT_MEMBERS: usize = 3;

/// Whether a node may be stopped now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// The quorum and all replicated volumes can do without the node.
    Proceed,
    /// The quorum needs the node, but the cluster is too small for waiting to change that.
    ProceedWithOutage,
    /// The node is needed. Holds the reasons, as one sentence without a final period.
    Wait(String),
    /// No leader responds. The caller must proceed if this lasts.
    Unknown,
}

/// Decides whether the node `name` may be stopped. `drained` names the nodes that were allowed to
/// stop earlier and may do so at any moment. `seen` must list all volumes.
#[must_use]
pub fn may_stop(seen: &Observation, name: &str, drained: &BTreeSet<String>) -> Decision {
    if seen.leader_error.is_some() {
        return Decision::Unknown;
    }
    // A node that is down has nothing to interrupt, and the maintenance may be its repair.
    let Some(node) = seen.node(name).filter(|node| node.state() != NodeState::Down) else {
        return Decision::Proceed;
    };
    let mut staying = BTreeSet::new();
    let mut absences = Vec::new();
    for other in seen.cluster.nodes.iter().filter(|other| other.node != node.node) {
        match absence(seen, other, drained) {
            Some(absence) => absences.push(format!("{} {absence}", other.name)),
            None => {
                staying.insert(other.node);
            }
        }
    }

    let mut reasons = Vec::new();
    let mut dependents = Vec::new();
    let has_data =
        |volume: &&Volume| !matches!(volume.state(), VolumeState::Creating | VolumeState::Deleting);
    // A deleted volume is listed only while its replicas store snapshots.
    for volume in seen.cluster.volumes.iter().filter(has_data).chain(&seen.cluster.deleted_volumes)
    {
        if depends_on(seen, volume, node.node, &staying) {
            dependents.push(label(volume));
        }
    }
    if !dependents.is_empty() {
        reasons
            .push(format!("has the last in-sync replica of {}", abridged(dependents.into_iter())));
    }
    let is_member = |node: &&Node| matches!(node.raft_role(), RaftRole::Voter | RaftRole::Learner);
    let is_small = seen.cluster.nodes.iter().filter(is_member).count() < MIN_REDUNDANT_MEMBERS;
    let breaks_quorum = node.raft_role() == RaftRole::Voter && !has_quorum(seen, &staying);
    if breaks_quorum && !is_small {
        reasons.push("is needed for the quorum".to_owned());
    }

    if reasons.is_empty() {
        return if breaks_quorum { Decision::ProceedWithOutage } else { Decision::Proceed };
    }
    let mut text = format!("node {} {}", node.name, reasons.join(" and "));
    if !absences.is_empty() {
        text += &format!(" ({})", abridged(absences.iter().map(String::as_str)));
    }
    Decision::Wait(text)
}

/// Why the cluster cannot rely on `node`, if it cannot.
fn absence(seen: &Observation, node: &Node, drained: &BTreeSet<String>) -> Option<&'static str> {
    if node.state() != NodeState::Up {
        return Some("is down");
    }
    let Some(report) = seen.report(node.node) else { return Some("does not respond") };
    if !report.ready || !report.suspended.is_empty() {
        return Some("is not ready");
    }
    if drained.contains(&node.name) {
        return Some("was drained and is still cordoned");
    }
    None
}

fn has_quorum(seen: &Observation, staying: &BTreeSet<u64>) -> bool {
    let voters = seen.cluster.nodes.iter().filter(|node| node.raft_role() == RaftRole::Voter);
    let all = voters.clone().count();
    voters.filter(|node| staying.contains(&node.node)).count() > all / 2
}

/// Whether `volume` is replicated, and would lose its last in-sync replica with `node`.
fn depends_on(seen: &Observation, volume: &Volume, node: u64, staying: &BTreeSet<u64>) -> bool {
    // An idle import serves no pod, and its replicas are not rebuilt.
    let is_idle_import = volume.importing && volume.engine_instance.is_empty();
    if volume.repl < 2 || is_idle_import {
        return false;
    }
    let mut in_sync =
        volume.replicas.iter().filter(|replica| replica.status() == ReplicaStatus::InSync);
    let is_here = in_sync.clone().any(|replica| replica.node == node);
    let takes_over =
        |replica: &Replica| staying.contains(&replica.node) && is_confirmed(seen, volume, replica);
    is_here && !in_sync.any(takes_over)
}

/// Whether neither the replica's node nor the volume's engine contradicts the leader's record that
/// the replica is in sync.
fn is_confirmed(seen: &Observation, volume: &Volume, replica: &Replica) -> bool {
    let pools = seen.report(replica.node).into_iter().flat_map(|report| &report.pools);
    for pool in pools.filter(|pool| pool.pool_id == replica.pool_id) {
        if !matches!(pool.state(), PoolState::InService | PoolState::Unreliable) {
            return false;
        }
    }
    let attachments = seen.report(volume.attached_node).into_iter();
    let attachment = attachments
        .flat_map(|report| &report.attachments)
        .find(|attachment| attachment.volume_id == volume.volume_id && !attachment.failed);
    let Some(attachment) = attachment else { return true };
    let mut views = attachment.replicas.iter().filter(|view| view.node == replica.node).peekable();
    let is_member = views.peek().is_none() || views.any(|view| view.role() == ReplicaRole::Member);
    is_member && attachment.paused.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{healthy, report, share, silence, take_down};
    use client::api::ReplicaProgress;

    fn rebuilding(seen: &mut Observation) {
        seen.cluster.volumes[0].replicas[1].set_status(ReplicaStatus::Rebuilding);
    }

    fn dropped_by_engine(seen: &mut Observation) {
        let role = ReplicaRole::OutOfSync.into();
        let view = ReplicaProgress { node: 2, role, ..ReplicaProgress::default() };
        report(seen, 1).attachments[0].replicas.push(view);
    }

    fn failed_pool(seen: &mut Observation) {
        seen.cluster.volumes[0].replicas[1].pool_id = "p2".into();
        report(seen, 2).pools[0].set_state(PoolState::Failing);
    }

    fn shared(seen: &mut Observation) {
        share(seen);
    }

    fn one_replica(seen: &mut Observation) {
        seen.cluster.volumes[0].repl = 1;
        seen.cluster.volumes[0].replicas.truncate(1);
    }

    fn only_snapshots(seen: &mut Observation) {
        rebuilding(seen);
        seen.cluster.volumes[0].set_state(VolumeState::Deleting);
        seen.cluster.deleted_volumes.append(&mut seen.cluster.volumes);
    }

    fn two_nodes(seen: &mut Observation) {
        seen.cluster.nodes.truncate(2);
        seen.cluster.nodes[1].set_raft_role(RaftRole::Learner);
    }

    fn one_node(seen: &mut Observation) {
        seen.cluster.nodes.truncate(1);
        one_replica(seen);
    }

    fn five_nodes(seen: &mut Observation) {
        for node in 4..=5 {
            let name = format!("n{node}");
            seen.cluster.nodes.push(Node { node, name, ..seen.cluster.nodes[0].clone() });
            seen.reports.insert(node, seen.reports[&3].clone());
        }
    }

    #[test]
    fn node_waits_while_a_volume_or_the_quorum_needs_it() {
        use Decision::{Proceed, ProceedWithOutage, Unknown};
        type Change = fn(&mut Observation);
        let replica = "has the last in-sync replica of shop/data-pg-0";
        let quorum = "is needed for the quorum";
        let for_replica = || Decision::Wait(format!("node n1 {replica}"));
        let for_both = |why| Decision::Wait(format!("node n1 {replica} and {quorum} (n2 {why})"));
        let n2_down: Change = |seen| take_down(seen, 2);
        // Changes to a healthy cluster, the node to stop, the drained nodes, and the decision.
        let rows: &[(&[Change], &str, &[&str], Decision)] = &[
            (&[], "n1", &[], Proceed),
            (&[], "n9", &[], Proceed),
            // Another client takes over from a server, but it needs a replica.
            (&[shared], "n1", &[], Proceed),
            (&[shared, rebuilding], "n1", &[], for_replica()),
            (&[n2_down], "n1", &[], for_both("is down")),
            (&[n2_down], "n2", &[], Proceed),
            (&[n2_down], "n3", &[], Decision::Wait(format!("node n3 {quorum} (n2 is down)"))),
            // n2 has just stopped or returned, and the leader's record does not show it yet.
            (&[|seen| silence(seen, 2)], "n1", &[], for_both("does not respond")),
            (&[|seen| report(seen, 2).ready = false], "n1", &[], for_both("is not ready")),
            (&[dropped_by_engine], "n1", &[], for_replica()),
            (&[failed_pool], "n1", &[], for_replica()),
            (&[rebuilding], "n1", &[], for_replica()),
            (&[rebuilding, |seen| seen.cluster.volumes[0].importing = true], "n1", &[], Proceed),
            (&[rebuilding], "n2", &[], Proceed),
            (&[rebuilding], "n3", &[], Proceed),
            (&[only_snapshots], "n1", &[], for_replica()),
            (&[one_replica], "n1", &[], Proceed),
            (&[], "n1", &["n2"], for_both("was drained and is still cordoned")),
            (&[], "n1", &["n1"], Proceed),
            (&[five_nodes], "n1", &["n3"], Proceed),
            (&[five_nodes, n2_down], "n3", &[], Proceed),
            (
                &[five_nodes, n2_down],
                "n1",
                &[],
                Decision::Wait(format!("node n1 {replica} (n2 is down)")),
            ),
            (&[one_node], "n1", &[], ProceedWithOutage),
            (&[two_nodes], "n1", &[], ProceedWithOutage),
            (&[two_nodes], "n2", &[], Proceed),
            (&[two_nodes, rebuilding], "n1", &[], for_replica()),
            (&[n2_down, |seen| seen.leader_error = Some("none".into())], "n1", &[], Unknown),
        ];
        for (row, (changes, name, drained, expected)) in rows.iter().enumerate() {
            let mut seen = healthy();
            for change in *changes {
                change(&mut seen);
            }
            let drained = drained.iter().map(|name| (*name).to_owned()).collect();
            assert_eq!(may_stop(&seen, name, &drained), *expected, "row {row}");
        }
    }
}

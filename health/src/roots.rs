//! Decides which findings are consequences of others, and puts each root cause before its consequences.
//!
//! ```text
//! a clock ─► a certificate; it, a pod or a data directory ─► a node ─► the quorum, and pods that were not moved
//! a node, a disk or a data path ─► the volumes whose replicas depend on it
//! ```

use crate::condition::Condition::{self, *};
use crate::finding::Finding;
use client::api::{Replica, ReplicaStatus, Volume};

/// What keeps a replicator from running or from being reached.
const BELOW_A_NODE: &[Condition] =
    &[NodePodMissing, PodNotStarted, CertificateInvalid, DataMissing];
const NODE_IS_AWAY: &[Condition] =
    &[NodeDown, NodePartitioned, NodeRejoining, NodeUnresponsive, NodeNotReady, NodeNeverJoined];
const NO_QUORUM: &[Condition] = &[RaftHalted, RaftLogsLost, NoLeader];
const DISK_IS_AWAY: &[Condition] = &[
    BackingFull,
    PoolMoved,
    PoolFailed,
    DiskBlank,
    DiskForeign,
    PoolNotConfigured,
    DiskUnreliable,
    DiskStalled,
    DiskSlow,
];
const OUT_OF_SPACE: &[Condition] = &[FilesystemFull, BackingFull, PoolFull];
const PATH_IS_BROKEN: &[Condition] = &[MtuMismatch, DataPathBroken];
/// Consequences whose own advice would only repeat or contradict that of their cause. The others know
/// what to do if the cause cannot be repaired.
const ENDS_WITH_ITS_CAUSE: &[Condition] = &[
    NoInSyncReplica,
    ReplicasNotResponding,
    WritesBlocked,
    BackingFull,
    CertificateInvalid,
    DiskRefused,
    NodeDown,
    NodePartitioned,
    NodeRejoining,
    NodeUnresponsive,
    NodeNotReady,
    UnderReplicated,
    QuorumAtRisk,
];

/// Whether a finding lists the volumes that it could harm, rather than volumes that have a problem.
pub(crate) fn is_about_infrastructure(condition: Condition) -> bool {
    [DISK_IS_AWAY, PATH_IS_BROKEN, &[LinkSlow, LinkLossy]]
        .iter()
        .any(|set| set.contains(&condition))
}

/// The index of the finding about a node, disk or path that has put `volume` into `condition`.
pub(crate) fn cause_of_volume(
    findings: &[Finding],
    volume: &Volume,
    condition: Condition,
) -> Option<usize> {
    let candidates =
        findings.iter().enumerate().filter(|(_, cause)| harms(cause, volume, condition));
    candidates.min_by_key(|(_, cause)| cause.condition).map(|(index, _)| index)
}

fn harms(cause: &Finding, volume: &Volume, condition: Condition) -> bool {
    let is_there = |replica: &&Replica| {
        cause.node == Some(replica.node)
            && cause.pool.as_ref().is_none_or(|pool| *pool == replica.pool_id)
    };
    let mut there = volume.replicas.iter().filter(is_there);
    let is_away =
        NODE_IS_AWAY.contains(&cause.condition) || DISK_IS_AWAY.contains(&cause.condition);
    let cuts_it_off =
        PATH_IS_BROKEN.contains(&cause.condition) && cause.volumes.contains(&volume.volume_id);
    match condition {
        WritesBlocked => OUT_OF_SPACE.contains(&cause.condition) && there.next().is_some(),
        ReplicasNotResponding => cuts_it_off || (is_away && there.any(|replica| replica.in_sync)),
        NoInSyncReplica | OnlyStaleReplicas => is_away && there.any(|replica| replica.in_sync),
        UnderReplicated | TooFewNodes | RebuildBlocked | JobStalled => {
            cuts_it_off
                || (is_away && there.any(|replica| replica.status() != ReplicaStatus::InSync))
        }
        _ => false,
    }
}

/// Whether `cause` explains `effect`, which is not about a volume. No chain of these leads back to its start.
fn explains(cause: &Finding, effect: &Finding) -> bool {
    let is_same_node = effect.node.is_some() && cause.node == effect.node;
    match (cause.condition, effect.condition) {
        (ClockWrong, CertificateInvalid | CertificateNotRenewed)
        | (FilesystemFull, BackingFull)
        | (PoolMoved, DiskRefused)
        | (DiskStalled, NodeUnresponsive | NodeNotReady | NodePartitioned)
        | (NodeDown, PodsNotMoved) => is_same_node,
        (NodeDown | NodePartitioned | NodeRejoining, QuorumAtRisk) => true,
        (quorum, NodeUnresponsive | NodeNotReady | ReplicasNotResponding)
            if NO_QUORUM.contains(&quorum) =>
        {
            true
        }
        (below, NoLeader | RaftLogsLost) => BELOW_A_NODE.contains(&below) && cause.node.is_some(),
        (below, node) => {
            BELOW_A_NODE.contains(&below) && NODE_IS_AWAY.contains(&node) && is_same_node
        }
    }
}

/// Completes `caused_by`, which so far names only the direct causes of findings about volumes, and sorts
/// the findings.
pub(crate) fn arrange(findings: Vec<Finding>) -> Vec<Finding> {
    let direct = Vec::from_iter(findings.iter().map(|effect| direct_cause(&findings, effect)));
    let mut trees =
        Vec::from_iter((0..findings.len()).map(|root| Tree { root, effects: Vec::new() }));
    for index in 0..findings.len() {
        let chain = core::iter::successors(direct[index], |cause| direct[*cause]);
        if let Some(root) = chain.last() {
            trees[root].effects.push(index);
        }
    }
    trees.retain(|tree| direct[tree.root].is_none());
    trees.sort_by_key(|tree| (tree.worst(&findings), findings[tree.root].condition));

    let mut arranged = Vec::new();
    for Tree { root, mut effects } in trees {
        let caused_by = Some(arranged.len());
        arranged.push(findings[root].clone());
        effects.sort_by_key(|index| findings[*index].condition);
        for index in effects {
            let effect = findings[index].clone();
            let has_own_step = !ENDS_WITH_ITS_CAUSE.contains(&effect.condition);
            let next = if has_own_step { effect.next } else { String::new() };
            arranged.push(Finding { caused_by, next, ..effect });
        }
    }
    arranged
}

/// A cause on the same node is preferred to the lack of a quorum.
fn direct_cause(findings: &[Finding], effect: &Finding) -> Option<usize> {
    let causes = findings.iter().enumerate().filter(|(_, cause)| explains(cause, effect));
    let best = causes.min_by_key(|(_, cause)| (cause.node != effect.node, cause.condition));
    effect.caused_by.or(best.map(|(index, _)| index))
}

/// The indexes of a root cause and of all its consequences.
struct Tree {
    root: usize,
    effects: Vec<usize>,
}

impl Tree {
    fn worst(&self, findings: &[Finding]) -> Condition {
        let effects = self.effects.iter().map(|index| findings[*index].condition);
        effects.fold(findings[self.root].condition, Condition::min)
    }
}

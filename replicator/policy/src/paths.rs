//! Decides which data paths a node probes, and when a path counts as broken
//! (docs/internals/decisions/rebuilds.md).
//!
//! A failed probe proves little: the link may be saturated, the switch off or the peer restarting.
//! It counts only if a comparable exchange succeeds right afterwards ([`diagnose`]), and only if
//! that happens several times in a row ([`Checker`]). Safety never depends on the result.

#[cfg(test)]
mod tests;

use core::time::Duration;
use metadata::{NodeStatus, ReplicaState, State};
use std::collections::{BTreeMap, BTreeSet};
use types::NodeId;

/// The time between two calls of [`Checker::next_round`].
pub const ROUND_INTERVAL: Duration = Duration::from_secs(5);
/// How long a probe with full-sized frames may take.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// How long the exchanges may take that a failed probe is compared with. It is much shorter than
/// [`PROBE_TIMEOUT`], so that a link that is too slow for the probe fails them too.
pub const COMPARISON_TIMEOUT: Duration = Duration::from_millis(1500);
/// The most suspect peers that one round probes, besides the peer whose turn it is.
const MAX_SUSPECTS: usize = 3;
/// A path changes its state after this many equal findings in a row.
const CONFIRMATIONS: u32 = 3;

/// Why a node cannot use the data port of another.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Small frames arrive, full-sized ones do not.
    Mtu,
    /// Connection attempts get no answer.
    Unreachable,
    /// Connections are refused.
    Refused,
    /// Connections open, but carry no data.
    Stalled,
    /// The answer is not that of the expected node.
    WrongPeer,
}

/// The broken paths of a cluster, as (from, to).
pub type BrokenPaths = BTreeSet<(NodeId, NodeId)>;

/// The result of checking a path once.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Finding {
    #[default]
    Works,
    Broken(Fault),
    /// The probe failed, but the path may not be the cause.
    Inconclusive,
}

/// What happened within [`COMPARISON_TIMEOUT`] after a probe had failed.
#[derive(Clone, Copy, Debug)]
pub struct Comparison {
    /// The result of the same probe in small frames.
    pub small_frames: Result<(), Fault>,
    /// The peer's data thread answered by way of the control port.
    pub peer_answers: bool,
    /// A leader with a quorum answered, and has the peer on record as up.
    pub peer_is_up: bool,
}

/// Interprets a probe that failed with `fault`.
#[must_use]
pub fn diagnose(fault: Fault, comparison: Comparison) -> Finding {
    match (fault, comparison.small_frames) {
        (Fault::Stalled, Ok(())) => Finding::Broken(Fault::Mtu),
        (_, small) if small != Err(fault) => Finding::Inconclusive,
        (Fault::Unreachable, _) if comparison.peer_is_up => Finding::Broken(fault),
        _ if comparison.peer_answers => Finding::Broken(fault),
        _ => Finding::Inconclusive,
    }
}

/// One node's knowledge of its paths to the other nodes that are up.
#[derive(Debug, Default)]
pub struct Checker {
    paths: BTreeMap<NodeId, Path>,
    round: u64,
}

#[derive(Debug, Default)]
struct Path {
    fault: Option<Fault>,
    /// The round of the last probe.
    probed: u64,
    last: Finding,
    /// How often `last` was found in a row.
    streak: u32,
}

impl Checker {
    /// The peers that node `here` probes now. Their number does not grow with the cluster.
    pub fn next_round(&mut self, state: &State, here: NodeId) -> Vec<NodeId> {
        self.round += 1;
        let mut known = core::mem::take(&mut self.paths);
        let peers = state.nodes.values().filter(|n| n.node != here && n.status == NodeStatus::Up);
        self.paths = peers.map(|n| (n.node, known.remove(&n.node).unwrap_or_default())).collect();
        let mut out_of_sync = BTreeSet::new();
        for volume in state.attached_to(here) {
            let ready = volume.replicas.values().filter(|r| r.state == ReplicaState::Ready);
            out_of_sync.extend(ready.filter(|r| !volume.isr.contains(&r.replica)).map(|r| r.node));
        }
        let mut paths: Vec<_> = self.paths.iter_mut().collect();
        // Each node starts with its successor, so that they do not all probe the same one.
        paths.sort_by_key(|(node, path)| (path.probed, **node < here));
        let (suspects, others): (Vec<_>, Vec<_>) = paths.into_iter().partition(|(node, path)| {
            path.fault.is_some() || path.last != Finding::Works || out_of_sync.contains(*node)
        });
        let mut due = Vec::new();
        for (node, path) in suspects.into_iter().take(MAX_SUSPECTS).chain(others.into_iter().next())
        {
            path.probed = self.round;
            due.push(*node);
        }
        due
    }

    /// Records a finding about the path to `peer`. Returns whether it changed [`Self::faults`].
    pub fn record(&mut self, peer: NodeId, finding: Finding) -> bool {
        let Some(path) = self.paths.get_mut(&peer) else { return false };
        path.streak = if path.last == finding { path.streak.saturating_add(1) } else { 1 };
        path.last = finding;
        let fault = match finding {
            Finding::Works => None,
            Finding::Broken(fault) => Some(fault),
            Finding::Inconclusive => return false,
        };
        if path.streak < CONFIRMATIONS || path.fault == fault {
            return false;
        }
        path.fault = fault;
        true
    }

    /// The peers to which the path is broken.
    pub fn faults(&self) -> impl Iterator<Item = (NodeId, Fault)> {
        self.paths.iter().filter_map(|(node, path)| Some((*node, path.fault?)))
    }
}

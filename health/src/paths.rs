//! Describes the broken data paths that the nodes report.

use crate::condition::Condition;
use crate::finding::Finding;
use crate::observation::Observation;
use client::api::{Node, NodeState, PathFault, Volume};

/// A broken data path between two nodes that are up.
pub(crate) struct Path<'o> {
    pub(crate) from: &'o Node,
    pub(crate) to: &'o Node,
    fault: PathFault,
}

pub(crate) fn broken(seen: &Observation) -> impl Iterator<Item = Path<'_>> {
    let up = || seen.cluster.nodes.iter().filter(|node| node.state() == NodeState::Up);
    up().flat_map(move |from| {
        let reported = seen.report(from.node).into_iter().flat_map(|report| &report.broken_paths);
        reported.filter_map(move |path| {
            Some(Path { from, to: up().find(|to| to.node == path.node)?, fault: path.fault() })
        })
    })
}

impl Path<'_> {
    /// Whether `volume` needs this path, or would if it were attached beside one of its replicas.
    fn affects(&self, volume: &Volume) -> bool {
        let has_replica =
            |node: &Node| volume.replicas.iter().any(|replica| replica.node == node.node);
        let sends = match volume.attached_node {
            0 => has_replica(self.from),
            attached => attached == self.from.node,
        };
        let will_send = volume.migration.as_ref().is_some_and(|own| own.target == self.from.node);
        (sends || will_send) && (has_replica(self.to) || !volume.rebuild_blocked.is_empty())
    }

    /// The finding has no `node`, because neither end is known to be at fault.
    pub(crate) fn finding(&self, seen: &Observation) -> Finding {
        let affected = seen.cluster.volumes.iter().filter(|volume| self.affects(volume));
        let volumes = affected.map(|volume| volume.volume_id.clone()).collect();
        Finding { volumes, ..Finding::new(self.condition(), self.text()) }
            .naming("NODE", &self.to.name)
    }

    fn condition(&self) -> Condition {
        if self.fault == PathFault::Mtu {
            Condition::MtuMismatch
        } else {
            Condition::DataPathBroken
        }
    }

    fn text(&self) -> String {
        let what = match self.fault {
            PathFault::Mtu => "drops large frames (MTU mismatch)",
            PathFault::Unreachable => "gets no answer (firewall, one-way loss or wrong address)",
            PathFault::Refused => "refuses connections (firewall or wrong address)",
            PathFault::Stalled => "connects, but carries no data (firewall or packet loss)",
            PathFault::WrongPeer => "leads to another program, node or version (wrong address)",
            PathFault::Unspecified => "is broken",
        };
        format!(
            "the data path from {} to {} at {} {what}",
            self.from.name, self.to.name, self.to.data_address
        )
    }
}

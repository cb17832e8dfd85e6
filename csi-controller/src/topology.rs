//! Maps CSI topologies to Holdfast's segments and nodes.

use csi_common::{RequestError, TOPOLOGY_NODE, TOPOLOGY_ZONE};
use proto::claims::NewClaim;
use proto::control::{Node, Segment};
use proto::csi::{Topology, TopologyRequirement};
use std::collections::BTreeSet;

/// The node and zone that a topology names; `None` if it names neither.
pub fn segment(topology: &Topology) -> Option<Segment> {
    let value = |key| topology.segments.get(key).cloned().unwrap_or_default();
    let segment = Segment { node: value(TOPOLOGY_NODE), zone: value(TOPOLOGY_ZONE) };
    (segment != Segment::default()).then_some(segment)
}

/// The inverse of [`segment`].
pub fn of_segment(segment: &Segment) -> Topology {
    let pairs = [(TOPOLOGY_NODE, &segment.node), (TOPOLOGY_ZONE, &segment.zone)];
    let set = pairs.into_iter().filter(|(_, value)| !value.is_empty());
    Topology { segments: set.map(|(key, value)| (key.to_owned(), value.clone())).collect() }
}

/// The segment of one node.
pub fn node(name: &str) -> Segment {
    Segment { node: name.to_owned(), zone: String::new() }
}

/// The ids of the nodes in `segments`, in that order and without repetitions.
pub fn nodes<'s>(segments: impl IntoIterator<Item = &'s Segment>, nodes: &[Node]) -> Vec<u64> {
    let within = |segment: &'s Segment| nodes.iter().filter(move |node| segment.contains(node));
    let mut seen = BTreeSet::new();
    let ids = segments.into_iter().flat_map(within).map(|node| node.node);
    ids.filter(|id| seen.insert(*id)).collect()
}

/// The validated `accessibility_requirements` of CreateVolume.
#[derive(Clone, Debug, Default)]
pub struct Requirement {
    requisite: Vec<Segment>,
    preferred: Vec<Segment>,
}

impl Requirement {
    /// # Errors
    /// INVALID_ARGUMENT for a requisite topology that Holdfast could not enforce.
    pub fn parse(given: Option<&TopologyRequirement>) -> Result<Self, RequestError> {
        let Some(given) = given else { return Ok(Self::default()) };
        let pairs = given.requisite.iter().flat_map(|topology| &topology.segments);
        let unusable = pairs.filter(|(key, value)| {
            value.is_empty() || ![TOPOLOGY_NODE, TOPOLOGY_ZONE].contains(&key.as_str())
        });
        if let Some((key, value)) = unusable.min() {
            let accepted = format!("{TOPOLOGY_NODE}=NAME, {TOPOLOGY_ZONE}=NAME");
            return Err(RequestError::invalid(
                "allowedTopologies",
                &format!("{key}={value}"),
                accepted,
            ));
        }
        let segments = |all: &[Topology]| all.iter().filter_map(segment).collect();
        Ok(Self { requisite: segments(&given.requisite), preferred: segments(&given.preferred) })
    }

    /// The allowed topology of the new volume; empty for any node.
    ///
    /// For a class without `allowedTopologies`, csi-provisioner lists the nodes that have registered
    /// so far as requisite. That must not exclude later nodes, and only the class tells the two cases
    /// apart. Without Kubernetes, a list is a restriction if it leaves out a node and has enough for
    /// `repl` replicas. A shorter list only says where the volume must be accessible, as in CSI.
    pub fn allowed(&self, claim: Option<&NewClaim>, cluster: &[Node], repl: u32) -> Vec<Segment> {
        let partial =
            || (repl as usize..cluster.len()).contains(&nodes(&self.requisite, cluster).len());
        let restricted = claim.map_or_else(partial, |claim| claim.restricted);
        if restricted { self.requisite.clone() } else { Vec::new() }
    }

    /// The nodes for the first replica, best first. A `pinned` volume can use only these.
    pub fn near(&self, claim: Option<&NewClaim>, cluster: &[Node], pinned: bool) -> Vec<u64> {
        // If the class allows zones, the request names the pod's zone but not its node.
        if let Some(selected) = claim.and_then(NewClaim::selected_node) {
            return nodes([&node(selected)], cluster);
        }
        if pinned && self.preferred.is_empty() && self.requisite.is_empty() {
            let mut all: Vec<_> = cluster.iter().collect();
            all.sort_by_key(|node| core::cmp::Reverse(node.pool_free_bytes));
            return all.iter().map(|node| node.node).collect();
        }
        nodes(self.preferred.iter().chain(&self.requisite), cluster)
    }

    /// Whether an existing volume with the topology `allowed` is accessible from a requisite one.
    pub fn is_met_by(&self, allowed: &[Segment]) -> bool {
        let agree = |a: &str, b: &str| a.is_empty() || b.is_empty() || a == b;
        let overlaps = |a: &Segment| {
            allowed.iter().any(|b| agree(&a.node, &b.node) && agree(&a.zone, &b.zone))
        };
        allowed.is_empty() || self.requisite.is_empty() || self.requisite.iter().any(overlaps)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster() -> [Node; 3] {
        [(1, "a"), (2, "b"), (3, "b")].map(|(node, zone)| Node {
            node,
            name: format!("n{node}"),
            zone: zone.into(),
            ..Node::default()
        })
    }

    fn claim(restricted: bool) -> NewClaim {
        NewClaim {
            annotations: [("volume.kubernetes.io/selected-node".into(), "n2".into())].into(),
            restricted,
            ..NewClaim::default()
        }
    }

    #[test]
    fn selected_node_comes_before_preferred_and_requisite() {
        let requisite = vec![node("n1"), Segment { node: String::new(), zone: "b".into() }];
        let requirement = Requirement { requisite, preferred: vec![node("n3"), node("gone")] };
        assert_eq!(requirement.near(None, &cluster(), false), [3, 1, 2]);
        assert_eq!(requirement.near(Some(&claim(true)), &cluster(), false), [2]);
    }

    #[test]
    fn class_decides_whether_requisite_restricts() {
        let all = ["n1", "n2", "n3"].map(node);
        // Requisite nodes, whether the class has allowedTopologies, and allowed nodes.
        for (listed, class, expected) in [
            (3, Some(true), 3),
            (2, Some(false), 0),
            (3, None, 0),
            (2, None, 2),
            (1, None, 0),
            (1, Some(true), 1),
        ] {
            let requirement = Requirement { requisite: all[..listed].to_vec(), preferred: vec![] };
            assert_eq!(
                requirement.allowed(class.map(claim).as_ref(), &cluster(), 2),
                all[..expected]
            );
        }
    }

    #[test]
    fn foreign_topology_key_is_refused() {
        let segments = [("topology.kubernetes.io/zone".into(), "a".into())].into();
        let given =
            TopologyRequirement { requisite: vec![Topology { segments }], preferred: vec![] };
        let parsed = Requirement::parse(Some(&given));
        assert!(parsed.is_err_and(|error| error.to_string().contains(TOPOLOGY_ZONE)));
    }
}

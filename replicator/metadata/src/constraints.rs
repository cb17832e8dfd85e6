//! Constraints on the nodes of a volume's replicas. They are part of the volume's record, so they
//! also govern rebuilds and moves, and are recovered from the pools' catalogs.

use core::fmt;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Selects the nodes that match each field that is set. It holds a node's name and not its id,
/// because a reinstalled node keeps only its name.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Segment {
    pub node: Option<String>,
    pub zone: Option<String>,
}

/// Where the replicas of a volume may be.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Constraints {
    /// The allowed topology: each replica must be in one of these. Empty allows every node.
    pub allowed: BTreeSet<Segment>,
    /// New replicas prefer the nodes with the fewest replicas of this group's volumes.
    pub group: Option<String>,
    /// Whether a node that has a replica of the group is refused instead.
    pub exclusive: bool,
}

impl Constraints {
    /// Whether the node with this name and zone is in the allowed topology.
    #[must_use]
    pub fn allows(&self, name: &str, zone: Option<&str>) -> bool {
        let contains = |segment: &Segment| {
            segment.node.as_deref().is_none_or(|node| node == name)
                && (segment.zone.is_none() || segment.zone.as_deref() == zone)
        };
        self.allowed.is_empty() || self.allowed.iter().any(contains)
    }
}

impl fmt::Display for Constraints {
    /// For example `node n1 or zone b, group db`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = |segment: &Segment| {
            let node = segment.node.iter().map(|node| format!("node {node}"));
            let zone = segment.zone.iter().map(|zone| format!("zone {zone}"));
            node.chain(zone).collect::<Vec<_>>().join(" in ")
        };
        let allowed = self.allowed.iter().map(words).collect::<Vec<_>>().join(" or ");
        f.write_str(if allowed.is_empty() { "any node" } else { &allowed })?;
        let kind = if self.exclusive { "exclusive group" } else { "group" };
        if let Some(group) = &self.group {
            write!(f, ", {kind} {group}")?;
        }
        Ok(())
    }
}

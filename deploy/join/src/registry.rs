//! The registry of a cluster: its initial voters and the number of each node.
//!
//! The registry is a plain value without I/O. Raft's safety depends on two of its properties: a
//! cluster's initial voters are chosen once, and a number belongs to one node name forever. A lost
//! registry is recreated from the nodes' pools and data directories.

#[cfg(test)]
mod tests;

use crate::inspect::{Contents, Description};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use thiserror::Error;
use types::ErrorCode;
use uuid::Uuid;

/// The accepted numbers of initial voters. An even number tolerates no more failures than the odd
/// number below it.
pub const INITIAL_VOTERS: [usize; 3] = [1, 3, 5];

/// A recreated registry skips this many numbers. They may belong to nodes that joined without the
/// knowledge of the node that recreates it.
const RESERVED_NUMBERS: u64 = 1000;

/// Why a node cannot join.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum JoinError {
    /// The number of initial voters is invalid.
    #[error("--initial-voters {0} is not accepted; accepted: 1, 3 or 5")]
    InitialVoters(usize),
    /// The node's pool or data directory belongs to another cluster.
    #[error(
        "{} this node's data belong to cluster {disk}, but the registry belongs to cluster \
         {registry}: see docs/tasks/recover/rebuilt-kubernetes.md",
        ErrorCode::RegistryMismatch
    )]
    OtherCluster { disk: Uuid, registry: Uuid },
    /// Nothing identifies the node, and its device may hold the pool of an existing cluster.
    #[error("a new node cannot join until its pool device can be read: {0}")]
    Unreadable(String),
}

/// A node in the registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The node's Raft id.
    pub number: u64,
    /// The node's IP address; empty until the node registers in a recreated registry.
    pub address: String,
    /// The node's replicator may have run. From now on a blank device may mean that the disk was
    /// lost or swapped (R11).
    pub prepared: bool,
    /// See [`Candidate::may_bootstrap`].
    pub may_bootstrap: bool,
    /// Fields of later releases, which an older node must not drop.
    #[serde(flatten)]
    pub unknown: BTreeMap<String, serde_json::Value>,
}

impl Entry {
    /// An address must be in its canonical form, so that equal addresses are equal strings.
    fn is_valid_peer(&self) -> bool {
        let Ok(address) = self.address.parse::<IpAddr>() else { return false };
        let is_host = !address.is_unspecified() && !address.is_multicast();
        self.number > 0 && is_host && address.to_string() == self.address
    }
}

/// The contents of the registry's ConfigMap. The chart's policy `holdfast-registry` depends on the
/// order of the fields here and in [`Entry`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registry {
    pub cluster: Uuid,
    /// The cluster is older than this registry, so no initial voters may be chosen.
    pub recreated: bool,
    /// The numbers of the initial voters; empty until enough nodes have registered.
    pub initial_voters: Vec<u64>,
    /// The highest number ever assigned.
    pub last: u64,
    /// All nodes by name.
    pub nodes: BTreeMap<String, Entry>,
    /// Fields of later releases, which an older node must not drop.
    #[serde(flatten)]
    pub unknown: BTreeMap<String, serde_json::Value>,
}

/// The part of the registry that a node stores in its data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub cluster: Uuid,
    pub name: String,
    pub number: u64,
    /// The voters with which this node may bootstrap the cluster. Empty if it is not one of them,
    /// or has had another data directory before: it may have voted then.
    pub initial_voters: Vec<u64>,
}

/// A node that wants to join, with what it has found on its disks.
#[derive(Clone, Debug)]
pub struct Candidate {
    pub name: String,
    pub address: String,
    pub identity: Option<Identity>,
    pub contents: Contents,
    /// Whether the node has a device or file for a pool. Only an unused pool proves that a node has
    /// never voted (R32), so other nodes cannot be initial voters.
    pub may_bootstrap: bool,
}

impl Candidate {
    /// The node's cluster. The pool takes precedence, because it holds the data.
    fn cluster(&self) -> Option<Uuid> {
        let of_pool = self.contents.pool().map(|pool| pool.cluster);
        of_pool.or(self.identity.as_ref().map(|identity| identity.cluster))
    }

    /// The names and numbers that the node knows in `cluster`.
    fn known(&self, cluster: Uuid) -> impl Iterator<Item = (&str, u64)> {
        let own = self.identity.iter().filter(move |identity| identity.cluster == cluster);
        let pool = self.contents.pool().filter(|pool| pool.cluster == cluster);
        let members = pool.into_iter().flat_map(|pool| &pool.nodes);
        own.map(|own| (own.name.as_str(), own.number))
            .chain(members.map(|member| (member.name.as_str(), member.node)))
    }
}

impl Registry {
    /// Registers `node`, or updates its address, in the registry that was `found` or in a new one.
    /// A new cluster gets the id `fresh`, and its initial voters are chosen once `voter_count` nodes
    /// have registered, one of them with a pool. Until then, a node of an
    /// existing cluster replaces it with that cluster.
    ///
    /// # Errors
    /// [`JoinError`].
    pub fn enter(
        found: Option<Self>,
        fresh: Uuid,
        voter_count: usize,
        node: &Candidate,
    ) -> Result<Self, JoinError> {
        if !INITIAL_VOTERS.contains(&voter_count) {
            return Err(JoinError::InitialVoters(voter_count));
        }
        let found = found.filter(|found| found.is_decided() || node.cluster().is_none());
        let mut registry = found.unwrap_or_else(|| Self::new(fresh, node));
        registry.admit(node)?;
        registry.learn(node);
        match registry.nodes.get_mut(&node.name) {
            Some(entry) => {
                entry.address.clone_from(&node.address);
                entry.may_bootstrap = node.may_bootstrap;
            }
            None => registry.assign_number(node),
        }
        if !registry.is_decided() && registry.nodes.len() >= voter_count {
            // Prefer the registering node, which is known to be alive. The others may be gone.
            let here = registry.nodes[&node.name].number;
            let eligible = registry.nodes.values().filter(|entry| entry.may_bootstrap);
            let mut numbers: Vec<u64> = eligible.map(|entry| entry.number).collect();
            numbers.sort_unstable_by_key(|number| (*number != here, *number));
            let possible = voter_count.min(numbers.len());
            let accepted_count = INITIAL_VOTERS.into_iter().rfind(|count| *count <= possible);
            numbers.truncate(accepted_count.unwrap_or(0));
            numbers.sort_unstable();
            registry.initial_voters = numbers;
        }
        Ok(registry)
    }

    fn new(fresh: Uuid, node: &Candidate) -> Self {
        let existing = node.cluster();
        let highest = |cluster| node.known(cluster).map(|(_, number)| number).max().unwrap_or(0);
        Self {
            unknown: BTreeMap::new(),
            cluster: existing.unwrap_or(fresh),
            recreated: existing.is_some(),
            initial_voters: Vec::new(),
            last: existing.map_or(0, |cluster| highest(cluster) + RESERVED_NUMBERS),
            nodes: BTreeMap::new(),
        }
    }

    fn admit(&self, node: &Candidate) -> Result<(), JoinError> {
        // A member runs and votes even with a wrong disk, which its replicator does not open.
        if self.own_identity(node).is_some() {
            return Ok(());
        }
        let known = self.nodes.get(&node.name).is_some_and(|entry| entry.prepared);
        match (node.cluster(), &node.contents) {
            (None, Contents::Unknown(reason)) if !known => {
                Err(JoinError::Unreadable(reason.clone()))
            }
            (Some(disk), contents) if disk != self.cluster => {
                // Blank nodes may have formed a cluster before the nodes with the data came back.
                let empty = matches!(contents, Contents::NoPool)
                    || contents.pool().is_some_and(Description::is_empty);
                if self.recreated && empty {
                    Ok(())
                } else {
                    Err(JoinError::OtherCluster { disk, registry: self.cluster })
                }
            }
            _ => Ok(()),
        }
    }

    /// Adds the nodes that `node` knows and this registry does not. A name's highest number is its
    /// current one.
    fn learn(&mut self, node: &Candidate) {
        for (name, number) in node.known(self.cluster) {
            self.last = self.last.max(number);
            let outdated = |entry: &Entry| {
                entry.number < number && (entry.address.is_empty() || name == node.name)
            };
            if self.nodes.get(name).is_none_or(outdated)
                && self.nodes.values().all(|entry| entry.number != number)
            {
                let entry = Entry {
                    number,
                    address: String::new(),
                    prepared: true,
                    may_bootstrap: false,
                    unknown: BTreeMap::new(),
                };
                self.nodes.insert(name.to_owned(), entry);
            }
        }
    }

    /// Gives `node` a number that has never been used: it is new, or the cluster has removed it.
    pub fn assign_number(&mut self, node: &Candidate) {
        self.last += 1;
        let entry = Entry {
            unknown: BTreeMap::new(),
            number: self.last,
            address: node.address.clone(),
            prepared: false,
            may_bootstrap: node.may_bootstrap,
        };
        self.nodes.insert(node.name.clone(), entry);
    }

    /// Whether the cluster id and the numbers are final.
    #[must_use]
    pub fn is_decided(&self) -> bool {
        self.recreated || !self.initial_voters.is_empty()
    }

    /// The identity in the node's data directory, if this registry agrees with it.
    #[must_use]
    pub fn own_identity<'n>(&self, node: &'n Candidate) -> Option<&'n Identity> {
        let number = self.nodes.get(&node.name)?.number;
        node.identity.as_ref().filter(|own| (own.cluster, own.number) == (self.cluster, number))
    }

    /// The identity that `node` must store; `None` if it has not entered.
    #[must_use]
    pub fn identity(&self, node: &Candidate) -> Option<Identity> {
        let entry = self.nodes.get(&node.name)?;
        let bootstraps = !entry.prepared && self.initial_voters.contains(&entry.number);
        Some(self.own_identity(node).cloned().unwrap_or_else(|| Identity {
            cluster: self.cluster,
            name: node.name.clone(),
            number: entry.number,
            initial_voters: if bootstraps { self.initial_voters.clone() } else { Vec::new() },
        }))
    }

    /// The nodes with distinct addresses, newest first. If an address was reused, the newest node
    /// has it. Nodes write their own entries, so one that a replicator would reject is left out.
    #[must_use]
    pub fn reachable(&self) -> Vec<(u64, &str)> {
        let known = self.nodes.values().filter(|entry| entry.is_valid_peer());
        let mut nodes: Vec<(u64, &str)> =
            known.map(|entry| (entry.number, entry.address.as_str())).collect();
        nodes.sort_unstable_by_key(|(number, _)| core::cmp::Reverse(*number));
        nodes.dedup_by_key(|(number, _)| *number);
        let mut seen = BTreeSet::new();
        nodes.retain(|(_, address)| seen.insert(*address));
        nodes
    }

    /// The `peers` of a node's replicator, or `None` while it must wait for other nodes to register.
    /// `has_state` means that the node has a Raft log or a used pool.
    ///
    /// A replicator without state bootstraps a cluster if its peers are empty or include itself.
    #[must_use]
    pub fn peers(&self, own: &Identity, has_state: bool) -> Option<Vec<(u64, &str)>> {
        let mut peers = self.reachable();
        if !has_state && !own.initial_voters.is_empty() {
            // This list defines the voters, so it must be identical on all of them.
            peers.retain(|(number, _)| own.initial_voters.contains(number));
            if peers.len() != own.initial_voters.len() {
                return None;
            }
            return Some(peers);
        }
        let here = &self.nodes.get(&own.name)?.address;
        peers.retain(|(number, address)| *number != own.number && address != here);
        let only_node = !self.recreated && self.nodes.len() == 1;
        if peers.is_empty() && !has_state && !only_node {
            // The replicator would bootstrap a second cluster.
            return None;
        }
        Some(peers)
    }
}

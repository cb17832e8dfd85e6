//! The registry of a cluster: its initial voters and the number of each node.
//!
//! The registry is a plain value without I/O. Raft's safety depends on three of its properties: the
//! initial voters are chosen once and never change; a number is never reused; and a node that lost
//! its registry entry but not its disk rejoins under its old number or not at all.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use thiserror::Error;
use types::ErrorCode;
use uuid::Uuid;

/// The accepted numbers of initial voters. An even number tolerates no more failures than the odd
/// number below it.
pub const INITIAL_VOTERS: [usize; 3] = [1, 3, 5];

/// Why a node cannot join.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum JoinError {
    /// The number of initial voters is invalid.
    #[error("--initial-voters {0} is not accepted; accepted: 1, 3 or 5")]
    InitialVoters(usize),
    /// The node's disk belongs to another cluster.
    #[error(
        "{} this node's data belongs to cluster {disk}, but the registry belongs to cluster {registry}: restore the registry, or wipe the node's data directory and pool",
        ErrorCode::RegistryMismatch
    )]
    OtherCluster {
        /// In the node's data directory.
        disk: Uuid,
        /// In the registry.
        registry: Uuid,
    },
    /// The node's number belongs to another node.
    #[error(
        "{} number {number} of this node belongs to {other:?} in the registry",
        ErrorCode::RegistryMismatch
    )]
    NumberTaken {
        number: u64,
        /// The name of the node that has the number.
        other: String,
    },
    /// The registry has the node under another number.
    #[error(
        "{} this node's data directory says that it is number {disk}, but the registry says {registry}",
        ErrorCode::RegistryMismatch
    )]
    OtherNumber {
        /// In the node's data directory.
        disk: u64,
        /// In the registry.
        registry: u64,
    },
    /// The cluster has removed the node, but the node still has its old data.
    #[error(
        "{} node {number} was removed and its number cannot be reused: wipe this node's data directory and pool, and it will join under a new number",
        ErrorCode::NodeRemoved
    )]
    Removed { number: u64 },
    /// The registry knows the node's pool, but the node's data directory is empty.
    #[error(
        "{} node {name:?} was number {number} and its data directory is gone: a voter without its log must not vote again. Remove it (`holdfast node remove {number}`), then it joins under a new number",
        ErrorCode::DataDirectoryLost
    )]
    LogLost { name: String, number: u64 },
}

/// The progress of preparing a node's pool.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Pool {
    /// Nothing was written to a device.
    #[default]
    Absent,
    /// The device may be blank or be a pool of this cluster.
    Preparing,
    /// The pool is formatted. From now on a blank device means that the disk was lost or swapped
    /// (R11).
    Ready,
}

/// A node in the registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The node's Raft id.
    pub number: u64,
    /// The node's IP address; empty until the node registers in a recreated registry.
    pub address: String,
    pub pool: Pool,
}

/// The contents of the registry's ConfigMap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registry {
    pub cluster: Uuid,
    /// How many initial voters the cluster is bootstrapped with.
    pub voter_count: usize,
    /// The numbers of the initial voters; empty until enough nodes have registered.
    pub initial_voters: Vec<u64>,
    /// The highest number ever assigned.
    pub last: u64,
    /// Initial voters that the cluster has since removed.
    pub removed_voters: Vec<u64>,
    /// All nodes by name.
    pub nodes: BTreeMap<String, Entry>,
}

/// The part of the registry that a node stores in its data directory. It allows the registry to be
/// recreated without losing data, for example after the namespace was deleted and Holdfast was
/// reinstalled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub cluster: Uuid,
    /// This node's number.
    pub number: u64,
    /// The numbers of the initial voters, by name.
    pub initial_voters: BTreeMap<String, u64>,
    pub pool: Pool,
    /// The highest number that had been assigned when this was written.
    pub last: u64,
}

/// A recreated registry skips this many numbers. They may belong to nodes that joined without the
/// knowledge of the node that recreates it.
const RESERVED_NUMBERS: u64 = 1000;

fn accepted(initial_voters: usize) -> Result<usize, JoinError> {
    if INITIAL_VOTERS.contains(&initial_voters) {
        Ok(initial_voters)
    } else {
        Err(JoinError::InitialVoters(initial_voters))
    }
}

impl Registry {
    /// Returns the registry that a node should enter: the one that was `found`, or a new one. Until
    /// the initial voters are chosen, the latest `voter_count` applies, and an existing cluster in
    /// `identity` replaces a new one.
    ///
    /// # Errors
    /// [`JoinError::InitialVoters`].
    pub fn begin(
        found: Option<Self>,
        fresh: Uuid,
        voter_count: usize,
        identity: Option<&Identity>,
    ) -> Result<Self, JoinError> {
        match found {
            Some(found) if !found.initial_voters.is_empty() => Ok(found),
            Some(found) if identity.is_none_or(|known| known.cluster == found.cluster) => {
                Ok(Self { voter_count: accepted(voter_count)?, ..found })
            }
            _ => Self::new(fresh, voter_count, identity),
        }
    }

    /// Creates the registry of a new cluster, or recreates that of the cluster in `identity`.
    ///
    /// # Errors
    /// [`JoinError::InitialVoters`].
    pub(crate) fn new(
        fresh: Uuid,
        voter_count: usize,
        identity: Option<&Identity>,
    ) -> Result<Self, JoinError> {
        let voter_count = accepted(voter_count)?;
        let mut initial_voters: Vec<u64> = identity
            .map(|known| known.initial_voters.values().copied().collect())
            .unwrap_or_default();
        if let Some(known) = identity
            && initial_voters.is_empty()
        {
            // All initial voters have been replaced, but the cluster must not be bootstrapped
            // again.
            initial_voters.push(known.number);
        }
        let nodes = identity.map(|known| known.initial_voters.clone()).unwrap_or_default();
        let entry = |number| Entry { number, address: String::new(), pool: Pool::Ready };
        Ok(Self {
            cluster: identity.map_or(fresh, |known| known.cluster),
            voter_count: if initial_voters.is_empty() { voter_count } else { initial_voters.len() },
            last: identity.map_or(0, |known| {
                let known = initial_voters.iter().copied().chain([known.number, known.last]);
                known.max().unwrap_or_default() + RESERVED_NUMBERS
            }),
            removed_voters: Vec::new(),
            initial_voters,
            nodes: nodes.into_iter().map(|(name, number)| (name, entry(number))).collect(),
        })
    }

    /// Registers a node or updates its address. Chooses the initial voters once enough nodes have
    /// registered.
    ///
    /// # Errors
    /// [`JoinError`]: the node's disk and the registry contradict each other.
    pub fn enter(
        &mut self,
        name: &str,
        address: &str,
        identity: Option<&Identity>,
    ) -> Result<(), JoinError> {
        if let Some(known) = identity {
            if known.cluster != self.cluster {
                return Err(JoinError::OtherCluster {
                    disk: known.cluster,
                    registry: self.cluster,
                });
            }
            let taken = |entry: &&String| self.nodes[*entry].number == known.number;
            if let Some(other) = self.nodes.keys().find(taken).filter(|other| *other != name) {
                let other = other.clone();
                return Err(JoinError::NumberTaken { number: known.number, other });
            }
        }
        // An entry that was recreated from another node's identity may predate this node's removal
        // and return.
        if let (Some(entry), Some(known)) = (self.nodes.get(name), identity)
            && entry.address.is_empty()
            && entry.number < known.number
        {
            self.remove_node(name);
        }
        match (self.nodes.get_mut(name), identity) {
            (Some(entry), Some(known)) if entry.number != known.number => {
                return Err(JoinError::OtherNumber { disk: known.number, registry: entry.number });
            }
            // A node without an identity may have crashed right after registering. It cannot have
            // voted unless its pool is ready.
            (Some(entry), None) if entry.pool == Pool::Ready => {
                return Err(JoinError::LogLost { name: name.into(), number: entry.number });
            }
            (Some(entry), _) => entry.address = address.into(),
            (None, known) => {
                let number = known.map_or(self.last + 1, |known| known.number);
                let pool = known.map_or(Pool::Absent, |known| known.pool);
                self.last = self.last.max(number);
                self.nodes.insert(name.into(), Entry { number, address: address.into(), pool });
            }
        }
        if self.initial_voters.is_empty() && self.nodes.len() >= self.voter_count {
            // Prefer the registering node, which is known to be alive. The others may be gone.
            let here = self.nodes[name].number;
            let mut numbers: Vec<u64> = self.nodes.values().map(|entry| entry.number).collect();
            numbers.sort_unstable_by_key(|number| (*number != here, *number));
            numbers.truncate(self.voter_count);
            numbers.sort_unstable();
            self.initial_voters = numbers;
        }
        Ok(())
    }

    /// Records that the cluster has removed the node. If it comes back, it is a new node.
    pub fn remove_node(&mut self, name: &str) {
        if let Some(entry) = self.nodes.remove(name)
            && self.initial_voters.contains(&entry.number)
        {
            self.removed_voters.push(entry.number);
        }
    }

    /// The addresses of the initial voters that have registered, by number.
    #[must_use]
    pub fn initial_voter_addresses(&self) -> BTreeMap<u64, &str> {
        self.nodes
            .values()
            .filter(|entry| {
                self.initial_voters.contains(&entry.number) && !entry.address.is_empty()
            })
            .map(|entry| (entry.number, entry.address.as_str()))
            .collect()
    }

    /// The nodes with distinct addresses, newest first. If an address was reused, the newest node
    /// has it.
    #[must_use]
    pub fn reachable(&self) -> Vec<(u64, &str)> {
        let known = self.nodes.values().filter(|entry| !entry.address.is_empty());
        let mut nodes: Vec<(u64, &str)> =
            known.map(|entry| (entry.number, entry.address.as_str())).collect();
        nodes.sort_unstable_by_key(|(number, _)| core::cmp::Reverse(*number));
        let mut seen = BTreeSet::new();
        nodes.retain(|(_, address)| seen.insert(*address));
        nodes
    }

    /// Whether the initial voters are chosen and their addresses are known.
    #[must_use]
    pub fn is_bootstrapped(&self) -> bool {
        let left = self.initial_voters.len().saturating_sub(self.removed_voters.len());
        !self.initial_voters.is_empty() && self.initial_voter_addresses().len() == left
    }

    /// The identity that the node `name` must store.
    #[must_use]
    pub fn identity(&self, name: &str) -> Option<Identity> {
        let entry = self.nodes.get(name)?;
        let initial_voters =
            self.nodes.iter().filter(|(_, e)| self.initial_voters.contains(&e.number));
        Some(Identity {
            cluster: self.cluster,
            number: entry.number,
            initial_voters: initial_voters
                .map(|(name, entry)| (name.clone(), entry.number))
                .collect(),
            pool: entry.pool,
            last: self.last,
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const CLUSTER: Uuid = Uuid::from_u128(7);

    fn bootstrapped(names: &[&str], voter_count: usize) -> Registry {
        let mut registry = Registry::new(CLUSTER, voter_count, None).unwrap();
        for (name, host) in names.iter().zip(1..) {
            registry.enter(name, &format!("10.0.0.{host}"), None).unwrap();
        }
        registry
    }

    #[test]
    fn initial_voters_are_chosen_once_and_numbers_are_never_reused() {
        let mut registry = bootstrapped(&["a", "b"], 3);
        assert!(!registry.is_bootstrapped(), "two of three");
        registry.enter("c", "10.0.0.3", None).unwrap();
        assert_eq!(registry.initial_voters, [1, 2, 3]);
        registry.enter("d", "10.0.0.4", None).unwrap();
        assert_eq!(registry.initial_voters, [1, 2, 3], "a later node is not an initial voter");
        registry.nodes.remove("d");
        registry.enter("e", "10.0.0.5", None).unwrap();
        assert_eq!(registry.nodes["e"].number, 5, "number 4 was d's");
        registry.enter("a", "10.0.9.1", None).unwrap();
        assert_eq!(registry.initial_voter_addresses()[&1], "10.0.9.1", "an address may change");
    }

    #[test]
    fn single_node_bootstraps_and_even_counts_are_refused() {
        assert_eq!(bootstrapped(&["a"], 1).initial_voters, [1]);
        for voter_count in [0, 2, 4, 6] {
            assert_eq!(
                Registry::new(CLUSTER, voter_count, None),
                Err(JoinError::InitialVoters(voter_count))
            );
        }
    }

    #[test]
    fn lost_registry_is_recreated_from_node_identities() {
        let mut before = bootstrapped(&["a", "b", "c", "d"], 3);
        before.nodes.values_mut().for_each(|entry| entry.pool = Pool::Ready);
        let remembered = |name: &str| before.identity(name).unwrap();
        // The last node, which is not an initial voter, comes back first.
        let mut registry = Registry::new(Uuid::from_u128(8), 3, Some(&remembered("d"))).unwrap();
        assert_eq!(registry.cluster, CLUSTER);
        registry.enter("d", "10.0.1.4", Some(&remembered("d"))).unwrap();
        assert!(!registry.is_bootstrapped(), "the initial voters' addresses are not known yet");
        for name in ["c", "a", "b"] {
            registry.enter(name, "10.0.1.1", Some(&remembered(name))).unwrap();
        }
        assert!(registry.is_bootstrapped());
        assert_eq!(registry.initial_voters, before.initial_voters);
        let numbers = |r: &Registry| -> Vec<_> {
            r.nodes.iter().map(|(name, entry)| (name.clone(), entry.number)).collect()
        };
        assert_eq!(numbers(&registry), numbers(&before));
    }

    #[test]
    fn new_node_that_registers_first_does_not_replace_the_existing_cluster() {
        let mut before = bootstrapped(&["a", "b", "c"], 3);
        before.nodes.values_mut().for_each(|entry| entry.pool = Pool::Ready);
        let remembered = |name: &str| before.identity(name).unwrap();
        let fresh = Uuid::from_u128(8);
        let enter = |found, name: &str, identity: Option<&Identity>| {
            let mut registry = Registry::begin(found, fresh, 3, identity).unwrap();
            registry.enter(name, "10.0.0.9", identity).unwrap();
            registry
        };
        let first = enter(None, "new", None);
        assert_eq!(first.cluster, fresh);
        let mut registry = enter(Some(first), "a", Some(&remembered("a")));
        assert_eq!((registry.cluster, &registry.initial_voters), (CLUSTER, &before.initial_voters));
        // The new node registers repeatedly while it waits.
        registry = enter(Some(registry), "new", None);
        assert_eq!(
            registry.nodes["new"].number,
            3 + RESERVED_NUMBERS + 1,
            "4 may belong to an old node that is down"
        );
        for name in ["b", "c"] {
            registry = enter(Some(registry), name, Some(&remembered(name)));
        }
        assert!(registry.is_bootstrapped());
    }

    #[test]
    fn cluster_is_not_bootstrapped_again_after_all_initial_voters_were_replaced() {
        let mut before = bootstrapped(&["a", "b", "c"], 3);
        for name in ["a", "b", "c"] {
            before.remove_node(name);
            before.enter(name, "10.0.0.1", None).unwrap();
        }
        let known = before.identity("a").unwrap();
        assert!(known.initial_voters.is_empty());
        let mut registry = Registry::new(Uuid::from_u128(8), 3, Some(&known)).unwrap();
        for name in ["x", "y", "z"] {
            registry.enter(name, "10.0.0.2", None).unwrap();
        }
        assert_eq!(registry.initial_voters, [known.number]);
        assert!(!registry.is_bootstrapped(), "no node starts before a member has registered");
        registry.enter("a", "10.0.0.1", Some(&known)).unwrap();
        assert!(registry.is_bootstrapped());
    }

    #[test]
    fn voter_count_can_change_until_the_voters_are_chosen() {
        let waiting = bootstrapped(&["a", "b"], 3);
        let mut registry = Registry::begin(Some(waiting.clone()), CLUSTER, 1, None).unwrap();
        registry.enter("b", "10.0.0.2", None).unwrap();
        let bootstrapped = (&registry.initial_voters[..], registry.is_bootstrapped());
        assert_eq!(bootstrapped, (&[2][..], true), "a may be gone");
        assert_eq!(Registry::begin(Some(registry.clone()), CLUSTER, 3, None), Ok(registry));
        let refused = Registry::begin(Some(waiting), CLUSTER, 2, None);
        assert_eq!(refused, Err(JoinError::InitialVoters(2)));
    }

    #[test]
    fn a_removed_node_comes_back_under_a_new_number() {
        let mut registry = bootstrapped(&["a", "b", "c"], 3);
        registry.nodes.values_mut().for_each(|entry| entry.pool = Pool::Ready);
        let old = registry.identity("a").unwrap();
        registry.remove_node("c");
        registry.enter("c", "10.0.0.3", None).unwrap();
        let again = registry.identity("c").unwrap();
        assert_eq!((again.number, again.pool), (4, Pool::Absent));
        assert!(registry.is_bootstrapped(), "no node waits for the removed voter");
        assert_eq!(registry.initial_voter_addresses().into_keys().collect::<Vec<_>>(), [1, 2]);
        assert_eq!(registry.initial_voters, [1, 2, 3], "the initial voters never change");

        // The registry is lost and recreated from the identity of a node that has not started since
        // the removal.
        let mut registry = Registry::new(Uuid::from_u128(8), 3, Some(&old)).unwrap();
        registry.enter("a", "10.0.0.1", Some(&old)).unwrap();
        registry.enter("b", "10.0.0.2", Some(&Identity { number: 2, ..old.clone() })).unwrap();
        assert!(!registry.is_bootstrapped());
        registry.enter("c", "10.0.0.3", Some(&again)).unwrap();
        assert_eq!((registry.nodes["c"].number, registry.is_bootstrapped()), (4, true));
    }

    #[test]
    fn identity_that_contradicts_the_registry_is_refused() {
        let mut registry = bootstrapped(&["a", "b", "c"], 3);
        let known = registry.identity("a").unwrap();
        let foreign = Identity { cluster: Uuid::from_u128(9), ..known.clone() };
        let swapped = Identity { number: 2, ..known.clone() };
        let renumbered = Identity { number: 9, ..known.clone() };
        let rows: [(&str, &Identity, JoinError); 3] = [
            (
                "a",
                &foreign,
                JoinError::OtherCluster { disk: Uuid::from_u128(9), registry: CLUSTER },
            ),
            ("a", &swapped, JoinError::NumberTaken { number: 2, other: "b".into() }),
            ("a", &renumbered, JoinError::OtherNumber { disk: 9, registry: 1 }),
        ];
        for (name, identity, voter_count) in rows {
            assert_eq!(registry.enter(name, "10.0.0.1", Some(identity)), Err(voter_count));
        }
        registry.enter("a", "10.0.0.1", None).unwrap();
        registry.nodes.get_mut("a").unwrap().pool = Pool::Ready;
        let lost = JoinError::LogLost { name: "a".into(), number: 1 };
        assert_eq!(registry.enter("a", "10.0.0.1", None), Err(lost));
    }
}

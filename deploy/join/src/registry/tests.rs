//! Tests of the registry: bootstrap, and the ways in which nodes and registries are lost.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::inspect::Member;
use serde::de::IgnoredAny;

const CLUSTER: Uuid = Uuid::from_u128(7);
const FRESH: Uuid = Uuid::from_u128(8);

fn blank(name: &str) -> Candidate {
    let address = format!("10.0.0.{}", name.as_bytes()[0]);
    Candidate {
        name: name.into(),
        address,
        identity: None,
        contents: Contents::NoPool,
        may_bootstrap: true,
    }
}

/// A node without a data directory that has the pool of node `number` of the nodes a, b and c.
fn with_pool(name: &str, number: u64) -> Candidate {
    let member = |(name, node): (&str, u64)| Member { node, name: name.into() };
    let pool = Description {
        cluster: CLUSTER,
        node: Some(number),
        nodes: ["a", "b", "c"].into_iter().zip(1..).map(member).collect(),
        volumes: vec![IgnoredAny],
        damage: Vec::new(),
    };
    Candidate { contents: Contents::Pool(pool), ..blank(name) }
}

fn enter(found: Option<Registry>, nodes: &[Candidate]) -> Registry {
    let one = |found, node| Some(Registry::enter(found, FRESH, 3, node).unwrap());
    nodes.iter().fold(found, one).unwrap()
}

/// The cluster of a, b and c, and those nodes with their data directories.
fn prepared() -> (Registry, [Candidate; 3]) {
    let nodes = ["a", "b", "c"].map(blank);
    let mut registry = Registry { cluster: CLUSTER, ..enter(None, &nodes) };
    let nodes = nodes.map(|node| Candidate { identity: registry.identity(&node), ..node });
    registry.nodes.values_mut().for_each(|entry| entry.prepared = true);
    (registry, nodes)
}

fn peers(registry: &Registry, node: &Candidate) -> Option<Vec<u64>> {
    let peers = registry.peers(&registry.identity(node).unwrap(), node.contents.is_used())?;
    Some(peers.into_iter().map(|(number, _)| number).collect())
}

#[test]
fn initial_voters_are_chosen_once() {
    let waiting = enter(None, &["a", "b"].map(blank));
    assert!(!waiting.is_decided());
    let alone = Registry::enter(Some(waiting.clone()), FRESH, 1, &blank("b")).unwrap();
    assert_eq!(alone.initial_voters, [2], "the count may still change, and a may be gone");
    let registry = enter(Some(waiting), &["c", "d"].map(blank));
    assert_eq!(registry.initial_voters, [1, 2, 3]);
    assert_eq!(peers(&registry, &blank("a")).unwrap(), [3, 2, 1]);
    assert_eq!(peers(&registry, &blank("d")).unwrap(), [3, 2, 1]);
    for count in [0, 2, 4, 6] {
        assert_eq!(
            Registry::enter(None, FRESH, count, &blank("a")),
            Err(JoinError::InitialVoters(count))
        );
    }
}

#[test]
fn nodes_without_a_pool_are_counted_but_do_not_bootstrap() {
    let witness = |name| Candidate { may_bootstrap: false, ..blank(name) };
    let registry = enter(None, &[blank("a"), blank("b"), witness("w")]);
    assert_eq!(registry.initial_voters, [1]);
    assert_eq!(peers(&registry, &witness("w")).unwrap(), [2, 1]);

    let waiting = enter(None, &["x", "y", "z"].map(witness));
    assert!(!waiting.is_decided());
    assert_eq!(enter(Some(waiting), &[blank("y")]).initial_voters, [2]);
}

#[test]
fn duplicate_address_blocks_bootstrap_but_not_restart() {
    let (registry, [a, b, _]) = prepared();
    let a = Candidate { address: b.address, ..a };
    let registry = enter(Some(registry), core::slice::from_ref(&a));
    assert_eq!(peers(&registry, &a), None);
    assert_eq!(registry.peers(&a.identity.unwrap(), true).unwrap(), [(3, "10.0.0.99")]);
}

#[test]
fn reinstalled_node_keeps_its_number_and_never_bootstraps() {
    let unreadable = Candidate { contents: Contents::Unknown("EIO".into()), ..blank("a") };
    for node in [with_pool("a", 1), blank("a"), unreadable.clone()] {
        let registry = enter(Some(prepared().0), core::slice::from_ref(&node));
        assert_eq!(registry, prepared().0);
        assert_eq!(peers(&registry, &node).unwrap(), [3, 2]);
        let restarted = Candidate { identity: registry.identity(&node), ..node };
        assert_eq!(peers(&registry, &restarted).unwrap(), [3, 2]);
    }
    let refused = Registry::enter(None, FRESH, 1, &unreadable);
    assert_eq!(refused, Err(JoinError::Unreadable("EIO".into())));
}

#[test]
fn renamed_or_removed_node_gets_a_new_number() {
    let (registry, [a, _, c]) = prepared();
    let renamed = Candidate { identity: a.identity, ..with_pool("x", 1) };
    let mut registry = enter(Some(registry), &[renamed]);
    assert_eq!((registry.nodes["a"].number, registry.nodes["x"].number), (1, 4));

    registry.assign_number(&c);
    let registry = enter(Some(registry), core::slice::from_ref(&c));
    assert_eq!(registry.nodes["c"].number, 5, "its old identity is ignored");
    // A registry from before the removal is restored, or recreated from an old catalog.
    let c = Candidate { identity: registry.identity(&c), ..c };
    for old in [prepared().0, enter(None, &[with_pool("b", 2)])] {
        assert_eq!(enter(Some(old), core::slice::from_ref(&c)).nodes["c"].number, 5);
    }
}

#[test]
fn registry_is_recreated_from_pools_even_if_blank_nodes_come_first() {
    let renamed = with_pool("x", 1);
    let registry = enter(None, &[blank("new"), blank("b"), renamed.clone()]);
    assert_eq!((registry.cluster, registry.is_decided()), (CLUSTER, true));
    assert_eq!(peers(&registry, &renamed), Some(Vec::new()), "the others may never return");
    // Waiting nodes register repeatedly.
    let registry = enter(Some(registry), &[blank("new"), blank("b"), with_pool("c", 3)]);
    let numbers = ["b", "c", "x", "new"].map(|name| registry.nodes[name].number);
    assert_eq!(numbers, [2, 3, 1004, 1005]);
    assert!(registry.initial_voters.is_empty() && registry.nodes["b"].prepared);
    assert_eq!(peers(&registry, &blank("b")).unwrap(), [1005, 1004, 3]);
}

#[test]
fn bootstrap_continues_after_the_registry_was_lost() {
    let (before, nodes) = prepared();
    assert_eq!(peers(&enter(None, &nodes[..2]), &nodes[0]), None);
    let registry = enter(None, &nodes);
    assert_eq!((registry.cluster, &registry.nodes), (CLUSTER, &before.nodes));
    assert_eq!(peers(&registry, &nodes[0]).unwrap(), [3, 2, 1]);
}

#[test]
fn only_a_node_without_replicas_changes_its_cluster() {
    let new = enter(None, &["x", "y", "z"].map(blank));
    let refused = Registry::enter(Some(new.clone()), FRESH, 3, &with_pool("a", 1));
    assert_eq!(refused, Err(JoinError::OtherCluster { disk: CLUSTER, registry: FRESH }));

    let old = enter(None, &[with_pool("a", 1)]);
    for (volumes, damage, admitted) in [(0, 0, true), (1, 0, false), (0, 1, false)] {
        let volumes = vec![IgnoredAny; volumes];
        let damage = vec![IgnoredAny; damage];
        let pool = Description { cluster: FRESH, volumes, damage, ..Description::default() };
        let identity = new.identity(&blank("x"));
        let x = Candidate { identity, contents: Contents::Pool(pool), ..blank("x") };
        assert_eq!(Registry::enter(Some(old.clone()), FRESH, 3, &x).is_ok(), admitted);
    }
}

#[test]
fn false_entry_of_one_node_does_not_reach_the_configuration_of_another() {
    let (mut registry, [_, b, _]) = prepared();
    let own = b.identity.unwrap();
    for (number, address) in [
        (0, "10.0.0.1"),
        (2, "10.0.0.1"),
        (3, "10.0.0.1"),
        (1, "0.0.0.0"),
        (1, "a"),
        (1, "fd00::01"),
    ] {
        let entry = registry.nodes.get_mut("a").unwrap();
        entry.number = number;
        entry.address = address.into();
        let peers = registry.peers(&own, true).unwrap();
        assert!(matches!(peers[..], [(3, _)]), "{number} at {address}: {peers:?}");
    }
}

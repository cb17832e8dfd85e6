//! Nodes that return without their Raft log or their id (R32), or that never return.

use super::scenario::{info, location, second_location};
use super::{Scenario, check};
use crate::{Command, EventKind, Location, NodeInfo};
use types::NodeId;

/// Node 4, with the name and the first pool of node 2.
fn successor() -> NodeInfo {
    NodeInfo { node: NodeId(4), ..info(2) }
}

fn replace_node_2(scenario: &mut Scenario, new: NodeInfo) -> String {
    scenario.state.membership.voters.remove(&NodeId(2));
    scenario.answer(&Command::ReplaceNode { old: NodeId(2), new })
}

#[test]
fn replica_of_a_rolled_back_node_leaves_the_isr_where_it_can() {
    for (steps, rolled_back, isr) in [
        ("detach clean", false, "ab"),
        ("detach clean", true, "a"),
        ("detach clean; begin 2; activate ab", true, "a"),
        // The pool has stayed open under an engine on another node.
        ("", true, "ab"),
        ("reboot 2", true, "a"),
        ("reboot 2", false, "ab"),
        // No other member could take over.
        ("reboot 2; shrink a", true, "b"),
        ("reboot 2; failed a", true, "ab"),
    ] {
        let mut scenario = Scenario::attached().then(steps);
        let boots = vec![scenario.state.pool(location(2)).unwrap().boot];
        scenario.apply(&Command::Rejoin { node: NodeId(2), rolled_back, boots }).unwrap();
        assert_eq!(scenario.isr(), isr, "{steps:?}, rolled back: {rolled_back}");
        assert_eq!(scenario.events, [EventKind::NodeRegistered]);
    }
}

#[test]
fn successor_inherits_the_replicas_and_the_missing_pools() {
    let mut scenario = Scenario::after("second-pool 2; down 2");
    assert_eq!(replace_node_2(&mut scenario, successor()), "Ok");

    assert_eq!(scenario.isr(), "ab");
    assert_eq!(scenario.replica('b').node, NodeId(4));
    assert!(scenario.state.removed_nodes.contains(&NodeId(2)));
    assert_eq!(scenario.state.nodes[&NodeId(4)].pools.len(), 2);
    let missing = Location { node: NodeId(4), ..second_location(2) };
    assert!(scenario.state.pool(missing).unwrap().is_out());
}

#[test]
fn node_is_replaced_only_when_down_and_fenced_by_an_empty_node_with_its_pool() {
    for (steps, new, expected) in [
        ("", successor(), "NotDown"),
        ("begin 2; down 2", successor(), "NodeInUse"),
        ("begin 2; down 2; fence", successor(), "Ok"),
        ("down 2", info(4), "NodeInUse"),
        ("down 2", info(2), "NodeInUse"),
        ("register 4; add d; down 2", successor(), "NodeInUse"),
        ("down 2", NodeInfo { name: "node1".into(), ..successor() }, "Conflict node"),
    ] {
        assert_eq!(replace_node_2(&mut Scenario::after(steps), new), expected, "{steps}");
    }
}

#[test]
fn raft_member_is_not_replaced() {
    let replace = Command::ReplaceNode { old: NodeId(2), new: successor() };
    assert_eq!(Scenario::after("down 2").answer(&replace), "NodeInUse");
}

#[test]
fn replicas_are_abandoned_only_if_nothing_depends_on_them() {
    check(
        Scenario::attached,
        &[
            ("abandon 2", "NotDown"),
            // Only the engine shrinks the ISR of an attached volume (R4).
            ("down 2; abandon 2", "NodeInUse"),
            ("down 2; shrink b; abandon 2", "Ok"),
            ("detach clean; down 2; abandon 2", "Ok"),
            ("detach clean; pool-size 1 0; down 2; abandon 2", "NodeInUse"),
            ("snap s; taken s ab; shrink b; failed a; down 2; abandon 2", "NodeInUse"),
        ],
    );
    let scenario = Scenario::after("down 2; abandon 2");
    assert_eq!(scenario.recorded(), "a");
    assert_eq!(scenario.volume().isr_version.0, 2);
}

#[test]
fn refusal_to_abandon_suggests_a_salvage_only_if_that_would_help() {
    for (steps, helps) in [
        ("shrink a", true),
        ("", false),
        ("shrink a; remove-replica a; deleted a; add c", false),
        ("shrink a; snap s; taken s b; detach clean; delete", false),
    ] {
        let mut scenario = Scenario::attached().then(steps).then("down 2");
        let refusal = scenario.step("abandon 2").unwrap_err().to_string();
        assert_eq!(refusal.contains("holdfast volume salvage data"), helps, "{steps}: {refusal}");
    }
}

//! Replicas that fail, return, wait for their resync or are replaced (R11, R27).

use super::scenario::{VOLUME, location, new_replica, replica, second_location, snapshot};
use super::{Scenario, check};
use crate::{Command, EventKind, NewReplica, ReplicaState, placement};

/// Replica B, in the second pool of the node of replica b.
fn beside_b() -> NewReplica {
    NewReplica { pool: second_location(2).pool, ..new_replica('B') }
}

#[test]
fn failed_replica_is_restored_only_if_the_right_data_return() {
    check(
        Scenario::attached,
        &[
            ("detach clean; failed b; restored b @1", "Ok"),
            ("detach clean; failed b; restored b @0", "NotEligible"),
            ("detach clean; rolled-back b; restored b @1", "NotEligible"),
            ("detach clean; restored b", "NotEligible"),
            ("restored c", "NoReplica"),
            // A working engine ignores a replica that it has seen fail.
            ("failed b; restored b", "NotEligible"),
            ("failed a; failed b; restored b", "Ok"),
            ("shrink a; failed b; restored b", "Ok"),
        ],
    );
    check(Scenario::nodes, &[("create data; failed b; restored b", "NotEligible")]);
}

#[test]
fn restored_replica_is_ready_but_not_in_sync() {
    let scenario = Scenario::after("failed b; restored b");
    assert_eq!(scenario.replica('b').state, ReplicaState::Ready);
    assert_eq!(scenario.isr(), "a");
}

#[test]
fn resync_is_paused_only_outside_the_isr() {
    check(Scenario::attached, &[("pause b", "NotEligible"), ("resume b", "Ok")]);

    let mut scenario = Scenario::attached().then("shrink b");
    for (step, paused) in [("pause b", true), ("pause b", true), ("resume b", false)] {
        scenario.must(step);
        assert_eq!(scenario.replica('b').paused, paused, "{step}");
    }
    assert_eq!(scenario.events, [EventKind::ResyncPaused, EventKind::ResyncResumed]);

    let joined = scenario.then("pause b; grow b");
    assert!(!joined.replica('b').paused);
    assert_eq!(joined.replica('b').left, None);
}

#[test]
fn replicas_share_a_node_only_while_one_replaces_the_other() {
    for (steps, expected) in
        [("", "BadPlacement"), ("shrink b", "Ok"), ("failed b", "Ok"), ("move b c", "Ok")]
    {
        let mut scenario = Scenario::attached().then("second-pool 2").then(steps);
        let added = scenario.volume().added;
        let add = Command::AddReplica { volume: VOLUME, added, replica: beside_b() };
        assert_eq!(scenario.answer(&add), expected, "{steps}");
        assert_eq!(scenario.replica('b').leaving, expected == "Ok", "{steps}");
        assert!(!scenario.replica('a').leaving, "{steps}");
    }
    check(
        Scenario::attached,
        &[("shrink b; add B", "BadPlacement"), ("shrink b; remove-replica b; add B", "Ok")],
    );
}

#[test]
fn two_replicas_on_one_node_count_as_one() {
    let mut scenario = Scenario::attached().then("second-pool 2");
    let within_node =
        Command::MoveReplica { volume: VOLUME, added: 0, from: replica('b'), to: beside_b() };
    scenario.apply(&within_node).unwrap();
    let mut scenario = scenario.then("ready B; grow B");
    assert!(!scenario.volume().degraded());
    scenario.must("shrink a");
    assert!(scenario.volume().degraded());

    let continued = scenario.volume().clone().continued_from(&[scenario.found('b')]);
    assert!(continued.replicas[&replica('B')].leaving);
    assert!(!continued.replicas[&replica('b')].leaving);
}

#[test]
fn replica_id_with_another_incarnation_is_no_duplicate() {
    let replica = NewReplica { incarnation: new_replica('B').incarnation, ..new_replica('b') };
    let add = Command::AddReplica { volume: VOLUME, added: 0, replica };
    assert_eq!(Scenario::new().answer(&add), "BadPlacement");
}

#[test]
fn moves_record_the_pools_that_they_vacate() {
    let scenario = Scenario::attached().then("register 4; move b c; move a d");
    let vacated: Vec<_> = scenario.volume().vacated.iter().map(|vacated| vacated.pool).collect();
    assert_eq!(vacated, [location(2).pool, location(1).pool]);
}

#[test]
fn snapshot_depends_on_a_replica_if_no_other_healthy_one_has_it() {
    for (steps, name, depends) in [
        ("", 'a', false),
        ("down 2", 'a', true),
        ("failed b", 'a', true),
        ("pool-size 2 0", 'a', true),
        ("down 2", 'b', false),
        ("down 2; unsnap s", 'a', false),
        ("add c; failed a; failed b", 'c', false),
    ] {
        let scenario = Scenario::attached().then("snap s; taken s ab").then(steps);
        let found = scenario.state.snapshot_only_on(scenario.volume(), replica(name));
        assert_eq!(found, depends.then(|| snapshot("s")), "{name} after {steps:?}");
    }
}

#[test]
fn volume_is_stable_with_exactly_the_desired_healthy_replicas() {
    for (steps, stable) in [
        ("", true),
        ("detach clean", true),
        ("begin 1 i9", false),
        ("shrink b", false),
        ("failed b", false),
        ("down 2", false),
        ("modify repl=1", false),
        ("modify repl=3", false),
        ("move b c; ready c; grow c; modify repl=3", false),
        ("detach clean; delete", false),
    ] {
        let scenario = Scenario::attached().then(steps);
        assert_eq!(placement::is_stable(&scenario.state, scenario.volume()), stable, "{steps}");
    }
}

#[test]
fn activation_reports_the_members_that_it_drops() {
    let mut scenario = Scenario::after("begin 1");
    scenario.must("activate a");
    assert_eq!(scenario.events, [EventKind::Attached, EventKind::IsrShrunk]);
    assert_eq!(scenario.last_message(), "1 replicas left the ISR during attach, 1 in sync");
}

#[test]
fn seal_ends_the_fence_of_an_internal_attachment() {
    let scenario = Scenario::after("begin 1 internal; down 1; fence; sealed b");
    assert_eq!(scenario.volume().attachment.as_str(), "detached");
}

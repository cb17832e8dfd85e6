//! Adding, cordoning, removing and replacing pools (R11, R13), and what is provisioned in them.

use super::scenario::{GIB, info, location, second_location};
use super::{Scenario, check};
use crate::placement::Load;
use crate::{Command, EventKind, PoolInfo, PoolMode, ReplicaState};
use types::NodeId;

#[test]
fn pool_is_removed_only_if_that_loses_nothing() {
    check(
        Scenario::new,
        &[
            ("remove-pool 3", "Ok"),
            ("remove-pool 9", "Ok"),
            ("remove-pool 2", "NodeInUse"),
            ("failed b; remove-pool 2", "NodeInUse"),
            ("failed b; remove-replica b; remove-pool 2", "Ok"),
            // The volume could still be salvaged from the removed replica.
            ("failed b; remove-replica b; down 1; remove-pool 2", "NodeInUse"),
            ("delete; remove-pool 2", "Ok"),
        ],
    );
    assert_eq!(Scenario::after("delete; remove-pool 2").recorded(), "a");
}

#[test]
fn only_an_active_pool_in_service_takes_replicas() {
    check(
        Scenario::new,
        &[
            ("mode 3 cordoned; add c", "BadPlacement"),
            ("mode 3 cordoned; reboot 3; add c", "BadPlacement"),
            ("mode 3 draining; mode 3 active; add c", "Ok"),
            ("remove-pool 3; add c", "BadPlacement"),
            ("pool-size 3 0; add c", "BadPlacement"),
            ("mode 9 cordoned", "NoPool"),
        ],
    );
}

#[test]
fn operator_cannot_lift_a_configured_mode() {
    let scenario = Scenario::after("mode 3 active");
    let node = &scenario.state.nodes[&NodeId(3)];
    let configured = PoolInfo { mode: PoolMode::Cordoned, ..node.pools[0].clone() };
    assert_eq!(node.mode(&configured), PoolMode::Cordoned);
}

#[test]
fn changes_of_a_pool_are_events() {
    for (before, step, message) in [
        ("", "second-pool 3", "/dev/sdc was added"),
        ("second-pool 3", "register 3", "/dev/sdc was removed"),
        ("", "pool-size 3 11", "was expanded"),
        ("", "mode 3 cordoned", "is now cordoned"),
    ] {
        let mut scenario = Scenario::after(before);
        scenario.must(step);
        assert_eq!(scenario.events, [EventKind::PoolChanged], "{step}");
        assert!(scenario.last_message().contains(message), "{}", scenario.last_message());
    }
}

#[test]
fn pool_that_reboots_shrinks_or_returns_to_service_causes_no_event() {
    let mut scenario = Scenario::new();
    for step in ["reboot 3", "pool-size 3 9", "pool-size 3 0", "pool-size 3 10", "mode 3 active"] {
        scenario.must(step);
        assert_eq!(scenario.events, [], "{step}");
    }
}

#[test]
fn pool_cannot_be_listed_twice() {
    let mut node = info(3);
    node.pools.push(node.pools[0].clone());
    assert_eq!(Scenario::new().answer(&Command::RegisterNode(node)), "Conflict node");
}

#[test]
fn label_has_a_path_only_if_the_node_has_several_pools() {
    let nodes = Scenario::after("second-pool 3").state.nodes;
    assert_eq!(nodes[&NodeId(1)].label(location(1).pool), "node1");
    assert_eq!(nodes[&NodeId(3)].label(second_location(3).pool), "node3:/dev/sdc");
}

#[test]
fn replaced_disk_is_empty_and_out_of_service_until_it_is_reported() {
    let scenario = Scenario::after("replace-disk 2; replace-disk 2");
    assert_eq!(scenario.recorded(), "a");
    assert_eq!(scenario.state.pool(location(2)), None);
    assert!(scenario.state.pool(second_location(2)).unwrap().is_out());
}

#[test]
fn member_that_cannot_leave_the_isr_fails_with_its_disk() {
    for steps in ["begin 1; activate ab", "failed a"] {
        let scenario = Scenario::after(steps).then("replace-disk 2");
        assert_eq!(scenario.replica('b').state, ReplicaState::Failed, "{steps}");
        assert_eq!(scenario.replica('b').location(), second_location(2), "{steps}");
    }
}

#[test]
fn load_omits_failed_data_and_unreachable_deletions() {
    for (steps, replicas, provisioned) in [
        ("", 1, GIB),
        ("down 2", 1, GIB),
        ("expand 2048", 1, 2 * GIB),
        ("failed b", 1, 0),
        ("delete", 1, 0),
        ("delete; down 2", 0, 0),
        ("delete; pool-size 2 0", 0, 0),
        ("create other id=9 on=AB; delete; down 2", 1, GIB),
        ("create other id=9 on=AB; delete; deleted b; down 2", 1, GIB),
    ] {
        let load = Load::of(&Scenario::after(steps).state, location(2));
        assert_eq!(load, Load { replicas, provisioned }, "{steps}");
    }
}

#[test]
fn expansion_needs_headroom_in_each_pool_that_serves_a_replica() {
    check(
        || Scenario::after("pool-size 2 1"),
        &[
            ("expand 10240", "Size 1024/10240"),
            ("expand 10241", "OutOfSpace"),
            ("failed b; expand 20480", "Size 1024/20480"),
            ("pool-size 2 0; expand 20480", "Size 1024/20480"),
        ],
    );
}

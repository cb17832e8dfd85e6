//! Changing a volume's replica count, and moving and releasing replicas.

use super::scenario::{info, replica};
use super::{Scenario, check};
use crate::{Command, EventKind, NodeInfo, ReplicaState};

/// A volume attached on node 1, with replicas a and b.
fn attached() -> Scenario {
    let mut scenario = Scenario::new();
    for step in ["begin 1", "activate ab"] {
        scenario.must(step);
    }
    scenario
}

#[test]
fn only_a_live_volume_can_be_modified() {
    check(
        Scenario::new,
        &[
            ("modify repl=3", "Ok"),
            ("modify repl=3; modify repl=3", "Ok"),
            ("modify", "Ok"),
            ("modify repl=0", "Invalid repl"),
            ("modify repl=4", "Invalid repl"),
            ("modify class=high", "Ok"),
            // A delayed duplicate does not undo a newer change. One that changes nothing succeeds.
            ("modify repl=3 ~0; modify repl=1 ~1; modify repl=3 ~0", "SpecChanged"),
            ("modify repl=3 ~0; limit iops=500 ~1; limit iops=900 ~1", "SpecChanged"),
            ("modify repl=3 ~0; modify repl=3 ~0", "Ok"),
            ("delete; modify repl=1", "Deleting"),
            ("delete; deleted a; deleted b; modify repl=1", "NoVolume"),
        ],
    );
    check(
        Scenario::nodes,
        &[("create data; modify repl=1", "Creating"), ("modify repl=1", "NoVolume")],
    );
    let mut scenario = Scenario::new();
    scenario.must("modify repl=3 class=high");
    assert_eq!((scenario.volume().repl, scenario.volume().degraded()), (3, true));
    scenario.must("modify class=");
    assert_eq!((scenario.volume().repl, scenario.volume().class), (3, None));
    assert_eq!(scenario.events, [EventKind::VolumeModified, EventKind::VolumeModified]);
}

#[test]
fn only_a_surplus_replica_is_released() {
    check(
        attached,
        &[
            ("release a", "NotEligible"),
            ("modify repl=1; release a", "Ok"),
            ("modify repl=1; release a; release a", "Ok"),
            ("modify repl=1; release a; release b", "NotEligible"),
            ("modify repl=1; release c", "Ok"),
            ("modify repl=1; release a v7", "IsrChanged"),
            // The other replica is unreachable or has failed.
            ("modify repl=1; down 2; release a", "NotEligible"),
            // The remaining replica's host rebooted after it joined, so it may have lost writes
            // (R9).
            ("modify repl=1; reboot 2; release a", "NotEligible"),
            ("modify repl=1; reboot 2; release b", "Ok"),
            ("reboot 2; shrink b; grow b; modify repl=1; release a", "Ok"),
            ("modify repl=1; failed b; release a", "NotEligible"),
            ("modify repl=1; down 2; release b", "Ok"),
            ("modify repl=1; shrink b; release b", "NotEligible"),
            // Not during an attach or a fence.
            ("modify repl=1; begin 1; release a", "WrongState"),
            ("modify repl=1; down 1; fence; release a", "WrongState"),
            ("modify repl=1; detach clean; release a", "Ok"),
            ("detach clean; delete; release a", "Ok"),
        ],
    );
    let mut scenario = attached();
    scenario.must("modify repl=1");
    let before = scenario.volume().isr_version;
    scenario.must("release a");
    let volume = scenario.volume();
    assert_eq!(volume.isr, [replica('b')].into());
    assert_eq!(volume.isr_version.0, before.0 + 1);
    assert_eq!(volume.replicas[&replica('a')].state, ReplicaState::Deleting);
    // The engine's next shrink is either a no-op or refused. Either way it learns the new ISR.
    scenario.must(&format!("shrink a v{}", before.0));
    let refused = scenario.step(&format!("shrink b v{}", before.0));
    assert!(format!("{refused:?}").contains("IsrChanged"), "{refused:?}");
    scenario.must("deleted a");
    assert_eq!(scenario.volume().replicas.len(), 1);
}

#[test]
fn a_move_grows_before_it_shrinks() {
    check(
        attached,
        &[
            ("move a c", "Ok"),
            ("move a c; move a c", "Ok"),
            ("move c d", "NoNode"),
            ("shrink b; move b c", "NotEligible"),
            ("register 4; move a c; move a d", "NotEligible"),
            // A leaving replica is in the ISR, but does not count towards the desired number.
            ("move a c; release a", "NotEligible"),
            ("move a c; ready c; release a", "NotEligible"),
            ("move a c; ready c; grow c", "Isr v3"),
            ("move a c; ready c; grow c; release b", "NotEligible"),
            ("move a c; ready c; grow c; release a", "Ok"),
            // It may rejoin the ISR only while it is still needed.
            ("move a c; shrink a; grow a", "Isr v4"),
            ("move a c; ready c; shrink a; grow c; grow a", "NotGrown v5"),
        ],
    );
    let mut scenario = attached();
    for step in ["move a c", "ready c", "grow c"] {
        scenario.must(step);
        assert!(!scenario.volume().degraded(), "{step}");
    }
    assert_eq!(scenario.volume().isr.len(), 3);
}

#[test]
fn zone_must_be_a_short_printable_string() {
    let mut scenario = Scenario::nodes();
    let with = |zone: &str| Command::RegisterNode(NodeInfo { zone: Some(zone.into()), ..info(1) });
    scenario.apply(&with("rack-7")).unwrap();
    assert_eq!(scenario.state.nodes[&info(1).node].zone.as_deref(), Some("rack-7"));
    for zone in ["", "a\nb", &"x".repeat(64)] {
        scenario.apply(&with(zone)).unwrap_err();
    }
}

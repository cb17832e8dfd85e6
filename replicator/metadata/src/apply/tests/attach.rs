//! Attach, detach, fence and ISR changes (R1, R2, R4, R5, R7, R14, R20).

use super::scenario::{VOLUME, replica};
use super::{Scenario, check};
use crate::{Attachment, EventKind};
use types::{Epoch, NodeId};

#[test]
fn begin_attach() {
    check(
        Scenario::new,
        &[
            ("begin 1", "Epoch 1 clean"),
            // A duplicate gets the same epoch. Another engine on the same node gets the next one
            // (R14).
            ("begin 1; begin 1 @0", "Epoch 1 clean"),
            ("begin 1; begin 1 i9 @0", "Superseded"),
            ("begin 1; begin 1 i9", "Epoch 2 clean"),
            ("begin 1; activate ab; begin 1 i9", "Epoch 2 dirty"),
            ("begin 1; activate ab; begin 1", "Epoch 2 dirty"),
            // A node without replicas may attach too.
            ("begin 3", "Epoch 1 clean"),
            ("begin 4", "NoNode"),
            ("begin 1 @7", "Superseded"),
            ("down 1; begin 1", "NodeIsDown"),
            // Attached to a live node, to a node that is down, fenced, and sealed.
            ("begin 1; begin 2", "AttachedTo"),
            ("begin 1; activate ab; begin 2", "AttachedTo"),
            ("begin 1; activate ab; begin 2 @0", "AttachedTo"),
            ("begin 1; activate ab; down 1; begin 2", "NeedsFence"),
            ("begin 1; activate ab; down 1; fence; begin 2", "NeedsSeal"),
            ("begin 1; activate ab; down 1; fence; up 1; begin 1", "NeedsSeal"),
            ("begin 1; activate ab; down 1; fence; sealed b; begin 2", "Epoch 3 dirty"),
            ("begin 1; activate ab; down 1; fence; sealed b; up 1; begin 1", "Epoch 3 dirty"),
            ("begin 1; activate ab; down 1; fence; sealed b; begin 2 @1", "Superseded"),
            ("begin 1; activate ab; detach clean; begin 2", "Epoch 2 clean"),
            ("begin 1; activate ab; detach dirty; begin 2", "Epoch 2 dirty"),
            // An attachment that never became active does not change whether the volume is clean.
            ("begin 1; detach dirty; begin 2", "Epoch 2 clean"),
            ("begin 1; activate ab; detach dirty; begin 2; detach clean; begin 2", "Epoch 3 dirty"),
            ("delete; begin 1", "Deleting"),
        ],
    );
    check(Scenario::nodes, &[("begin 1", "NoVolume"), ("create data; begin 1", "Creating")]);
}

#[test]
fn activate() {
    check(
        Scenario::new,
        &[
            ("begin 1; activate ab", "Isr v2"),
            ("begin 1; activate a", "Isr v2"),
            ("begin 1; activate -", "EmptyIsr"),
            // A duplicate, after the first answer was dropped.
            ("begin 1; activate ab; activate ab v1", "Isr v2"),
            ("begin 1; activate ab; activate a v1", "WrongState"),
            ("begin 1; activate ab; activate ab", "WrongState"),
            // The wrong engine, epoch or version.
            ("begin 1; activate ab i9", "Superseded"),
            ("begin 1; activate ab @0", "Superseded"),
            ("begin 1; begin 1 i9; activate ab i1 @1", "Superseded"),
            ("begin 1; activate ab v9", "IsrChanged"),
            ("activate ab", "Superseded"),
            // Never outside the committed ISR (R2).
            ("add c; ready c; begin 1; activate abc", "NotEligible"),
            ("begin 1; activate a; begin 1 i9; activate ab", "NotEligible"),
            ("begin 1; failed b; activate ab", "NotEligible"),
            ("begin 1; failed b; activate a", "Isr v2"),
            // After a fence, the old engine is superseded.
            ("begin 1; down 1; fence; activate ab @1 i1", "Superseded"),
            ("begin 1; down 1; fence; activate ab i1", "Superseded"),
        ],
    );
}

#[test]
fn detach() {
    check(
        Scenario::new,
        &[
            ("begin 1; detach clean", "Ok"),
            ("begin 1; activate ab; detach clean", "Ok"),
            ("begin 1; activate ab; detach clean; detach clean i1", "Ok"),
            ("begin 1; activate ab; detach clean i9", "Superseded"),
            ("begin 1; activate ab; begin 1 i9; detach clean @1 i1", "Superseded"),
            ("begin 1; activate ab; down 1; fence; detach clean @1 i1", "Superseded"),
            ("begin 1; activate ab; down 1; fence; detach clean i1", "Superseded"),
            ("detach clean", "Ok"),
        ],
    );
}

#[test]
fn fence_and_seal() {
    check(
        Scenario::new,
        &[
            ("fence", "WrongState"),
            ("begin 1; fence", "NotDown"),
            ("begin 1; activate ab; down 2; fence", "NotDown"),
            ("begin 1; down 1; fence", "Epoch 2 clean"),
            ("begin 1; activate ab; down 1; fence", "Epoch 2 dirty"),
            ("begin 1; activate ab; down 1; fence; fence @1", "Epoch 2 dirty"),
            ("begin 1; activate ab; down 1; fence; fence", "WrongState"),
            ("begin 1; activate ab; down 1; fence @0", "Superseded"),
            ("begin 1; activate ab; down 1; up 1; fence", "NotDown"),
            ("begin 1; activate ab; sealed b", "WrongState"),
            ("begin 1; activate ab; down 1; fence; sealed b", "Ok"),
            ("begin 1; activate ab; down 1; fence; sealed b; sealed b", "Ok"),
            ("begin 1; activate ab; down 1; fence; sealed b @1", "Superseded"),
            ("begin 1; activate a; down 1; fence; sealed b", "NotEligible"),
            ("begin 1; activate ab; down 1; fence; sealed z", "NotEligible"),
            ("begin 1; activate ab; down 1; fence; failed b; sealed b", "NotEligible"),
        ],
    );
}

#[test]
fn shrink_and_grow() {
    check(
        Scenario::new,
        &[
            ("begin 1; activate ab; shrink b", "Isr v3"),
            ("begin 1; activate ab; shrink b; shrink b v2", "Isr v3"),
            ("begin 1; activate ab; shrink ab", "EmptyIsr"),
            // The engine does not know yet that the remaining member has failed.
            ("begin 1; activate ab; failed a; shrink b", "NotEligible"),
            ("begin 1; activate ab; failed a; shrink a", "Isr v3"),
            ("begin 1; activate ab; shrink -", "Isr v3"),
            ("begin 1; activate ab; shrink -; shrink b v2", "IsrChanged"),
            ("begin 1; activate ab; shrink b v1", "IsrChanged"),
            ("begin 1; activate ab; shrink z", "NotEligible"),
            ("begin 1; activate ab; shrink b @0", "Superseded"),
            ("begin 1; shrink b", "WrongState"),
            ("begin 1; activate ab; shrink b; shrink a", "EmptyIsr"),
            ("begin 1; activate ab; down 1; fence; shrink b @1", "Superseded"),
            ("begin 1; activate ab; down 1; fence; shrink b", "WrongState"),
            ("begin 1; activate ab; begin 1 i9; shrink b @1", "Superseded"),
            ("begin 1; activate a; grow b", "Isr v3"),
            ("begin 1; activate a; grow b; grow b v2", "Isr v3"),
            ("begin 1; activate a; grow b; grow b", "NotEligible"),
            ("begin 1; activate a; grow b v1", "IsrChanged"),
            // A member that has stayed through a reboot.
            ("begin 1; activate ab; grow b boot=8", "Isr v2"),
            ("begin 1; activate ab; grow b boot=8; grow b boot=8", "NotEligible"),
            ("begin 1; activate ab; shrink b; grow b boot=8 v2", "IsrChanged"),
            ("begin 1; activate a; grow b @0", "Superseded"),
            ("begin 1; grow b", "WrongState"),
            ("begin 1; activate a; grow z", "NoReplica"),
            ("begin 1; activate a; failed b; grow b", "NotGrown v3"),
            ("begin 1; activate a; add c; grow c", "NotGrown v3"),
            ("begin 1; activate a; add c; ready c; grow c", "Isr v3"),
            ("begin 1; activate ab; add c; ready c; grow c", "NotGrown v3"),
            ("begin 1; activate a; add c; ready c; grow b; grow c", "NotGrown v4"),
            // A member whose node is down can be replaced, even if the engine still reaches it.
            ("begin 1; activate ab; add c; ready c; down 2; grow c", "Isr v3"),
            // Too small until it has been resized (R25).
            ("begin 1; activate a; expand 2048; resized a 2048; grow b", "NotGrown v3"),
            ("begin 1; activate a; expand 2048; resized a 2048; resized b 2048; grow b", "Isr v3"),
            ("begin 1; activate ab; shrink b; down 1; fence; grow b @1", "Superseded"),
            // A refused grow changes the version, so a delayed duplicate is refused too.
            ("begin 1; activate a; add c; grow c v2; ready c; grow c v2", "IsrChanged"),
            ("begin 1; activate a; add c; grow c v2; ready c; grow c", "Isr v4"),
        ],
    );
}

/// The recorded sealed epoch is what reveals an older image of a replica (R11).
#[test]
fn sealed_epoch_is_recorded_on_activate_grow_and_fence() {
    let sealed = |scenario: &Scenario| {
        let of = |name| scenario.volume().replicas[&replica(name)].sealed.0;
        (of('a'), of('b'))
    };
    let mut scenario = Scenario::new();
    for (step, expected) in [
        ("begin 1", (0, 0)),
        ("activate ab", (1, 1)),
        ("shrink b", (1, 1)),
        ("detach dirty", (1, 1)),
        ("begin 1", (1, 1)),
        ("activate a", (2, 1)),
        ("grow b", (2, 2)),
        ("down 1", (2, 2)),
        ("fence", (2, 2)),
        ("sealed b", (2, 3)),
    ] {
        scenario.must(step);
        assert_eq!(sealed(&scenario), expected, "after {step}");
    }
}

#[test]
fn complete_failover() {
    let mut scenario = Scenario::new();
    for step in ["begin 1", "activate ab", "down 1"] {
        scenario.must(step);
    }
    let isr = scenario.volume().isr.clone();
    assert_eq!(isr.len(), 2, "marking a node as down changes no ISR");
    scenario.must("fence");
    assert_eq!(scenario.volume().attachment, Attachment::Fenced { from: NodeId(1), sealed: None });
    assert_eq!(scenario.volume().epoch, Epoch(2));
    scenario.must("sealed b");
    scenario.must("begin 2");
    assert_eq!(scenario.volume().isr, isr);
    scenario.must("activate b");
    assert!(scenario.volume().degraded());
    assert_eq!(scenario.volume().epoch, Epoch(3));
    scenario.must("up 1");
    scenario.must("grow a");
    assert!(!scenario.volume().degraded());
    assert!(scenario.volume().isr.contains(&replica('a')));
    assert_eq!(
        scenario.events,
        [
            EventKind::Attaching,
            EventKind::Attached,
            EventKind::NodeDown,
            EventKind::Fenced,
            EventKind::Sealed,
            EventKind::Attaching,
            EventKind::Attached,
            EventKind::IsrShrunk,
            EventKind::NodeUp,
            EventKind::IsrGrown
        ]
    );
}

/// What matters is the boot id under which a replica was in sync (R9). Its node's report of a
/// reboot may reach Raft before or after the replica joins.
#[test]
fn replica_rebooted_since_joining_does_not_retain_writes() {
    for (steps, retains) in [
        ("begin 1; activate ab boot=7", true),
        ("begin 1; activate ab boot=8", false),
        ("begin 1; activate ab boot=8; reboot 2", true),
        ("begin 1; activate ab boot=7; reboot 2", false),
        ("begin 1; activate a; reboot 2; grow b boot=7", false),
        ("begin 1; activate a; grow b boot=8; reboot 2", true),
    ] {
        let mut scenario = Scenario::new();
        for step in steps.split("; ") {
            scenario.step(step).unwrap();
        }
        let record = &scenario.state.volumes[&VOLUME];
        let found = scenario.state.retains_writes(record, &record.replicas[&replica('b')]);
        assert_eq!(found, retains, "{steps}");
    }
}

//! A volume continues from one replica: after a salvage (R2), or because that replica is ahead of
//! the metadata (R31).

use super::scenario::{GIB, VOLUME, letters, snapshot};
use super::{Scenario, check};
use crate::{
    Attachment, Command, EventKind, FoundReplica, Replica, ReplicaState, WrappedKey,
    orphaned_by_salvage,
};
use types::{Epoch, IsrVersion, NodeId};

fn report(scenario: &mut Scenario, found: FoundReplica) {
    scenario.apply(&Command::ReplicaAhead { found, key: None }).unwrap();
}

fn sealed_at(scenario: &Scenario, name: char, epoch: u64) -> FoundReplica {
    FoundReplica { sealed: Epoch(epoch), ..scenario.found(name) }
}

fn orphans(scenario: &Scenario, source: char) -> String {
    let orphans = orphaned_by_salvage(scenario.volume(), &scenario.found(source));
    letters(orphans.iter().map(|orphan| &orphan.replica))
}

#[test]
fn salvage_is_refused_while_an_in_sync_replica_is_available() {
    check(
        Scenario::attached,
        &[
            ("shrink b; salvage b", "NeedsNoSalvage"),
            ("shrink b; salvage a", "NeedsNoSalvage"),
            ("shrink b; down 1; salvage b", "Ok"),
            ("shrink b; failed a; salvage b", "Ok"),
            ("shrink b; pool-size 1 0; salvage b", "Ok"),
            ("shrink b; down 1; salvage b v3; salvage b v3", "Ok"),
            ("shrink b; down 1; salvage b v2", "IsrChanged"),
            ("shrink b; failed a; down 2; salvage b", "NodeIsDown"),
            ("detach clean; delete; salvage b", "Deleting"),
        ],
    );
}

#[test]
fn salvage_makes_one_replica_the_whole_isr_at_a_new_epoch() {
    let mut scenario =
        Scenario::attached().then("allow; migrate 3; shrink b; failed b; detach clean; down 1");
    scenario.must("salvage b");

    assert_eq!(scenario.isr(), "b");
    assert_eq!(scenario.recorded(), "b");
    assert_eq!(scenario.replica('b').state, ReplicaState::Ready);
    assert_eq!(scenario.events, [EventKind::Action, EventKind::ReplicaRemoved]);
    let volume = scenario.volume();
    assert_eq!(volume.epoch, Epoch(2));
    assert_eq!(volume.isr_version, IsrVersion(4));
    assert!(!volume.clean);
    assert!(!volume.migratable);
    assert_eq!(volume.migration, None, "R36");
}

#[test]
fn salvage_fences_an_attached_node_only_if_it_is_down() {
    let fenced = Attachment::Fenced { from: NodeId(1), sealed: None };
    for (steps, expected) in [
        ("down 1", fenced),
        ("down 1; fence; sealed a", fenced),
        ("failed a", Attachment::Detached),
        ("detach clean; begin 3 internal; failed a", Attachment::Detached),
    ] {
        let scenario = Scenario::attached().then("shrink b").then(steps).then("salvage b");
        assert_eq!(scenario.volume().attachment, expected, "{steps}");
    }
}

#[test]
fn salvage_orphans_every_replica_that_may_be_newer() {
    for (steps, expected) in [
        ("shrink b", "a"),
        ("grow c; shrink c; shrink b", "a"),
        ("grow c; shrink bc", "a"),
        ("grow c; shrink b; shrink c", "ac"),
        ("grow c; shrink b", "ac"),
        // A failed source may be an image of any age.
        ("grow c; shrink c; shrink b; failed b", "ac"),
    ] {
        let mut scenario = Scenario::attached().then("modify repl=3; add c; ready c").then(steps);
        assert_eq!(orphans(&scenario, 'b'), expected, "{steps}");
        scenario.edit_volume(|volume| volume.unconfirmed = true);
        assert_eq!(orphans(&scenario, 'b'), "ac", "unconfirmed after {steps}");
    }
    assert_eq!(orphans(&Scenario::new(), 'b'), "a", "a member that was never sealed");
}

#[test]
fn older_image_has_no_known_time_of_departure() {
    let scenario = Scenario::attached().then("shrink b");
    let departure = Some(scenario.state.applied);
    for (epoch, expected) in [(0, None), (1, departure), (2, departure)] {
        let left = sealed_at(&scenario, 'b', epoch).in_sync_until(scenario.volume());
        assert_eq!(left.map(|left| left.index), expected, "sealed at {epoch}");
    }
}

#[test]
fn continued_record_describes_its_member_as_it_was_found() {
    let mut scenario = Scenario::attached().then("shrink b; pause b; failed b");
    let found = FoundReplica { size: 2 * GIB, ..sealed_at(&scenario, 'b', 5) };
    let id = found.replica;
    scenario.edit_volume(|volume| volume.replicas.get_mut(&id).unwrap().seed = Some(snapshot("s")));
    let other = *scenario.replica('a');

    let continued = scenario.volume().clone().continued_from(&[found]);
    let expected = Replica {
        state: ReplicaState::Ready,
        size: 2 * GIB,
        sealed: Epoch(5),
        paused: false,
        left: None,
        seed: None,
        ..*scenario.replica('b')
    };
    assert_eq!(continued.replicas[&id], expected);
    assert_eq!(continued.replicas[&other.replica], other);
}

#[test]
fn replica_that_is_not_ahead_changes_nothing() {
    let mut scenario = Scenario::attached().then("expand 2048");
    let before = scenario.volume().clone();
    for (epoch, size) in [(0, GIB), (1, GIB), (1, 2 * GIB)] {
        let found = FoundReplica { size, ..sealed_at(&scenario, 'a', epoch) };
        report(&mut scenario, found);
        assert_eq!(*scenario.volume(), before, "epoch {epoch}, {size} bytes");
    }
    let deleted = Scenario::after("delete");
    assert!(!sealed_at(&deleted, 'a', 9).is_ahead_of(deleted.volume()));
}

#[test]
fn replica_that_is_ahead_continues_the_volume_only_if_it_is_in_sync() {
    for (steps, partly_resynced, remaining, epoch) in [
        ("", false, "a", 6),
        ("", true, "b", 1),
        ("shrink a", false, "b", 1),
        // The ISR is never empty (R4).
        ("shrink b", true, "a", 6),
    ] {
        let mut scenario = Scenario::attached().then(steps);
        let version = scenario.volume().isr_version;
        let found = FoundReplica { partly_resynced, ..sealed_at(&scenario, 'a', 5) };
        report(&mut scenario, found);

        let case = format!("{steps:?}, partly resynced: {partly_resynced}");
        assert_eq!(scenario.isr(), remaining, "{case}");
        assert_eq!(scenario.recorded(), remaining, "{case}");
        assert_eq!(scenario.volume().epoch, Epoch(epoch), "{case}");
        assert_eq!(scenario.volume().isr_version, version.next(), "{case}");
    }
}

#[test]
fn volume_takes_the_size_of_a_larger_member() {
    for (size, requested) in [(GIB, 1000), (2 * GIB, 2 * GIB)] {
        let mut scenario = Scenario::nodes().then("create data requested=1000; ready a; ready b");
        let found = FoundReplica { size, ..sealed_at(&scenario, 'a', 5) };
        report(&mut scenario, found);
        assert_eq!(scenario.volume().size, size);
        assert_eq!(scenario.volume().requested_size, requested);
    }
}

#[test]
fn only_the_snapshots_of_the_remaining_replica_survive() {
    let mut scenario = Scenario::attached()
        .then("snap s; taken s ab; snap u hidden; taken u ab; detach clean; revert s u 1");
    let found = FoundReplica { snapshots: vec![snapshot("s")], ..sealed_at(&scenario, 'a', 5) };
    report(&mut scenario, found);

    assert_eq!(letters(&scenario.state.snapshots[&snapshot("s")].replicas), "a");
    assert!(!scenario.state.snapshots.contains_key(&snapshot("u")));
    assert_eq!(scenario.volume().deleted_snapshots, [snapshot("u")]);
    assert!(scenario.events.contains(&EventKind::SnapshotLost));
    assert_eq!(scenario.volume().revert, None, "a second revert would undo newer writes");
}

#[test]
fn key_from_a_catalog_replaces_only_an_older_one() {
    for (generation, expected) in [(1, "known"), (2, "known"), (3, "found")] {
        let mut scenario = Scenario::nodes()
            .then("create data encrypted; ready a; ready b; key 1 first; key 2 known");
        let found = sealed_at(&scenario, 'a', 5);
        let key = Some(WrappedKey { generation, bytes: "found".into() });
        scenario.apply(&Command::ReplicaAhead { found, key }).unwrap();
        assert_eq!(scenario.state.keys[&VOLUME].bytes, expected.as_bytes(), "{generation}");
    }
}

#[test]
fn unconfirmed_volume_is_attached_only_after_a_member_has_returned() {
    for (name, epoch, expected) in
        [('b', 1, "NeedsSeal"), ('a', 0, "NeedsSeal"), ('a', 1, "Epoch 3 dirty")]
    {
        let mut scenario = Scenario::attached().then("shrink b; detach clean");
        scenario.edit_volume(|volume| volume.unconfirmed = true);
        let found = sealed_at(&scenario, name, epoch);
        report(&mut scenario, found);
        assert_eq!(scenario.answer(&scenario.parse("begin 1")), expected, "{name} at {epoch}");
    }
}

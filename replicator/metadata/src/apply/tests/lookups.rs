//! What readers learn from the state: its indexes, its changes and its digest.

use super::Scenario;
use super::scenario::{VOLUME, info, location};
use crate::{Build, Changes, Command, NodeInfo, SnapshotKey, VolumeKey, placement, stateful_set};
use types::{EngineInstance, NodeId};

#[test]
fn indexes_find_the_volumes_with_unfinished_work() {
    let in_transit = || VolumeKey::InTransit(location(2));
    for (steps, key, expected) in [
        ("", in_transit(), 0),
        ("failed b", in_transit(), 1),
        ("delete", in_transit(), 1),
        ("create new id=9 on=AB", in_transit(), 1),
        ("", VolumeKey::Populating, 0),
        ("create new id=9 on=AB image; ready A; ready B", VolumeKey::Populating, 1),
        ("begin 1", VolumeKey::Supervised, 0),
        ("begin 1 internal", VolumeKey::Supervised, 1),
        ("begin 1; down 1; fence", VolumeKey::Supervised, 1),
        ("begin 1; down 1; fence; sealed b", VolumeKey::Supervised, 0),
    ] {
        let found = Scenario::after(steps).state.volumes.find(key.clone()).count();
        assert_eq!(found, expected, "{key:?} after {steps:?}");
    }
}

#[test]
fn snapshot_is_temporary_while_it_is_hidden_or_being_taken() {
    for (steps, expected) in
        [("snap s", 1), ("snap s; taken s ab", 0), ("snap s hidden; taken s ab", 1)]
    {
        let state = Scenario::attached().then(steps).state;
        assert_eq!(state.snapshots.find(SnapshotKey::Temporary).count(), expected, "{steps}");
    }
}

#[test]
fn volume_that_only_keeps_its_snapshots_is_not_counted() {
    let scenario = Scenario::attached().then("create new id=9 on=AB; snap s; taken s ab");
    assert_eq!(scenario.state.volume_count(), 2);
    assert_eq!(scenario.then("detach clean; delete").state.volume_count(), 1);
}

#[test]
fn change_of_a_node_affects_the_volumes_that_it_stores_or_uses() {
    for (before, step, affected) in [
        ("", "down 3", false),
        ("", "down 2", true),
        ("begin 3", "down 3", true),
        ("join 3 1", "down 3", true),
        ("", "snap s", true),
    ] {
        let scenario = Scenario::after(before);
        let seen = scenario.state.applied;
        assert_eq!(scenario.state.changes_since(seen), Some(Changes::default()));
        let state = scenario.then(step).state;
        let volumes = state.affected_by(state.changes_since(seen).unwrap());
        assert_eq!(volumes.contains(&VOLUME), affected, "{before}; {step}");
    }
}

#[test]
fn digest_covers_the_records_but_not_the_events() {
    let digest = |steps| Scenario::after(steps).state.digest();
    assert_eq!(digest("down 1; up 1"), digest("up 1; up 1"));
    assert_ne!(digest("down 1"), digest("down 2"));
    assert_ne!(Scenario::after("failed a").state.volumes, Scenario::new().state.volumes);
}

#[test]
fn event_has_the_index_and_the_time_of_its_command() {
    let applied = Scenario::new().state.apply(7, 1, 5000, &Command::NodeDown { node: NodeId(1) });
    assert_eq!(applied.events[0].index, 7);
    assert_eq!(applied.events[0].unix_ms, 5000);
}

#[test]
fn node_matches_only_a_report_that_is_equal_in_every_field() {
    let state = Scenario::nodes().state;
    let node = &state.nodes[&NodeId(1)];
    assert_eq!(node.info(), info(1));
    assert!(node.matches(&info(1)));
    for report in [
        NodeInfo { node: NodeId(2), ..info(1) },
        NodeInfo { name: "other".into(), ..info(1) },
        NodeInfo { control_address: "other".into(), ..info(1) },
        NodeInfo { data_address: "other".into(), ..info(1) },
        NodeInfo { pools: Vec::new(), ..info(1) },
        NodeInfo { zone: Some("other".into()), ..info(1) },
        NodeInfo { process: EngineInstance::default(), ..info(1) },
        NodeInfo { build: Build::default(), ..info(1) },
    ] {
        assert!(!node.matches(&report), "{report:?}");
    }
}

#[test]
fn stateful_set_is_the_claim_without_its_ordinal() {
    assert_eq!(stateful_set("ns/data-db-12"), Some("ns/data-db"));
    assert_eq!(stateful_set("ns/data-db"), None);
    assert_eq!(stateful_set(""), None);
}

#[test]
fn siblings_are_the_staying_replicas_of_the_other_volumes_of_a_set() {
    for (steps, own, expected) in [
        ("", None, [2, 1, 1]),
        ("", Some(VOLUME), [1, 0, 1]),
        ("failed b", None, [2, 0, 1]),
        ("move b c", None, [2, 0, 2]),
        ("delete", None, [1, 0, 1]),
    ] {
        let scenario = Scenario::nodes()
            .then("create data claim=ns/db-0; ready a; ready b")
            .then("create new id=9 on=AC claim=ns/db-1")
            .then(steps);
        let siblings = placement::siblings(&scenario.state, "ns/db-2", own);
        let counts = [1, 2, 3].map(|node| siblings.get(&NodeId(node)).copied().unwrap_or(0));
        assert_eq!(counts, expected, "{steps}");
    }
}

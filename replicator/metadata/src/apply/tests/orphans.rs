//! Adopting and deleting the replicas and snapshots that have no record (R31).

use super::Scenario;
use super::scenario::{GIB, VOLUME, letters, location, new_replica, replica, snapshot};
use crate::{
    Adoption, Command, EventKind, FoundReplica, Lifecycle, Snapshot, SnapshotState, WrappedKey,
};
use types::{Epoch, VolumeId};
use uuid::Uuid;

const ADOPTED: VolumeId = VolumeId(Uuid::from_u128(9));

/// Replica c on node 3, sealed at epoch 5.
fn orphan() -> Adoption {
    let new = new_replica('c');
    Adoption {
        volume: ADOPTED,
        name: "adopted".into(),
        node: new.node,
        pool: new.pool,
        incarnation: new.incarnation,
        found: FoundReplica {
            replica: new.replica,
            sealed: Epoch(5),
            size: GIB,
            snapshots: Vec::new(),
            partly_resynced: false,
        },
        snapshots_only: false,
        former: None,
        snapshots: Vec::new(),
        key: None,
    }
}

fn adopt(scenario: &mut Scenario, adoption: Adoption) -> String {
    scenario.answer(&Command::AdoptReplica(Box::new(adoption)))
}

fn with_snapshot() -> Scenario {
    Scenario::attached().then("snap s; taken s ab")
}

/// A catalog's record of a snapshot on replicas a and b.
fn record(name: &str) -> Snapshot {
    let known = with_snapshot().state.snapshots[&snapshot("s")].clone();
    Snapshot { snapshot: snapshot(name), name: name.into(), ..known }
}

#[test]
fn adopted_replica_becomes_a_volume_once_and_above_its_seal() {
    let mut scenario = Scenario::new();
    let key = WrappedKey { generation: 2, bytes: "key".into() };
    for _ in 0..2 {
        assert_eq!(adopt(&mut scenario, Adoption { key: Some(key.clone()), ..orphan() }), "Ok");
    }
    let volume = &scenario.state.volumes[&ADOPTED];
    assert_eq!(volume.lifecycle, Lifecycle::Live);
    assert_eq!(volume.epoch, Epoch(6));
    assert_eq!(letters(&volume.isr), "c");
    assert_eq!(scenario.state.keys[&ADOPTED], key);
    assert_eq!(scenario.events, [EventKind::VolumeCreated]);
}

#[test]
fn adoption_needs_unused_ids_a_known_pool_and_data() {
    let only = |name| Adoption { snapshots_only: true, snapshots: vec![record(name)], ..orphan() };
    for (adoption, expected) in [
        (Adoption { volume: VOLUME, ..orphan() }, "IdReused"),
        (Adoption { found: Scenario::new().found('a'), ..orphan() }, "IdReused"),
        (Adoption { name: "data".into(), ..orphan() }, "Invalid name"),
        (Adoption { pool: location(1).pool, ..orphan() }, "NoPool"),
        (only("s"), "Invalid orphan"),
        (only("t"), "Ok"),
    ] {
        assert_eq!(adopt(&mut with_snapshot(), adoption.clone()), expected, "{adoption:?}");
    }
}

#[test]
fn adoption_restores_the_parameters_but_the_claim_only_under_the_same_id() {
    let former = Scenario::nodes().then("create data claim=ns/db requested=1000").volume().clone();
    for (volume, claim) in [(VOLUME, "ns/db"), (ADOPTED, "")] {
        let mut scenario = Scenario::nodes();
        adopt(&mut scenario, Adoption { volume, former: Some(former.clone()), ..orphan() });
        let adopted = &scenario.state.volumes[&volume];
        assert_eq!(adopted.claim, claim);
        assert_eq!(adopted.requested_size, 1000);
        assert_eq!(adopted.repl, 2);
    }
}

#[test]
fn adopted_volume_gets_only_the_snapshots_that_the_cluster_lacks() {
    let mut scenario = with_snapshot();
    adopt(&mut scenario, Adoption { snapshots: vec![record("s"), record("t")], ..orphan() });
    assert_eq!(scenario.state.snapshot_by_name("s").unwrap().volume, VOLUME);
    assert_eq!(scenario.state.snapshot_by_name("t").unwrap().volume, ADOPTED);
    assert_eq!(scenario.state.volumes[&ADOPTED].deleted_snapshots, [snapshot("s")]);
}

#[test]
fn snapshot_is_adopted_only_if_the_whole_isr_has_it() {
    for (steps, replicas, expected) in [
        ("", "ab", "Ok"),
        ("", "a", "SnapshotMissing"),
        ("", "abc", "NoReplica"),
        ("", "", "NoSnapshot"),
        ("snap t; abort t", "ab", "NoSnapshot"),
        ("delete", "ab", "Deleting"),
    ] {
        let orphan = Snapshot { replicas: replicas.chars().map(replica).collect(), ..record("t") };
        let answer = Scenario::after(steps).answer(&Command::AdoptSnapshot(orphan));
        assert_eq!(answer, expected, "{steps:?} on {replicas:?}");
    }
}

#[test]
fn adopted_snapshot_is_ready_and_visible_under_its_id_if_its_name_is_in_use() {
    let mut scenario = with_snapshot();
    let orphan =
        Snapshot { name: "s".into(), hidden: true, state: SnapshotState::Creating, ..record("t") };
    scenario.apply(&Command::AdoptSnapshot(orphan)).unwrap();
    let adopted = scenario.state.snapshot_by_name(&snapshot("t").to_string()).unwrap();
    assert_eq!(adopted.state, SnapshotState::Ready);
}

#[test]
fn volume_keeps_one_tombstone_for_each_of_its_last_32_deleted_orphans() {
    let mut scenario = with_snapshot();
    let delete = |snapshot| Command::DeleteOrphanSnapshot { volume: VOLUME, snapshot };
    assert_eq!(scenario.answer(&delete(snapshot("s"))), "Invalid snapshot");

    let orphans: Vec<_> = (1..=33).map(|id| types::SnapshotId(Uuid::from_u128(id))).collect();
    for orphan in &orphans {
        scenario.apply(&delete(*orphan)).unwrap();
        scenario.apply(&delete(*orphan)).unwrap();
    }
    assert_eq!(scenario.volume().deleted_snapshots, orphans[1..]);
}

//! Taking and deleting snapshots, cloning them, reverting to them, and deleting their source (R26).

use super::scenario::{replica, snapshot};
use super::{Scenario, check};
use crate::{
    Attachment, Command, EventKind, Lifecycle, ReplicaState, SnapshotState, Source, decode, encode,
};
use types::VolumeId;
use uuid::Uuid;

/// A volume attached on node 1, with replicas a and b.
fn attached() -> Scenario {
    after(Scenario::new(), &["begin 1", "activate ab"])
}

/// The same, with snapshot x.
fn taken() -> Scenario {
    after(attached(), &["snap x", "taken x ab"])
}

/// The same, with volume 5 (replica c) waiting to be populated from an image.
fn populating() -> Scenario {
    after(taken(), &["create other id=5 on=c repl=1 image", "ready c"])
}

fn after(mut scenario: Scenario, steps: &[&str]) -> Scenario {
    steps.iter().for_each(|step| scenario.must(step));
    scenario.events.clear();
    scenario
}

fn other() -> VolumeId {
    VolumeId(Uuid::from_u128(5))
}

#[test]
fn sequence_numbers_order_snapshots_and_backups() {
    let mut scenario = after(taken(), &["snap y", "taken y ab", "snap z", "taken z ab"]);
    let sequences = ["x", "y", "z"].map(|name| scenario.state.snapshots[&snapshot(name)].sequence);
    assert_eq!(sequences, [Some(1), Some(2), Some(3)]);

    let volume = scenario.volume().volume;
    for (sequence, last_unix_ms, expected) in [
        (None, 900, 900),
        (None, 800, 900),
        (Some(7), 100, 100),
        (Some(6), 500, 100),
        (None, 0, 100),
    ] {
        let record = Command::RecordBackup { volume, last_unix_ms, due_unix_ms: None, sequence };
        scenario.apply(&record).unwrap();
        assert_eq!(scenario.volume().backups.unwrap().last_unix_ms, expected);
    }
    scenario.must("snap w");
    assert_eq!(scenario.state.snapshots[&snapshot("w")].sequence, Some(8));
}

#[test]
fn create_snapshot() {
    check(
        attached,
        &[
            ("snap x", "Begun"),
            // The proposer missed the first answer.
            ("snap x; snap x", "Begun"),
            ("snap x; taken x ab; snap x", "Existing"),
            // Each name has at most one attempt or snapshot at a time.
            ("snap x; snap y as=x", "SnapshotInProgress"),
            ("snap x; abort x; snap y as=x", "Begun"),
            ("snap x; taken x ab; snap y as=x", "Existing"),
            ("snap x; taken x ab; unsnap x; snap y as=x", "Begun"),
            ("snap x; snap x as=y", "IdReused"),
            ("snap x; taken x ab; unsnap x; snap x", "IdReused"),
            ("create other id=5 on=c repl=1; ready c; snap x; snap y as=x #5", "Conflict volume"),
            ("snap x; snap y", "Begun"),
            ("snap x as=<empty>", "Invalid name"),
            // The name of a hidden snapshot is ignored.
            ("snap x as=<empty> hidden", "Begun"),
            ("snap x hidden; snap y as=x hidden", "Begun"),
            ("snap x hidden; taken x ab; snap y as=x", "Begun"),
            ("snap x #5", "NoVolume"),
        ],
    );
    check(Scenario::new, &[("snap x", "Begun"), ("delete; snap x", "Deleting")]);
    check(Scenario::nodes, &[("create data; snap x", "Creating")]);
}

#[test]
fn a_snapshot_is_ready_when_all_of_the_isr_has_it() {
    check(
        attached,
        &[
            ("taken x ab", "NoSnapshot"),
            ("snap x; taken x ab", "Ok"),
            ("snap x; taken x a", "SnapshotMissing"),
            ("snap x; taken x -", "SnapshotMissing"),
            ("snap x; taken x abz", "NoReplica"),
            ("snap x; shrink b; taken x a", "Ok"),
            // The wrong epoch or ISR version, or no active engine.
            ("snap x; taken x ab @0", "Superseded"),
            ("snap x; taken x ab v1", "IsrChanged"),
            ("snap x; begin 1; taken x ab", "WrongState"),
            ("snap x; detach clean; taken x ab", "WrongState"),
            ("snap x; down 1; fence; taken x ab", "WrongState"),
            // A replica that joined in the meantime does not have the snapshot.
            ("snap x; shrink b; grow b; taken x a", "SnapshotMissing"),
            ("snap x; shrink b; grow b; taken x ab v3", "IsrChanged"),
            ("snap x; expand 2048; resized a 2048; resized b 2048; taken x ab", "SnapshotState"),
            // Duplicates, and reports after an abort or a deletion.
            ("snap x; taken x ab; taken x ab", "Ok"),
            ("snap x; taken x ab; shrink b; taken x ab v2", "Ok"),
            ("snap x; abort x; taken x ab", "NoSnapshot"),
            ("snap x; taken x ab; unsnap x; taken x ab", "SnapshotState"),
            // A probe with epoch 0 never changes anything.
            ("snap x; taken x - @0", "Superseded"),
        ],
    );
    let scenario = taken();
    let record = &scenario.state.snapshots[&snapshot("x")];
    assert_eq!(record.replicas, [replica('a'), replica('b')].into());
    assert_eq!((record.size, record.state), (1 << 30, SnapshotState::Ready));
}

#[test]
fn replica_joining_the_isr_is_recorded_for_every_snapshot() {
    let replicas = |scenario: &Scenario| scenario.state.snapshots[&snapshot("x")].replicas.clone();
    let mut scenario = taken();
    scenario.must("shrink b");
    assert!(replicas(&scenario).contains(&replica('b')), "it may come back");
    scenario.must("add c");
    scenario.must("ready c");
    scenario.must("grow c");
    assert!(replicas(&scenario).contains(&replica('c')));
    // The replaced replica is removed.
    let version = scenario.volume().isr_version.0;
    scenario.must(&format!("remove-replica b v{version}"));
    assert_eq!(replicas(&scenario), [replica('a'), replica('c')].into());
    scenario.must("modify repl=1");
    scenario.must("release a");
    assert_eq!(replicas(&scenario), [replica('c')].into());
}

#[test]
fn deletion() {
    check(
        taken,
        &[
            ("unsnap x", "Ok"),
            ("unsnap x; unsnap x", "Ok"),
            ("unsnap y", "Ok"),
            ("snap y; unsnap y; taken y ab", "NoSnapshot"),
            ("abort x", "SnapshotState"),
            ("abort y", "Ok"),
            ("unsnap x; abort x", "SnapshotState"),
            ("dropped x a", "SnapshotState"),
            ("snap y; dropped y a", "SnapshotState"),
            ("dropped y a", "Ok"),
            ("unsnap x; dropped x a", "Ok"),
            ("unsnap x; dropped x a; dropped x b; dropped x b", "Ok"),
        ],
    );
    let mut scenario = taken();
    for step in ["unsnap x", "dropped x b", "dropped x b"] {
        scenario.must(step);
    }
    assert_eq!(scenario.state.snapshots[&snapshot("x")].replicas, [replica('a')].into());
    scenario.must("dropped x a");
    assert!(scenario.state.snapshots.is_empty());
    assert_eq!(scenario.events, [EventKind::SnapshotDeleted]);
    // An aborted attempt leaves no record.
    let scenario = after(attached(), &["snap x", "abort x"]);
    assert!(scenario.state.snapshots.is_empty());
}

#[test]
fn volume_created_from_a_snapshot_or_an_image() {
    check(
        taken,
        &[
            ("create other id=5 on=A repl=1 source=x", "Created"),
            ("create other id=5 on=A repl=1 source=x bytes=2147483648", "Created"),
            ("create other id=5 on=A repl=1 source=x bytes=1048576", "SmallerThanSource"),
            ("create other id=5 on=A repl=1 source=y", "NoSnapshot"),
            ("snap y; create other id=5 on=A repl=1 source=y", "SnapshotInProgress"),
            ("unsnap x; create other id=5 on=A repl=1 source=x", "NoSnapshot"),
            // Idempotent by name and source, also when the source is gone.
            (
                "create other id=5 on=A repl=1 source=x; create other id=6 on=A repl=1 source=x",
                "Existing",
            ),
            (
                "create other id=5 on=A repl=1 source=x; create other id=6 on=c repl=1",
                "Conflict source",
            ),
            (
                "create other id=5 on=A repl=1 source=x; create other id=6 on=A repl=1 clone=x",
                "Conflict source",
            ),
            (
                "create other id=5 on=A repl=1 clone=x; create other id=6 on=A repl=1 clone=y",
                "Existing",
            ),
            ("create other id=5 on=c repl=1 source=x", "BadPlacement"),
            ("create other id=5 on=AB repl=1 source=x", "Invalid replicas"),
            ("create other id=5 on=AB source=x; ready A; unsnap x", "SourceInUse"),
            (
                "create other id=5 on=AB source=x; ready A; ready B; unsnap x; begin 3 #5",
                "Epoch 1 clean",
            ),
            ("create data source=x", "Conflict source"),
        ],
    );
    check(
        populating,
        &[
            ("begin 3 #5", "Populating"),
            ("abort-create #5", "Deleting 1"),
            ("begin 3 internal #5", "Epoch 1 clean"),
            ("expand 2048 #5", "Populating"),
            ("snap y #5", "Populating"),
            ("populated #5", "WrongState"),
            ("begin 3 internal #5; populated #5", "WrongState"),
            ("begin 3 internal #5; activate c #5; populated #5", "Ok"),
            ("begin 3 internal #5; activate c #5; populated @0 #5", "Superseded"),
            ("begin 3 internal #5; activate c #5; populated #5; populated @0 #5", "Ok"),
            ("begin 3 internal #5; activate c #5; detach clean #5; begin 2 #5", "Populating"),
            // Still attached internally, so other attaches wait.
            ("begin 3 internal #5; activate c #5; populated #5; begin 2 #5", "AttachedInternally"),
            (
                "begin 3 internal #5; activate c #5; populated #5; detach clean #5; begin 2 #5",
                "Epoch 2 clean",
            ),
            // If its node goes down, it is fenced and sealed as usual, and another node populates
            // it.
            ("begin 2 internal #5; down 2; fence #5; begin 1 internal #5", "NeedsSeal"),
            (
                "begin 2 internal #5; down 2; fence #5; sealed c #5; begin 1 internal #5",
                "Epoch 3 clean",
            ),
            // It has no user yet, so it can be deleted at any time.
            ("delete #5", "Deleting 1"),
            ("begin 3 internal #5; activate c #5; delete #5", "Deleting 1"),
            ("begin 3 internal #5; activate c #5; delete #5; populated @1 #5", "Deleting"),
            ("begin 3 internal #5; activate c #5; delete #5; grow c @1 #5", "Superseded"),
        ],
    );
    let scenario = populating();
    assert_eq!(scenario.state.volumes[&other()].lifecycle, Lifecycle::Populating);
    assert_eq!(scenario.state.volumes[&other()].source, Some(Source::Image));
}

#[test]
fn internal_attachment_never_displaces_a_user_and_makes_others_wait() {
    check(
        Scenario::new,
        &[
            ("begin 1 internal", "Epoch 1 clean"),
            ("begin 1 internal; begin 1 internal @0", "Epoch 1 clean"),
            ("begin 1 internal; begin 2", "AttachedInternally"),
            ("begin 1 internal; begin 2 internal", "AttachedInternally"),
            ("begin 1 internal; delete", "AttachedInternally"),
            ("begin 1 internal; down 1; begin 2", "NeedsFence"),
            // It was attached by an earlier daemon on the same node.
            ("begin 1 internal; activate ab; begin 1 i9", "Epoch 2 dirty"),
            ("begin 1 internal; activate ab; begin 1 internal i9", "Epoch 2 dirty"),
            ("begin 1 internal; activate ab; detach clean; begin 2", "Epoch 2 clean"),
            ("begin 1; begin 1 internal i9", "AttachedTo"),
            ("begin 1; activate ab; begin 1 internal i9", "AttachedTo"),
            ("begin 1; activate ab; begin 2 internal", "AttachedTo"),
            ("begin 1; down 1; fence; begin 2 internal", "NeedsSeal"),
            ("begin 1; down 1; fence; sealed b; begin 2 internal", "Epoch 3 clean"),
            ("delete; begin 1 internal", "Deleting"),
        ],
    );
}

#[test]
fn a_source_may_be_deleted_before_its_snapshots() {
    check(
        taken,
        &[
            ("detach clean; delete", "Deleting 0"),
            ("detach clean; delete; delete", "Deleting 0"),
            ("detach clean; snap y; delete", "SnapshotInProgress"),
            ("detach clean; delete; begin 1", "NoVolume"),
            ("detach clean; delete; snap y", "NoVolume"),
            ("detach clean; delete; expand 2048", "NoVolume"),
            // The volume's name is free again, and its snapshot is still usable, also by name.
            ("detach clean; delete; create data id=5 on=c repl=1", "Created"),
            ("detach clean; delete; create other id=5 on=A repl=1 source=x", "Created"),
            ("detach clean; delete; snap y as=x", "Existing"),
            // The volume is deleted with its last snapshot.
            ("detach clean; delete; unsnap x; delete", "Deleting 2"),
            ("detach clean; unsnap x; delete", "Deleting 2"),
        ],
    );
    let mut scenario = after(taken(), &["snap y", "taken y ab", "detach clean", "delete"]);
    assert_eq!(scenario.volume().lifecycle, Lifecycle::SnapshotsOnly);
    assert_eq!(scenario.volume().isr.len(), 2);
    scenario.must("unsnap x");
    assert_eq!(scenario.volume().lifecycle, Lifecycle::SnapshotsOnly);
    scenario.must("unsnap y");
    assert_eq!(scenario.volume().lifecycle, Lifecycle::Deleting);
    scenario.must("deleted a");
    scenario.must("deleted b");
    assert!(scenario.state.volumes.is_empty() && scenario.state.snapshots.is_empty());
}

#[test]
fn deleted_volume_keeps_its_replicas_like_a_detached_one() {
    let deleted = || after(taken(), &["detach clean", "delete"]);
    check(
        deleted,
        &[
            ("remove-replica a", "NotEligible"),
            ("release a", "NotEligible"),
            ("failed b; remove-replica b", "Ok"),
            ("failed b; down 1; remove-replica b", "LastSnapshotReplica"),
            ("begin 1", "NoVolume"),
        ],
    );
    let rebuilding =
        || after(deleted(), &["down 2", "begin 1 internal", "activate a", "add c", "ready c"]);
    let scenario = after(rebuilding(), &["grow c", "remove-replica b"]);
    assert_eq!(
        scenario.state.snapshots[&snapshot("x")].replicas,
        [replica('a'), replica('c')].into()
    );
    // No user will come to end a fence.
    let scenario = after(deleted(), &["begin 1 internal", "down 1", "fence", "sealed b"]);
    assert_eq!(scenario.volume().attachment, Attachment::Detached);
    // The deletion of the last snapshot ends a rebuild.
    let scenario = after(rebuilding(), &["unsnap x"]);
    assert_eq!(scenario.volume().attachment, Attachment::Detached);
    assert!(
        scenario.volume().replicas.values().all(|replica| replica.state == ReplicaState::Deleting)
    );
}

#[test]
fn group_is_committed_and_deleted_as_a_whole() {
    let begun = || {
        let scenario = after(
            attached(),
            &["create other id=5 on=c repl=1", "ready c", "begin 3 #5", "activate c #5"],
        );
        after(scenario, &["snap x hidden", "taken x ab", "snap y hidden #5"])
    };
    check(
        begun,
        &[
            ("group g x y", "SnapshotState"),
            ("abort y; group g x y", "SnapshotState"),
            ("taken y c #5; unsnap x; group g x y", "SnapshotState"),
            ("group g", "Invalid members"),
            ("group g x x", "Invalid members"),
            ("taken y c #5; group g x; group h y", "Conflict id"),
            ("group g x; group g x", "Ok"),
            ("group g x; unsnap x", "GroupMember"),
            ("group g x; ungroup g; group g x", "SnapshotState"),
            ("ungroup g", "Ok"),
        ],
    );
    let visible = |scenario: &Scenario| {
        scenario.state.snapshots.values().filter(|snapshot| snapshot.is_visible()).count()
    };
    let mut scenario = after(begun(), &["taken y c #5"]);
    assert_eq!(visible(&scenario), 0);
    scenario.must("group g x y");
    assert_eq!(scenario.state.snapshots[&snapshot("y")].name, "group.other");
    scenario.must("create third id=6 on=C repl=1 source=y");
    assert!(scenario.step("ungroup g").is_err());
    assert_eq!(visible(&scenario), 2);
    assert_eq!(visible(&after(scenario, &["delete #6", "ungroup g"])), 0);
}

/// Random commands in random order, many of them stale, preserve the invariants that
/// `Scenario::apply` checks.
#[test]
fn random_commands_preserve_the_invariants() {
    const STEPS: &str = "snap x; snap y; snap z hidden; taken x ab; taken x a; taken x b; taken y abc; \
        taken y ab; taken z ab; taken z a; abort x; abort z; unsnap x; unsnap y; unsnap z; dropped x a; \
        dropped x b; dropped x c; dropped y a; dropped y b; dropped z a; dropped z b; begin 1; begin 2; \
        begin 1 internal; begin 2 internal; activate ab; activate a; activate b; activate abc; \
        detach clean; detach dirty; shrink a; shrink b; shrink c; grow a; grow b; grow c; add c; ready c; \
        failed a; failed b; failed c; remove-replica a; remove-replica b; remove-replica c; release a; \
        release b; release c; deleted a; deleted b; deleted c; modify repl=1; modify repl=3; down 1; \
        down 2; down 3; up 1; up 2; up 3; fence; sealed a; sealed b; expand 2048; resized a 2048; \
        resized b 2048; begin 3 internal #5; populated #5; activate d #5; detach clean #5; fence #5; delete #5; \
        delete; deleted d; group g z; ungroup g; abandon 1; abandon 2; replace-disk 1; replace-disk 2";
    // Sequences that random single steps would rarely produce. Any step may be refused.
    const PATHS: &[&str] = &[
        "create data; ready a; ready b",
        "begin 1; activate ab; snap x; taken x ab",
        "begin 2; activate ab; snap z hidden; taken z ab",
        "up 1; up 2; detach clean; delete",
        "create other id=5 on=d repl=1 image; ready d",
        "create other id=5 on=Ad clone=z; ready A; ready d",
        "snap z hidden; taken z ab; detach clean; revert x z 1",
        "begin 1 internal; activate ab; reverted x",
        "begin 3 internal #5; activate d #5; populated #5; detach clean #5",
    ];
    let steps: Vec<&str> = STEPS.split("; ").collect();
    let mut snapshots_only = 0;
    let mut populated = 0;
    let mut lost = 0;
    for seed in 1..=100_u64 {
        let mut rng = kit::Rng::from_seed(seed);
        let mut scenario = after(Scenario::new(), &["register 4"]);
        for _ in 0..200 {
            let path = match rng.index(8) {
                0 => PATHS[rng.index(PATHS.len())],
                _ => steps[rng.index(steps.len())],
            };
            path.split("; ").for_each(|step| drop(scenario.step(step)));
        }
        let count = |kind| scenario.events.iter().filter(|event| **event == kind).count();
        snapshots_only += count(EventKind::VolumeSnapshotsOnly);
        populated += count(EventKind::VolumePopulated);
        lost += count(EventKind::SnapshotLost);
        let bytes = encode(&scenario.state).unwrap();
        assert_eq!(decode::<crate::State>(&bytes).unwrap(), scenario.state);
    }
    let reached = [snapshots_only, populated, lost];
    assert!(reached.iter().all(|times| *times > 0), "some states were never reached: {reached:?}");
}

#[test]
fn only_replicas_beside_the_snapshot_start_in_sync() {
    for (spec, degraded, leaving) in [("on=Ac", true, false), ("on=cA repl=1", false, true)] {
        let scenario =
            after(taken(), &[&format!("create other id=5 {spec} source=x"), "ready A", "ready c"]);
        let clone = &scenario.state.volumes[&other()];
        assert_eq!(clone.isr, [replica('A')].into());
        assert_eq!((clone.degraded(), clone.replicas[&replica('A')].leaving), (degraded, leaving));
    }
}

#[test]
fn revert_excludes_users_and_happens_once() {
    fn prepared() -> Scenario {
        after(
            taken(),
            &[
                "detach clean",
                "snap u hidden",
                "begin 1 internal",
                "activate ab",
                "taken u ab",
                "detach clean",
            ],
        )
    }
    check(
        prepared,
        &[
            ("revert y u 1", "NoSnapshot"),
            ("revert u u 1", "NoSnapshot"),
            ("revert x x 1", "Invalid undo_name"),
            ("create other id=5 on=c repl=1; ready c; revert x u 0 #5", "Invalid snapshot"),
            ("begin 2; revert x u 1", "AttachedTo"),
            // The snapshot u may lack what this user wrote.
            ("begin 2; activate ab; detach clean; revert x u 1", "Superseded"),
            ("snap y; revert x u 1", "SnapshotInProgress"),
        ],
    );
    check(
        || after(prepared(), &["revert x u 1"]),
        &[
            ("revert x u 1", "Ok"),
            ("begin 1", "Reverting"),
            ("snap y", "Reverting"),
            ("unsnap x", "SourceInUse"),
            ("unsnap u", "SourceInUse"),
            ("delete; unsnap x", "Ok"),
            ("reverted x", "WrongState"),
            ("begin 1 internal; activate ab; reverted x @2", "Superseded"),
            ("begin 1 internal; activate ab; detach dirty; begin 1", "Reverting"),
            (
                "begin 1 internal; activate ab; reverted x; detach clean; revert x u 1; unsnap x; begin 1",
                "Epoch 4 clean",
            ),
        ],
    );
}

#[test]
fn stale_replica_takes_over_the_snapshots_of_a_deleted_volume() {
    let scenario = after(taken(), &["shrink b", "detach clean", "delete", "down 1", "abandon 1"]);
    assert_eq!(scenario.volume().isr, [replica('b')].into());
    check(
        taken,
        &[("shrink b; snap y; taken y a; detach clean; delete; down 1; abandon 1", "NodeInUse")],
    );
}

#[test]
fn replaced_disk_loses_only_the_snapshots_that_no_other_replica_has() {
    let scenario = after(
        taken(),
        &["shrink b", "snap y", "taken y a", "detach clean", "delete", "replace-disk 1"],
    );
    assert_eq!(scenario.volume().isr, [replica('b')].into());
    assert_eq!(Vec::from_iter(scenario.state.snapshots.keys()), [&snapshot("x")]);
    assert!(after(scenario, &["replace-disk 2"]).state.volumes.is_empty());
}

#[test]
fn revert_keeps_the_present_data_visible_and_excludes_another_revert() {
    let reverting = || {
        taken().then(
            "snap u as=temporary hidden; taken u ab; detach clean; begin 1 internal; revert x u 1",
        )
    };
    assert_eq!(reverting().state.snapshot_by_name("u").unwrap().snapshot, snapshot("u"));
    check(reverting, &[("revert u w 1", "Reverting"), ("join 1 1", "Reverting")]);
}

#[test]
fn group_member_is_named_by_its_id_if_its_name_is_in_use() {
    let scenario = attached().then("snap x as=group.data; snap y hidden; taken y ab; group g y");
    assert_eq!(scenario.state.snapshots[&snapshot("y")].name, snapshot("y").to_string());
}

#[test]
fn deleted_snapshot_is_not_reported_as_lost() {
    let mut scenario = taken().then("unsnap x; dropped x a; shrink b");
    scenario.must("remove-replica b");
    assert!(scenario.state.snapshots.is_empty());
    assert_eq!(scenario.events, [EventKind::ReplicaRemoved]);
}

#[test]
fn best_remaining_replica_takes_over_a_deleted_volume() {
    for steps in
        ["shrink c; snap y; taken y ab; shrink b", "shrink bc; failed c", "shrink bc; down 3"]
    {
        let scenario = taken()
            .then("modify repl=3; add c; ready c; grow c")
            .then(steps)
            .then("detach clean; delete; replace-disk 1");
        assert_eq!(scenario.isr(), "b", "{steps}");
    }
}

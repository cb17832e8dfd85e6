#![allow(clippy::unwrap_used)]

use super::*;
use crate::testing::{Cluster, ENGINE, VOLUME, incarnation, pool, replica, snapshot};
use metadata::{NewReplica, Source};
use types::Epoch;
use uuid::Uuid;

const OTHER: VolumeId = VolumeId(Uuid::from_u128(0x11));

fn none() -> BTreeSet<SnapshotId> {
    BTreeSet::new()
}

/// [`VOLUME`] attached on node 1 with replicas there and on node 2, and a ready snapshot.
fn taken(hidden: bool) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.volume(&[1, 2]);
    cluster.attach(1);
    cluster.snapshot(1, hidden);
    cluster
}

/// Creates [`OTHER`] on `node`, to be populated from `source`.
fn create(cluster: &mut Cluster, node: u64, source: Source) {
    let new = replica(0x50);
    cluster.done(Command::CreateVolume {
        volume: OTHER,
        name: "other".to_owned(),
        size: 1 << 30,
        requested_size: 1 << 30,
        claim: String::new(),
        repl: 1,
        class: None,
        fs_type: None,
        encrypted: false,
        pinned: false,
        constraints: metadata::Constraints::default(),
        source: Some(source),
        source_bytes: 0,
        replicas: vec![NewReplica {
            replica: new,
            incarnation: incarnation(0x50),
            node: NodeId(node),
            pool: pool(node),
        }],
    });
    cluster.done(Command::ReplicaReady { replica: new });
}

#[test]
fn attempt_of_another_leader_is_aborted() {
    let mut cluster = Cluster::new();
    cluster.volume(&[1, 2]);
    cluster.begin_snapshot(1, false);
    let abort = Action::Abort { snapshot: snapshot(1) };
    assert_eq!(plan(&cluster.state, &none()), [abort]);
    assert_eq!(plan(&cluster.state, &[snapshot(1)].into()), [], "this leader takes it");
    let mut cluster = taken(false);
    assert_eq!(plan(&cluster.state, &none()), []);
    // The snapshot became ready before the abort, and its caller may already know.
    cluster.apply(abort.command().unwrap()).unwrap_err();
}

#[test]
fn new_volume_is_populated_near_its_source_if_possible() {
    let mut cluster = taken(false);
    create(&mut cluster, 3, Source::Snapshot(snapshot(1)));
    let populate = Action::Populate { volume: OTHER, node: NodeId(3) };
    assert_eq!(plan(&cluster.state, &none()), [populate]);
    // While one node is populating the volume, no other is asked to.
    let begin = Command::BeginAttach {
        volume: OTHER,
        node: NodeId(3),
        instance: ENGINE,
        expected_epoch: Epoch(0),
        internal: true,
    };
    cluster.done(begin);
    assert_eq!(plan(&cluster.state, &none()), []);
    let (epoch, instance) = (Epoch(1), ENGINE);
    cluster.done(Command::Detach { volume: OTHER, epoch, instance, clean: false });
    assert_eq!(plan(&cluster.state, &none()), [populate]);
    // Nothing happens while its only replica, or every replica of the source, is unreachable.
    cluster.done(Command::NodeDown { node: NodeId(3) });
    assert_eq!(plan(&cluster.state, &none()), []);

    let mut cluster = taken(false);
    create(&mut cluster, 2, Source::Snapshot(snapshot(1)));
    cluster.done(Command::NodeDown { node: NodeId(1) });
    assert_eq!(
        plan(&cluster.state, &none()),
        [Action::Populate { volume: OTHER, node: NodeId(2) }]
    );
    cluster.done(Command::ReplicaFailed { replica: replica(2), reason: "EIO".to_owned() });
    assert_eq!(plan(&cluster.state, &none()), [], "no replica of the source is left");
}

#[test]
fn hidden_snapshot_is_kept_only_while_its_clone_needs_it() {
    let mut cluster = taken(true);
    let drop = Action::Drop { snapshot: snapshot(1) };
    assert_eq!(plan(&cluster.state, &none()), [drop], "its clone was never created");
    assert_eq!(
        plan(&cluster.state, &[snapshot(1)].into()),
        [],
        "this leader is creating the clone"
    );
    create(&mut cluster, 3, Source::Clone { volume: VOLUME, snapshot: snapshot(1) });
    let populate = Action::Populate { volume: OTHER, node: NodeId(3) };
    assert_eq!(plan(&cluster.state, &none()), [populate]);
    cluster.done(Command::DeleteVolume { volume: OTHER, only_if_incomplete: false });
    assert_eq!(plan(&cluster.state, &none()), [drop]);
    cluster.done(drop.command().unwrap());
    assert_eq!(plan(&cluster.state, &none()), []);
}

#[test]
fn snapshot_node_depends_on_the_attachment() {
    let mut cluster = Cluster::new();
    cluster.volume(&[1, 2]);
    let node = |cluster: &Cluster| snapshot_node(&cluster.state, &cluster.state.volumes[&VOLUME]);
    assert_eq!(node(&cluster), Some(NodeId(1)), "detached: one with a replica");
    cluster.done(Command::NodeDown { node: NodeId(1) });
    assert_eq!(node(&cluster), Some(NodeId(2)));
    cluster.done(Command::RegisterNode(crate::testing::info(1)));
    cluster.attach(3);
    assert_eq!(node(&cluster), Some(NodeId(3)), "attached: there");
    cluster.done(Command::NodeDown { node: NodeId(3) });
    assert_eq!(node(&cluster), None);
    let expected_epoch = Epoch(1);
    cluster.done(Command::Fence { volume: VOLUME, expected_epoch });
    assert_eq!(node(&cluster), None, "the next user comes first");
}

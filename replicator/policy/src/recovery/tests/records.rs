//! How a recovery makes the records of nodes, volumes and snapshots agree with the pools (R32).

use super::*;
use crate::newest::newest;
use types::IsrMark;

fn replica_of(survivor: &mut Inventory) -> &mut ReplicaInfo {
    survivor.replicas.values_mut().flatten().next().unwrap()
}

/// The volume after a recovery of all nodes, whose records show the replica on node 1 as `recorded`.
fn recover_with_first_replica(
    mut state: State,
    recorded: metadata::ReplicaState,
) -> metadata::Volume {
    let mut record = state.volumes[&VOLUME].clone();
    record.replicas.get_mut(&replica(1)).unwrap().state = recorded;
    state.volumes.insert(VOLUME, record);
    let recovered = plan(&with_logs(&state, &state), &on(1)).unwrap().state;
    recovered.volumes[&VOLUME].clone()
}

#[test]
fn absent_node_gets_another_id_and_name_only_if_a_survivor_has_taken_them() {
    let mut reinstalled = survivor(&Cluster::new().state, 2);
    reinstalled.info = NodeInfo { pools: info(2).pools, ..info(1) };
    let state = plan(&[reinstalled], &on(1)).unwrap().state;
    let nodes: Vec<_> =
        state.nodes.values().map(|node| (node.node.0, node.name.as_str())).collect();
    assert_eq!(nodes, [(1, "n1"), (3, "n3"), (503, "former-503")]);
}

#[test]
fn survivor_without_an_open_pool_remains_the_same_node() {
    let mut diskless = survivor(&Cluster::new().state, 1);
    diskless.info.pools.clear();
    let state = plan(&[diskless], &on(1)).unwrap().state;
    assert!(state.nodes.keys().map(|node| node.0).eq([1, 2, 3]));
}

#[test]
fn recovery_keeps_the_version_and_the_removed_nodes_and_is_recorded_as_an_event() {
    let mut before = Cluster::new().state;
    before.version = ClusterVersion::LAST_COPY;
    before.removed_nodes.insert(NodeId(9));
    let state = plan(&[survivor(&before, 1)], &on(1)).unwrap().state;
    assert_eq!(state.version, before.version);
    assert_eq!(state.removed_nodes, before.removed_nodes);
    assert!(state.applied > before.applied);
    assert!(state.events[&state.last_event].message.contains("recovered the cluster"));
}

#[test]
fn nodes_that_share_only_an_id_or_a_name_are_clones() {
    let state = Cluster::new().state;
    for info in [NodeInfo { node: NodeId(1), ..info(2) }, NodeInfo { name: "n1".into(), ..info(2) }]
    {
        let running = [survivor(&state, 1), Inventory { info, ..survivor(&state, 2) }];
        assert!(matches!(plan(&running, &on(1)), Err(RecoveryError::Duplicate(..))));
    }
}

#[test]
fn size_and_epoch_follow_a_replica_that_is_ahead_of_its_record() {
    let before = Cluster::attached(&[1]);
    let mut alone = survivor(&before.state, 1);
    let sealed = Epoch(1 << 60);
    let found = replica_of(&mut alone);
    found.size = 2 << 30;
    found.sealed = sealed;
    found.isr = IsrMark::new(sealed, 1, [replica(1)]);
    let state = plan(&[alone], &on(1)).unwrap().state;
    let record = &state.volumes[&VOLUME];
    assert_eq!((record.size, record.requested_size, record.expanding), (2 << 30, 2 << 30, None));
    assert_eq!(record.replicas[&replica(1)].sealed, sealed);
    assert!(record.epoch.0 > sealed.0 + 1000);
    assert!(record.isr_version.0 > before.isr_version().0 + 1000);
}

#[test]
fn import_continues_only_if_the_volume_was_not_used_since() {
    use metadata::Lifecycle::{Live, Populating};
    for (sealed, expected) in [(0, Populating), (1, Live)] {
        let mut cluster = Cluster::new();
        cluster.create_from(Some(metadata::Source::Image), &[1]);
        let mut alone = survivor(&cluster.state, 1);
        replica_of(&mut alone).sealed = Epoch(sealed);
        let state = plan(&[alone], &on(1)).unwrap().state;
        let record = &state.volumes[&VOLUME];
        assert_eq!(record.lifecycle, expected);
        assert_eq!(record.replicas[&replica(1)].state, metadata::ReplicaState::Ready);
    }
}

#[test]
fn missing_snapshot_loses_its_record_and_is_reported_unless_it_is_hidden() {
    let mut cluster = Cluster::attached(&[1]);
    for (number, hidden) in [(1, false), (2, false), (3, true)] {
        cluster.snapshot(number, hidden);
    }
    let mut alone = survivor(&cluster.state, 1);
    replica_of(&mut alone).snapshots = vec![snapshot(1)];
    let Plan { state, volumes, .. } = plan(&[alone], &on(1)).unwrap();
    assert!(state.snapshots.keys().eq([&snapshot(1)]));
    assert_eq!(volumes[0].notes, ["its replicas no longer have snapshot \"s2\""]);
}

#[test]
fn deleted_volume_continues_from_the_replica_with_the_most_snapshots() {
    let mut cluster = Cluster::attached(&[1, 2]);
    cluster.snapshot(1, false);
    cluster.detach();
    cluster.done(Command::DeleteVolume { volume: VOLUME, only_if_incomplete: false });
    let mut survivors = with_logs(&cluster.state, &cluster.state);
    replica_of(&mut survivors[0]).snapshots.clear();
    let state = plan(&survivors, &on(1)).unwrap().state;
    assert!(state.volumes[&VOLUME].isr.iter().eq([&replica(2)]));
    assert!(state.snapshots.contains_key(&snapshot(1)));
}

#[test]
fn isr_mark_overrides_the_record_only_until_its_attachment_has_ended() {
    let mut cluster = Cluster::attached(&[1, 2]);
    let mut found = [replica_of(&mut survivor(&cluster.state, 1)).clone()];
    found[0].isr = IsrMark::new(Epoch(1), 2, [replica(1)]);
    assert_eq!(newest(&cluster.state.volumes[&VOLUME], &found).doubt, None);
    cluster.detach();
    let mut record = cluster.state.volumes[&VOLUME].clone();
    assert!(newest(&record, &found).doubt.unwrap().contains("in sync on node 2,"));
    record.unconfirmed = true;
    assert_eq!(newest(&record, &found).doubt, None, "an unconfirmed record proves nothing");
}

#[test]
fn older_image_and_replica_without_a_head_are_never_the_newest() {
    let state = Cluster::attached(&[1]).state;
    let intact = replica_of(&mut survivor(&state, 1)).clone();
    let older = ReplicaInfo { sealed: Epoch(0), ..intact.clone() };
    let headless = ReplicaInfo { snapshots_only: true, ..intact };
    for found in [older, headless] {
        let result = newest(&state.volumes[&VOLUME], &[found]);
        assert!(result.in_sync.is_empty());
        assert!(result.doubt.is_some());
    }
}

#[test]
fn recovery_cancels_a_move_to_another_node() {
    let mut cluster = Cluster::attached(&[1]);
    let to = metadata::NewReplica {
        node: NodeId(2),
        pool: pool(2),
        replica: replica(2),
        incarnation: incarnation(2),
        seed: None,
    };
    let added = cluster.state.volumes[&VOLUME].added;
    cluster.done(Command::MoveReplica { volume: VOLUME, added, from: replica(1), to });
    let is_leaving = |state: &State| state.volumes[&VOLUME].replicas[&replica(1)].leaving;
    assert!(is_leaving(&cluster.state));
    assert!(!is_leaving(&plan(&[survivor(&cluster.state, 1)], &on(1)).unwrap().state));
}

#[test]
fn deleted_volume_does_not_continue_from_a_replica_that_is_being_deleted() {
    let mut cluster = Cluster::attached(&[1, 2]);
    cluster.snapshot(1, false);
    cluster.shrink(1);
    cluster.detach();
    cluster.done(Command::DeleteVolume { volume: VOLUME, only_if_incomplete: false });
    let record = recover_with_first_replica(cluster.state, metadata::ReplicaState::Deleting);
    assert!(record.isr.iter().eq([&replica(2)]));
}

#[test]
fn stale_replica_that_is_found_ends_its_creation_but_not_its_deletion() {
    use metadata::ReplicaState::{Creating, Deleting, Ready};
    for (recorded, expected) in [(Creating, Ready), (Deleting, Deleting)] {
        let mut cluster = Cluster::attached(&[1, 2]);
        cluster.shrink(1);
        let record = recover_with_first_replica(cluster.state, recorded);
        assert_eq!(record.replicas[&replica(1)].state, expected);
    }
}

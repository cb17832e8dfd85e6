#![allow(clippy::unwrap_used)]

use super::*;
use crate::catalog::{Update, update};
use crate::testing::{Cluster, VOLUME, incarnation, info, pool, replica, snapshot};
use metadata::{Attachment, Command, NodeInfo};
use store::ReplicaInfo;

/// Node `node` with a pool that agrees with `state`, and with its Raft log.
fn survivor(state: &State, node: u64) -> Inventory {
    let found = |(volume, record): (&metadata::Volume, &metadata::Replica)| ReplicaInfo {
        volume: VOLUME,
        replica: replica(node),
        incarnation: incarnation(node),
        size: volume.size,
        sealed: record.sealed,
        snapshots: state.snapshots.keys().copied().collect(),
        ..ReplicaInfo::default()
    };
    let replicas: Vec<_> = state.replicas_on(NodeId(node)).map(found).collect();
    let Update::Write(catalog) = update(state, (NodeId(node), pool(node)), None, &replicas) else {
        panic!("no catalog");
    };
    let (state, catalog) = (state.clone(), Some(catalog));
    Inventory { info: info(node), term: 1, suspended: false, state, catalog, replicas }
}

/// All three nodes, with pools that agree with `state` and logs that end at `log`.
fn with_logs(state: &State, log: &State) -> Vec<Inventory> {
    (1..=3)
        .map(|n| Inventory { suspended: true, state: log.clone(), ..survivor(state, n) })
        .collect()
}

fn on(node: u64) -> Request {
    Request { here: NodeId(node), ..Request::default() }
}

fn used_volume() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.volume(&[1, 2]);
    cluster.attach(1);
    cluster
}

#[test]
fn quorum_clones_and_blank_nodes_are_refused() {
    let state = used_volume().state;
    let refusal = |survivors: &[Inventory]| plan(survivors, &on(1)).unwrap_err();
    let [one, two] = [1, 2].map(|node| survivor(&state, node));
    assert_eq!(refusal(&[one.clone(), two]), RecoveryError::HasQuorum { running: 2, voters: 3 });
    let clone = Inventory { info: NodeInfo { pool: one.info.pool, ..info(4) }, ..one.clone() };
    assert_eq!(refusal(&[one.clone(), clone]), RecoveryError::Duplicate(NodeId(1), NodeId(4)));
    let blank = Inventory { state: State::default(), catalog: None, ..one };
    assert_eq!(refusal(&[blank]), RecoveryError::NothingFound);
}

#[test]
fn survivor_continues_alone_and_fences_the_absent_user() {
    let before = used_volume().state;
    let Plan { state, volumes } = plan(&[survivor(&before, 2)], &on(2)).unwrap();
    assert_eq!(volumes[0].fate, Fate::Unproved);
    let record = &state.volumes[&VOLUME];
    assert!(record.isr.iter().eq([&replica(2)]) && record.replicas.keys().eq(&record.isr));
    assert_eq!(record.attachment, Attachment::Fenced { from: NodeId(1), sealed: None });
    assert!(record.epoch.0 > before.volumes[&VOLUME].epoch.0 + 1000);
    assert!(state.is_down(NodeId(1)) && state.membership.learners.contains(&NodeId(1)));
    assert!(generation::of(state.applied_term) > 0);
    let unaware = plan(&[survivor(&before, 1)], &on(1)).unwrap().state;
    assert!(unaware.volumes[&VOLUME].epoch.0.abs_diff(record.epoch.0) > 1000);
}

#[test]
fn stale_replica_is_not_promoted_without_a_salvage() {
    let mut cluster = used_volume();
    let (epoch, isr_version) = (cluster.state.volumes[&VOLUME].epoch, cluster.isr_version());
    cluster.done(Command::ShrinkIsr {
        volume: VOLUME,
        epoch,
        isr_version,
        remove: vec![replica(2)],
    });
    let Plan { state, volumes } = plan(&[survivor(&cluster.state, 2)], &on(2)).unwrap();
    assert_eq!(volumes[0].fate, Fate::Unavailable);
    assert_eq!(state.volumes[&VOLUME].replicas, cluster.state.volumes[&VOLUME].replicas);
    assert!(state.volumes[&VOLUME].isr.iter().eq([&replica(1)]));
}

#[test]
fn catalogs_override_logs_that_are_older_or_gone() {
    let mut cluster = used_volume();
    let old = cluster.state.clone();
    cluster.snapshot(1, false);
    for log in [old, State::default()] {
        let Plan { state, volumes } = plan(&with_logs(&cluster.state, &log), &on(3)).unwrap();
        assert_eq!(volumes[0].fate, Fate::Intact);
        assert_eq!(state.snapshots[&snapshot(1)], cluster.state.snapshots[&snapshot(1)]);
        assert_eq!(state.volumes[&VOLUME].isr.len(), 2);
    }
}

#[test]
fn volume_that_was_deleted_after_the_logs_image_stays_deleted() {
    let mut cluster = used_volume();
    cluster.detach();
    let old = cluster.state.clone();
    cluster.done(Command::DeleteVolume { volume: VOLUME, only_if_incomplete: false });
    for node in [1, 2] {
        cluster.done(Command::ReplicaDeleted { replica: replica(node) });
    }
    assert_eq!(plan(&with_logs(&cluster.state, &old), &on(1)).unwrap().volumes, []);
}

#[test]
fn replicas_follow_their_pools_to_other_node_ids() {
    let mut survivors = with_logs(&used_volume().state, &State::default());
    for (survivor, node) in survivors.iter_mut().zip([2, 7, 1]) {
        survivor.info = NodeInfo { pool: survivor.info.pool, ..info(node) };
    }
    let state = plan(&survivors, &on(1)).unwrap().state;
    assert!(state.nodes.keys().map(|node| node.0).eq([1, 2, 7]));
    assert!(state.volumes[&VOLUME].replicas.values().map(|it| it.node.0).eq([2, 7]));
}

#[test]
fn operator_chooses_among_unproved_replicas_only() {
    let mut cluster = Cluster::new();
    cluster.volume(&[1, 2, 3]);
    cluster.attach(1);
    let survivors = with_logs(&cluster.state, &State::default());
    let request = Request { prefer: [("v".into(), "n2".into())].into(), ..on(1) };
    let state = plan(&survivors[..2], &request).unwrap().state;
    assert!(state.volumes[&VOLUME].replicas.keys().eq([&replica(2)]));
    assert!(matches!(plan(&survivors, &request), Err(RecoveryError::BadPreference { .. })));
}

#[test]
fn unavailable_volume_continues_from_one_returning_member_and_orphans_the_other() {
    let mut cluster = used_volume();
    cluster.snapshot(1, false);
    cluster.detach();
    let mut returning = survivor(&cluster.state, 1).replicas;
    returning[0].snapshots.clear();
    cluster.state = plan(&[survivor(&cluster.state, 3)], &on(3)).unwrap().state;
    let begin = |state: &State| Command::BeginAttach {
        volume: VOLUME,
        node: NodeId(3),
        instance: Default::default(),
        expected_epoch: state.volumes[&VOLUME].epoch,
        internal: false,
    };
    assert!(cluster.apply(begin(&cluster.state)).is_err());
    let tasks = crate::pool::plan(&cluster.state, NodeId(1), pool(1), &returning);
    let crate::pool::Report::Propose(report) = tasks[0].report(&Ok(())) else {
        panic!("{tasks:?}")
    };
    cluster.done(report);
    assert!(cluster.state.volumes[&VOLUME].replicas.keys().eq([&replica(1)]));
    assert!(cluster.state.snapshots.is_empty(), "the former cluster had deleted it");
    cluster.done(begin(&cluster.state));
}

#[test]
fn committed_shrink_counts_before_the_engine_has_marked_it() {
    let mut cluster = used_volume();
    let (epoch, isr_version) = (cluster.state.volumes[&VOLUME].epoch, cluster.isr_version());
    cluster.done(Command::ShrinkIsr {
        volume: VOLUME,
        epoch,
        isr_version,
        remove: vec![replica(2)],
    });
    let mut survivors = with_logs(&cluster.state, &cluster.state);
    for found in survivors.iter_mut().flat_map(|it| &mut it.replicas) {
        found.isr = types::IsrMark::new(epoch, 1, [replica(1), replica(2)]);
    }
    let Plan { state, volumes } = plan(&survivors, &on(1)).unwrap();
    assert_eq!(volumes[0].fate, Fate::Intact);
    assert!(state.volumes[&VOLUME].isr.iter().eq([&replica(1)]));
}

#[test]
fn replica_that_was_rolled_back_across_an_expansion_is_resized_again() {
    let state = used_volume().state;
    let mut present = survivor(&state, 1).replicas;
    present[0].size /= 2;
    let resize =
        crate::pool::Task::Resize { replica: replica(1), size: state.volumes[&VOLUME].size };
    assert_eq!(crate::pool::plan(&state, NodeId(1), pool(1), &present), [resize]);
}

//! All logs were restored from images, and have outgrown the catalogs while the pools were away (R32).

use super::*;
use crate::catalog::may_rewind;
use metadata::ClusterVersion;
use types::IsrMark;

/// The state that was lost, in which replica 2 has left the ISR and a snapshot was taken, and the longer
/// one of the restored logs.
fn histories() -> (State, State) {
    let mut cluster = Cluster::attached(&[1, 2]);
    cluster.done(Command::FinalizeUpgrade { version: ClusterVersion::LAST_COPY });
    let mut restored = cluster.state.clone();
    cluster.leaves(2);
    cluster.snapshot(1, false);
    while restored.applied < cluster.state.applied + 10 {
        restored.apply_empty(restored.applied + 1, 2, None);
    }
    (cluster.state, restored)
}

fn set_mark(node: &mut Inventory, epoch: u64, members: &[u64]) {
    for found in node.replicas.values_mut().flatten() {
        found.sealed = Epoch(epoch);
        found.isr = IsrMark::new(Epoch(epoch), 1, members.iter().copied().map(replica));
    }
}

#[test]
fn catalog_is_not_overwritten_from_a_longer_log_of_another_history() {
    let (lost, restored) = histories();
    let node = survivor(&lost, 1);
    let stored = node.catalogs.get(&pool(1));
    assert_eq!(update(&restored, location(1), stored, &node.replicas[&pool(1)]), Update::Wait);
}

#[test]
fn catalog_learns_of_each_term() {
    let (mut state, _) = histories();
    let node = survivor(&state, 1);
    state.apply_empty(state.applied + 1, 2, None);
    assert_eq!(crate::catalog::amend(&state, location(1), &node.catalogs[&pool(1)]), None);
}

#[test]
fn catalogs_override_longer_logs_of_another_history() {
    let (lost, restored) = histories();
    let Plan { state, volumes, .. } = plan(&with_logs(&lost, &restored), &on(3)).unwrap();
    assert_eq!(volumes[0].fate, Fate::Intact);
    assert!(state.volumes[&VOLUME].isr.iter().eq([&replica(1)]));
    assert!(state.snapshots.contains_key(&snapshot(1)));
}

/// Only the pool of node 1 knows better, and the other nodes have continued on the stale replica.
#[test]
fn replica_is_not_resynced_from_one_that_the_old_logs_have_used() {
    let (lost, restored) = histories();
    let mut ahead = with_logs(&lost, &restored).remove(0);
    set_mark(&mut ahead, 1, &[1]);
    let mut stale = survivor(&restored, 2);
    set_mark(&mut stale, 5, &[2]);
    let running = [ahead, stale, survivor(&restored, 3)];
    let preferring = Request { prefer: [("v".into(), "n2".into())].into(), ..on(3) };
    for (request, kept) in [(on(3), 1), (preferring, 2)] {
        let Plan { state, volumes, .. } = plan(&running, &request).unwrap();
        assert_eq!(volumes[0].fate, Fate::Unproved);
        let replicas = &state.volumes[&VOLUME].replicas;
        assert!(replicas.keys().eq([&replica(kept)]), "the other is an orphan");
    }
}

#[test]
fn node_that_can_rejoin_needs_no_recovery() {
    let (lost, _) = histories();
    let mut running = [1, 2, 3].map(|node| survivor(&lost, node));
    running[0] = with_logs(&lost, &State::default()).remove(0);
    assert_eq!(plan(&running, &on(3)), Err(RecoveryError::HasQuorum { running: 2, voters: 3 }));
}

#[test]
fn only_a_node_with_its_own_log_and_single_replicas_may_follow_the_old_logs() {
    let single = Cluster::attached(&[1]).state;
    let mirrored = Cluster::attached(&[1, 2]).state;
    let catalog = |state: &State| survivor(state, 1).catalogs[&pool(1)].clone();
    assert!(may_rewind(&single, single.applied, &catalog(&single)));
    assert!(!may_rewind(&State::default(), 0, &catalog(&single)));
    assert!(!may_rewind(&mirrored, mirrored.applied, &catalog(&mirrored)));
}

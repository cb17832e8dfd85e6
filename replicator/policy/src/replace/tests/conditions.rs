//! Each condition of a step towards the desired replicas, changed on its own.

use super::*;
use crate::testing::Change;

fn changed(changes: &[Change]) -> Cluster {
    let mut cluster = attached(2);
    for change in changes {
        change(&mut cluster);
    }
    cluster
}

fn view(cluster: &Cluster) -> View<'_> {
    View { state: &cluster.state, volume: cluster.record() }
}

fn need_one(cluster: &mut Cluster) {
    cluster.edit(|volume| volume.repl = 1);
}

fn leave_isr(cluster: &mut Cluster) {
    cluster.shrink(2);
}

fn stop_second_node(cluster: &mut Cluster) {
    cluster.mark_down(2);
}

fn move_first(cluster: &mut Cluster) {
    cluster.edit_replica(1, |replica| replica.leaving = true);
}

fn need_scrub(cluster: &mut Cluster) {
    cluster.edit(|volume| volume.needs_scrub = true);
}

#[test]
fn surplus_waits_for_a_scrub_only_if_enough_replicas_stay_and_more_may_have_a_last_copy() {
    let rows: &[(&[Change], bool)] = &[
        (&[need_one, need_scrub], true),
        (&[need_one, need_scrub, stop_second_node], true),
        (&[need_one], false),
        (&[need_scrub], false),
        (&[need_one, need_scrub, stop_second_node, move_first], false),
    ];
    for (row, (changes, expected)) in rows.iter().enumerate() {
        let cluster = changed(changes);
        assert_eq!(awaits_scrub(&cluster.state, cluster.record()), *expected, "row {row}");
    }
}

#[test]
fn surplus_is_kept_while_a_replica_that_stays_is_doubted() {
    let cluster = changed(&[move_first]);
    let volume = cluster.record();
    for (nodes, expected) in [(&[][..], false), (&[1], false), (&[2], true), (&[1, 2], true)] {
        let doubted = volume.replicas.values().filter(|replica| nodes.contains(&replica.node.0));
        let doubted = doubted.map(|replica| replica.replica).collect();
        assert_eq!(doubt_keeps_surplus(volume, &doubted), expected, "nodes {nodes:?}");
    }
}

#[test]
fn offline_rebuild_is_done_when_no_replica_can_use_its_engine() {
    let delete: Change =
        |cluster| cluster.edit(|volume| volume.lifecycle = metadata::Lifecycle::Deleting);
    let rows: &[(&[Change], bool)] = &[
        (&[], true),
        (&[leave_isr], false),
        (&[leave_isr, need_one], true),
        (&[leave_isr, stop_second_node], true),
        (&[leave_isr, delete], true),
        (&[need_one, need_scrub], false),
    ];
    for (row, (changes, expected)) in rows.iter().enumerate() {
        assert_eq!(offline_rebuild_done(&changed(changes).state, VOLUME), *expected, "row {row}");
    }
}

#[test]
fn release_needs_an_attach_only_for_the_surplus_of_an_unused_volume_that_is_in_doubt() {
    let fence: Change = |cluster| {
        let fenced = Attachment::Fenced { from: NodeId(1), sealed: Some(replica(2)) };
        cluster.edit(|volume| volume.attachment = fenced);
    };
    let crash: Change = |cluster| cluster.edit(|volume| volume.attachment = Attachment::Detached);
    fn reboot(cluster: &mut Cluster, node: u64) {
        cluster.edit_replica(node, |replica| replica.boot = BootId::from_bytes([9; 16]));
    }
    let reboot_first: Change = |cluster| reboot(cluster, 1);
    let reboot_second: Change = |cluster| reboot(cluster, 2);
    let rows: &[(&[Change], bool)] = &[
        (&[need_one, fence], true),
        (&[fence], false),
        (&[need_one], false),
        (&[need_one, fence, stop_second_node], true),
        (&[need_one, fence, stop_second_node, move_first], false),
        (&[need_one, crash], false),
        (&[need_one, crash, reboot_first], false),
        (&[need_one, crash, reboot_first, reboot_second], true),
    ];
    for (row, (changes, expected)) in rows.iter().enumerate() {
        assert_eq!(view(&changed(changes)).release_needs_attach(), *expected, "row {row}");
    }
}

#[test]
fn replica_is_viable_unless_it_leaves_is_paused_has_failed_or_is_gone() {
    let changes: [fn(&mut Replica); 3] = [
        |replica| replica.leaving = true,
        |replica| replica.paused = true,
        |replica| replica.state = ReplicaState::Failed,
    ];
    for change in changes {
        let mut cluster = attached(2);
        assert_eq!(view(&cluster).viable(&[]), [NodeId(1), NodeId(2)]);
        assert_eq!(view(&cluster).viable(&[location(2)]), [NodeId(1)]);
        cluster.edit_replica(2, change);
        assert_eq!(view(&cluster).viable(&[]), [NodeId(1)]);
    }
}

#[test]
fn volume_is_fenced_for_a_rebuild_only_if_nothing_speaks_against_it() {
    let stop_engine: Change = |cluster| cluster.mark_down(1);
    let revert: Change = |cluster| {
        let to = crate::testing::snapshot(1);
        cluster.edit(|volume| volume.revert = Some(metadata::Revert { to, undo: to, done: None }));
    };
    let rows: &[(&[Change], bool)] = &[
        (&[stop_engine], true),
        (&[|cluster| cluster.shrink(1)], false),
        (&[stop_engine, need_one], false),
        (&[stop_engine, revert], false),
        (&[stop_engine, |cluster| cluster.edit(|volume| volume.internal = true)], false),
        (&[stop_engine, |cluster| cluster.edit(|volume| volume.unconfirmed = true)], false),
    ];
    for (row, (changes, is_fenced)) in rows.iter().enumerate() {
        let cluster = changed(changes);
        let pools = cluster.pools();
        let broken = [].into();
        let targets = Targets::new(&cluster.state, &pools, &broken);
        let action = view(&cluster).rebuild_offline(NodeId(2), &[location(1)], &targets);
        let fence = Action::Fence { volume: VOLUME, node: NodeId(1), epoch: Epoch(1) };
        assert_eq!(action, is_fenced.then_some(fence), "row {row}");
    }
}

#[test]
fn resync_is_paused_while_its_path_is_broken_and_resumed_only_on_a_node_that_is_up() {
    // The last column is the new value of `paused`, if it changes.
    for (is_broken, was_paused, is_down, expected) in [
        (true, false, false, Some(true)),
        (true, false, true, Some(true)),
        (true, true, false, None),
        (false, false, false, None),
        (false, true, false, Some(false)),
        (false, true, true, None),
    ] {
        let mut cluster = changed(&[leave_isr]);
        cluster.edit_replica(2, |replica| replica.paused = was_paused);
        if is_down {
            cluster.mark_down(2);
        }
        let pools = cluster.pools();
        let broken = is_broken.then_some((NodeId(1), NodeId(2))).into_iter().collect();
        let action = view(&cluster).pause_or_resume(&Targets::new(&cluster.state, &pools, &broken));
        let pause = |paused| Action::Pause { volume: VOLUME, replica: replica(2), paused };
        assert_eq!(action, expected.map(pause), "{is_broken}, {was_paused}, {is_down}");
    }
}

#[test]
fn surplus_replica_that_shares_a_zone_is_released_first() {
    for (zones, released) in [(["a", "a", "b"], 2), (["a", "b", "a"], 3)] {
        let mut cluster = attached(3);
        for (node, zone) in (1..).zip(zones) {
            cluster.done(Command::RegisterNode(NodeInfo { zone: Some(zone.into()), ..info(node) }));
        }
        cluster.edit(|volume| volume.repl = 2);
        assert_eq!(cluster.next(&[]), format!("release from {released}"));
    }
}

#[test]
fn only_an_addition_or_a_move_has_a_destination() {
    let volume = VOLUME;
    let to = location(3);
    assert_eq!(Action::Add { volume, added: 0, to }.destination(), Some(to));
    assert_eq!(Action::Move { volume, added: 0, from: replica(1), to }.destination(), Some(to));
    assert_eq!(Action::Pause { volume, replica: replica(1), paused: true }.destination(), None);
}

#[test]
fn pinned_volume_leaves_its_node_only_if_that_node_is_no_longer_allowed() {
    let drain: Change = |cluster| {
        cluster.done(Command::RegisterNode(info_with(2, |pool| pool.mode = PoolMode::Draining)));
    };
    let forbid: Change = |cluster| cluster.restrict(&[1, 3]);
    let pin: Change = |cluster| cluster.edit(|volume| volume.pinned = true);
    let rows: &[(&[Change], &str)] = &[
        (&[drain], "move from 2 to 3"),
        (&[drain, pin], "nothing"),
        (&[forbid, pin], "move from 2 to 3"),
    ];
    for (row, (changes, expected)) in rows.iter().enumerate() {
        assert_eq!(changed(changes).next(&[]), *expected, "row {row}");
    }
}

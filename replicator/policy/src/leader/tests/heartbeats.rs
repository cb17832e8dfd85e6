//! What the leader concludes from heartbeats, and from their absence (R6).

use super::*;

const LEADER: NodeId = NodeId(1);

#[test]
fn node_is_registered_only_for_a_recent_heartbeat_that_differs_from_its_record() {
    let state = Cluster::new().state;
    let mut table = HeartbeatTable::new(at(0));
    table.record_heartbeat(info(2), usage(2), at(0));
    table.record_heartbeat(info(4), usage(4), at(0));
    let registration = (Key::Register(NodeId(4)), Step::Register(info(4)));
    assert_eq!(table.steps(&state, LEADER, at(999)), [registration]);
    assert_eq!(table.steps(&state, LEADER, at(1_001)), []);
}

#[test]
fn only_an_unchanged_node_is_marked_up_without_a_new_record() {
    let state = Cluster::new().state;
    let up = Command::NodeUp { node: NodeId(2), process: info(2).process };
    assert_eq!(register(&state, info(2)), up);
    let expanded = info_with(2, |pool| pool.bytes *= 2);
    assert_eq!(register(&state, expanded.clone()), Command::RegisterNode(expanded));
}

#[test]
fn leader_marks_silent_nodes_down_but_never_itself() {
    let state = Cluster::new().state;
    let mut table = HeartbeatTable::new(at(0));
    for ms in (0..3_000).step_by(500) {
        table.record_heartbeat(info(2), usage(2), at(ms));
        assert_eq!(table.steps(&state, LEADER, at(ms)), []);
    }
    let silent = NodeId(3);
    assert_eq!(table.steps(&state, LEADER, at(3_000)), [(Key::Down(silent), Step::Down(silent))]);
    assert!(table.is_silent(silent, at(3_000)));
    table.grant_grace_period(silent, at(10_000));
    assert!(!table.is_silent(silent, at(3_000)));
}

#[test]
fn heartbeat_tells_whether_the_node_has_changed() {
    let mut table = HeartbeatTable::new(at(0));
    assert!(!table.knows_usage(NodeId(2)));
    assert!(table.record_heartbeat(info(2), usage(2), at(0)));
    assert!(table.knows_usage(NodeId(2)));
    assert!(!table.record_heartbeat(info(2), usage(2), at(300)));
}

#[test]
fn leader_waits_for_new_reports_only_from_nodes_that_are_up() {
    let mut cluster = Cluster::new();
    let mut table = HeartbeatTable::new(at(0));
    for (node, ms) in [(3, 100), (1, 200), (2, 200)] {
        table.record_heartbeat(info(node), usage(node), at(ms));
    }
    assert!(!table.all_reported(&cluster.state, at(100)));
    cluster.done(Command::NodeDown { node: NodeId(3) });
    assert!(table.all_reported(&cluster.state, at(100)));
}

#[test]
fn second_of_two_voters_is_demoted_after_a_timeout() {
    let mut cluster = Cluster::new();
    let voters = [LEADER, NodeId(2)].into();
    cluster.member(metadata::Membership { voters, ..Default::default() });
    let mut table = HeartbeatTable::new(at(0));
    let demotion = (Key::Membership, Step::Membership(Change::Demote(NodeId(2))));
    for (ms, is_due) in [(0, false), (2_999, false), (3_000, true)] {
        let steps = table.steps(&cluster.state, LEADER, at(ms));
        assert_eq!(steps.contains(&demotion), is_due, "at {ms} ms");
    }
}

#[test]
fn snapshot_is_aborted_only_once_the_leader_has_stopped_taking_it() {
    let mut cluster = Cluster::attached(&[1, 2]);
    cluster.begin_snapshot(1, false);
    let id = crate::testing::snapshot(1);
    let mut table = HeartbeatTable::new(at(0));
    table.begin_snapshot(id);
    assert_eq!(table.steps(&cluster.state, LEADER, at(0)), []);
    table.end_snapshot(id);
    let abort = Step::Snapshot(snapshot::Action::Abort { snapshot: id });
    assert_eq!(table.steps(&cluster.state, LEADER, at(100)), [(Key::Snapshot(id), abort)]);
}

#[test]
fn fence_is_confirmed_only_when_it_is_due_and_for_the_current_epoch() {
    let mut cluster = Cluster::attached(&[1, 2]);
    cluster.done(Command::NodeDown { node: NodeId(1) });
    let mut table = HeartbeatTable::new(at(0)).replacing_after(Duration::from_secs(700));
    let fence = |epoch| replace::Action::Fence { volume: VOLUME, node: NodeId(1), epoch };
    assert!(!table.confirms(&cluster.state, fence(Epoch(1)), at(0)));
    assert_eq!(first_action(&mut table, &cluster, 0), (fence(Epoch(1)), 700));
    assert!(!table.confirms(&cluster.state, fence(Epoch(0)), at(700_000)));
}

#[test]
fn space_version_rises_after_a_change_but_only_in_the_next_turn() {
    let mut cluster = Cluster::attached(&[1, 2]);
    let mut table = HeartbeatTable::new(at(0));
    let first = table.space_version(&cluster.state, LEADER, at(0));
    assert_eq!(table.space_version(&cluster.state, LEADER, at(1)), first);
    cluster.shrink(2);
    assert_eq!(table.space_version(&cluster.state, LEADER, Instant(at(1).0 + 10)), first);
    let second = table.space_version(&cluster.state, LEADER, at(2));
    assert!(second > first);
    table.record_heartbeat(info(2), usage(2), at(2));
    assert!(table.space_version(&cluster.state, LEADER, at(3)) > second);
}

#[test]
fn volume_is_pending_only_while_it_lacks_a_replica() {
    let mut cluster = Cluster::attached(&[1, 2]);
    let mut table = HeartbeatTable::new(at(0));
    cluster.shrink(2);
    assert!(table.pending(&cluster.state, at(0)).contains(&VOLUME));
    cluster.grow(2);
    assert!(table.pending(&cluster.state, at(100)).is_empty());
}

#[test]
fn restarted_node_must_show_its_digest_again_before_an_upgrade_is_finalized() {
    let state = Cluster::new().state;
    let digest = crate::upgrade::Digest::of(&state);
    let mut table = HeartbeatTable::new(at(0)).finalizing_after(Some(Duration::ZERO));
    for node in [2, 3] {
        table.record_heartbeat(info(node), usage(node), at(0));
        table.upgrade.compare(NodeId(node), digest, digest);
    }
    let is_due =
        |table: &mut HeartbeatTable| table.upgrade.due(&state, LEADER, || false, at(600)).is_some();

    table.record_heartbeat(info(2), usage(2), at(300));
    assert!(is_due(&mut table));
    let restarted = NodeInfo { process: crate::testing::ENGINE, ..info(2) };
    table.record_heartbeat(restarted, usage(2), at(600));
    assert!(!is_due(&mut table));
    table.upgrade.compare(NodeId(2), digest, digest);
    assert!(is_due(&mut table));
}

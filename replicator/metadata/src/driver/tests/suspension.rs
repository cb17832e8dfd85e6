//! Members whose log went back in time, and members from before a forced recovery.

use super::super::*;
use super::cluster::{Cluster, info};
use crate::{Command, LogContents, Membership, Suspension, generation};

fn image(cluster: &Cluster, node: u64) -> LogContents {
    cluster.members[&node].log.contents.borrow().clone()
}

fn restore(cluster: &mut Cluster, node: u64, image: LogContents) {
    cluster.kill(node);
    *cluster.members[&node].log.contents.borrow_mut() = image;
    *cluster.members[&node].applied.durable.borrow_mut() = None;
    cluster.start(node).unwrap();
}

fn suspended(cluster: &Cluster, node: u64) -> Option<Suspension> {
    cluster.driver(node).status().suspended
}

/// Three registered voters that node 1 leads, and node 2's log from before the registrations.
fn registered() -> (Cluster, LogContents) {
    let mut cluster = Cluster::new(3, 0);
    assert_eq!(cluster.elect(), 1);
    let old = image(&cluster, 2);
    for node in 1..=3 {
        cluster.must(1, Command::RegisterNode(info(node)));
    }
    (cluster, old)
}

fn rejoin(cluster: &mut Cluster, leader: u64, node: u64) {
    cluster.must(
        leader,
        Command::Rejoin { node: NodeId(node), rolled_back: false, boots: Vec::new() },
    );
    cluster.input(node, Input::Reset(Box::new(cluster.state(leader).clone())));
}

#[test]
fn rolled_back_member_does_not_vote_until_it_has_rejoined() {
    let (mut cluster, old) = registered();
    restore(&mut cluster, 2, old);
    cluster.tick(3);
    cluster.kill(1);
    cluster.kill(2);
    cluster.start(2).unwrap();
    cluster.tick(100);
    assert_eq!((suspended(&cluster, 2), cluster.leader()), (Some(Suspension::RolledBack), None));

    cluster.start(1).unwrap();
    let leader = cluster.elect();
    rejoin(&mut cluster, leader, 2);
    cluster.kill(leader);
    let leader = cluster.elect();
    assert_eq!(cluster.state(2), cluster.state(leader));
    assert_eq!(cluster.state(2).nodes.len(), 3);
}

#[test]
fn appends_before_the_first_heartbeat_do_not_hide_a_rollback() {
    let (mut cluster, old) = registered();
    cluster.kill(2);
    cluster.must(1, Command::RegisterNode(info(1)));
    restore(&mut cluster, 2, old);
    cluster.must(1, Command::RegisterNode(info(3)));
    cluster.tick(3);
    assert_eq!(suspended(&cluster, 2), Some(Suspension::RolledBack));
}

#[test]
fn log_that_is_older_than_the_pool_is_noticed_without_a_leader() {
    let (mut cluster, old) = registered();
    let applied = cluster.state(2).applied;
    let current = image(&cluster, 2);
    for (log, expected) in [(current, None), (old, Some(Suspension::LogLost))] {
        restore(&mut cluster, 2, log);
        cluster.input(2, Input::ExpectIndex(applied));
        assert_eq!(suspended(&cluster, 2), expected);
    }
}

#[test]
fn restored_log_that_has_outgrown_the_pool_is_noticed_even_after_a_restart() {
    let mut cluster = Cluster::new(3, 0);
    let leader = cluster.elect();
    for node in 1..=3 {
        let build = crate::Build::current();
        cluster.must(leader, Command::RegisterNode(crate::NodeInfo { build, ..info(node) }));
    }
    cluster.must(leader, Command::FinalizeUpgrade { version: crate::ClusterVersion::LAST_COPY });
    let action = Command::RecordAction { volume: None, message: "action".into() };
    let images = [1, 2, 3].map(|node| (node, image(&cluster, node)));
    let before_image = cluster.state(leader).position();
    cluster.must(leader, action.clone());
    let catalog = cluster.state(leader).position();

    (1..=3).for_each(|node| cluster.kill(node));
    for (node, image) in images {
        restore(&mut cluster, node, image);
    }
    let leader = cluster.elect();
    (0..5).for_each(|_| _ = cluster.must(leader, action.clone()));
    cluster.kill(leader);
    cluster.start(leader).unwrap();
    cluster.tick(50);
    assert!(cluster.state(leader).applied > catalog.applied);
    cluster.input(leader, Input::ExpectIndex(catalog.applied));
    cluster.input(leader, Input::ExpectHistory(before_image));
    assert_eq!(suspended(&cluster, leader), None);
    cluster.input(leader, Input::ExpectHistory(catalog));
    assert_eq!(suspended(&cluster, leader), Some(Suspension::LogLost));
}

#[test]
fn pool_that_opens_after_a_rejoin_is_compared_with_the_new_log() {
    let (mut cluster, _) = registered();
    restore(&mut cluster, 2, LogContents::lost());
    rejoin(&mut cluster, 1, 2);
    let applied = cluster.state(2).applied;
    for (catalog, expected) in [(applied, None), (applied + 1, Some(Suspension::LogLost))] {
        cluster.input(2, Input::ExpectIndex(catalog));
        assert_eq!(suspended(&cluster, 2), expected);
    }
}

#[test]
fn member_notices_that_the_others_lost_committed_entries() {
    let (mut cluster, old) = registered();
    cluster.kill(1);
    restore(&mut cluster, 2, old.clone());
    restore(&mut cluster, 3, old);
    cluster.elect();
    cluster.start(1).unwrap();
    cluster.tick(5);
    assert_eq!(suspended(&cluster, 1), Some(Suspension::Diverged));
}

fn recover(cluster: &mut Cluster, node: u64) {
    let before = cluster.state(node).clone();
    let start = generation::next(before.applied, NodeId(node));
    let learners = (1..=3).filter(|other| *other != node).map(NodeId).collect();
    let membership = Membership { voters: [NodeId(node)].into(), learners };
    let recovered = State { applied: start, applied_term: start, membership, ..before };
    cluster.input(node, Input::Reset(Box::new(recovered)));
}

#[test]
fn separately_recovered_members_ignore_each_other() {
    let (mut cluster, _) = registered();
    cluster.kill(2);
    recover(&mut cluster, 1);
    cluster.kill(1);
    cluster.start(2).unwrap();
    recover(&mut cluster, 2);
    cluster.start(1).unwrap();
    cluster.tick(50);
    for node in [1, 2] {
        assert_eq!(cluster.driver(node).status().leader, Some(NodeId(node)));
    }
}

#[test]
fn former_quorum_yields_to_a_recovered_member() {
    let (mut cluster, _) = registered();
    let before = cluster.state(1).clone();
    recover(&mut cluster, 3);
    cluster.tick(30);
    assert_eq!(cluster.leader(), Some(3));
    for node in [1, 2] {
        cluster.input(node, Input::Reset(Box::new(before.clone())));
        assert_eq!(suspended(&cluster, node), Some(Suspension::Superseded));
        rejoin(&mut cluster, 3, node);
    }
    cluster.tick(5);
    assert_eq!(cluster.state(1), cluster.state(3));
}

#[test]
fn member_notices_that_the_others_use_a_term_again() {
    let mut cluster = Cluster::new(3, 0);
    let blank = image(&cluster, 1);
    assert_eq!(cluster.elect(), 1);
    let term = cluster.driver(1).status().term;
    for node in [1, 2, 3, 1, 2, 3] {
        cluster.must(1, Command::RegisterNode(info(node)));
    }
    cluster.kill(3);
    restore(&mut cluster, 1, blank.clone());
    restore(&mut cluster, 2, blank);
    assert_eq!((cluster.elect(), cluster.driver(1).status().term), (1, term));
    cluster.start(3).unwrap();
    cluster.tick(5);
    cluster.must(1, Command::RegisterNode(info(3)));
    cluster.tick(5);
    assert_eq!(suspended(&cluster, 3), Some(Suspension::Diverged));
    rejoin(&mut cluster, 1, 3);
    cluster.must(1, Command::RegisterNode(info(2)));
    cluster.tick(5);
    assert_eq!(cluster.state(3), cluster.state(1));
}

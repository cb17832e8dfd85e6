//! The sessions and the server of a shared volume (R35).

use super::scenario::replica;
use super::{Scenario, check};
use crate::{Command, FoundReplica};
use types::{Epoch, NodeId};

/// Each node is a client with its id as the session, and node 1 serves.
fn served() -> Scenario {
    let mut scenario = Scenario::new();
    for step in ["join 1 1", "join 2 2", "join 3 3", "begin 1", "activate ab", "confirm"] {
        scenario.must(step);
    }
    scenario
}

/// Lists the sessions, with `!` for one that is being fenced, and then the server.
fn summary(scenario: &Scenario) -> String {
    let volume = scenario.volume();
    let mut words = Vec::new();
    for (session, client) in &volume.share.clients {
        words.push(format!("{session}{}", if client.fencing { "!" } else { "" }));
    }
    if let Some(server) = volume.active_server() {
        let phase = if server.port.is_some() { "served" } else { "starting" };
        words.push(format!("{phase} on {}", server.node));
    }
    words.join(" ")
}

fn check_summaries(rows: &[(&str, &str)]) {
    for (steps, expected) in rows {
        let mut scenario = served();
        for step in steps.split("; ") {
            scenario.must(step);
        }
        assert_eq!(summary(&scenario), *expected, "{steps}");
    }
}

#[test]
fn a_fenced_session_is_listed_for_as_long_as_it_may_write() {
    check_summaries(&[
        ("down 3", "1 2 3 served on 1"),
        ("down 3; fence-client 3", "1 2 3! served on 1"),
        ("down 3; fence-client 3; confirm", "1 2 3! served on 1"),
        ("down 3; fence-client 3; confirm 2 3", "1 2 served on 1"),
        ("down 3; fence-client 3; up 3; leave 3 3; join 3 4", "1 2 3! 4 served on 1"),
        // The same server continues after a restart of its daemon.
        ("down 3; fence-client 3; begin 1; activate ab", "1 2 3! served on 1"),
        ("down 3; fence-client 3; detach clean", "1 2"),
        ("detach clean; down 3; fence-client 3", "1 2"),
        ("detach clean; begin 2 internal; down 3; fence-client 3", "1 2"),
        ("down 1; fence", "1! 2 3"),
        ("down 1; fence-client 1; fence-client 1", "1! 2 3"),
        ("down 1; fence-client 1; sealed b", "2 3"),
        ("down 1; fence; up 1; down 3; fence-client 3", "1! 2 3!"),
        ("down 1; fence; sealed b; up 1; join 1 4; fence-client 1", "2 3 4"),
    ]);
}

#[test]
fn only_a_new_server_ends_the_sessions_of_nodes_that_are_down() {
    check_summaries(&[
        ("leave 1 1; begin 1; activate ab", "2 3 served on 1"),
        ("down 3; begin 1; activate ab", "1 2 3 served on 1"),
        ("down 3; leave 1 1; detach clean; begin 2", "2 3"),
        ("down 3; leave 1 1; detach clean; begin 2; activate ab", "2 starting on 2"),
    ]);
}

#[test]
fn a_delayed_command_changes_no_later_session() {
    check_summaries(&[
        ("join 2 2", "1 2 3 served on 1"),
        ("join 2 4; leave 2 2", "1 3 4 served on 1"),
        ("leave 2 3", "1 2 3 served on 1"),
    ]);
    check(
        served,
        &[
            ("leave 3 3; join 3 3", "ClientsChanged"),
            ("down 3; fence-client 3; up 3; join 3 3", "ClientsChanged"),
            ("join 2 3", "ClientsChanged"),
            ("down 3; up 3; fence-client 3", "NotDown"),
            ("down 3; join 3 4", "NodeIsDown"),
            ("down 1; fence; confirm 1 @1", "Superseded"),
            ("down 1; fence; confirm 1", "WrongState"),
        ],
    );
}

#[test]
fn a_volume_is_either_shared_or_used_by_one_node() {
    check(
        Scenario::new,
        &[
            ("begin 1; join 2 1", "AttachedTo"),
            ("begin 1; join 1 1", "AttachedTo"),
            ("begin 1 internal; join 2 1", "Ok"),
            ("begin 1; down 1; join 2 1; begin 2", "NeedsFence"),
            ("join 2 1; begin 1", "HasClients"),
            ("join 2 1; begin 2; down 2; begin 1", "HasClients"),
            ("join 2 1; begin 1 internal", "Epoch 1 clean"),
            ("join 2 1; begin 1 internal; begin 1 i9", "HasClients"),
            ("join 2 1; leave 2 1; begin 1", "Epoch 1 clean"),
            ("join 2 1; delete", "HasClients"),
            ("join 2 1; down 2; delete", "Deleting 2"),
            ("delete; join 2 1", "Deleting"),
        ],
    );
    check(served, &[("snap s; taken s ab; detach clean; revert s u 1", "HasClients")]);
}

#[test]
fn deletion_removal_and_salvage_end_sessions() {
    check_summaries(&[("leave 2 2; leave 3 3; down 1; delete", "")]);

    let mut scenario = served();
    scenario.state.membership.voters.remove(&NodeId(3));
    scenario.must("remove 3");
    assert_eq!(summary(&scenario), "1 2 3! served on 1");

    let mut scenario = served();
    scenario.must("shrink b");
    scenario.must("down 1");
    let record = scenario.volume();
    let from = FoundReplica {
        replica: replica('b'),
        sealed: Epoch(1),
        size: record.size,
        snapshots: Vec::new(),
        partly_resynced: false,
    };
    let volume = record.volume;
    let isr_version = record.isr_version;
    scenario
        .apply(&Command::SalvageVolume { volume, isr_version, from, user: "me".into() })
        .unwrap();
    assert_eq!(summary(&scenario), "1! 2! 3!");
    scenario.must("sealed b");
    assert_eq!(summary(&scenario), "");
}

#[test]
fn server_remains_active_while_its_daemon_restarts() {
    check_summaries(&[("begin 1 i9", "1 2 3 served on 1")]);
}

#[test]
fn revocation_skips_the_sessions_that_an_outdated_record_may_lack() {
    let share = served().volume().share.clone();
    assert!(share.revoked(false).last_session > share.last_session.next());

    let unused = Scenario::new().volume().share.clone();
    assert!(!unused.is_in_use());
    assert_eq!(unused.revoked(false), unused);
}

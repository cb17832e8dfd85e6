//! Committed entries that cannot be applied. The panics are real: the event counter overflows.

use super::super::message;
use super::cluster::{Cluster, info};
use crate::*;
use raft::prelude::{Entry, EntryType};
use types::NodeId;

/// Three members with the same log, each of which contains bugs.
fn start_with(log: &LogContents) -> Cluster {
    let mut cluster = Cluster::new(3, 0);
    for node in 1..=3 {
        cluster.kill(node);
        let member = cluster.members.get_mut(&node).unwrap();
        member.config.contain_bugs = true;
        *member.log.contents.borrow_mut() = log.clone();
        cluster.start(node).unwrap();
    }
    cluster
}

/// A log in which only `events` more events can be numbered.
fn log_with_events_left(events: u64) -> LogContents {
    let first = LogContents::bootstrap(&[1, 2, 3].map(NodeId)).unwrap();
    let state = State::decode(&first.snapshot.state).unwrap();
    LogContents::starting_at(&State { last_event: u64::MAX - events, ..state }).unwrap()
}

fn log_with(kind: EntryType, data: Vec<u8>) -> LogContents {
    let mut log = log_with_events_left(0);
    let mut entry = Entry { index: 2, term: 1, data, ..Entry::default() };
    entry.set_entry_type(kind);
    log.entries.push(message::encode_entry(&entry));
    log
}

fn halted(cluster: &Cluster) -> Vec<String> {
    (1..=3).filter_map(|node| cluster.driver(node).status().halted).collect()
}

#[test]
fn members_halt_before_the_entry_until_a_forced_recovery() {
    let register = encode(&(0, Command::RegisterNode(info(1)))).unwrap();
    let cases = [
        (EntryType::EntryNormal, register, "entry 2 cannot be applied: Holdfast panicked"),
        (EntryType::EntryNormal, vec![11, 0xff], "2 cannot be read: malformed"),
        (EntryType::EntryConfChange, vec![0xff], "2 cannot be read"),
        (EntryType::EntryConfChangeV2, Vec::new(), "2 cannot be read"),
    ];
    for (kind, data, expected) in cases {
        let mut cluster = start_with(&log_with(kind, data));
        let before = cluster.state(1).clone();
        for _restart in 0..2 {
            for node in 1..=3 {
                cluster.kill(node);
                cluster.start(node).unwrap();
            }
            cluster.tick(100);
            let reasons = halted(&cluster);
            assert!(reasons.len() >= 2 && reasons[0].contains(expected), "{reasons:?}");
            assert_eq!(cluster.leader(), None);
            for node in 1..=3 {
                assert_eq!(cluster.state(node), &before);
                let stored = cluster.members[&node].log.contents.borrow().hard_state;
                assert_eq!(stored.suspended, None, "a fixed build must be able to continue");
            }
        }

        let start = generation::next(100, NodeId(1));
        let recovered = State { applied: start, applied_term: start, last_event: 0, ..before };
        for node in 1..=3 {
            cluster.input(node, Input::Reset(Box::new(recovered.clone())));
        }
        let leader = cluster.elect();
        cluster.must(leader, Command::RegisterNode(info(1)));
        assert_eq!(halted(&cluster), [""; 0]);
    }
}

#[test]
fn leader_refuses_a_command_that_would_halt_all_members() {
    let mut cluster = start_with(&log_with_events_left(0));
    let leader = cluster.elect();
    let ticket = cluster.propose(leader, Command::RegisterNode(info(1)));
    cluster.tick(5);
    let refused = cluster.proposed(ticket).unwrap().unwrap().1.unwrap_err().to_string();
    assert!(refused.contains("overflow"), "{refused}");
    assert_eq!(cluster.leader(), Some(leader));
    assert_eq!(halted(&cluster), [""; 0]);
}

#[test]
fn proposer_of_the_halting_entry_is_answered_and_earlier_entries_count() {
    let mut cluster = start_with(&log_with_events_left(1));
    let leader = cluster.elect();
    // Neither is committed when the other is proposed, so each passes its dry run.
    let tickets = [1, 2].map(|node| cluster.propose(leader, Command::RegisterNode(info(node))));
    cluster.tick(5);
    assert!(cluster.proposed(tickets[0]).unwrap().unwrap().1.is_ok());
    assert_eq!(cluster.proposed(tickets[1]), Some(Err(ProposeError::Dropped)));
    assert_eq!(Vec::from_iter(cluster.state(leader).nodes.keys()), [&NodeId(1)]);
    assert_eq!(cluster.driver(leader).status().suspended, Some(Suspension::Halted));
}

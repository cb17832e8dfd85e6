//! Single messages and reports: which of them are dropped, suspend a member, or let it return (R32).

use super::Cluster;
use super::cluster::info;
use crate::driver::message::encode_message;
use crate::{Command, Input, LogContents, State, Suspension, generation, sender_of};
use raft::prelude::{Entry, Message, MessageType};
use types::NodeId;

/// Node 1 leads in term 2. All members have committed entries 2 and 3 of that term.
fn running() -> Cluster {
    let mut cluster = Cluster::new(3, 0);
    assert_eq!(cluster.elect(), 1);
    assert_eq!(cluster.must(1, Command::RegisterNode(info(1))), 3);
    cluster.tick(3);
    assert_eq!(cluster.driver(2).status().term, 2);
    cluster
}

/// A message from node 1 to node 2.
fn message(kind: MessageType, term: u64) -> Message {
    let mut message = Message { from: 1, to: 2, term, ..Message::default() };
    message.set_msg_type(kind);
    message
}

/// Passes `input` to node 2, and returns why that node is then suspended.
fn suspension_after(cluster: &mut Cluster, input: Input) -> Option<Suspension> {
    cluster.input(2, input);
    let suspended = cluster.driver(2).status().suspended;
    assert_eq!(
        cluster.members[&2].log.contents.borrow().hard_state.suspended,
        suspended,
        "a suspension is durable"
    );
    suspended
}

fn receive(cluster: &mut Cluster, message: &Message) -> Option<Suspension> {
    suspension_after(cluster, Input::Message(encode_message(message)))
}

fn reset_at(cluster: &Cluster, applied_term: u64) -> Input {
    Input::Reset(Box::new(State { applied: 9, applied_term, ..cluster.state(1).clone() }))
}

#[test]
fn member_with_a_lost_log_starts_suspended_and_does_not_vote() {
    let mut cluster = Cluster::new(3, 0);
    cluster.kill(3);
    *cluster.members[&2].log.contents.borrow_mut() = LogContents::lost();
    cluster.start(2).unwrap();
    cluster.tick(50);
    assert_eq!(cluster.driver(2).status().suspended, Some(Suspension::LogLost));
    assert_eq!(cluster.leader(), None);
}

#[test]
fn suspended_sole_voter_does_not_elect_itself() {
    let mut cluster = Cluster::new(1, 0);
    cluster.input(1, Input::ExpectIndex(2));
    cluster.input(1, Input::Campaign);
    cluster.tick(50);
    assert_eq!(cluster.leader(), None);
}

#[test]
fn heartbeat_reveals_a_forgotten_entry_or_term() {
    let rolled_back = Some(Suspension::RolledBack);
    for (term, commit, expected) in
        [(2, 3, None), (2, 4, rolled_back), (3, 0, None), (3, 1, rolled_back), (1, 4, None)]
    {
        let heartbeat = Message { commit, ..message(MessageType::MsgHeartbeat, term) };
        assert_eq!(receive(&mut running(), &heartbeat), expected, "term {term}, commit {commit}");
    }
}

#[test]
fn heartbeat_commits_only_a_tail_of_its_own_term() {
    for (term, expected) in [(2, 4), (3, 3)] {
        let mut cluster = running();
        let entries = vec![Entry { index: 4, term: 2, ..Entry::default() }];
        let append =
            Message { index: 3, log_term: 2, entries, ..message(MessageType::MsgAppend, 2) };
        receive(&mut cluster, &append);
        for commit in [0, 4] {
            receive(&mut cluster, &Message { commit, ..message(MessageType::MsgHeartbeat, term) });
        }
        assert_eq!(cluster.driver(2).status().commit, expected, "term {term}");
    }
}

#[test]
fn append_that_contradicts_a_committed_entry_suspends() {
    let diverged = Some(Suspension::Diverged);
    for (index, log_term, expected) in [
        (3, 2, None),
        (3, 1, diverged),
        (3, 3, diverged),
        (4, 3, None),
        // The term of an entry before the snapshot is unknown, but not above those that follow.
        (0, 1, None),
        (0, 3, diverged),
    ] {
        let append = Message { index, log_term, ..message(MessageType::MsgAppend, 3) };
        assert_eq!(receive(&mut running(), &append), expected, "entry {index} of term {log_term}");
    }
}

#[test]
fn leader_ignores_responses_from_another_history() {
    let response = |term, index| Message {
        from: 2,
        to: 1,
        index,
        ..message(MessageType::MsgAppendResponse, term)
    };
    let rejection = |term, reject_hint| Message { reject: true, reject_hint, ..response(term, 3) };
    for (response, accepted) in [
        (response(2, 2), true),
        (response(2, 3), true),
        (response(2, 4), false),
        (response(3, 4), true),
        (rejection(2, 3), true),
        (rejection(2, 2), false),
        (rejection(3, 2), true),
    ] {
        let mut leader = running().members.remove(&1).unwrap().driver.unwrap();
        assert_eq!(leader.screen(response.clone()).unwrap().is_some(), accepted, "{response:?}");
    }
}

#[test]
fn superseded_member_returns_only_with_a_state_of_the_new_generation() {
    let recovered = generation::next(3, NodeId(1));
    let superseded = Some(Suspension::Superseded);
    let mut cluster = running();
    assert_eq!(suspension_after(&mut cluster, Input::ObserveTerm(99)), None);
    assert_eq!(suspension_after(&mut cluster, Input::ObserveTerm(recovered + 5)), superseded);
    for (term, expected) in [(2, superseded), (recovered, None)] {
        let reset = reset_at(&cluster, term);
        assert_eq!(suspension_after(&mut cluster, reset), expected);
        let stored = cluster.members[&2].log.contents.borrow().hard_state;
        assert_eq!(stored.term, recovered + 5, "the term never falls");
        assert_eq!(stored.vote, 2, "it may already have voted in this term");
    }
    assert_eq!(suspension_after(&mut cluster, Input::ExpectIndex(3)), None, "the log is new");
}

#[test]
fn healthy_member_ignores_a_reset_within_its_generation() {
    let mut cluster = running();
    cluster.input(2, reset_at(&cluster, 2));
    assert_eq!(cluster.state(2).applied, 3);
}

#[test]
fn new_node_follows_a_leader_of_any_generation() {
    let mut cluster = Cluster::new(1, 1);
    let heartbeat = message(MessageType::MsgHeartbeat, generation::next(1, NodeId(1)));
    assert_eq!(receive(&mut cluster, &heartbeat), None);
    assert_eq!(cluster.driver(2).status().leader, Some(NodeId(1)));
}

#[test]
fn sender_is_known_only_for_messages_that_a_peer_sends_in_its_own_name() {
    for (message, expected) in [
        (message(MessageType::MsgAppend, 2), Some(NodeId(1))),
        (Message { from: 0, ..message(MessageType::MsgAppend, 2) }, None),
        (message(MessageType::MsgPropose, 2), None),
        (message(MessageType::MsgTransferLeader, 2), None),
    ] {
        assert_eq!(sender_of(&encode_message(&message)), expected, "{message:?}");
    }
}

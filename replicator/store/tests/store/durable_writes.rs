//! Writes whose reply says as much as that of a flush (R29).

use crate::node::{DiskOp, MIB, Node, filled, write};
use store::{Admin, Output, PoolFeature, SessionId};
use wire::{Durability, Reply, Request, Role};

/// A replica whose first MiB is allocated and flushed.
fn node() -> (Node, SessionId) {
    let mut node = Node::new(32 * MIB);
    node.create(1, 8 * MIB);
    let (session, _) = node.attach(1, 1, Role::Engine);
    assert_eq!(node.write(session, 0, filled(MIB, 1), 1), Reply::Done);
    assert_eq!(node.ask(session, Request::Flush), Reply::Done);
    (node, session)
}

fn durable(offset: u64) -> Request {
    write(offset, filled(4096, 2), 1).with_durability(Durability::Durable)
}

/// How many syncs it takes to answer `request`.
fn syncs_for(node: &mut Node, session: SessionId, request: Request) -> u64 {
    let before = node.store.stats().syncs;
    let seq = node.send(session, request);
    while node.take(session, seq).is_none() {
        node.complete(0);
    }
    node.store.stats().syncs - before
}

#[test]
fn overwrite_takes_one_disk_operation() {
    let (mut node, session) = node();
    let seq = node.send(session, durable(4096));
    assert!(matches!(node.last[..], [Output::Write { durable: true, .. }]), "{:?}", node.last);
    node.complete(0);
    assert_eq!(node.take(session, seq), Some(Reply::Done));
    assert_eq!(syncs_for(&mut node, session, Request::Flush), 0);
}

#[test]
fn earlier_writes_and_records_take_a_sync() {
    for is_write_through in [false, true] {
        let (mut node, session) = node();
        node.store.set_write_through(is_write_through);
        assert_eq!(node.write(session, 0, filled(4096, 3), 1), Reply::Done);
        assert_eq!(syncs_for(&mut node, session, durable(4096)), 1);
        assert_eq!(syncs_for(&mut node, session, durable(4096)), 0);
        assert!(syncs_for(&mut node, session, durable(4 * MIB)) > 0, "its extent is new");
    }
}

#[test]
fn writes_of_one_commit_share_a_sync() {
    let (mut node, session) = node();
    assert_eq!(node.write(session, 65536, filled(4096, 3), 1), Reply::Done);
    node.send(session, write(32768, filled(4096, 3), 1));
    let last = node.send(session, durable(4096));
    node.complete(1);
    assert!(!node.in_flight.iter().any(|io| matches!(io.op, DiskOp::Sync { .. })));
    node.complete_all();
    assert_eq!(node.take(session, last), Some(Reply::Done));
    assert_eq!(syncs_for(&mut node, session, Request::Flush), 0);
}

#[test]
fn zeros_that_need_no_disk_write_still_cover_earlier_writes() {
    let (mut node, session) = node();
    node.admin(Admin::EnableFeature(PoolFeature::ZeroMarks)).unwrap();
    assert_eq!(node.write(session, 0, filled(4096, 3), 1), Reply::Done);
    let zeros = write(4 * MIB, filled(4096, 0), 1).with_durability(Durability::Durable);
    assert_eq!(syncs_for(&mut node, session, zeros), 1);
}

//! How replicas share the last free extents of a pool.

use store::SessionId;
use types::Era;
use wire::{Reply, Request, Role};

use crate::node::{MIB, Node, filled};

const EXTENT: u64 = 64 << 10;
const SIZE: u64 = 128 * MIB;

/// A pool with a reserve of about 60 extents, and two volumes that are each larger than the pool.
fn pool() -> (Node, SessionId, SessionId) {
    let mut node = Node::new(80 * MIB);
    node.create(1, SIZE);
    node.create(2, SIZE);
    let (one, _) = node.attach(1, 1, Role::Engine);
    let (two, _) = node.attach(2, 1, Role::Engine);
    (node, one, two)
}

/// Writes up to `most` new extents, starting at index `at`, until one is refused. Returns the index
/// at which it stopped.
fn grow(node: &mut Node, session: SessionId, mut at: u64, most: u64) -> u64 {
    let end = at + most;
    while at < end && node.write(session, at * EXTENT, filled(4096, 1), 1) == Reply::Done {
        at += 1;
    }
    at
}

fn free(node: &Node) -> u64 {
    node.store.stats().free / EXTENT
}

#[test]
fn growing_replica_is_throttled_then_stopped_while_others_continue() {
    let (mut node, one, two) = pool();
    let reserve = node.store.stats().reserve / EXTENT;
    assert!((50..70).contains(&reserve));
    let mut at = grow(&mut node, one, 0, u64::MAX >> 1);
    assert!(free(&node) > reserve * 3 / 4, "slowed down: {} of {reserve}", free(&node));
    for _ in 0..70 {
        node.pass(1000);
        let reached = grow(&mut node, one, at, 1000);
        assert!(reached - at <= 3, "a few each second: {}", reached - at);
        at = reached;
    }
    let left = free(&node);
    assert!((reserve / 2 - 1..=reserve / 2 + 2).contains(&left), "stopped: {left} of {reserve}");
    assert_eq!(node.write(one, 0, filled(2 * EXTENT, 7), 1), Reply::Done, "an overwrite");
    assert_eq!(grow(&mut node, two, 0, left / 3), left / 3, "the other one goes on");
    let discard = Request::Discard { offset: 0, len: 100 * EXTENT, era: Era(1) };
    assert_eq!(node.ask(two, discard.clone()), Reply::Done);
    assert_eq!(node.ask(one, discard), Reply::Done);
    assert!(grow(&mut node, one, at, 1000) > at + 60, "continues when space is freed");
}

#[test]
fn a_replica_alone_gets_everything() {
    let mut node = Node::new(80 * MIB);
    node.create(1, SIZE);
    let (one, _) = node.attach(1, 1, Role::Engine);
    grow(&mut node, one, 0, u64::MAX >> 1);
    assert_eq!(free(&node), 0);
}

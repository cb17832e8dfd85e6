//! The extents of removed versions are freed in steps (docs/internals/decisions/extent-maps.md).
//! `tests/crash` cuts power during them, and `tests/terabytes` measures them.

use std::num::NonZeroUsize;

use kit::Rng;
use store::{Admin, Input, Output, SessionId};
use types::{BLOCK, Era, SnapshotId};
use wire::{Reply, Request, Role, WireError};

use crate::node::{DiskOp, MIB, Node, filled, replica, write};
use crate::snapshots::id;

const EXTENT: u64 = 64 << 10;
const SIZE: u64 = 64 * MIB;
const SNAPSHOT: SnapshotId = id(1);

/// A pool that is filled by snapshot 1 of replica 1, whose head is empty. Each step frees at most one extent.
fn full_of_a_snapshot() -> (Node, SessionId) {
    let mut node = Node::new(32 * MIB);
    node.create(1, SIZE);
    let (session, _) = node.attach(1, 1, Role::Engine);
    for offset in (0..node.store.stats().free).step_by(EXTENT as usize) {
        assert_eq!(node.write(session, offset, filled(BLOCK, 1), 1), Reply::Done);
    }
    node.ask(session, Request::Snapshot { snapshot: SNAPSHOT, size: SIZE });
    node.ask(session, Request::Discard { offset: 0, len: SIZE, era: Era(1) });
    assert_eq!(node.store.stats().free, 0);
    node.store.limit_cleanup(NonZeroUsize::MIN);
    (node, session)
}

fn drop_snapshot() -> Admin {
    Admin::DropSnapshot { replica: replica(1), snapshot: SNAPSHOT }
}

/// Completes all disk operations except zeroing, whose completions would drive the cleanup to its end.
fn answer(node: &mut Node, admin: Admin) {
    node.step(Input::Admin { op: 1, admin });
    node.complete_all_but(|io| matches!(io.op, DiskOp::Zero { .. }));
    assert_eq!(node.admin[&1], Ok(()));
}

fn wants_another_step(node: &Node) -> bool {
    node.last.iter().any(|output| matches!(output, Output::Timer(at) if *at <= node.now))
}

#[test]
fn free_space_rises_step_by_step_after_the_answer() {
    for admin in [drop_snapshot(), Admin::DeleteReplica { replica: replica(1) }] {
        let (mut node, _) = full_of_a_snapshot();
        answer(&mut node, admin);
        let capacity = node.store.stats().capacity;
        assert!(node.store.stats().free < capacity / 2);
        while wants_another_step(&node) {
            let before = node.store.stats().free;
            node.step(Input::Tick);
            assert!((before..=before + EXTENT).contains(&node.store.stats().free));
        }
        assert_eq!(node.store.stats().free, capacity);
    }
}

#[test]
fn a_crash_completes_the_cleanup() {
    let (mut node, _) = full_of_a_snapshot();
    answer(&mut node, drop_snapshot());
    let stats = node.crash(&mut Rng::from_seed(1), 2).store.stats();
    assert_eq!(stats.free, stats.capacity);
}

#[test]
fn a_write_waits_for_the_space_that_is_being_freed() {
    let (mut node, session) = full_of_a_snapshot();
    let large = || write(SIZE - MIB, filled(MIB, 2), 1);
    assert_eq!(node.ask(session, large()), Reply::Failed(WireError::NoSpace));
    answer(&mut node, drop_snapshot());
    assert!(node.store.stats().free < MIB);
    let seq = node.send(session, large());
    while wants_another_step(&node) {
        node.step(Input::Tick);
        node.complete_all();
    }
    assert_eq!(node.take(session, seq), Some(Reply::Done));
}

#[test]
fn a_write_is_refused_once_the_cleanup_has_freed_nothing() {
    let (mut node, session) = full_of_a_snapshot();
    let empty = id(2);
    node.ask(session, Request::Snapshot { snapshot: empty, size: SIZE });
    node.admin(Admin::DropSnapshot { replica: replica(1), snapshot: empty }).unwrap();
    let seq = node.send(session, write(SIZE - MIB, filled(BLOCK, 2), 1));
    node.complete_all();
    assert_eq!(node.take(session, seq), None);
    while wants_another_step(&node) {
        node.step(Input::Tick);
    }
    assert_eq!(node.take(session, seq), Some(Reply::Failed(WireError::NoSpace)));
}

//! Clones and reverts (docs/internals/decisions/extent-maps.md). `tests/crash` cuts power under
//! them.

use store::{Admin, Input, SessionId, StoreError, Usage};
use types::{BLOCK, Epoch, Era, EraStamp, SnapshotId};
use wire::{Reply, Request, Role, WireError};

use crate::node::{DiskOp, MIB, Node, filled, incarnation, replica, volume, write};
use crate::snapshots::id;

const EXTENT: u64 = 64 << 10;
const SIZE: u64 = 32 * MIB;

/// Replica 1 with `mebibytes` of ones, and snapshot 1 of it.
fn source(mebibytes: u64) -> (Node, SessionId) {
    let mut node = Node::new(16 * MIB);
    node.create(1, SIZE);
    let (session, _) = node.attach(1, 1, Role::Engine);
    for at in 0..mebibytes {
        assert_eq!(node.write(session, at * MIB, filled(MIB, 1), 1), Reply::Done);
    }
    assert_eq!(node.ask(session, Request::Snapshot { snapshot: id(1), size: SIZE }), Reply::Done);
    (node, session)
}

pub fn request(n: u8, snapshot: SnapshotId, size: u64) -> Admin {
    let volume = volume(n);
    let incarnation = incarnation(n);
    Admin::CloneReplica {
        volume,
        replica: replica(n),
        incarnation,
        size,
        source: replica(1),
        snapshot,
    }
}

fn clone(node: &mut Node, n: u8) -> SessionId {
    node.admin(request(n, id(1), SIZE)).unwrap();
    node.attach(n, 1, Role::Engine).0
}

fn changed(node: &mut Node, session: SessionId, (epoch, era): (u64, u32)) -> Vec<u32> {
    let above = EraStamp { epoch: Epoch(epoch), era: Era(era) };
    match node.ask(session, Request::Intents { above, first: 0 }) {
        Reply::Regions { regions, next: None } => regions,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_clone_costs_one_log_block_and_outlives_its_source() {
    let (mut node, _) = source(8);
    let before = node.store.stats();
    node.step(Input::Admin { op: 1, admin: request(2, id(1), SIZE) });
    node.complete_all();
    let after = node.store.stats();
    assert_eq!((after.free, after.log_blocks), (before.free, before.log_blocks + 1));
    let session = clone(&mut node, 2);
    node.send(session, Request::Read { offset: 0, len: EXTENT as u32 });
    assert_eq!(node.in_flight.len(), 1);
    node.write(session, 0, filled(BLOCK, 2), 1);
    assert_eq!(node.store.replicas()[1].usage, Usage { used: 8 * MIB, exclusive: EXTENT });

    node.admin(Admin::DeleteReplica { replica: replica(1) }).unwrap();
    node.merge();
    node.ask(session, Request::CloseEra { era: Era(1) });
    assert_eq!(node.store.stats().free, before.free);
    assert_eq!(node.store.replicas()[0].usage, Usage { used: 8 * MIB, exclusive: 8 * MIB });
    assert_eq!(node.read(session, BLOCK, MIB as u32), filled(MIB, 1));
}

#[test]
fn an_inherited_extent_is_not_overwritten_under_a_read_of_its_former_user() {
    let (mut node, first) = source(1);
    let second = clone(&mut node, 2);
    node.admin(Admin::DropSnapshot { replica: replica(1), snapshot: id(1) }).unwrap();
    node.write(second, 0, filled(BLOCK, 2), 1);
    let read = node.send(second, Request::Read { offset: BLOCK, len: BLOCK as u32 });
    let slow = node.hold();
    assert!(matches!(slow.op, DiskOp::Read { .. }));
    node.merge();
    assert_eq!(node.store.stats().redirect_extents, 0);
    let written = node.send(first, write(BLOCK, filled(BLOCK, 3), 1));
    node.complete_all();
    node.resume([slow]);
    node.complete_all();
    assert!(
        matches!(node.take(second, read), Some(Reply::Data { data, .. }) if data == filled(BLOCK, 1))
    );
    assert_eq!(node.take(first, written), Some(Reply::Done));
}

#[test]
fn inherited_and_reverted_regions_count_for_a_resync() {
    let (mut node, first) = source(2);
    let second = clone(&mut node, 2);
    assert_eq!(changed(&mut node, second, (0, 0)), [0, 1], "for an empty replica");
    assert!(changed(&mut node, second, (0, 1)).is_empty(), "for another clone");

    node.write(first, SIZE - BLOCK, filled(BLOCK, 2), 1);
    node.ask(first, Request::CloseEra { era: Era(1) });
    node.ask(first, Request::Revert { snapshot: id(1), era: Era(2) });
    assert!(changed(&mut node, first, (1, 1)).contains(&31), "the revert has unmapped it");
    assert!(changed(&mut node, first, (1, 2)).is_empty());
}

#[test]
fn a_rebuild_needs_space_again_for_what_a_revert_brings_back() {
    let (mut node, session) = source(2);
    node.write(session, 0, filled(EXTENT, 2), 1);
    for (to, undo) in [(1, 2), (2, 3), (1, 4)] {
        let before = node.store.replicas()[0].repeated;
        node.ask(session, Request::Snapshot { snapshot: id(undo), size: SIZE });
        node.ask(session, Request::Revert { snapshot: id(to), era: Era(1) });
        assert_eq!(node.store.replicas()[0].repeated, before + EXTENT);
    }
    assert_eq!(node.restart(1).store.replicas()[0].repeated, 3 * EXTENT);
}

#[test]
fn a_full_pool_can_revert_and_undo_it() {
    let (mut node, session) = source(2);
    let full = (0..SIZE / EXTENT)
        .any(|at| node.write(session, at * EXTENT, filled(EXTENT, 2), 1) != Reply::Done);
    assert!(full && node.store.stats().free == 0);
    node.ask(session, Request::Snapshot { snapshot: id(2), size: SIZE });
    for (snapshot, bytes) in [(1, [1, 0]), (2, [2, 2])] {
        assert_eq!(
            node.ask(session, Request::Revert { snapshot: id(snapshot), era: Era(1) }),
            Reply::Done
        );
        assert_eq!(
            [0, 2 * MIB].map(|at| node.read(session, at, MIB as u32)),
            bytes.map(|byte| filled(MIB, byte))
        );
    }
}

#[test]
fn discards_in_clones_cannot_outgrow_the_checkpoint() {
    let (mut node, _) = source(8);
    let refused = (1..20).any(|n| {
        // An untouched clone separates each emptied one from the next.
        let [_, session] = [2 * n, 2 * n + 1].map(|n| clone(&mut node, n));
        node.ask(session, Request::Discard { offset: 0, len: SIZE, era: Era(1) })
            == Reply::Failed(WireError::NoSpace)
    });
    assert!(refused);
    let before = node.store.replicas();
    assert_eq!(node.restart(1).store.replicas(), before);
}

#[test]
fn wrong_requests_change_nothing() {
    let (mut node, session) = source(1);
    let other = clone(&mut node, 2);
    let before = node.store.replicas();
    assert!(matches!(node.admin(request(3, id(9), SIZE)), Err(StoreError::NoSnapshot { .. })));
    assert!(matches!(
        node.admin(request(3, id(1), MIB)),
        Err(StoreError::SmallerThanSource { .. })
    ));
    let revert = Request::Revert { snapshot: id(1), era: Era(1) };
    assert_eq!(node.ask(other, revert.clone()), Reply::Failed(WireError::NoSnapshot));
    assert_eq!(node.store.replicas(), before);
    node.send(session, write(0, filled(BLOCK, 2), 1));
    assert!(matches!(node.ask(session, revert), Reply::Failed(WireError::Invalid { .. })));
}

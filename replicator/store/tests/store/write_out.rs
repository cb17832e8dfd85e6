//! The checksum write-out on demand: before a snapshot (docs/internals/decisions/snapshots.md) or a
//! shutdown (docs/internals/decisions/repair.md).

use store::{Admin, FormatOptions, Input, SessionId};
use types::{BLOCK, Instant};
use wire::{Reply, Request, Role};

use crate::disk::SimDisk;
use crate::node::{MIB, Node, filled, format_options, write};
use crate::redirects::writes;

/// The checksums of three such extents share a page.
const EXTENT: u64 = MIB;
/// The checksums of this many extents take 80 pages, too many for the pause of a snapshot.
const MANY: u64 = 240;

/// A replica with unwritten checksums in its first `extents` extents.
fn modified(extents: u64) -> (Node, SessionId) {
    let mut disk = SimDisk::new(512 * MIB);
    let options = FormatOptions { extent_size: EXTENT, ..format_options() };
    store::format(&mut disk, &options).unwrap();
    let mut node = Node::open(disk, 1, Instant(1)).unwrap();
    node.create(1, 256 * MIB);
    let (session, _) = node.attach(1, 1, Role::Engine);
    for extent in 0..extents {
        assert_eq!(node.write(session, extent * EXTENT, filled(BLOCK, 1), 1), Reply::Done);
    }
    assert_eq!(node.ask(session, Request::Flush), Reply::Done);
    (node, session)
}

#[test]
fn a_replica_with_few_unwritten_checksums_is_prepared_for_a_snapshot_at_once() {
    let (mut node, session) = modified(2);
    let prepare = node.send(session, Request::PrepareSnapshot);
    assert_eq!(node.take(session, prepare), Some(Reply::Done));
}

#[test]
fn writing_the_checksums_waits_for_the_disk_and_keeps_sessions_open() {
    let (mut node, session) = modified(2);
    node.step(Input::Admin { op: 1, admin: Admin::WriteChecksums });
    assert!(node.admin.is_empty());
    node.complete_all();
    assert_eq!(node.admin[&1], Ok(()));
    assert_eq!(node.read(session, 0, BLOCK as u32), filled(BLOCK, 1));
}

#[test]
fn every_shutdown_request_waits_for_a_write_in_flight() {
    let (mut node, session) = modified(2);
    node.send(session, write(0, filled(BLOCK, 2), 1));
    let held = node.hold_all();
    for op in [1, 2] {
        node.step(Input::Admin { op, admin: Admin::Shutdown });
        node.complete_all();
    }
    assert!(node.admin.is_empty());

    node.resume(held);
    node.complete_all();
    assert_eq!(node.closed, [session]);
    assert_eq!(node.admin, [(1, Ok(())), (2, Ok(()))].into());
}

#[test]
fn writes_wait_for_the_write_out_while_a_replica_catches_up() {
    let (mut node, session) = modified(MANY);
    let prepare = node.send(session, Request::PrepareSnapshot);
    let write_out = node.hold_all();
    let slowed = node.send(session, write(0, filled(BLOCK, 2), 1));
    node.complete_all();
    assert_eq!(node.take(session, prepare), None);
    assert_eq!(node.take(session, slowed), None);

    // The first written page lets the write proceed, long before the replica has caught up.
    node.resume(write_out);
    while !node.in_flight.iter().any(|io| writes(io, 2)) {
        node.complete(0);
    }
    assert_eq!(node.take(session, prepare), None);

    // That write has used up the credit.
    let next = node.send(session, write(10 * EXTENT, filled(BLOCK, 3), 1));
    assert!(!node.in_flight.iter().any(|io| writes(io, 3)));

    node.complete_all();
    for request in [prepare, slowed, next] {
        assert_eq!(node.take(session, request), Some(Reply::Done));
    }
}

#[test]
fn a_catch_up_does_not_slow_writes_to_a_checksum_page_that_is_already_modified() {
    let (mut node, session) = modified(MANY);
    node.step(Input::Admin { op: 1, admin: Admin::WriteChecksums });
    node.hold_all();
    assert_eq!(node.write(session, 0, filled(BLOCK, 2), 1), Reply::Done);

    let prepare = node.send(session, Request::PrepareSnapshot);
    assert_eq!(node.write(session, BLOCK, filled(BLOCK, 3), 1), Reply::Done);
    assert_eq!(node.take(session, prepare), None);
}

#[test]
fn writes_are_not_slowed_once_the_replica_has_caught_up() {
    let (mut node, session) = modified(MANY);
    assert_eq!(node.ask(session, Request::PrepareSnapshot), Reply::Done);
    for extent in 0..60 {
        node.send(session, write(extent * EXTENT, filled(BLOCK, 2), 1));
    }
    assert_eq!(node.in_flight.iter().filter(|io| writes(io, 2)).count(), 60);
}

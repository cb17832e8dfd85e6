//! Sparse extents (docs/internals/decisions/redirect-on-write.md): unwritten blocks read as zeros,
//! although the disk has other data there (R23).

use kit::Rng;
use store::SessionId;
use types::{BLOCK, Era};
use wire::{Reply, Request, Role};

use crate::node::{DiskOp, InFlight, MIB, Node, filled, replica, write};
use crate::snapshots::{EXTENT, SIZE, allocated, drop_snapshot, read_snapshot, take};

fn attach(mut node: Node, epoch: u64) -> (Node, SessionId) {
    node.fail(|op| matches!(op, DiskOp::Zero { .. }).then_some(95));
    node.create(1, SIZE);
    let (session, _) = node.attach(1, epoch, Role::Engine);
    (node, session)
}

/// A volume with ones in its second block, on a disk that cannot zero and is full of nines.
fn sparse() -> (Node, SessionId) {
    let (mut node, session) = attach(Node::new(16 * MIB), 1);
    assert_eq!(node.write(session, BLOCK, filled(BLOCK, 1), 1), Reply::Done);
    let at = node.store.locate(replica(1), None, BLOCK).unwrap().unwrap().offset;
    node.disk.edit(at - BLOCK, BLOCK as usize).fill(9);
    node.disk.edit(at + BLOCK, SIZE as usize).fill(9);
    node.disk.persist();
    (node, session)
}

/// Checks reads and hashes of the first extent, which is zeros after these three blocks.
#[track_caller]
fn expect(node: &mut Node, session: SessionId, epoch: u64, blocks: [u8; 3]) {
    let mut data = blocks.map(|byte| [byte; BLOCK as usize]).concat();
    data.resize(EXTENT as usize, 0);
    assert!(node.read(session, 0, EXTENT as u32).as_slice() == data);
    let hash = types::content_hash(kit::ids::instance(epoch as u8), &data);
    assert_eq!(
        node.ask(session, Request::Hash { offset: 0, len: EXTENT }),
        Reply::Hashes(vec![hash])
    );
}

fn writes(io: &InFlight, byte: u8) -> bool {
    matches!(&io.op, DiskOp::Write { data, .. } if *data == filled(BLOCK, byte))
}

#[test]
fn every_reader_sees_the_data_behind_a_hole() {
    let (mut node, mut session) = sparse();
    // From memory, from the log, and from a checkpoint.
    for epoch in 1..=3 {
        expect(&mut node, session, epoch, [0, 1, 0]);
        let listed = node.ask(session, Request::Allocated { snapshot: None, first: 0, count: 8 });
        assert_eq!(listed, Reply::Regions { regions: vec![0], next: None });
        assert_eq!(crate::offline::read(&mut node.disk).images[0], [(1, 1)]);
        (node, session) = attach(node.restart(1), epoch + 1);
    }
    node.ask(session, Request::WriteZeroes { offset: 0, len: 2 * BLOCK, era: Era(1) });
    expect(&mut node, session, 4, [0; 3]);
}

#[test]
fn block_whose_record_outran_its_data_stays_a_hole() {
    let (mut node, session) = sparse();
    node.send(session, write(0, filled(BLOCK, 2), 1));
    node.complete_all_but(|io| writes(io, 2));
    node.hold();
    expect(&mut node, session, 1, [0, 1, 0]);
    let (mut node, session) = attach(node.restart(1), 2);
    expect(&mut node, session, 2, [0, 1, 0]);
}

#[test]
fn merge_does_not_copy_the_holes_of_a_sparse_base() {
    let (mut node, session) = sparse();
    take(&mut node, session, 1);
    node.write(session, 2 * BLOCK, filled(BLOCK, 2), 1);
    expect(&mut node, session, 1, [0, 1, 2]);
    node.merge();
    assert_eq!(read_snapshot(&mut node, session, 1, 2 * BLOCK, BLOCK), filled(BLOCK, 0));
    drop_snapshot(&mut node, 1);
    assert_eq!((allocated(&node), node.store.stats().sparse_extents), (1, 0));
    let (mut node, session) = attach(node.crash(&mut Rng::from_seed(1), 2), 2);
    expect(&mut node, session, 2, [0, 1, 2]);
}

#[test]
fn holes_are_filled_for_a_writer_that_rewrites_and_not_otherwise() {
    let (mut node, session) = sparse();
    node.merge();
    assert_eq!(node.store.stats().sparse_extents, 1);
    node.write(session, BLOCK, filled(BLOCK, 2), 1);
    assert_eq!(node.store.stats().sparse_extents, 0);
    expect(&mut node, session, 1, [0, 2, 0]);
}

#[test]
fn merge_of_a_discarded_extent_does_not_complete_its_successor() {
    let (mut node, session) = sparse();
    node.send(session, write(BLOCK, filled(BLOCK, 2), 1));
    node.complete_all_but(|io| writes(io, 0));
    let fill = node.hold();
    node.ask(session, Request::Discard { offset: 0, len: EXTENT, era: Era(1) });
    assert_eq!(node.write(session, 2 * BLOCK, filled(BLOCK, 3), 1), Reply::Done);
    node.resume([fill]);
    node.complete_all();
    expect(&mut node, session, 1, [0, 0, 3]);
}

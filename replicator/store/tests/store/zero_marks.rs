//! Zeroing takes no extent (docs/internals/decisions/extent-maps.md).

use kit::Rng;
use store::{Admin, PoolFeature, SessionId};
use types::{BLOCK, Buf, DIRTY_CHUNK, Era};
use wire::{Block, Digest, Reply, Request, Role};

use crate::clones::request;
use crate::node::{MIB, Node, filled, replica, write};
use crate::snapshots::id;

const EXTENT: u64 = 64 << 10;
const SIZE: u64 = 32 * MIB;
const HOLE: u64 = 32 << 10;
const IMAGE: u64 = 2 * MIB;

/// Replica 1 with an image of ones, and snapshot 1 of it, in a pool without zero marks.
fn image_without_marks() -> (Node, SessionId) {
    let mut node = Node::new(16 * MIB);
    node.create(1, SIZE);
    let (session, _) = node.attach(1, 1, Role::Engine);
    for at in 0..IMAGE / MIB {
        assert_eq!(node.write(session, at * MIB, filled(MIB, 1), 1), Reply::Done);
    }
    snapshot(&mut node, session, 1);
    (node, session)
}

fn image() -> (Node, SessionId) {
    let (mut node, session) = image_without_marks();
    node.admin(Admin::EnableFeature(PoolFeature::ZeroMarks)).unwrap();
    (node, session)
}

fn snapshot(node: &mut Node, session: SessionId, n: u8) {
    let request = Request::Snapshot { snapshot: id(n), size: SIZE };
    assert_eq!(node.ask(session, request), Reply::Done);
}

fn clone(node: &mut Node, n: u8) -> SessionId {
    node.admin(request(n, id(1), SIZE)).unwrap();
    node.attach(n, 1, Role::Engine).0
}

fn discard(offset: u64, len: u64) -> Request {
    Request::Discard { offset, len, era: Era(1) }
}

fn allocated(node: &Node) -> u64 {
    let stats = node.store.stats();
    stats.capacity - stats.free
}

/// Discards the second half of each extent of the image.
fn trim(node: &mut Node, session: SessionId) {
    for offset in (HOLE..IMAGE).step_by(EXTENT as usize) {
        assert_eq!(node.ask(session, discard(offset, HOLE)), Reply::Done);
    }
}

fn assert_trimmed(node: &mut Node, session: SessionId) {
    let extent = [filled(HOLE, 1).as_slice(), filled(HOLE, 0).as_slice()].concat();
    let expected = Buf::copy_of(&extent.repeat((MIB / EXTENT) as usize));
    for at in 0..IMAGE / MIB {
        assert!(node.read(session, at * MIB, MIB as u32) == expected);
    }
}

/// The first byte of each of the first four blocks.
fn first_blocks(node: &mut Node, session: SessionId) -> Vec<u8> {
    let data = node.read(session, 0, 4 * BLOCK as u32);
    data.as_slice().iter().step_by(BLOCK as usize).copied().collect()
}

#[test]
fn trimmed_clones_stay_shared() {
    // A pool that 0.4.0 must still be able to open reads the same, but copies the image for each clone.
    for ((mut node, source), expected) in [(image(), IMAGE), (image_without_marks(), 4 * IMAGE)] {
        let clones = [2, 3, 4].map(|n| clone(&mut node, n));
        assert_eq!(allocated(&node), IMAGE);
        for session in clones {
            trim(&mut node, session);
        }
        node.merge();
        assert_eq!(allocated(&node), expected);
        assert!(node.read(source, 0, MIB as u32) == filled(MIB, 1));

        let mut node = node.restart(1);
        for n in [2, 3, 4] {
            let (session, _) = node.attach(n, 2, Role::Engine);
            assert_trimmed(&mut node, session);
        }
        assert_eq!(allocated(&node), expected);
    }
}

#[test]
fn a_full_pool_can_discard_under_a_snapshot() {
    let (mut node, session) = image();
    let mut offset = IMAGE;
    while node.write(session, offset, filled(EXTENT, 2), 1) == Reply::Done {
        offset += EXTENT;
    }
    assert_eq!(node.store.stats().free, 0);
    trim(&mut node, session);
    assert_trimmed(&mut node, session);
    let read = Request::ReadSnapshot { snapshot: id(1), offset: 0, len: MIB as u32 };
    assert!(matches!(node.ask(session, read), Reply::Data { data, .. } if data == filled(MIB, 1)));

    // The last user of a marked extent overwrites it in place.
    node.admin(Admin::DropSnapshot { replica: replica(1), snapshot: id(1) }).unwrap();
    assert_eq!(node.write(session, HOLE, filled(BLOCK, 3), 1), Reply::Done);
    assert!(node.read(session, HOLE, BLOCK as u32) == filled(BLOCK, 3));
    assert!(node.read(session, HOLE + BLOCK, BLOCK as u32) == filled(BLOCK, 0));
}

#[test]
fn writes_of_zeros_take_no_extent() {
    let (mut node, session) = image();
    let requests = [
        Request::WriteZeroes { offset: 0, len: BLOCK, era: Era(1) },
        write(2 * BLOCK, filled(BLOCK, 0), 1),
        Request::WriteZeroes { offset: IMAGE + BLOCK, len: MIB, era: Era(1) },
        write(IMAGE - BLOCK, filled(MIB, 0), 1),
    ];
    for request in requests {
        assert_eq!(node.ask(session, request), Reply::Done);
        assert_eq!(allocated(&node), IMAGE);
    }
    assert_eq!(first_blocks(&mut node, session), [0, 1, 0, 1]);
    assert!(node.read(session, IMAGE - BLOCK, MIB as u32) == filled(MIB, 0));
}

#[test]
fn marks_survive_writes_merges_and_reverts() {
    let (mut node, session) = image();
    node.ask(session, discard(BLOCK, 2 * BLOCK));
    snapshot(&mut node, session, 2);
    node.write(session, BLOCK, filled(BLOCK, 2), 1);
    node.merge();
    assert_eq!(node.store.stats().redirect_extents, 0);
    assert_eq!(first_blocks(&mut node, session), [1, 2, 0, 1]);
    for (to, expected) in [(2, [1, 0, 0, 1]), (1, [1, 1, 1, 1])] {
        node.ask(session, Request::Revert { snapshot: id(to), era: Era(1) });
        assert_eq!(first_blocks(&mut node, session), expected);
    }
}

#[test]
fn a_power_cut_during_a_write_does_not_bring_discarded_data_back() {
    let mut found = std::collections::BTreeSet::new();
    for seed in 0..48 {
        let (mut node, session) = image();
        node.ask(session, discard(BLOCK, 2 * BLOCK));
        if seed % 2 == 0 {
            node.admin(Admin::DropSnapshot { replica: replica(1), snapshot: id(1) }).unwrap();
        }
        node.ask(session, Request::Flush);
        node.write(session, BLOCK, filled(BLOCK, 2), 1);
        let mut node = node.crash(&mut Rng::from_seed(seed), 2);
        let (session, _) = node.attach(1, 2, Role::Engine);
        found.insert(first_blocks(&mut node, session));
    }
    assert_eq!(Vec::from_iter(found), [[1, 0, 0, 1], [1, 2, 0, 1]]);
}

#[test]
fn backups_resyncs_and_scrubs_see_a_mark_as_a_change() {
    let (mut node, session) = image();
    let offset = MIB + DIRTY_CHUNK;
    node.ask(session, discard(offset, BLOCK));
    snapshot(&mut node, session, 2);
    let snapshot = Some(id(2));
    let base = Some(id(1));
    assert_eq!(
        node.ask(session, Request::Changed { base: id(1), snapshot: id(2), first: 0 }),
        Reply::Regions { regions: vec![1], next: None }
    );
    assert_eq!(
        node.ask(session, Request::Differences { snapshot, base, first: 0 }),
        Reply::Dirty { since: None, regions: vec![(1, 0b10)], next: None }
    );
    let check = Request::Check { snapshot, base, offset, len: 2 * BLOCK as u32, trust: false };
    assert_eq!(
        node.ask(session, check),
        Reply::Blocks(vec![Block::Verified(Digest::ZEROS), Block::Shared])
    );
}

#[test]
fn a_lost_block_is_discarded_only_in_its_own_volume() {
    let (mut node, session) = image();
    node.ask(session, Request::MarkLost { offset: BLOCK, era: Era(1) });
    snapshot(&mut node, session, 2);
    let before = allocated(&node);
    node.ask(session, discard(BLOCK, BLOCK));
    assert_eq!(first_blocks(&mut node, session), [1, 0, 1, 1]);
    assert_eq!(allocated(&node), before);
    let read = Request::ReadSnapshot { snapshot: id(2), offset: BLOCK, len: BLOCK as u32 };
    assert!(matches!(node.ask(session, read), Reply::Failed(_)));
}

#[test]
fn marks_leave_capacity_in_the_maps_for_other_volumes() {
    let (mut node, _) = image();
    let mut n = 1;
    // Each clone discards another block, so that no two share a mark.
    while allocated(&node) == IMAGE {
        n += 1;
        let session = clone(&mut node, n);
        for offset in (u64::from(n) * BLOCK..IMAGE).step_by(EXTENT as usize) {
            assert_eq!(node.ask(session, discard(offset, BLOCK)), Reply::Done);
        }
    }
    node.merge();
    node.create(99, SIZE);
    let (session, _) = node.attach(99, 1, Role::Engine);
    for at in 0..node.store.stats().free / MIB / 2 {
        assert_eq!(node.write(session, at * MIB, filled(MIB, 2), 1), Reply::Done);
    }
    let before = node.store.replicas();
    assert_eq!(node.restart(1).store.replicas(), before);
}

#[test]
fn a_trimmed_volume_that_fills_most_of_its_pool_can_be_deleted() {
    let (mut node, session) = image();
    let size = node.store.stats().capacity / 4 * 3 / EXTENT * EXTENT;
    for offset in (IMAGE..size).step_by(EXTENT as usize) {
        assert_eq!(node.write(session, offset, filled(EXTENT, 1), 1), Reply::Done);
    }
    snapshot(&mut node, session, 2);
    for offset in (0..size).step_by(EXTENT as usize) {
        assert_eq!(node.ask(session, discard(offset, BLOCK)), Reply::Done);
    }
    assert_eq!(allocated(&node), size);
    node.admin(Admin::KeepSnapshotsOnly { replica: replica(1) }).unwrap();
}

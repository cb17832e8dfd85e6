//! Checks, repairs, lost blocks, and the checksums after a restart
//! (docs/internals/decisions/repair.md).

mod bad_sectors;
mod requests;
mod unverified;

use kit::Rng;
use store::{Admin, Input, SessionId};
use types::{BLOCK, Era, SnapshotId, crc32c};
use wire::{Block, Reply, Request, Role, WireError};

use crate::node::{DiskOp, MIB, Node, filled, incarnation, replica, volume, write};
use crate::snapshots::id;

const SIZE: u64 = 2 * MIB;

/// Replica 1, whose first region is filled with ones.
fn written() -> (Node, SessionId) {
    let mut node = Node::new(16 * MIB);
    node.create(1, SIZE);
    let (session, _) = node.attach(1, 1, Role::Engine);
    assert_eq!(node.write(session, 0, filled(MIB, 1), 1), Reply::Done);
    assert_eq!(node.ask(session, Request::Flush), Reply::Done);
    (node, session)
}

fn snapshot(node: &mut Node, session: SessionId, n: u8) {
    assert_eq!(node.ask(session, Request::Snapshot { snapshot: id(n), size: SIZE }), Reply::Done);
}

/// Creates replica 2.
fn clone_first_snapshot(node: &mut Node) {
    let clone = Admin::CloneReplica {
        volume: volume(2),
        replica: replica(2),
        incarnation: incarnation(2),
        size: SIZE,
        source: replica(1),
        snapshot: id(1),
    };
    node.admin(clone).unwrap();
}

fn stored(node: &Node, snapshot: Option<SnapshotId>, block: u64) -> u64 {
    node.store.locate(replica(1), snapshot, block * BLOCK).unwrap().unwrap().offset
}

fn corrupt(node: &mut Node, snapshot: Option<SnapshotId>, block: u64) {
    let offset = stored(node, snapshot, block);
    node.disk.persist();
    node.disk.edit(offset, 3).fill(0xee);
}

fn request(snapshot: Option<SnapshotId>, base: Option<SnapshotId>, trust: bool) -> Request {
    Request::Check { snapshot, base, offset: 0, len: MIB as u32, trust }
}

/// One letter for each of the first four blocks.
fn check(node: &mut Node, session: SessionId, request: Request) -> String {
    let Reply::Blocks(blocks) = node.ask(session, request) else { panic!("refused") };
    let letter = |block: &Block| match block {
        Block::Shared => 's',
        Block::Verified(_) => 'v',
        Block::Unverified(_) => 'u',
        Block::Damaged { .. } => 'D',
        Block::Lost => 'L',
    };
    blocks.iter().take(4).map(letter).collect()
}

fn repair(snapshot: Option<SnapshotId>, block: u64, byte: u8) -> Request {
    Request::Repair { snapshot, offset: block * BLOCK, data: filled(BLOCK, byte) }
}

fn is_unreadable(node: &mut Node, session: SessionId, block: u64) -> bool {
    let read = Request::Read { offset: block * BLOCK, len: BLOCK as u32 };
    matches!(node.ask(session, read), Reply::Failed(WireError::Checksum { .. }))
}

#[test]
fn a_check_reads_only_what_a_version_does_not_share_with_its_base() {
    let (mut node, session) = written();
    snapshot(&mut node, session, 1);
    snapshot(&mut node, session, 2);
    assert_eq!(node.write(session, BLOCK, filled(BLOCK, 2), 1), Reply::Done);

    let mut bytes_read = |request| {
        node.send(session, request);
        let reads = node.hold_all();
        let len = |op: &DiskOp| if let DiskOp::Read { len, .. } = op { u64::from(*len) } else { 0 };
        let bytes: u64 = reads.iter().map(|io| len(&io.op)).sum();
        node.resume(reads);
        node.complete_all();
        bytes
    };
    assert_eq!(bytes_read(request(Some(id(1)), None, false)), MIB);
    assert_eq!(bytes_read(request(Some(id(2)), Some(id(1)), false)), 0);
    assert_eq!(bytes_read(request(None, Some(id(2)), false)), BLOCK);
    assert_eq!(check(&mut node, session, request(None, Some(id(2)), false)), "svss");
}

#[test]
fn a_check_names_each_corrupt_or_unreadable_block() {
    let (mut node, session) = written();
    corrupt(&mut node, None, 1);
    node.fail_reads_of(stored(&node, None, 3));
    assert_eq!(check(&mut node, session, request(None, None, false)), "vDvD");
    let Reply::Blocks(blocks) = node.ask(session, request(None, None, false)) else { panic!() };
    assert_eq!(blocks[3], Block::Damaged { expected: Some(crc32c(filled(BLOCK, 1).as_slice())) });
}

#[test]
fn one_repair_serves_the_volume_its_snapshot_and_a_clone_and_takes_no_space() {
    let (mut node, session) = written();
    snapshot(&mut node, session, 1);
    clone_first_snapshot(&mut node);
    let (of_clone, _) = node.attach(2, 1, Role::Engine);
    corrupt(&mut node, None, 1);
    let free = node.store.stats().free;

    // The clone's engine can change neither an intact block nor a damaged one.
    assert_eq!(node.ask(of_clone, repair(None, 0, 9)), Reply::Done);
    assert_eq!(
        node.ask(of_clone, repair(None, 1, 9)),
        Reply::Failed(WireError::Checksum { offset: BLOCK })
    );

    assert_eq!(node.ask(of_clone, repair(None, 1, 1)), Reply::Done);
    assert_eq!(check(&mut node, session, request(Some(id(1)), None, false)), "vvvv");
    assert_eq!(node.read(session, 0, MIB as u32), filled(MIB, 1));
    assert_eq!(node.store.stats().free, free);
}

#[test]
fn a_write_waits_for_the_repair_of_a_snapshot_whose_block_it_has_inherited() {
    let (mut node, session) = written();
    snapshot(&mut node, session, 1);
    corrupt(&mut node, None, 1);
    node.send(session, repair(Some(id(1)), 1, 1));
    node.complete(0);
    let repair_write = node.hold();
    assert!(matches!(repair_write.op, DiskOp::Write { .. }));

    node.admin(Admin::DropSnapshot { replica: replica(1), snapshot: id(1) }).unwrap();
    let seq = node.send(session, write(BLOCK, filled(BLOCK, 2), 1));
    node.complete_all();
    assert_eq!(node.take(session, seq), None);
    node.resume([repair_write]);
    node.complete_all();
    assert_eq!(node.read(session, BLOCK, BLOCK as u32), filled(BLOCK, 2));
}

/// An engine releases its range lock when it aborts a check.
#[test]
fn a_repair_never_undoes_a_write_in_whatever_order_they_run() {
    for seed in 0..40 {
        let (mut node, session) = written();
        corrupt(&mut node, None, 1);
        let mut requests = [repair(None, 1, 1), write(BLOCK, filled(BLOCK, 2), 1)];
        requests.rotate_left(seed as usize % 2);
        for request in requests {
            node.send(session, request);
        }
        let mut rng = Rng::from_seed(seed);
        while !node.in_flight.is_empty() {
            node.complete(rng.below(node.in_flight.len() as u64) as usize);
        }
        assert_eq!(node.read(session, BLOCK, BLOCK as u32), filled(BLOCK, 2), "{seed}");
    }
}

#[test]
fn a_lost_block_stays_lost_through_a_merge_and_a_power_cut_until_it_is_written() {
    let (mut node, session) = written();
    let mark = |block| Request::MarkLost { offset: block * BLOCK, era: Era(1) };
    assert_eq!(node.ask(session, mark(1)), Reply::Done);
    snapshot(&mut node, session, 1);
    // These go to a redirect extent, and to one that was not allocated.
    assert_eq!(node.ask(session, mark(2)), Reply::Done);
    assert_eq!(node.ask(session, mark(300)), Reply::Done);
    node.merge();
    assert_eq!(node.ask(session, Request::Flush), Reply::Done);

    let mut node = node.crash(&mut Rng::from_seed(1), 2);
    let (session, _) = node.attach(1, 2, Role::Engine);
    assert_eq!(check(&mut node, session, request(Some(id(1)), None, false)), "vLvv");
    assert_eq!(check(&mut node, session, request(None, None, true)), "vLLv");
    assert!([1, 2, 300].into_iter().all(|block| is_unreadable(&mut node, session, block)));

    assert_eq!(node.write(session, BLOCK, filled(BLOCK, 2), 1), Reply::Done);
    assert_eq!(node.ask(session, repair(None, 2, 3)), Reply::Done);
    assert_eq!(check(&mut node, session, request(None, None, false)), "vvvv");
}

#[test]
fn after_a_crash_only_a_comparison_makes_a_checksum_trusted() {
    let (node, _) = written();
    let mut node = node.restart(1);
    let (session, info) = node.attach(1, 2, Role::Engine);
    assert!(info.unverified);
    node.read(session, 0, MIB as u32);
    assert_eq!(check(&mut node, session, request(None, None, false)), "uuuu");

    // The region stays listed through a closed era and another crash.
    assert_eq!(node.ask(session, Request::CloseEra { era: Era(1) }), Reply::Done);
    let mut node = node.restart(1);
    let (session, _) = node.attach(1, 3, Role::Engine);
    let listed = node.ask(session, Request::Unverified { first: 0 });
    assert_eq!(listed, Reply::Regions { regions: vec![0], next: None });

    assert_eq!(check(&mut node, session, request(None, None, true)), "vvvv");
    assert_eq!(node.store.unverified(), []);
    corrupt(&mut node, None, 1);
    assert!(is_unreadable(&mut node, session, 1));
}

#[test]
fn damage_that_was_found_stays_known_through_crashes_until_its_block_is_written() {
    for seed in 0..10 {
        let (mut node, session) = written();
        // With the extent size of these tests, a page lists two blocks.
        corrupt(&mut node, None, 0);
        corrupt(&mut node, None, 1);
        if seed % 2 == 0 {
            assert_eq!(check(&mut node, session, request(None, None, false)), "DDvv");
        } else {
            assert!(is_unreadable(&mut node, session, 0) && is_unreadable(&mut node, session, 1));
        }
        assert_eq!(node.write(session, BLOCK, filled(BLOCK, 2), 1), Reply::Done);
        assert_eq!(node.ask(session, Request::Flush), Reply::Done);

        // Closing an era stores the region's checksums as unknown.
        let mut node = node.crash(&mut Rng::from_seed(seed), 2);
        let (session, _) = node.attach(1, 2, Role::Engine);
        assert_eq!(node.ask(session, Request::CloseEra { era: Era(1) }), Reply::Done);
        let mut node = node.crash(&mut Rng::from_seed(seed), 3);
        let (session, _) = node.attach(1, 3, Role::Engine);
        assert!(is_unreadable(&mut node, session, 0));
        assert_eq!(check(&mut node, session, request(None, None, true)), "Dvvv");
        assert_eq!(node.read(session, BLOCK, BLOCK as u32), filled(BLOCK, 2));

        // The checksum has survived, so a replica that returns can still repair the block.
        assert_ne!(node.ask(session, repair(None, 0, 9)), Reply::Done);
        assert_eq!(node.ask(session, repair(None, 0, 1)), Reply::Done);
        assert_eq!(check(&mut node, session, request(None, None, false)), "vvvv");
    }
}

#[test]
fn damage_that_a_merge_has_copied_stays_known_through_a_crash() {
    let (mut node, session) = written();
    snapshot(&mut node, session, 1);
    corrupt(&mut node, None, 1);
    assert_eq!(node.write(session, 0, filled(BLOCK, 2), 1), Reply::Done);
    node.merge();
    assert_ne!(stored(&node, None, 1), stored(&node, Some(id(1)), 1));

    let mut node = node.restart(1);
    let (session, _) = node.attach(1, 2, Role::Engine);
    assert!(is_unreadable(&mut node, session, 1));
}

#[test]
fn a_block_that_is_overwritten_with_its_damaged_content_is_intact_after_a_crash() {
    let (mut node, session) = written();
    let offset = stored(&node, None, 1);
    node.disk.persist();
    node.disk.edit(offset, BLOCK as _).fill(7);
    assert!(is_unreadable(&mut node, session, 1));
    assert_eq!(node.write(session, BLOCK, filled(BLOCK, 7), 1), Reply::Done);

    let mut node = node.restart(1);
    let (session, _) = node.attach(1, 2, Role::Engine);
    assert_eq!(node.read(session, BLOCK, BLOCK as u32), filled(BLOCK, 7));
}

#[test]
fn only_an_unverified_block_takes_the_checksum_of_another_replica() {
    let (mut node, _) = written();
    corrupt(&mut node, None, 1);
    let mut node = node.restart(1);
    let (session, _) = node.attach(1, 2, Role::Engine);
    let right = crc32c(filled(BLOCK, 1).as_slice());
    for (block, crc) in [(0, right), (1, right), (0, right + 1)] {
        let repair = Request::RepairChecksum { snapshot: None, offset: block * BLOCK, crc };
        assert_eq!(node.ask(session, repair), Reply::Done);
    }
    assert_eq!(check(&mut node, session, request(None, None, false)), "vDuu");
}

#[test]
fn clones_and_readers_learn_that_a_snapshot_has_unverified_blocks() {
    let mut node = written().0.restart(1);
    let (session, _) = node.attach(1, 2, Role::Engine);
    snapshot(&mut node, session, 1);
    clone_first_snapshot(&mut node);
    assert!(node.attach(2, 1, Role::Engine).1.unverified);

    let reader = node.session(Node::hello(1, 0, Role::Reader)).unwrap();
    let listed = node.ask(reader, Request::Unverified { first: 0 });
    assert_eq!(listed, Reply::Regions { regions: vec![0], next: None });
}

#[test]
fn reading_damaged_blocks_again_writes_nothing_even_if_their_list_is_full() {
    let (mut node, session) = written();
    for block in 0..MIB / BLOCK {
        corrupt(&mut node, None, block);
    }
    assert_eq!(check(&mut node, session, request(None, None, false)), "DDDD");
    let syncs = node.store.stats().syncs;
    assert_eq!(check(&mut node, session, request(None, None, false)), "DDDD");
    assert_eq!(node.store.stats().syncs, syncs);
}

#[test]
fn after_a_shutdown_nothing_is_unverified_even_if_the_power_is_cut() {
    for seed in 0..20 {
        let (mut node, session) = written();
        // This write is in flight when the shutdown begins.
        node.send(session, write(0, filled(BLOCK, 2), 1));
        node.step(Input::Admin { op: 1, admin: Admin::Shutdown });
        assert!(node.session(Node::hello(1, 2, Role::Engine)).is_err());
        node.complete_all();
        assert_eq!(node.admin[&1], Ok(()));

        let mut node = node.crash(&mut Rng::from_seed(seed), 2);
        corrupt(&mut node, None, 1);
        let (session, info) = node.attach(1, 2, Role::Engine);
        assert!(!info.unverified);
        assert_eq!(check(&mut node, session, request(None, None, false)), "vDvv");

        // The next crash is one again.
        assert_eq!(node.write(session, 0, filled(BLOCK, 3), 1), Reply::Done);
        let mut node = node.restart(2);
        let (session, _) = node.attach(1, 3, Role::Engine);
        assert_eq!(node.read(session, 0, BLOCK as u32), filled(BLOCK, 3));
    }
}

#[test]
fn a_shutdown_does_not_revive_the_checksums_that_a_crash_has_outdated() {
    let (mut node, session) = written();
    assert_eq!(node.ask(session, Request::CloseEra { era: Era(1) }), Reply::Done);
    assert_eq!(node.write(session, 0, filled(BLOCK, 2), 2), Reply::Done);
    let mut node = node.restart(1);
    node.admin(Admin::Shutdown).unwrap();

    let mut node = node.restart(1);
    let (session, info) = node.attach(1, 2, Role::Engine);
    assert!(info.unverified);
    assert_eq!(node.read(session, 0, BLOCK as u32), filled(BLOCK, 2));
}

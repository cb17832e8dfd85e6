//! Redirect-on-write (docs/internals/decisions/redirect-on-write.md): the cost of writes to shared
//! extents, and their ordering rules.

use kit::Rng;
use store::{Admin, Input, OpenError, SessionId};
use types::{BLOCK, Era};
use wire::{Reply, Request, Role, WireError};

use crate::node::{DiskOp, InFlight, MIB, Node, filled, open_options, replica, write};
use crate::snapshots::{EXTENT, SIZE, allocated, drop_snapshot, node, read_snapshot, take};

/// A volume full of ones, all shared with snapshot 1.
fn shared() -> (Node, SessionId) {
    let (mut node, session) = node();
    for offset in (0..SIZE).step_by(MIB as usize) {
        node.write(session, offset, filled(MIB, 1), 1);
    }
    take(&mut node, session, 1);
    (node, session)
}

/// Like [`shared`], with twos written to the first block.
fn redirected() -> (Node, SessionId) {
    let (mut node, session) = shared();
    assert_eq!(node.write(session, 0, filled(BLOCK, 2), 1), Reply::Done);
    (node, session)
}

/// The fill bytes of the first three blocks.
pub fn start(node: &mut Node, session: SessionId) -> [u8; 3] {
    [0, 1, 2].map(|block| {
        let data = node.read(session, block * BLOCK, BLOCK as u32);
        assert_eq!(data, filled(BLOCK, data.as_slice()[0]));
        data.as_slice()[0]
    })
}

fn start_of_reopened(mut node: Node) -> [u8; 3] {
    let (session, _) = node.attach(1, 2, Role::Engine);
    start(&mut node, session)
}

pub fn writes(io: &InFlight, byte: u8) -> bool {
    matches!(&io.op, DiskOp::Write { data, .. } if *data == filled(BLOCK, byte))
}

pub fn syncs(io: &InFlight) -> bool {
    matches!(io.op, DiskOp::Sync { .. })
}

fn first_offset(node: &Node) -> u64 {
    node.store.locate(replica(1), None, 0).unwrap().unwrap().offset
}

#[test]
fn redirected_write_costs_two_parallel_block_writes() {
    let (mut node, session) = shared();
    let mut rng = Rng::from_seed(1);
    for extent in 0..SIZE / EXTENT {
        let offset = extent * EXTENT + rng.below(EXTENT / BLOCK) * BLOCK;
        let seq = node.send(session, write(offset, filled(BLOCK, 2), 1));
        let plain = |io: &InFlight| matches!(io.op, DiskOp::Write { durable: false, .. });
        let (own, others): (Vec<_>, Vec<_>) = node.hold_all().into_iter().partition(plain);
        assert!(others.iter().all(|io| matches!(io.op, DiskOp::Zero { .. })), "{others:?}");
        let small =
            |io: &InFlight| matches!(&io.op, DiskOp::Write { data, .. } if data.len() == 4096);
        assert!(own.len() == 2 && own.iter().all(small), "its data and its record: {own:?}");
        node.resume(own);
        node.complete(rng.index(2));
        assert_eq!(node.take(session, seq), None, "R28 needs both");
        node.complete(0);
        assert_eq!(node.take(session, seq), Some(Reply::Done));
        node.resume(others);
        node.complete_all();
    }
    assert_eq!(node.store.stats().redirect_extents, SIZE / EXTENT);
    node.send(session, Request::Flush);
    node.merge();
    node.send(session, write(0, filled(EXTENT, 3), 1));
    assert_eq!(node.in_flight.len(), 1, "a merged extent is overwritten in place");
}

#[test]
fn batched_redirected_writes_share_one_log_block() {
    let (mut node, session) = after_another_owner();
    let mut out = Vec::new();
    for seq in 0..8 {
        let request = write(seq * EXTENT, filled(BLOCK, 2), 1);
        node.store.take(node.now, Input::Request { session, seq, request }, &mut out);
    }
    node.store.persist(&mut out);
    node.carry_out(out);
    let disk = node.hold_all();
    assert_eq!(disk.len(), 8 + 1);
    node.resume(disk);
    (0..9).for_each(|_| node.complete(0));
    assert!((0..8).all(|seq| node.take(session, seq) == Some(Reply::Done)));
}

#[test]
fn fully_overwritten_extent_does_not_read_its_base() {
    let (mut node, session) = shared();
    node.fail(|op| matches!(op, DiskOp::Read { .. }).then(|| panic!("a read")));
    node.write(session, 0, filled(EXTENT, 2), 1);
    assert_eq!(node.ask(session, Request::Flush), Reply::Done);
    assert_eq!(node.store.stats().redirect_extents, 0);
}

#[test]
fn a_block_that_has_not_arrived_is_read_from_the_base_also_after_a_restart() {
    let (mut node, session) = redirected();
    node.send(session, write(BLOCK, filled(BLOCK, 3), 1));
    node.complete_all_but(|io| writes(io, 3));
    node.hold();
    assert_eq!(start(&mut node, session), [2, 1, 1]);
    assert_eq!(start_of_reopened(node.restart(1)), [2, 1, 1]);
}

#[test]
fn second_write_of_a_block_never_undoes_the_flushed_first() {
    for seed in 0..8 {
        let (mut node, session) = redirected();
        assert_eq!(node.ask(session, Request::Flush), Reply::Done);
        assert_eq!(node.write(session, 0, filled(BLOCK, 3), 1), Reply::Done);
        let mut node = node.crash(&mut Rng::from_seed(seed), 2);
        let (session, _) = node.attach(1, 2, Role::Engine);
        assert!(node.read(session, 0, 4096).as_slice().iter().all(|byte| [2, 3].contains(byte)));
    }
}

/// Like [`shared`], after the extents of a volume full of nines were freed. Any attempt to zero
/// them panics.
fn after_another_owner() -> (Node, SessionId) {
    let (mut node, session) = shared();
    node.create(2, MIB);
    let (other, _) = node.attach(2, 1, Role::Engine);
    node.write(other, 0, filled(MIB, 9), 1);
    assert_eq!(node.ask(other, Request::Flush), Reply::Done);
    node.fail(|op| matches!(op, DiskOp::Zero { .. }).then(|| panic!("zeroing")));
    node.admin(Admin::DeleteReplica { replica: replica(2) }).unwrap();
    (node, session)
}

/// Writes twos to the first block, but lets only the record reach the disk. Returns the block's
/// pool offset.
fn outrun_by_its_record() -> (Node, u64) {
    let (mut node, session) = after_another_owner();
    node.write(session, BLOCK, filled(BLOCK, 3), 1);
    let place = node.store.locate(replica(1), None, BLOCK).unwrap().unwrap().offset - BLOCK;
    node.send(session, write(0, filled(BLOCK, 2), 1));
    node.complete_all_but(|io| writes(io, 2));
    node.hold();
    assert_eq!(node.disk.bytes(place, 4096), [9; 4096]);
    (node, place)
}

fn first_block_is_lost(node: &mut Node, epoch: u64) -> SessionId {
    let (session, _) = node.attach(1, epoch, Role::Engine);
    let reply = node.ask(session, Request::Read { offset: 0, len: 4096 });
    assert!(matches!(reply, Reply::Failed(WireError::Checksum { .. })), "{reply:?}");
    session
}

#[test]
fn unzeroed_redirect_extent_never_exposes_its_previous_owner() {
    let (node, _) = outrun_by_its_record();
    let mut node = node.restart(1);
    let (session, _) = node.attach(1, 2, Role::Engine);
    assert_eq!(start(&mut node, session), [1, 3, 1]);
    node.merge();
    assert_eq!(start(&mut node, session), [1, 3, 1]);
    assert_eq!(
        node.read(session, 2 * BLOCK, (EXTENT - 2 * BLOCK) as u32),
        filled(EXTENT - 2 * BLOCK, 1)
    );
}

#[test]
fn fully_overwritten_extent_keeps_its_base_until_its_last_block_has_arrived() {
    let (mut node, session) = after_another_owner();
    node.write(session, BLOCK, filled(EXTENT - BLOCK, 3), 1);
    node.send(session, Request::Flush);
    let sync = node.hold();
    assert!(syncs(&sync));
    node.send(session, write(0, filled(BLOCK, 2), 1));
    node.resume([sync]);
    node.complete_all_but(|io| writes(io, 2));
    node.hold();
    assert_eq!(start_of_reopened(node.restart(1)), [1, 3, 3]);
}

#[test]
fn failed_redirected_write_is_never_read() {
    let (mut node, session) = after_another_owner();
    node.send(session, write(0, filled(BLOCK, 2), 1));
    node.complete_all_but(|io| writes(io, 2));
    node.fail(|_| Some(5));
    node.complete(0);
    assert!(node.closed.contains(&session));
    let mut node = node.restart(2);
    let (session, _) = node.attach(1, 2, Role::Engine);
    assert_eq!(node.read(session, 0, 4096), filled(BLOCK, 1));
}

#[test]
fn only_a_preallocated_pool_is_written_where_it_was_never_zeroed() {
    for preallocated in [true, false] {
        let (mut node, _) = shared();
        node.disk.preallocated = preallocated;
        let free = first_offset(&node) + SIZE;
        node.disk.edit(free, (64 * MIB - free) as usize).fill(9);
        let mut node = node.restart(1);
        let (session, _) = node.attach(1, 2, Role::Engine);
        node.write(session, 0, filled(BLOCK, 2), 1);
        let hole = first_offset(&node) + BLOCK;
        assert_eq!(node.disk.bytes(hole, 4096), [if preallocated { 9 } else { 0 }; 4096]);
    }
}

#[test]
fn a_block_that_recovery_cannot_read_is_lost_until_it_is_written() {
    let (mut node, place) = outrun_by_its_record();
    node.disk.make_unreadable(place);
    let mut node = node.restart(1);
    first_block_is_lost(&mut node, 2);
    let mut node = node.restart(2);
    let session = first_block_is_lost(&mut node, 3);
    node.write(session, 0, filled(BLOCK, 4), 1);
    assert_eq!(start(&mut node, session), [4, 3, 1]);
}

#[test]
fn offline_reads_never_expose_a_previous_owner() {
    let (mut node, place) = outrun_by_its_record();
    assert_eq!(crate::offline::read(&mut node.disk).images[0][..3], [(0, 1), (1, 3), (2, 1)]);
    node.disk.make_unreadable(place);
    assert_eq!(crate::offline::read(&mut node.disk).damaged, [0]);
}

#[test]
fn the_marker_of_a_lost_block_is_ordinary_data_anywhere_else() {
    let (mut node, place) = outrun_by_its_record();
    node.disk.make_unreadable(place);
    let mut node = node.restart(1);
    let session = first_block_is_lost(&mut node, 2);
    let marker = node.disk.blocks.read(place, 4096);
    // The right place and the pool's id, which is public, do not make a marker.
    let mut forged = marker.as_slice().to_vec();
    let pool = crate::node::format_options().pool;
    forged.chunks_mut(512).for_each(|sector| sector[16..32].copy_from_slice(pool.as_bytes()));
    let blocks = [(0, types::Buf::copy_of(&forged)), (BLOCK, marker)];
    for (offset, data) in &blocks {
        assert_eq!(node.write(session, *offset, data.clone(), 1), Reply::Done);
    }
    // The era is open, so no checksums are known after the restart.
    let mut node = node.restart(1);
    let (session, _) = node.attach(1, 3, Role::Engine);
    for (offset, data) in blocks {
        assert_eq!(node.read(session, offset, 4096), data);
    }
}

#[test]
fn each_block_of_a_longer_write_is_recognised_by_recovery() {
    let (mut node, session) = shared();
    node.write(session, 0, filled(2 * BLOCK, 2), 1);
    let mut node = node.restart(1);
    let (session, _) = node.attach(1, 2, Role::Engine);
    assert_eq!(start(&mut node, session), [2, 2, 1]);
}

/// Like [`outrun_by_its_record`]. The second block is written but unconfirmed, and `reads` reads
/// fail after the one in which recovery asks for both blocks.
fn outage_at_an_unconfirmed_block(reads: u32) -> Node {
    let (mut node, place) = outrun_by_its_record();
    node.disk.outage = Some((place + BLOCK, 1 + reads));
    node
}

#[test]
fn a_block_that_recovery_reads_at_the_second_attempt_is_kept() {
    let mut node = outage_at_an_unconfirmed_block(1).restart(1);
    assert_eq!(node.disk.outage, None, "recovery has not looked at it");
    let (session, _) = node.attach(1, 2, Role::Engine);
    assert_eq!(start(&mut node, session), [1, 3, 1]);
}

#[test]
fn brief_disk_outage_fails_recovery_without_losing_a_block() {
    let mut node = outage_at_an_unconfirmed_block(4);
    let opened = store::open(&mut node.disk, &open_options(1)).err();
    assert!(matches!(opened, Some(OpenError::Io { errno: 5, .. })), "{opened:?}");
    let mut node = node.restart(1);
    let (session, _) = node.attach(1, 2, Role::Engine);
    assert_eq!(start(&mut node, session), [1, 3, 1]);
}

#[test]
fn marker_torn_by_an_interrupted_recovery_is_rewritten() {
    let (mut node, place) = outrun_by_its_record();
    node.disk.make_unreadable(place);
    let sector = node.restart(1).disk.bytes(place, 512);
    let (mut node, _) = outrun_by_its_record();
    node.disk.edit(place, 512).copy_from_slice(&sector);
    let mut node = node.restart(1);
    first_block_is_lost(&mut node, 2);
    assert_eq!(node.disk.bytes(place + 512, 512), sector);
}

#[test]
fn a_block_that_recovery_can_neither_read_nor_mark_fails_the_attempt() {
    let (mut node, place) = outrun_by_its_record();
    node.disk.make_unreadable(place);
    node.disk.unwritable.push(place);
    assert!(matches!(store::open(&mut node.disk, &open_options(1)), Err(OpenError::Io { .. })));
}

#[test]
fn a_merge_does_not_overwrite_a_concurrent_write_at_any_step() {
    for steps in 0..5 {
        let (mut node, session) = redirected();
        node.pass(1000);
        for _ in 0..steps {
            node.complete(0);
        }
        let merge = node.hold_all();
        let seq = node.send(session, write(BLOCK, filled(BLOCK, 3), 1));
        node.complete_all();
        node.resume(merge);
        node.complete_all();
        assert_eq!(
            (node.take(session, seq), node.store.stats().redirect_extents),
            (Some(Reply::Done), 0)
        );
        assert_eq!(start_of_reopened(node.restart(1)), [2, 3, 1]);
    }
}

#[test]
fn a_merge_does_not_sync_while_its_extent_waits_for_a_slow_write() {
    let (mut node, session) = redirected();
    let seq = node.send(session, write(BLOCK, filled(BLOCK, 3), 1));
    node.complete_all_but(|io| writes(io, 3));
    let slow = node.hold();
    node.pass(1000);
    node.complete_all_but(syncs);
    assert!(node.in_flight.is_empty(), "the merge would issue useless syncs in a loop");
    node.resume([slow]);
    node.complete_all();
    assert_eq!(
        (node.take(session, seq), node.store.stats().redirect_extents),
        (Some(Reply::Done), 0)
    );
    assert_eq!(start_of_reopened(node.restart(1)), [2, 3, 1]);
}

#[test]
fn a_merge_takes_another_sync_for_a_block_that_was_written_during_its_own() {
    let (mut node, session) = redirected();
    node.pass(1000);
    node.complete_all_but(syncs);
    node.send(session, write(BLOCK, filled(BLOCK, 3), 1));
    node.complete_all_but(syncs);
    node.complete(0);
    assert_eq!(node.store.stats().redirect_extents, 1);
    node.complete_all();
    assert_eq!(node.store.stats().redirect_extents, 0);
    assert_eq!(start_of_reopened(node.restart(1)), [2, 3, 1]);
}

const LAST_EXTENT: u64 = SIZE - EXTENT;

/// Whether the first round of merges after `work` reads the original base of the last extent.
fn last_extent_goes_first(work: impl FnOnce(&mut Node, SessionId)) -> bool {
    let (mut node, session) = shared();
    let base = node.store.locate(replica(1), None, LAST_EXTENT).unwrap().unwrap().offset;
    work(&mut node, session);
    node.pass(1000);
    let its = |io: &InFlight| matches!(io.op, DiskOp::Read { offset, .. } if offset == base);
    node.in_flight.iter().any(its)
}

fn redirect_all(node: &mut Node, session: SessionId) {
    for offset in (0..SIZE).step_by(EXTENT as usize) {
        assert_eq!(node.write(session, offset, filled(BLOCK, 2), 1), Reply::Done);
    }
}

#[test]
fn extent_is_merged_first_if_rewritten_or_if_no_snapshot_uses_its_base() {
    assert!(!last_extent_goes_first(redirect_all));
    assert!(last_extent_goes_first(|node, session| {
        redirect_all(node, session);
        node.write(session, LAST_EXTENT, filled(BLOCK, 3), 1);
    }));
    assert!(last_extent_goes_first(|node, session| {
        node.write(session, LAST_EXTENT, filled(BLOCK, 3), 1);
        take(node, session, 2);
        redirect_all(node, session);
        drop_snapshot(node, 1);
    }));
}

#[test]
fn a_merge_that_ends_after_its_era_has_its_checksums() {
    let (mut node, session) = redirected();
    assert_eq!(node.ask(session, Request::CloseEra { era: Era(1) }), Reply::Done);
    node.merge();
    let node = node.restart(1);
    let place = node.store.locate(replica(1), None, BLOCK).unwrap().unwrap();
    assert!(place.trusted && node.verifies(BLOCK) && place.offset == first_offset(&node) + BLOCK);
    assert_eq!(start_of_reopened(node), [2, 1, 1]);
}

#[test]
fn bases_outlive_their_snapshots_until_they_are_merged() {
    let (mut node, session) = redirected();
    take(&mut node, session, 2);
    node.write(session, BLOCK, filled(BLOCK, 3), 1);
    drop_snapshot(&mut node, 1);
    assert_eq!(read_snapshot(&mut node, session, 2, BLOCK, BLOCK), filled(BLOCK, 1));
    drop_snapshot(&mut node, 2);
    assert_eq!((start(&mut node, session), allocated(&node)), ([2, 3, 1], SIZE / EXTENT + 2));
    node.merge();
    assert_eq!((start(&mut node, session), allocated(&node)), ([2, 3, 1], SIZE / EXTENT));
}

#[test]
fn at_the_redirect_limit_a_write_needs_a_merge_and_a_disk_outage_loses_nothing() {
    let (mut node, session) = shared();
    let extents = SIZE / EXTENT;
    let limit = node.store.stats().capacity / EXTENT / 3;
    for n in 0..limit {
        take(&mut node, session, 1 + (n / extents) as u8);
        assert_eq!(node.write(session, n % extents * EXTENT, filled(BLOCK, 2), 1), Reply::Done);
    }
    node.fail(|op| matches!(op, DiskOp::Read { .. }).then_some(5));
    let seq = node.send(session, write(SIZE - BLOCK, filled(BLOCK, 2), 1));
    node.complete_all();
    assert_eq!(node.take(session, seq), None);
    assert_eq!(node.events, [store::Event::PoolFailed { errno: 5 }]);

    let mut node = node.restart(1);
    let (session, _) = node.attach(1, 2, Role::Engine);
    assert_eq!(node.write(session, SIZE - BLOCK, filled(BLOCK, 2), 1), Reply::Done);
    assert!(node.events.is_empty() && node.store.stats().redirect_extents <= limit);
    assert_eq!(start_of_reopened(node.restart(1)), [2, 1, 1]);
}

#[test]
fn a_sync_begins_at_four_unconfirmed_mebibytes_and_writes_go_on_beside_it() {
    let (mut node, _) = shared();
    // Avoid the extra syncs caused by zeroing extents and by marking ahead of a sequential stream.
    node.disk.preallocated = true;
    let mut node = node.restart(1);
    let (session, _) = node.attach(1, 2, Role::Engine);
    for n in 1..=SIZE / MIB {
        let seq = node.send(session, write(SIZE - n * MIB, filled(MIB, 2), 1));
        node.complete_all_but(syncs);
        assert_eq!(node.take(session, seq), Some(Reply::Done));
        assert_eq!(node.in_flight.len(), usize::from(n >= 4), "after {n} MiB");
    }
}

#[test]
fn no_more_than_eight_mebibytes_are_unconfirmed() {
    let mut node = Node::new(64 * MIB);
    node.create(1, 9 * MIB);
    let (session, _) = node.attach(1, 1, Role::Engine);
    for n in 0..9 {
        node.write(session, n * MIB, filled(MIB, 1), 1);
    }
    take(&mut node, session, 1);
    for n in 0..9 {
        node.send(session, write(n * MIB, filled(MIB, 2), 1));
    }
    node.complete_all_but(syncs);
    assert_eq!(node.replies.len(), 8);
    node.complete_all();
    assert_eq!(node.replies.values().filter(|reply| **reply == Reply::Done).count(), 9);
}

/// A fully shared 8 MiB volume in a pool at its limit of redirect extents. Also returns the end
/// offset of those extents.
fn at_the_bound() -> (Node, SessionId, u64) {
    let mut node = Node::new(20 * MIB);
    node.create(1, 8 * MIB);
    let (session, _) = node.attach(1, 1, Role::Engine);
    for offset in (0..8).map(|mib| mib * MIB) {
        node.write(session, offset, filled(MIB, 1), 1);
    }
    let snapshot = Request::Snapshot { snapshot: types::SnapshotId::default(), size: 8 * MIB };
    assert_eq!(node.ask(session, snapshot), Reply::Done);
    let bound = node.store.stats().capacity / EXTENT / 3;
    for extent in 0..bound {
        node.write(session, extent * EXTENT, filled(BLOCK, 2), 1);
    }
    assert_eq!(node.store.stats().redirect_extents, bound);
    (node, session, bound * EXTENT)
}

#[test]
fn at_the_bound_a_large_write_is_not_overtaken_by_small_ones() {
    let (mut node, session, end) = at_the_bound();
    let large = node.send(session, write(7 * MIB, filled(MIB, 3), 1));
    let small = node.send(session, write(end, filled(BLOCK, 4), 1));
    while !node.in_flight.iter().any(|io| writes(io, 4)) {
        node.complete(0);
    }
    assert_eq!(node.take(session, large), Some(Reply::Done));
    node.complete_all();
    assert_eq!(node.take(session, small), Some(Reply::Done));
}

#[test]
fn at_the_bound_a_write_uses_the_capacity_that_a_discard_just_freed() {
    let (mut node, session, end) = at_the_bound();
    // While this request's record is written, the records of the next two collect in one group.
    node.send(session, Request::MarkIntent { offset: 0, len: MIB, era: Era(2) });
    let waiting = node.send(session, write(7 * MIB, filled(BLOCK, 3), 2));
    node.send(session, Request::Discard { offset: 0, len: end, era: Era(2) });
    node.complete_all();
    assert_eq!(node.take(session, waiting), Some(Reply::Done));
}

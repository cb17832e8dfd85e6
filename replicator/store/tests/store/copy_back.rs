//! Thin redirect extents stay unmerged, and are copied back
//! (docs/internals/decisions/redirect-on-write.md). `tests/crash` cuts power under them.

use kit::Rng;
use store::{Admin, Input, PoolFeature, SessionId};
use types::{BLOCK, Era};
use wire::{Reply, Request, Role, WireError};

use crate::node::{DiskOp, InFlight, MIB, Node, filled, replica};
use crate::redirects::{start, syncs, writes};
use crate::snapshots::{EXTENT, SIZE, allocated, drop_snapshot, id, node, take};
use crate::{clones, offline};

const ENABLE: Admin = Admin::EnableFeature(PoolFeature::CopyBack);

/// Snapshot 1 has an extent of ones. Snapshot 2 and the head have twos in its second block.
fn chain_without_feature() -> (Node, SessionId) {
    let (mut node, session) = node();
    node.write(session, 0, filled(EXTENT, 1), 1);
    take(&mut node, session, 1);
    node.write(session, BLOCK, filled(BLOCK, 2), 1);
    take(&mut node, session, 2);
    (node, session)
}

fn chain() -> (Node, SessionId) {
    let (mut node, session) = chain_without_feature();
    node.admin(ENABLE).unwrap();
    (node, session)
}

/// Lets all merges end. Returns the numbers of forward merges, of copy-backs, and of remaining redirect extents.
fn merges(node: &mut Node) -> [u64; 3] {
    node.merge();
    node.merge();
    let stats = node.store.stats();
    assert!(!stats.merging);
    [
        stats.merged_extents - stats.copied_back_extents,
        stats.copied_back_extents,
        stats.redirect_extents,
    ]
}

/// The pool offset of the block of twos.
fn twos(node: &Node) -> u64 {
    node.store.locate(replica(1), None, BLOCK).unwrap().unwrap().offset
}

fn corrupt_twos(node: &mut Node) {
    let offset = twos(node);
    node.disk.persist();
    node.disk.edit(offset, BLOCK as usize).fill(9);
}

/// Drops snapshot 1, and holds back the write that copies a block of `byte` into its extent.
fn hold_copy(node: &mut Node, byte: u8) -> InFlight {
    drop_snapshot(node, 1);
    node.pass(1000);
    node.complete_all_but(|io| writes(io, byte));
    assert!(node.store.stats().merging);
    node.hold()
}

#[test]
fn nothing_is_copied_back_until_all_superblocks_have_the_flag() {
    let (mut node, _) = chain_without_feature();
    node.step(Input::Admin { op: 1, admin: ENABLE });
    node.complete(0);
    node.complete(0);
    let last = node.hold();
    drop_snapshot(&mut node, 1);
    assert_eq!(merges(&mut node), [1, 0, 0]);
    assert!(node.admin.is_empty());
    node.resume([last]);
    node.complete_all();
    assert_eq!(node.admin[&1], Ok(()));
}

#[test]
fn snapshots_can_be_dropped_in_any_order_also_across_a_power_cut() {
    for order in [[1, 2], [2, 1]] {
        let (mut node, session) = chain();
        node.write(session, 2 * BLOCK, filled(BLOCK, 3), 1);
        take(&mut node, session, 3);
        node.write(session, 0, filled(BLOCK, 4), 1);
        node.ask(session, Request::Flush);
        assert_eq!(merges(&mut node), [0, 0, 3]);
        let mut images = offline::read(&mut node.disk).images;

        drop_snapshot(&mut node, order[0]);
        assert_eq!(merges(&mut node), [0, 1, 2]);
        images.remove(order[0].into());
        assert_eq!(offline::read(&mut node.disk).images, images);

        drop_snapshot(&mut node, order[1]);
        let mut node = node.crash(&mut Rng::from_seed(1), 2);
        assert_eq!(merges(&mut node), [0, 1, 1]);
        images.remove(1);
        assert_eq!(offline::read(&mut node.disk).images, images);
        assert_eq!(allocated(&node), 2);
    }
}

#[test]
fn an_extent_is_merged_once_more_than_a_quarter_is_written() {
    let (mut node, session) = chain();
    node.write(session, 0, filled(EXTENT / 4, 3), 1);
    assert_eq!(merges(&mut node), [0, 0, 2]);
    node.write(session, EXTENT / 2, filled(BLOCK, 3), 1);
    assert_eq!(merges(&mut node), [2, 0, 0]);
}

#[test]
fn a_chain_has_a_bounded_length() {
    let (mut node, session) = chain();
    for n in 3..42 {
        node.write(session, 0, filled(BLOCK, n), 1);
        take(&mut node, session, n);
    }
    assert_eq!(merges(&mut node), [8, 0, 32]);
}

#[test]
fn thin_extents_are_merged_near_the_limit_of_the_pool() {
    let (mut node, session) = chain();
    for n in 3..8 {
        for offset in (0..SIZE).step_by(EXTENT as usize) {
            assert_eq!(node.write(session, offset, filled(BLOCK, n), 1), Reply::Done);
        }
        take(&mut node, session, n);
    }
    let quarter = node.store.stats().capacity / EXTENT / 4;
    assert!((quarter - 12..=quarter).contains(&merges(&mut node)[2]));
}

#[test]
fn a_base_is_not_written_while_a_clone_reads_through_it() {
    let (mut node, session) = chain();
    node.admin(clones::request(2, id(1), SIZE)).unwrap();
    let (clone, _) = node.attach(2, 1, Role::Engine);
    drop_snapshot(&mut node, 1);
    assert_eq!(merges(&mut node), [0, 0, 1]);
    // Now no version maps the base, but two redirect extents need it.
    node.write(clone, 0, filled(BLOCK, 3), 1);
    assert_eq!(merges(&mut node)[2], 0);
    assert_eq!(start(&mut node, clone), [3, 1, 1]);
    assert_eq!(start(&mut node, session), [1, 2, 1]);
}

#[test]
fn a_copy_back_waits_for_reads_of_the_dropped_snapshot() {
    let (mut node, session) = chain();
    let read = Request::ReadSnapshot { snapshot: id(1), offset: BLOCK, len: BLOCK as u32 };
    let seq = node.send(session, read);
    let held = node.hold_all();
    drop_snapshot(&mut node, 1);
    node.merge();
    node.resume(held);
    assert_eq!(merges(&mut node), [0, 1, 0]);
    let Some(Reply::Data { data, .. }) = node.take(session, seq) else { panic!("no data") };
    assert_eq!(data, filled(BLOCK, 1));
}

#[test]
fn a_copy_back_waits_until_the_discard_of_a_clone_is_durable() {
    let (mut node, _) = chain();
    node.admin(clones::request(2, id(1), SIZE)).unwrap();
    let (clone, _) = node.attach(2, 1, Role::Engine);
    drop_snapshot(&mut node, 1);
    node.ask(clone, Request::Discard { offset: 0, len: MIB, era: Era(1) });
    node.pass(1000);
    node.complete_all_but(|io| {
        assert!(!writes(io, 2));
        syncs(io) || matches!(io.op, DiskOp::Write { durable: true, .. })
    });
    assert_eq!(merges(&mut node), [0, 1, 0]);
}

#[test]
fn a_write_during_a_copy_back_is_kept() {
    let (mut node, session) = chain();
    let copy = hold_copy(&mut node, 2);
    drop_snapshot(&mut node, 2);
    node.write(session, BLOCK, filled(BLOCK, 3), 1);
    take(&mut node, session, 3);
    node.resume([copy]);
    assert_eq!(merges(&mut node), [0, 1, 0]);
    assert_eq!(start(&mut node, session), [1, 3, 1]);
}

#[test]
fn a_repair_during_a_copy_back_is_kept() {
    let (mut node, session) = chain();
    corrupt_twos(&mut node);
    let copy = hold_copy(&mut node, 9);
    let repair = Request::Repair { snapshot: Some(id(2)), offset: BLOCK, data: filled(BLOCK, 2) };
    assert_eq!(node.ask(session, repair), Reply::Done);
    node.resume([copy]);
    assert_eq!(merges(&mut node), [0, 1, 0]);
    assert_eq!(start(&mut node, session), [1, 2, 1]);
}

#[test]
fn damage_that_is_copied_back_stays_detectable() {
    let make_unreadable = |node: &mut Node| node.fail_reads_of(twos(node));
    for damage in [corrupt_twos, make_unreadable] {
        let (mut node, _) = chain();
        damage(&mut node);
        drop_snapshot(&mut node, 1);
        assert_eq!(merges(&mut node), [0, 1, 0]);
        // The crash then makes the checksums of the extent unknown.
        drop_snapshot(&mut node, 2);
        let mut node = node.crash(&mut Rng::from_seed(1), 2);
        let (session, _) = node.attach(1, 2, Role::Engine);
        let reply = node.ask(session, Request::Read { offset: 0, len: EXTENT as u32 });
        assert_eq!(reply, Reply::Failed(WireError::Checksum { offset: BLOCK }));
    }
}

#[test]
fn a_write_to_a_full_pool_waits_for_the_space_of_a_dropped_snapshot() {
    let (mut node, session) = chain();
    node.admin(Admin::ResizeReplica { replica: replica(1), size: 128 * MIB }).unwrap();
    let mut offsets = (EXTENT..).step_by(EXTENT as usize);
    let mut write =
        |node: &mut Node| node.write(session, offsets.next().unwrap(), filled(BLOCK, 3), 1);
    while write(&mut node) == Reply::Done {}
    drop_snapshot(&mut node, 1);
    assert_eq!(write(&mut node), Reply::Done);
    assert_eq!(write(&mut node), Reply::Failed(WireError::NoSpace));
}

#[test]
fn a_merge_records_no_loss_while_the_whole_disk_is_unreadable() {
    let (mut node, _) = chain();
    node.fail(|op| matches!(op, DiskOp::Read { .. }).then_some(5));
    drop_snapshot(&mut node, 1);
    node.merge();
    assert_eq!(node.events, [store::Event::PoolFailed { errno: 5 }]);

    let mut node = node.restart(2);
    let (session, _) = node.attach(1, 2, Role::Engine);
    node.merge();
    assert_eq!(start(&mut node, session), [1, 2, 1]);
}

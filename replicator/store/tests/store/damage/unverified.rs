//! Which regions are listed as unverified after a crash, and what removes them
//! (docs/internals/decisions/repair.md).

use super::*;

/// The last region is only half as long as the others.
const LARGE: u64 = 200 * MIB + MIB / 2;
/// These regions lie on both sides of the word boundaries of a bitmap.
const WRITTEN: [u32; 7] = [0, 3, 63, 64, 130, 131, 200];

/// Replica 1 after a crash that followed writes to the [`WRITTEN`] regions.
fn crashed() -> (Node, SessionId) {
    let mut node = Node::new(16 * MIB);
    node.create(1, LARGE);
    let (session, _) = node.attach(1, 1, Role::Engine);
    for region in WRITTEN {
        assert_eq!(node.write(session, u64::from(region) * MIB, filled(BLOCK, 1), 1), Reply::Done);
    }
    assert_eq!(node.ask(session, Request::Flush), Reply::Done);
    let mut node = node.restart(1);
    let (session, _) = node.attach(1, 2, Role::Engine);
    (node, session)
}

fn listed(node: &mut Node, session: SessionId, first: u32) -> Vec<u32> {
    match node.ask(session, Request::Unverified { first }) {
        Reply::Regions { regions, next: None } => regions,
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_written_regions_are_listed_from_the_requested_one_on() {
    let (mut node, session) = crashed();
    assert_eq!(node.store.unverified(), [(replica(1), 7 * MIB)]);
    for (first, skipped) in [(0, 0), (3, 1), (4, 2), (64, 3), (131, 5), (200, 6)] {
        assert_eq!(listed(&mut node, session, first), WRITTEN[skipped..], "{first}");
    }
}

#[test]
fn only_a_check_of_a_whole_region_removes_it_from_the_list() {
    for (offset, len, removed) in [
        (3 * MIB, MIB, Some(3)),
        (64 * MIB, MIB, Some(64)),
        (130 * MIB, MIB, Some(130)),
        (200 * MIB, MIB / 2, Some(200)),
        (3 * MIB, MIB - BLOCK, None),
        (LARGE - BLOCK, BLOCK, None),
        (4 * MIB, MIB, None),
    ] {
        let (mut node, session) = crashed();
        let len = len as u32;
        let request = Request::Check { snapshot: None, base: None, offset, len, trust: true };
        check(&mut node, session, request);
        let mut expected = WRITTEN.to_vec();
        expected.retain(|region| Some(*region) != removed);
        assert_eq!(listed(&mut node, session, 0), expected, "{offset} {len}");
    }
}

#[test]
fn a_check_of_a_snapshot_leaves_the_region_listed() {
    let (mut node, session) = crashed();
    assert_eq!(node.ask(session, Request::Snapshot { snapshot: id(1), size: LARGE }), Reply::Done);
    assert_eq!(check(&mut node, session, request(Some(id(1)), None, true)), "vvvv");
    assert_eq!(listed(&mut node, session, 0), WRITTEN);
}

#[test]
fn a_clone_inherits_the_unverified_regions_within_its_size() {
    for (size, inherited) in [(64 * MIB, 3), (131 * MIB, 5), (LARGE, 7)] {
        let (mut node, session) = crashed();
        assert_eq!(node.ask(session, Request::Snapshot { snapshot: id(1), size }), Reply::Done);
        let clone = Admin::CloneReplica {
            volume: volume(2),
            replica: replica(2),
            incarnation: incarnation(2),
            size,
            source: replica(1),
            snapshot: id(1),
        };
        node.admin(clone).unwrap();
        let (session, _) = node.attach(2, 1, Role::Engine);
        assert_eq!(listed(&mut node, session, 0), WRITTEN[..inherited], "{size}");
    }
}

#[test]
fn regions_of_a_closed_era_stay_verified_through_a_crash() {
    let (mut node, session) = written();
    assert_eq!(node.ask(session, Request::CloseEra { era: Era(1) }), Reply::Done);
    assert_eq!(node.write(session, MIB, filled(BLOCK, 2), 2), Reply::Done);
    assert_eq!(node.ask(session, Request::Flush), Reply::Done);
    let mut node = node.restart(1);
    let (session, _) = node.attach(1, 2, Role::Engine);
    assert_eq!(listed(&mut node, session, 0), [1]);
}

#[test]
fn a_shutdown_keeps_the_list_and_the_checksums_of_what_was_written_since_the_crash() {
    let (mut node, session) = crashed();
    assert_eq!(node.write(session, 0, filled(2 * BLOCK, 2), 1), Reply::Done);
    node.admin(Admin::Shutdown).unwrap();
    let mut node = node.restart(1);
    corrupt(&mut node, None, 1);
    let (session, _) = node.attach(1, 3, Role::Engine);
    assert_eq!(listed(&mut node, session, 0), WRITTEN);
    assert_eq!(&check(&mut node, session, request(None, None, false))[..2], "vD");
}

#[test]
fn the_mark_of_a_crash_is_remembered_until_a_block_changes_without_a_checksum() {
    let both = types::IsrMark::new(types::Epoch(1), 1, [replica(1), replica(2)]);
    let only_other = types::IsrMark::new(types::Epoch(1), 1, [replica(2)]);
    let none = types::IsrMark::default();
    let era = types::Era(1);
    let table = [
        (both, Request::WriteZeroes { offset: 0, len: BLOCK, era }, both),
        (both, Request::MarkIsr(types::IsrMark::new(types::Epoch(2), 1, [replica(1)])), both),
        (both, Request::MarkLost { offset: 0, era }, none),
        (both, Request::Revert { snapshot: id(1), era }, none),
        (both, Request::AnnounceTransfer { snapshot: id(1), target: replica(2) }, none),
        (both, Request::AnnounceTransfer { snapshot: id(1), target: replica(3) }, both),
        (both, Request::MarkIsr(types::IsrMark::new(types::Epoch(2), 1, [replica(2)])), none),
        (both, Request::AnnounceTransfer { snapshot: id(2), target: replica(2) }, both),
        // It was the target of a resync.
        (only_other, Request::Ping { lease: types::LEASE }, none),
    ];
    for (before_crash, afterwards, expected) in table {
        let mut node = Node::new(16 * MIB);
        node.create(1, MIB);
        let (session, _) = node.attach(1, 1, Role::Engine);
        assert_eq!(
            node.ask(session, Request::Snapshot { snapshot: id(1), size: MIB }),
            Reply::Done
        );
        assert_eq!(node.ask(session, Request::MarkIsr(before_crash)), Reply::Done);
        let mut node = node.restart(1);
        let (session, _) = node.attach(1, 2, Role::Engine);
        let reply = node.ask(session, afterwards.clone());
        assert!(!matches!(reply, Reply::Failed(_)), "{reply:?}");
        assert_eq!(
            node.ask(session, Request::OpeningMark),
            Reply::Mark(expected),
            "{afterwards:?}"
        );
    }
}

#[test]
fn a_lost_block_remembers_the_checksum_of_its_content_through_a_crash() {
    let (mut node, session) = crashed();
    assert_eq!(node.ask(session, Request::MarkLost { offset: 0, era: types::Era(1) }), Reply::Done);
    let checksum = Request::RepairChecksum { snapshot: None, offset: 0, crc: 77 };
    assert_eq!(node.ask(session, checksum), Reply::Done);
    let len = BLOCK as u32;
    let state = Request::Check { snapshot: None, base: None, offset: 0, len, trust: false };
    let damaged = Reply::Blocks(vec![wire::Block::Damaged { expected: Some(77) }]);
    assert_eq!(node.ask(session, state.clone()), damaged);
    assert_eq!(node.ask(session, Request::Flush), Reply::Done);

    let mut node = node.restart(1);
    let (session, _) = node.attach(1, 3, Role::Engine);
    assert_eq!(node.ask(session, state), damaged);
    assert!(matches!(node.ask(session, Request::Read { offset: 0, len }), Reply::Failed(_)));
}

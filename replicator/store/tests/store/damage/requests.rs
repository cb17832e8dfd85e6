//! The limits of check and repair requests, and what a check reports
//! (docs/internals/decisions/repair.md).

use store::Event;

use super::*;

#[test]
fn a_check_must_lie_within_one_region_of_the_volume() {
    let (mut node, session) = written();
    for (offset, len, is_valid) in [
        (MIB - BLOCK, BLOCK, true),
        (MIB - BLOCK, 2 * BLOCK, false),
        (MIB, MIB, true),
        (SIZE, BLOCK, false),
    ] {
        let len = len as u32;
        let request = Request::Check { snapshot: None, base: None, offset, len, trust: false };
        let reply = node.ask(session, request);
        assert_eq!(matches!(reply, Reply::Blocks(_)), is_valid, "{offset} {len}: {reply:?}");
    }
}

#[test]
fn a_repair_must_be_one_block_of_the_volume() {
    let (mut node, session) = written();
    for (offset, len) in [(0, 2 * BLOCK), (SIZE, BLOCK)] {
        let request = Request::Repair { snapshot: None, offset, data: filled(len, 1) };
        assert!(matches!(node.ask(session, request), Reply::Failed(_)), "{offset} {len}");
    }
}

#[test]
fn a_check_reports_damage_at_its_offset_in_the_volume() {
    let (mut node, session) = written();
    corrupt(&mut node, None, 15);
    node.fail_reads_of(stored(&node, None, 17));

    let len = 4 * BLOCK as u32;
    let part = Request::Check { snapshot: None, base: None, offset: 14 * BLOCK, len, trust: false };
    assert_eq!(check(&mut node, session, part), "vDvD");
    let mismatch = Event::ChecksumMismatch { replica: replica(1), offset: 15 * BLOCK };
    let bad_sector = Event::ReadError { replica: replica(1), offset: 17 * BLOCK, errno: 5 };
    assert!(node.events.contains(&mismatch), "{:?}", node.events);
    assert!(node.events.contains(&bad_sector), "{:?}", node.events);
}

#[test]
fn a_check_reports_discarded_blocks_of_the_base_as_zeros() {
    let (mut node, session) = written();
    snapshot(&mut node, session, 1);
    let discard = Request::Discard { offset: MIB / 2, len: MIB / 2, era: Era(1) };
    assert_eq!(node.ask(session, discard), Reply::Done);

    let mut expected = vec![Block::Shared; 128];
    expected.resize(256, Block::Verified(wire::Digest::ZEROS));
    assert_eq!(node.ask(session, request(None, Some(id(1)), false)), Reply::Blocks(expected));
}

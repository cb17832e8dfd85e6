//! The chunks in which two versions differ, as a resync asks for them (R19).

use store::SessionId;
use types::{BLOCK, Era};
use wire::{Reply, Request, Role, WireError};

use crate::clones;
use crate::node::{MIB, Node, filled, replica};
use crate::snapshots::{EXTENT, SIZE, id, node, take};

/// The chunks of a region's first extent.
const FIRST_EXTENT: u64 = 0b1111;

fn differences(
    node: &mut Node,
    session: SessionId,
    snapshot: Option<u8>,
    base: Option<u8>,
) -> Vec<(u32, u64)> {
    let request = Request::Differences { snapshot: snapshot.map(id), base: base.map(id), first: 0 };
    match node.ask(session, request) {
        Reply::Dirty { regions, next: None, .. } => regions,
        other => panic!("{other:?}"),
    }
}

#[test]
fn writes_and_discards_are_listed_in_both_directions() {
    let (mut node, session) = node();
    node.write(session, 0, filled(2 * EXTENT, 1), 1);
    node.write(session, 3 * MIB, filled(EXTENT, 1), 1);
    take(&mut node, session, 1);
    assert_eq!(differences(&mut node, session, Some(1), None), [(0, 0xff), (3, FIRST_EXTENT)]);
    assert_eq!(differences(&mut node, session, None, Some(1)), []);

    node.write(session, EXTENT, filled(EXTENT, 2), 1);
    node.write(session, 5 * MIB, filled(EXTENT, 2), 1);
    node.ask(session, Request::Discard { offset: 3 * MIB, len: EXTENT, era: Era(1) });
    take(&mut node, session, 2);
    let changed = [(0, FIRST_EXTENT << 4), (3, FIRST_EXTENT), (5, FIRST_EXTENT)];
    assert_eq!(differences(&mut node, session, Some(2), Some(1)), changed);
    assert_eq!(differences(&mut node, session, Some(1), Some(2)), changed);

    let unknown = Request::Differences { snapshot: None, base: Some(id(3)), first: 0 };
    assert_eq!(node.ask(session, unknown), Reply::Failed(WireError::NoSnapshot));
}

#[test]
fn only_the_written_chunks_of_a_redirect_extent_are_listed() {
    let (mut node, session) = node();
    node.write(session, 0, filled(EXTENT, 1), 1);
    take(&mut node, session, 1);
    node.write(session, 9 * BLOCK, filled(BLOCK, 2), 1);
    assert_eq!(differences(&mut node, session, None, Some(1)), [(0, 0b100)]);
    assert_eq!(differences(&mut node, session, None, None), [(0, FIRST_EXTENT)]);
}

#[test]
fn data_beyond_the_end_of_the_base_differ_even_if_they_are_shared() {
    let (mut node, session) = node();
    node.write(session, 0, filled(3 * EXTENT, 1), 1);
    let request = Request::Snapshot { snapshot: id(1), size: EXTENT + BLOCK };
    assert_eq!(node.ask(session, request), Reply::Done);
    assert_eq!(differences(&mut node, session, None, Some(1)), [(0, 0xff0)]);
}

#[test]
fn clone_is_compared_with_a_snapshot_of_its_source() {
    let (mut node, session) = node();
    node.write(session, 0, filled(MIB, 1), 1);
    take(&mut node, session, 1);
    node.admin(clones::request(2, id(1), SIZE)).unwrap();
    let (clone, _) = node.attach(2, 1, Role::Engine);
    node.write(clone, 0, filled(EXTENT, 2), 1);
    node.write(session, 2 * MIB, filled(EXTENT, 3), 1);
    assert_eq!(differences(&mut node, clone, None, Some(1)), [(0, FIRST_EXTENT)]);
    let family = node.store.replicas()[1].family.unwrap();
    assert_eq!((family.representative, family.allocated), (replica(1), MIB + 2 * EXTENT));
}

#[test]
fn long_list_continues_at_the_next_region() {
    let regions = 520;
    let mut node = Node::new(1024 * MIB);
    node.create(1, regions * MIB);
    let (session, _) = node.attach(1, 1, Role::Engine);
    let data = filled(MIB, 1);
    for region in 0..regions {
        node.write(session, region * MIB, data.clone(), 1);
    }
    let mut listed = Vec::new();
    let mut pages = 0;
    let mut next_page = Some(0);
    while let Some(first) = next_page {
        let reply = node.ask(session, Request::Differences { snapshot: None, base: None, first });
        let Reply::Dirty { regions, next, .. } = reply else { panic!("{reply:?}") };
        listed.extend(regions);
        (pages, next_page) = (pages + 1, next);
    }
    assert_eq!(pages, 2);
    assert!(listed.into_iter().eq((0..regions as u32).map(|region| (region, u64::MAX))));
}

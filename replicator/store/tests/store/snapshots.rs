//! Snapshots of a replica (R26): what they cost, what they keep, and what becomes of their space.

use std::cell::RefCell;

use store::{Admin, Event, SessionId};
use types::{Buf, SnapshotId};
use wire::{HeldSnapshot, Reply, Request, Role, WireError};

use crate::node::{DiskOp, InFlight, MIB, Node, filled, replica, write};

pub const SLOT: u64 = 64 << 10;
pub const SIZE: u64 = 8 * MIB;

pub fn node() -> (Node, SessionId) {
    let mut node = Node::new(64 * MIB);
    node.create(1, SIZE);
    let (session, _) = node.attach(1, 1, Role::Engine);
    (node, session)
}

fn id(n: u8) -> SnapshotId {
    SnapshotId::from_bytes([n; 16])
}

pub fn take(node: &mut Node, session: SessionId, n: u8) {
    let request = Request::Snapshot { snapshot: id(n), size: SIZE };
    assert_eq!(node.ask(session, request), Reply::Done);
}

pub fn read_snapshot(node: &mut Node, session: SessionId, n: u8, offset: u64, len: u64) -> Buf {
    match node.ask(session, Request::ReadSnapshot { snapshot: id(n), offset, len: len as u32 }) {
        Reply::Data { data, .. } => data,
        other => panic!("{other:?}"),
    }
}

pub fn allocated(node: &Node) -> u64 {
    node.store.replicas()[0].allocated / SLOT
}

pub fn drop_snapshot(node: &mut Node, n: u8) {
    node.admin(Admin::DropSnapshot { replica: replica(1), snapshot: id(n) }).unwrap();
}

#[test]
fn writes_after_a_snapshot_do_not_change_it() {
    let (mut node, session) = node();
    node.write(session, 0, filled(2 * SLOT, 1), 1);
    take(&mut node, session, 1);
    assert_eq!(allocated(&node), 2, "a snapshot takes no space by itself");
    node.write(session, 4096, filled(4096, 2), 1);
    assert_eq!(allocated(&node), 3, "one piece has an overlay");
    // A part of a piece that was not there, a discard of a whole one, zeros over a part of one.
    node.write(session, 3 * SLOT, filled(4096, 3), 1);
    let discard = Request::Discard { offset: SLOT, len: SLOT, era: types::Era(1) };
    assert_eq!(node.ask(session, discard), Reply::Done);
    let zeroes = Request::WriteZeroes { offset: 8192, len: 4096, era: types::Era(1) };
    assert_eq!(node.ask(session, zeroes), Reply::Done);
    let check = |node: &mut Node, session, reader| {
        assert_eq!(node.read(session, 0, 4096), filled(4096, 1));
        assert_eq!(node.read(session, 4096, 4096), filled(4096, 2));
        assert_eq!(node.read(session, 8192, 4096), filled(4096, 0));
        assert_eq!(node.read(session, SLOT, 4096), filled(4096, 0));
        assert_eq!(read_snapshot(node, reader, 1, 0, 2 * SLOT), filled(2 * SLOT, 1));
        assert_eq!(read_snapshot(node, reader, 1, 2 * SLOT, 2 * SLOT), filled(2 * SLOT, 0));
    };
    let reader = node.session(Node::hello(1, 0, Role::Reader)).unwrap();
    check(&mut node, session, reader);
    assert_eq!(node.ask(session, Request::Flush), Reply::Done);
    let mut node = node.crash(&mut kit::Rng::new(1), 2);
    let (session, _) = node.attach(1, 2, Role::Engine);
    let reader = node.session(Node::hello(1, 0, Role::Reader)).unwrap();
    check(&mut node, session, reader);
}

#[test]
fn regions_of_a_snapshot_are_those_that_it_has_allocated() {
    let (mut node, session) = node();
    node.write(session, 5 * MIB + 3 * SLOT, filled(4096, 1), 1);
    take(&mut node, session, 1);
    node.write(session, 0, filled(4096, 1), 1);
    let discard = Request::Discard { offset: 5 * MIB, len: MIB, era: types::Era(1) };
    assert_eq!(node.ask(session, discard), Reply::Done);
    take(&mut node, session, 2);
    let reader = node.session(Node::hello(1, 0, Role::Reader)).unwrap();
    for (snapshot, first, regions) in
        [(1, 0, vec![5]), (1, 5, vec![5]), (1, 6, vec![]), (1, 900, vec![]), (2, 0, vec![0])]
    {
        let request = Request::Allocated { snapshot: id(snapshot), first };
        assert_eq!(node.ask(reader, request), Reply::Regions { regions, next: None });
    }
    let missing = node.ask(reader, Request::Allocated { snapshot: id(3), first: 0 });
    assert_eq!(missing, Reply::Failed(WireError::NoSnapshot));
}

#[test]
fn dropping_in_any_order_gives_the_space_back() {
    for order in [[1, 2, 3], [3, 2, 1], [2, 1, 3], [2, 3, 1]] {
        let (mut node, session) = node();
        for n in 1..=3 {
            node.write(session, 0, filled(2 * SLOT, n), 1);
            take(&mut node, session, n);
        }
        node.write(session, 0, filled(SLOT, 9), 1);
        assert_eq!(allocated(&node), 7);
        for n in order {
            drop_snapshot(&mut node, n);
            drop_snapshot(&mut node, n);
            let gone = Request::ReadSnapshot { snapshot: id(n), offset: 0, len: 4096 };
            assert_eq!(node.ask(session, gone), Reply::Failed(WireError::NoSnapshot));
        }
        assert_eq!(allocated(&node), 2, "{order:?}");
        assert_eq!(node.read(session, 0, SLOT as u32), filled(SLOT, 9));
        assert_eq!(node.read(session, SLOT, SLOT as u32), filled(SLOT, 3));
        node.settle();
        let stats = node.store.stats();
        assert_eq!(stats.free + 2 * SLOT, stats.capacity);
    }
}

#[test]
fn a_retired_replica_keeps_its_snapshots_only() {
    let (mut node, session) = node();
    node.write(session, 0, filled(SLOT, 1), 1);
    take(&mut node, session, 1);
    node.write(session, 0, filled(2 * SLOT, 2), 1);
    for _ in 0..2 {
        node.admin(Admin::RetireReplica { replica: replica(1) }).unwrap();
    }
    assert!(node.closed.contains(&session));
    assert_eq!(allocated(&node), 1);
    let mut node = node.restart(1);
    let info = &node.store.replicas()[0];
    assert!(info.retired && info.snapshots == [id(1)]);
    assert!(matches!(
        node.session(Node::hello(1, 9, Role::Engine)),
        Err(WireError::ReplicaFailed { .. })
    ));
    let reader = node.session(Node::hello(1, 0, Role::Reader)).unwrap();
    assert_eq!(read_snapshot(&mut node, reader, 1, 0, SLOT), filled(SLOT, 1));
    node.admin(Admin::DeleteReplica { replica: replica(1) }).unwrap();
    node.settle();
    assert_eq!(node.store.stats().free, node.store.stats().capacity);
}

#[test]
fn a_reader_only_reads_snapshots_and_no_seal_ends_it() {
    let (mut node, session) = node();
    node.write(session, 0, filled(4096, 1), 1);
    take(&mut node, session, 1);
    let reader = node.session(Node::hello(1, 0, Role::Reader)).unwrap();
    for refused in [Request::Seal, Request::Flush, Request::Read { offset: 0, len: 4096 }] {
        let reply = node.ask(reader, refused);
        assert!(matches!(reply, Reply::Failed(WireError::Invalid { .. })), "{reply:?}");
    }
    let (_, _) = node.attach(1, 2, Role::Engine);
    let held = Reply::Snapshots(vec![HeldSnapshot { snapshot: id(1), size: SIZE }]);
    assert_eq!(node.ask(reader, Request::Snapshots), held);
    assert_eq!(read_snapshot(&mut node, reader, 1, 0, 4096), filled(4096, 1));
}

#[test]
fn a_snapshot_is_refused_while_writes_are_under_way() {
    let (mut node, session) = node();
    node.write(session, 0, filled(4096, 1), 1);
    node.send(session, write(0, filled(4096, 2), 1));
    let request = Request::Snapshot { snapshot: id(1), size: SIZE };
    let reply = node.ask(session, request.clone());
    assert!(matches!(reply, Reply::Failed(WireError::Invalid { .. })), "{reply:?}");
    assert_eq!(node.ask(session, request.clone()), Reply::Done);
    assert_eq!(node.ask(session, request), Reply::Done, "once more is the same one");
    assert_eq!(node.ask(session, Request::Snapshots), {
        Reply::Snapshots(vec![HeldSnapshot { snapshot: id(1), size: SIZE }])
    });
    let too_large = Request::Snapshot { snapshot: id(2), size: SIZE + 4096 };
    assert!(matches!(node.ask(session, too_large), Reply::Failed(WireError::Invalid { .. })));
}

/// A restore or a clone that keeps reading would hold up every failover.
#[test]
fn a_seal_does_not_wait_for_readers_of_snapshots() {
    let (mut node, session) = node();
    node.write(session, 0, filled(4096, 1), 1);
    take(&mut node, session, 1);
    let reader = node.session(Node::hello(1, 0, Role::Reader)).unwrap();
    let request = Request::ReadSnapshot { snapshot: id(1), offset: 0, len: 4096 };
    let read = node.send(reader, request.clone());
    let hashed = Request::HashSnapshot {
        snapshot: id(1),
        offset: 0,
        len: SLOT,
        by: types::ContentHash::Highway,
    };
    let hash = node.send(reader, hashed);
    let slow = node.hold_all();
    node.attach(1, 2, Role::Engine);
    node.resume(slow);
    node.settle();
    assert!(matches!(node.take(reader, read), Some(Reply::Data { .. })));
    assert!(matches!(node.take(reader, hash), Some(Reply::Hashes(_))));
    // One that ends after its session.
    node.send(reader, request);
    node.step(store::Input::Disconnected { session: reader });
    node.settle();
    node.attach(1, 3, Role::Engine);
}

#[test]
fn a_pool_takes_no_more_snapshots_than_it_can_describe() {
    let (mut node, session) = node();
    let id = |n: u16| {
        let mut bytes = [1; 16];
        bytes[..2].copy_from_slice(&n.to_le_bytes());
        SnapshotId::from_bytes(bytes)
    };
    let request = |n| Request::Snapshot { snapshot: id(n), size: SIZE };
    for n in 1..4096 {
        assert_eq!(node.ask(session, request(n)), Reply::Done);
    }
    // So that the first one waits for a sync while the second one comes.
    assert_eq!(node.write(session, 0, filled(4096, 1), 1), Reply::Done);
    let two = [4096, 4097].map(|n| node.send(session, request(n)));
    node.settle();
    let answers = two.map(|seq| node.take(session, seq));
    assert_eq!(answers, [Some(Reply::Done), Some(Reply::Failed(WireError::NoSpace))]);
    assert_eq!(node.ask(session, request(4096)), Reply::Done, "once more is the same one");
}

/// Its engine had given the snapshot up and let its writes go. Found by the simulation.
#[test]
fn a_write_that_came_and_ended_while_a_snapshot_was_made_spoils_it() {
    for new in [0, SLOT] {
        let (mut node, session) = node();
        node.write(session, 0, filled(4096, 1), 1);
        let taking = node.send(session, Request::Snapshot { snapshot: id(1), size: SIZE });
        let complete = |node: &mut Node| {
            let quick = |f: &InFlight| !matches!(f.op, DiskOp::Sync { .. });
            while let Some(at) = node.in_flight.iter().position(quick) {
                node.complete(at);
            }
        };
        complete(&mut node);
        assert!(!node.in_flight.is_empty(), "the sync of the snapshot is under way");
        let written = node.send(session, write(new, filled(4096, 2), 1));
        complete(&mut node);
        assert_eq!(node.take(session, written), Some(Reply::Done));
        node.settle();
        let reply = node.take(session, taking).unwrap();
        assert!(matches!(reply, Reply::Failed(WireError::Invalid { .. })), "{reply:?}");
        assert_eq!(node.ask(session, Request::Snapshots), Reply::Snapshots(Vec::new()));

        let mut node = Node::open(node.disk, 1, node.now).unwrap();
        let (session, _) = node.attach(1, 2, Role::Engine);
        assert_eq!(node.read(session, new, 4096), filled(4096, 2));
    }
}

/// Bit rot in a piece is copied with it, and noticed on both sides.
#[test]
fn a_merge_does_not_hide_what_is_damaged() {
    let (mut node, session) = node();
    node.write(session, 0, filled(SLOT, 1), 1);
    take(&mut node, session, 1);
    let place = node.store.locate(replica(1), None, 8192).unwrap().unwrap();
    node.disk.bytes(place.offset, 1)[0] ^= 1;
    node.disk.persist();
    assert_eq!(node.write(session, 0, filled(4096, 2), 1), Reply::Done);
    let damaged = Reply::Failed(WireError::Checksum { offset: 8192 });
    assert_eq!(node.ask(session, Request::Read { offset: 8192, len: 4096 }), damaged);
    // The overlay's own checksums are not settled, and so forgotten.
    let mut node = node.restart(1);
    let (session, _) = node.attach(1, 2, Role::Engine);
    assert_eq!(node.store.stats().overlays, 0);
    assert_eq!(node.ask(session, Request::Read { offset: 8192, len: 4096 }), damaged);
    let of_snapshot = Request::ReadSnapshot { snapshot: id(1), offset: 8192, len: 4096 };
    assert_eq!(node.ask(session, of_snapshot.clone()), damaged);
    // Also after a loss of power: what a snapshot uses was settled with it.
    let mut node = node.crash(&mut kit::Rng::new(3), 2);
    let reader = node.session(Node::hello(1, 0, Role::Reader)).unwrap();
    assert_eq!(node.ask(reader, of_snapshot), damaged);
}

thread_local! {
    /// Pool offsets of blocks that cannot be read.
    static BAD: RefCell<Vec<u64>> = const { RefCell::new(Vec::new()) };
}

fn bad_sectors(op: &DiskOp) -> Option<i32> {
    let DiskOp::Read { offset, len } = op else { return None };
    let range = *offset..*offset + u64::from(*len);
    BAD.with_borrow(|bad| bad.iter().any(|at| range.contains(at)).then_some(5))
}

/// Writes, among them the one that repairs it, go on; what is lost stays an error until it is written, also after
/// a loss of power, and is an error in the snapshot for good.
#[test]
fn a_bad_sector_that_a_snapshot_uses_costs_its_own_blocks_only() {
    let unreadable = |offset| Reply::Failed(WireError::Checksum { offset });
    for sealed in [false, true] {
        let (mut node, session) = node();
        for block in 0..16 {
            node.write(session, block * 4096, filled(4096, 1 + block as u8), 1);
        }
        take(&mut node, session, 1);
        let place =
            |block: u64| node.store.locate(replica(1), None, block * 4096).unwrap().unwrap().offset;
        BAD.set(vec![place(2), place(3), place(9)]);
        node.fail(bad_sectors);
        // Of a repair; of a user, elsewhere.
        assert_eq!(node.write(session, 2 * 4096, filled(4096, 0x72), 1), Reply::Done);
        assert_eq!(node.write(session, 5 * 4096, filled(4096, 0x75), 1), Reply::Done);
        node.merge();
        let lost = Event::ReadError { replica: replica(1), offset: 2 * 4096, errno: 5 };
        assert_eq!(node.events, [lost]);
        assert_eq!(node.ask(session, Request::Flush), Reply::Done);
        if sealed {
            let era = types::Era(1);
            assert_eq!(node.ask(session, Request::SealEra { era }), Reply::Done);
        }
        let mut node = node.crash(&mut kit::Rng::new(1), 2);
        node.fail(bad_sectors);
        let (session, _) = node.attach(1, 2, Role::Engine);
        for block in 0..16 {
            let offset = block * 4096;
            let snapshot = Request::ReadSnapshot { snapshot: id(1), offset, len: 4096 };
            let of_snapshot = node.ask(session, snapshot);
            if [2, 3, 9].contains(&block) {
                assert_eq!(of_snapshot, Reply::Failed(WireError::Disk { errno: 5 }));
            } else {
                assert!(matches!(of_snapshot, Reply::Data { .. }), "{of_snapshot:?}");
            }
            if [3, 9].contains(&block) {
                let read = Request::Read { offset, len: 4096 };
                assert_eq!(node.ask(session, read), unreadable(offset));
                assert_eq!(node.write(session, offset, filled(4096, 0x70), 2), Reply::Done);
            }
            let expected = match block {
                2 => 0x72,
                5 => 0x75,
                3 | 9 => 0x70,
                _ => 1 + block as u8,
            };
            assert_eq!(node.read(session, offset, 4096), filled(4096, expected));
        }
    }
}

/// One that ended without a disk operation left those behind it waiting for the store's next input.
#[test]
fn requests_with_nothing_to_settle_hold_nobody_up() {
    let (mut node, session) = node();
    node.write(session, 0, filled(SLOT, 1), 1);
    let request = Request::Snapshot { snapshot: id(1), size: SIZE };
    let sent = [(); 6].map(|()| node.send(session, request.clone()));
    node.settle();
    assert_eq!(sent.map(|seq| node.take(session, seq)), [const { Some(Reply::Done) }; 6]);
}

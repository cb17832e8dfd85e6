//! Full pools, broken disks, damaged data.

use store::{Admin, Event, OpenError};
use types::Era;
use wire::{Reply, Request, Role, WireError};

use crate::node::{DiskOp, InFlight, MIB, Node, filled, replica, write};

/// A pool of 16 MiB with an empty volume of 4 MiB, and the session of its engine.
fn attached() -> (Node, store::SessionId) {
    let mut node = Node::new(16 * MIB);
    node.create(1, 4 * MIB);
    let (one, _) = node.attach(1, 1, Role::Engine);
    (node, one)
}

/// A pool of 230 extents of 64 KiB, two volumes of 16 MiB.
fn full() -> (Node, store::SessionId, store::SessionId) {
    let mut node = Node::new(16 * MIB);
    node.create(1, 16 * MIB);
    node.create(2, 16 * MIB);
    let (one, _) = node.attach(1, 1, Role::Engine);
    let (two, _) = node.attach(2, 1, Role::Engine);
    assert_eq!(node.write(two, 0, filled(4096, 2), 1), Reply::Done);
    for at in 0..16 {
        node.write(one, at * MIB, filled(MIB, 1), 1);
    }
    (node, one, two)
}

#[test]
fn a_full_pool_refuses_first_writes_and_nothing_else() {
    let (mut node, one, two) = full();
    let full = Reply::Failed(WireError::NoSpace);
    assert_eq!(node.events, [Event::PoolFull], "reported once");
    assert_eq!(node.write(two, MIB, filled(MIB, 3), 1), full);
    assert_eq!(node.read(two, MIB, 1 << 20), filled(MIB, 0), "nothing was changed");
    assert_eq!(node.write(two, 0, filled(8192, 4), 1), Reply::Done, "an overwrite");
    assert_eq!(node.write(one, 0, filled(MIB, 5), 1), Reply::Done, "an overwrite");
    assert_eq!(node.ask(two, Request::Flush), Reply::Done);
    let discard = Request::Discard { offset: 0, len: 16 * MIB, era: Era(1) };
    assert_eq!(node.ask(one, discard), Reply::Done);
    assert_eq!(node.write(two, MIB, filled(MIB, 3), 1), Reply::Done);
    assert_eq!(node.read(one, 0, 1 << 20), filled(MIB, 0));
    assert_eq!(node.events.len(), 1, "not again for each write");
    for at in 0..16 {
        node.write(one, at * MIB, filled(MIB, 1), 1);
    }
    assert_eq!(node.events, [Event::PoolFull, Event::PoolFull], "space was freed in between");
}

/// The pool of [`full`] without a single free extent.
fn completely_full() -> (Node, store::SessionId, store::SessionId) {
    let (mut node, one, two) = full();
    let mut at = 15 * MIB;
    while node.write(two, at, filled(4096, 2), 1) == Reply::Done {
        at -= 64 << 10;
    }
    assert_eq!(node.store.stats().free, 0);
    (node, one, two)
}

/// This ordering is why a first write is safe without a sync of its own (R23).
#[test]
fn extent_is_reused_only_after_its_record_and_its_zeros_are_durable() {
    let (mut node, one, two) = completely_full();
    node.complete_all();
    let discard = Request::Discard { offset: 0, len: 64 << 10, era: Era(1) };
    let discarded = node.send(one, discard);
    let written = node.send(two, write(MIB, filled(4096, 3), 1));
    // The discard's record and the write's intent record are in the same log.
    let mut steps = Vec::new();
    let kind = |op: &DiskOp| match op {
        DiskOp::Zero { .. } => "zero",
        DiskOp::Sync { .. } => "sync",
        DiskOp::Write { data, .. } if data.as_slice() == filled(4096, 3).as_slice() => "data",
        DiskOp::Write { .. } => "record",
        DiskOp::Read { .. } => "read",
    };
    while !node.in_flight.is_empty() {
        let now: Vec<&str> = node.in_flight.iter().map(|io| kind(&io.op)).collect();
        steps.push(now.join("+"));
        node.complete(0);
    }
    let order = ["record", "sync", "zero", "sync", "data"];
    let mut steps = steps.iter();
    for expected in order {
        let found = steps.any(|step| step.split('+').any(|kind| kind == expected));
        assert!(found, "{expected} is missing or out of order");
    }
    assert_eq!(node.take(one, discarded), Some(Reply::Done));
    assert_eq!(node.take(two, written), Some(Reply::Done));
}

#[test]
fn extent_is_not_reused_while_its_previous_owner_reads_it() {
    let (mut node, one, two) = completely_full();
    node.complete_all();
    let read = node.send(one, Request::Read { offset: 0, len: 4096 });
    let slow = node.hold();
    assert_eq!(
        node.ask(one, Request::Discard { offset: 0, len: 64 << 10, era: Era(1) }),
        Reply::Done
    );
    let written = node.send(two, write(MIB, filled(4096, 3), 1));
    node.complete_all();
    assert_eq!(node.take(two, written), None, "it would be read by another volume");
    node.resume([slow]);
    node.complete_all();
    assert!(matches!(node.take(one, read), Some(Reply::Data { .. })));
    assert_eq!(node.take(two, written), Some(Reply::Done));
}

#[test]
fn a_deleted_replica_gives_its_space_back_zeroed() {
    let (mut node, _, two) = full();
    node.admin(Admin::DeleteReplica { replica: replica(1) }).unwrap();
    for at in 1..12 {
        assert_eq!(node.write(two, at * MIB, filled(4096, 9), 1), Reply::Done);
        assert_eq!(node.read(two, at * MIB + 4096, 60 << 10), filled(60 << 10, 0));
    }
}

#[test]
fn pending_admin_operation_fails_with_the_pool() {
    let mut node = Node::new(16 * MIB);
    node.create(1, 4 * MIB);
    node.fail(|_| Some(5));
    let failed = node.admin(Admin::DeleteReplica { replica: replica(1) });
    assert!(matches!(failed, Err(store::StoreError::PoolFailed { errno: 5 })), "{failed:?}");
}

/// Submitted writes may still land, so the seal cannot be acknowledged (R3).
#[test]
fn a_failed_pool_acknowledges_no_seal() {
    let (mut node, one) = attached();
    assert_eq!(node.write(one, 0, filled(4096, 1), 1), Reply::Done);
    node.complete_all();
    node.send(one, write(0, filled(4096, 2), 1));
    let stuck = node.hold();
    node.pass(3000);
    let two = node.session(Node::hello(1, 2, Role::Sealer)).unwrap();
    let seal = node.send(two, Request::Seal);
    node.complete_all();
    assert_eq!(node.take(two, seal), None);
    // Another replica's work breaks the pool.
    node.fail(|_| Some(5));
    let volume = crate::node::volume(2);
    let incarnation = crate::node::incarnation(2);
    let admin = Admin::CreateReplica { volume, replica: replica(2), incarnation, size: MIB };
    node.step(store::Input::Admin { op: 1, admin });
    node.complete_all();
    assert!(node.store.stats().failed);
    let reply = node.take(two, seal);
    assert!(!matches!(reply, Some(Reply::Sealed(_))), "{reply:?}");
    drop(stuck);
}

#[test]
fn a_read_error_fails_the_read_only() {
    let (mut node, one) = attached();
    assert_eq!(node.write(one, 0, filled(8192, 1), 1), Reply::Done);
    node.fail(|op| matches!(op, DiskOp::Read { offset: 1.., .. }).then_some(5));
    let disk = Reply::Failed(WireError::Disk { errno: 5 });
    assert_eq!(node.ask(one, Request::Read { offset: 4096, len: 4096 }), disk);
    assert_eq!(node.ask(one, Request::Hash { offset: 0, len: 4 * MIB }), disk);
    node.heal();
    assert_eq!(node.read(one, 4096, 4096), filled(4096, 1));
    let event = Event::ReadError { replica: replica(1), offset: 4096, errno: 5 };
    assert_eq!(node.events[0], event);
}

/// Finds the only block that is full of `byte` and flips a bit of it.
fn rot(node: &mut Node, byte: u8) {
    let at = node.disk.find(&[byte; 4096])[0];
    node.disk.edit(at + 1000, 1)[0] ^= 1;
}

#[test]
fn corrupt_block_is_never_served() {
    for restarted in [false, true] {
        let mut node = Node::new(16 * MIB);
        node.create(1, 4 * MIB);
        let (mut one, _) = node.attach(1, 1, Role::Engine);
        assert_eq!(node.write(one, 64 << 10, filled(12288, 1), 1), Reply::Done);
        assert_eq!(node.write(one, (64 << 10) + 4096, filled(4096, 0x77), 1), Reply::Done);
        if restarted {
            assert_eq!(node.ask(one, Request::CloseEra { era: Era(1) }), Reply::Done);
            node.disk.persist();
            node = node.restart(1);
            one = node.attach(1, 2, Role::Engine).0;
        }
        rot(&mut node, 0x77);
        let offset = (64 << 10) + 4096;
        let refused = Reply::Failed(WireError::Checksum { offset });
        assert_eq!(node.ask(one, Request::Read { offset: 0, len: 128 << 10 }), refused);
        assert_eq!(node.ask(one, Request::Read { offset, len: 4096 }), refused);
        assert_eq!(node.ask(one, Request::Hash { offset: 0, len: MIB }), refused);
        let event = Event::ChecksumMismatch { replica: replica(1), offset };
        assert_eq!(node.events[0], event);
        assert_eq!(node.read(one, 64 << 10, 4096), filled(4096, 1), "its neighbours are served");
        assert_eq!(node.write(one, offset, filled(4096, 3), 2), Reply::Done, "and it is repaired");
        assert_eq!(node.read(one, offset, 4096), filled(4096, 3));
    }
}

#[test]
fn read_is_verified_even_if_its_extent_was_freed_meanwhile() {
    let (mut node, one) = attached();
    assert_eq!(node.write(one, 0, filled(4096, 0x77), 1), Reply::Done);
    rot(&mut node, 0x77);
    let read = node.send(one, Request::Read { offset: 0, len: 4096 });
    let slow = node.hold();
    let discard = Request::Discard { offset: 0, len: 256 << 10, era: Era(1) };
    assert_eq!(node.ask(one, discard), Reply::Done);
    assert_eq!(node.ask(one, Request::Flush), Reply::Done);
    node.resume([slow]);
    node.complete_all();
    let refused = Reply::Failed(WireError::Checksum { offset: 0 });
    assert_eq!(node.take(one, read), Some(refused));
}

/// The offsets of the A and B copies of the only checksum page that was written.
fn pages(node: &mut Node) -> [u64; 2] {
    node.disk.find(b"HFC2").try_into().unwrap()
}

/// Either copy of a checksum page may be stale, corrupt, or misdirected onto a block that it
/// covers. If both are stale, the blocks that they should have covered are not served.
#[test]
fn checksum_page_survives_the_loss_of_one_copy() {
    const OFFSET: u64 = 64 << 10;
    #[derive(Clone, Copy, Debug, PartialEq)]
    enum Fault {
        Old,
        Misdirected,
        Damaged,
    }
    let cases =
        [Fault::Old, Fault::Misdirected, Fault::Damaged].map(|fault| [(fault, 0), (fault, 1)]);
    let both = [vec![(Fault::Old, 0), (Fault::Old, 1)], vec![]];
    for faults in cases.into_iter().flatten().map(|fault| vec![fault]).chain(both) {
        let (mut node, session) = attached();
        assert_eq!(node.write(session, 0, filled(8192, 1), 1), Reply::Done);
        assert_eq!(node.ask(session, Request::CloseEra { era: Era(1) }), Reply::Done);
        let older = pages(&mut node).map(|at| node.disk.bytes(at, 4096));
        assert_eq!(older[0], older[1], "both are written");
        assert_eq!(node.write(session, OFFSET, filled(8192, 1), 2), Reply::Done);
        assert_eq!(node.ask(session, Request::CloseEra { era: Era(2) }), Reply::Done);
        let data = node.store.locate(replica(1), None, OFFSET).unwrap().unwrap().offset;
        for (fault, copy) in &faults {
            let at = pages(&mut node)[*copy];
            let page = node.disk.bytes(at, 4096);
            match fault {
                Fault::Damaged => node.disk.edit(at + 100, 1)[0] ^= 1,
                _ => node.disk.edit(at, 4096).copy_from_slice(&older[*copy]),
            }
            if *fault == Fault::Misdirected {
                node.disk.edit(data, 4096).copy_from_slice(&page);
            }
        }
        node.disk.persist();
        let mut node = node.restart(1);
        let (session, _) = node.attach(1, 2, Role::Engine);
        assert_eq!(node.read(session, 0, 8192), filled(8192, 1), "{faults:?}");
        let misdirected = faults.iter().any(|(fault, _)| *fault == Fault::Misdirected);
        for (offset, lost) in
            [(OFFSET, misdirected || faults.len() == 2), (OFFSET + 4096, faults.len() == 2)]
        {
            let found = node.ask(session, Request::Read { offset, len: 4096 });
            let refused = Reply::Failed(WireError::Checksum { offset });
            assert_eq!(found == refused, lost, "{faults:?} {offset}: {found:?}");
            assert_eq!(node.write(session, offset, filled(4096, 3), 1), Reply::Done);
            assert_eq!(node.read(session, offset, 4096), filled(4096, 3), "it is repaired");
        }
    }
}

/// After a restart, the checksums of a region that was written since the last closed era are
/// unknown until it is compared.
#[test]
fn checksums_unknown_after_a_restart_are_learned_from_a_comparison() {
    for read in [true, false] {
        let (mut node, session) = attached();
        assert_eq!(node.write(session, 0, filled(4096, 0x77), 1), Reply::Done);
        node.disk.persist();
        let mut node = node.restart(1);
        let (session, _) = node.attach(1, 2, Role::Engine);
        if read {
            assert_eq!(node.read(session, 0, 8192).slice(0..4096), filled(4096, 0x77));
            let check =
                Request::Check { snapshot: None, base: None, offset: 0, len: 1 << 20, trust: true };
            assert!(matches!(node.ask(session, check), Reply::Blocks(_)));
            assert_eq!(node.ask(session, Request::CloseEra { era: Era(1) }), Reply::Done);
            node.disk.persist();
            node = node.restart(1);
        }
        let (session, _) = node.attach(1, 3, Role::Engine);
        rot(&mut node, 0x77);
        let found = node.ask(session, Request::Read { offset: 0, len: 4096 });
        let refused = Reply::Failed(WireError::Checksum { offset: 0 });
        assert_eq!(found == refused, read, "{found:?}");
    }
}

/// Completes disk reads, and nothing else, until `reading` is answered.
fn read_only(node: &mut Node, session: store::SessionId, reading: u64) -> Reply {
    loop {
        if let Some(reply) = node.take(session, reading) {
            return reply;
        }
        let is_read = |io: &InFlight| matches!(io.op, DiskOp::Read { .. });
        let read = node.in_flight.iter().position(is_read).unwrap();
        node.complete(read);
    }
}

/// The read must also not wait for the write, which the disk may delay for a long time.
#[test]
fn checksum_is_not_learned_during_a_write() {
    let (mut node, session) = attached();
    assert_eq!(node.write(session, 0, filled(4096, 1), 1), Reply::Done);
    let writing = node.send(session, write(0, filled(4096, 2), 1));
    let reading = node.send(session, Request::Read { offset: 0, len: 4096 });
    assert!(matches!(read_only(&mut node, session, reading), Reply::Data { .. }));
    let again = node.send(session, Request::Read { offset: 0, len: 4096 });
    node.disk.blocks.write(
        node.store.locate(replica(1), None, 0).unwrap().unwrap().offset,
        4096,
        Some(&filled(4096, 2)),
        false,
    );
    let reply = read_only(&mut node, session, again);
    assert!(matches!(reply, Reply::Data { .. }), "the write is in flight");
    node.complete_all();
    assert_eq!(node.take(session, writing), Some(Reply::Done));
    assert_eq!(node.read(session, 0, 4096), filled(4096, 2));
}

#[test]
fn comparison_learns_no_checksum_of_a_block_that_was_overwritten_meanwhile() {
    const LEN: u64 = 64 << 10;
    let (mut node, session) = attached();
    assert_eq!(node.write(session, 0, filled(LEN, 1), 1), Reply::Done);
    node.disk.persist();
    let mut node = node.restart(1);
    let (session, _) = node.attach(1, 2, Role::Engine);
    // This loads the checksum page, so the next disk read is of the data.
    node.read(session, 0, LEN as u32);
    assert!(!node.verifies(0));

    let comparison = node.send(session, Request::Hash { offset: 0, len: LEN });
    let id = node.hold().id;
    assert_eq!(node.write(session, 0, filled(LEN, 2), 1), Reply::Done);
    node.step(store::Input::Io { id, result: store::IoResult::Read(Ok(filled(LEN, 1))) });
    node.complete_all();
    assert!(matches!(node.take(session, comparison), Some(Reply::Hashes(_))));
    assert_eq!(node.read(session, 0, LEN as u32), filled(LEN, 2));
}

#[test]
fn read_concurrent_with_a_write_is_not_reported_as_corrupt() {
    let (mut node, one) = attached();
    assert_eq!(node.write(one, 0, filled(4096, 1), 1), Reply::Done);
    node.complete_all();
    // The read sees the old data, and ends after the write.
    let read = node.send(one, Request::Read { offset: 0, len: 4096 });
    let written = node.send(one, write(0, filled(4096, 2), 1));
    let id = node.hold().id;
    node.complete(0);
    assert_eq!(node.take(one, written), Some(Reply::Done));
    node.step(store::Input::Io { id, result: store::IoResult::Read(Ok(filled(4096, 1))) });
    node.complete_all();
    let data = filled(4096, 2);
    let crc = types::crc32c(data.as_slice());
    assert_eq!(node.take(one, read), Some(Reply::Data { data, crc }));
    assert_eq!(node.events, []);
}

#[test]
fn a_read_that_is_repeated_after_a_write_is_verified_against_that() {
    let (mut node, one) = attached();
    assert_eq!(node.write(one, 0, filled(4096, 1), 1), Reply::Done);
    let reading = node.send(one, Request::Read { offset: 0, len: 4096 });
    let read = node.hold();
    assert_eq!(node.write(one, 0, filled(4096, 0x77), 1), Reply::Done);
    rot(&mut node, 0x77);
    node.resume([read]);
    let reply = read_only(&mut node, one, reading);
    assert!(matches!(reply, Reply::Failed(WireError::Checksum { .. })), "{reply:?}");
}

/// Found by the simulation (seed 497534).
#[test]
fn damage_is_not_served_while_it_is_being_overwritten() {
    let (mut node, one) = attached();
    for ends_first in [true, false] {
        assert_eq!(node.write(one, 0, filled(4096, 0x77), 1), Reply::Done);
        rot(&mut node, 0x77);
        let reading = node.send(one, Request::Read { offset: 0, len: 4096 });
        let writing = node.send(one, write(0, filled(4096, 2), 1));
        let found = node
            .disk
            .blocks
            .read(node.store.locate(replica(1), None, 0).unwrap().unwrap().offset, 4096);
        let id = node.hold().id;
        if !ends_first {
            node.complete(0);
        }
        node.step(store::Input::Io { id, result: store::IoResult::Read(Ok(found)) });
        assert_eq!(node.take(one, reading), None, "it is read once more");
        // The write is first now.
        node.complete_all();
        assert_eq!(node.take(one, writing), Some(Reply::Done));
        let data = filled(4096, 2);
        let crc = types::crc32c(data.as_slice());
        assert_eq!(node.take(one, reading), Some(Reply::Data { data, crc }));
    }
}

/// The pool may be a sparse file, and its filesystem full for a moment.
#[test]
fn free_space_is_back_soon_after_zeroing_works_again() {
    for errno in [5, 28] {
        let mut node = Node::new(64 * MIB);
        node.create(1, 32 * MIB);
        node.fail(match errno {
            5 => |op| matches!(op, DiskOp::Zero { .. }).then_some(5),
            _ => |op| matches!(op, DiskOp::Zero { .. }).then_some(28),
        });
        let (one, _) = node.attach(1, 1, Role::Engine);
        // What was ready before is used first.
        let full = Reply::Failed(WireError::NoSpace);
        let mut at = 0;
        while at < 32 * MIB && node.write(one, at, filled(MIB, 1), 1) == Reply::Done {
            at += MIB;
        }
        for _ in 0..20 {
            node.pass(10_000);
            assert_eq!(node.write(one, at, filled(MIB, 1), 1), full, "it does not wait");
        }
        assert!(!node.store.stats().failed);
        assert!(
            node.timers.last().is_some_and(|at| *at > node.now),
            "the store sets a retry timer"
        );
        node.heal();
        node.pass(10_000);
        node.complete_all();
        assert_eq!(node.store.stats().bad_extents, 0);
        while at < 32 * MIB {
            assert_eq!(node.write(one, at, filled(MIB, 1), 1), Reply::Done);
            at += MIB;
        }
    }
}

/// On a disk that zeroes slowly, a write must wait only for the extents that it needs.
#[test]
fn write_waits_for_its_own_extent_and_not_for_those_kept_ready() {
    let mut node = Node::new(1024 * MIB);
    node.create(1, 1000 * MIB);
    let (one, _) = node.attach(1, 1, Role::Engine);
    node.complete_all();
    let last = (0..1000).map(|at| node.send(one, write(at * MIB, filled(4096, 1), 1))).last();
    let mut zeroed = 0;
    while node.take(one, last.unwrap()).is_none() {
        let other = node.in_flight.iter().position(|io| !matches!(io.op, DiskOp::Zero { .. }));
        zeroed += u32::from(other.is_none());
        node.complete(other.unwrap_or(0));
    }
    assert_eq!(zeroed, 3, "744 extents take three runs of 16 MiB");
}

#[test]
fn only_the_extent_that_cannot_be_zeroed_is_marked_bad() {
    const BAD: u64 = 8 * MIB;
    let mut node = Node::new(16 * MIB);
    node.fail(|op| match op {
        DiskOp::Zero { offset, len } => (*offset..*offset + *len).contains(&BAD).then_some(5),
        _ => None,
    });
    node.create(1, 16 * MIB);
    let (one, _) = node.attach(1, 1, Role::Engine);
    for round in 0..10 {
        let discard = Request::Discard { offset: 0, len: 16 * MIB, era: Era(1) };
        assert_eq!(node.ask(one, discard), Reply::Done);
        node.complete_all();
        for at in 0..10 {
            assert_eq!(node.write(one, at * MIB, filled(MIB, round), 1), Reply::Done);
        }
        node.pass(10_000);
        node.complete_all();
    }
    assert_eq!(node.store.stats().bad_extents, 1);
    let tried = node.timers.len();
    node.pass(10_000);
    node.complete_all();
    assert_eq!(node.timers.len(), tried, "the bad extent is not retried");
}

/// An unreadable device is never mistaken for a blank one (R11).
#[test]
fn a_pool_without_a_readable_superblock_is_not_blank() {
    let (Node { mut disk, now, .. }, _) = attached();
    for superblock in disk.find(b"HOLDFAST") {
        disk.make_unreadable(superblock);
    }
    let opened = Node::open(disk, 1, now).err();
    assert!(matches!(opened, Some(OpenError::Io { errno: 5, .. })), "{opened:?}");
}

#[test]
fn reads_are_verified_although_one_copy_of_their_checksum_page_is_unreadable() {
    for copy in [0, 1] {
        let (mut node, session) = attached();
        assert_eq!(node.write(session, 0, filled(4096, 0x77), 1), Reply::Done);
        assert_eq!(node.ask(session, Request::CloseEra { era: Era(1) }), Reply::Done);
        let page = pages(&mut node)[copy];
        node.disk.make_unreadable(page);
        let mut node = node.restart(1);
        let (session, _) = node.attach(1, 2, Role::Engine);
        assert_eq!(node.read(session, 0, 4096), filled(4096, 0x77));
        assert!(node.disk.blocks.unreadable.is_empty(), "the read has it rewritten");
        rot(&mut node, 0x77);
        let refused = Reply::Failed(WireError::Checksum { offset: 0 });
        assert_eq!(node.ask(session, Request::Read { offset: 0, len: 4096 }), refused);
    }
}

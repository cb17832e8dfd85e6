//! Reads, writes, discards, flushes, hashes and write-intent records, with a single engine.

use store::{Output, SessionId};
use types::{Epoch, Era, EraStamp};
use wire::{Reply, Request, Role, WireError};

use crate::node::{DiskOp, InFlight, MIB, Node, filled, write};

fn node() -> (Node, SessionId) {
    let mut node = Node::new(64 * MIB);
    node.create(1, 8 * MIB);
    let (session, info) = node.attach(1, 1, Role::Engine);
    assert!(info.clean && info.same_boot && info.size == 8 * MIB);
    (node, session)
}

fn regions(node: &mut Node, session: SessionId, above: EraStamp) -> Vec<u32> {
    match node.ask(session, Request::Intents { above, first: 0 }) {
        Reply::Regions { regions, next: None } => regions,
        other => panic!("{other:?}"),
    }
}

fn stamp(epoch: u64, era: u32) -> EraStamp {
    EraStamp { epoch: Epoch(epoch), era: Era(era) }
}

#[test]
fn what_was_written_is_read_and_survives_a_restart() {
    let (mut node, session) = node();
    assert_eq!(node.read(session, 0, 1 << 20), filled(MIB, 0));
    assert_eq!(node.write(session, 60 << 10, filled(16 << 10, 7), 1), Reply::Done);
    assert_eq!(node.write(session, 3 * MIB + 4096, filled(MIB, 8), 1), Reply::Done);
    let check = |node: &mut Node, session| {
        assert_eq!(node.read(session, 60 << 10, 16 << 10), filled(16 << 10, 7));
        assert_eq!(node.read(session, 3 * MIB + 4096, 1 << 20), filled(MIB, 8));
        assert_eq!(node.read(session, 0, 60 << 10), filled(60 << 10, 0));
        assert_eq!(node.read(session, 4 * MIB + 4096, 4096), filled(4096, 0));
    };
    check(&mut node, session);
    assert_eq!(node.ask(session, Request::Flush), Reply::Done);
    let mut node = node.restart(1);
    let (session, info) = node.attach(1, 2, Role::Engine);
    assert!(info.same_boot && !info.clean);
    check(&mut node, session);
    assert_eq!(regions(&mut node, session, stamp(0, 0)), [0, 3, 4]);
}

#[test]
fn an_overwrite_is_one_disk_write() {
    let (mut node, session) = node();
    assert_eq!(node.write(session, 0, filled(8192, 1), 1), Reply::Done);
    node.send(session, write(4096, filled(4096, 2), 1));
    assert!(matches!(node.last[..], [Output::Write { durable: false, .. }]), "{:?}", node.last);
    node.complete_all();
    assert!(matches!(node.last[..], [Output::Reply { .. }]), "{:?}", node.last);
}

/// The first bytes of data writes in flight: those that are full of one of `bytes`.
fn data_in_flight(node: &Node, bytes: &[u8]) -> Vec<u8> {
    let data = node.in_flight.iter().filter_map(|io| match &io.op {
        DiskOp::Write { data, .. } => Some(data.as_slice()),
        _ => None,
    });
    data.filter(|data| data.iter().all(|byte| *byte == data[0]) && bytes.contains(&data[0]))
        .map(|data| data[0])
        .collect()
}

/// The first data of an era must not be submitted before its write-intent record is durable (R17,
/// R9).
#[test]
fn write_intent_is_durable_before_the_data() {
    let (mut node, session) = node();
    for era in 1..4 {
        // With no volatile records before it, the intent's log block is durable by itself.
        let flushed = node.ask(session, Request::Flush);
        assert_eq!(flushed, Reply::Done);
        node.send(session, write(0, filled(4096, 2), era));
        assert!(matches!(node.last[..], [Output::Write { durable: true, .. }]), "{:?}", node.last);
        // A later write to the same region waits behind it.
        node.send(session, write(4096, filled(4096, 3), era));
        assert!(node.last.is_empty(), "{:?}", node.last);
        node.complete(0);
        assert_eq!(data_in_flight(&node, &[2, 3]), [2, 3], "in order");
        node.complete_all();
        node.send(session, write(8192, filled(4096, 4), era));
        assert!(matches!(node.last[..], [Output::Write { durable: false, .. }]), "era {era}");
        node.complete_all();
    }
}

/// If earlier log blocks are volatile, writing one block durably is not enough, and a sync must
/// follow.
#[test]
fn write_intent_behind_volatile_records_waits_for_a_sync() {
    let (mut node, session) = node();
    assert_eq!(node.write(session, 0, filled(4096, 1), 1), Reply::Done);
    node.send(session, write(0, filled(4096, 2), 2));
    assert!(matches!(node.last[..], [Output::Write { durable: false, .. }]), "{:?}", node.last);
    node.complete(0);
    assert!(matches!(node.last[..], [Output::Sync { .. }]), "{:?}", node.last);
    assert_eq!(data_in_flight(&node, &[2]), [0; 0]);
    node.complete(0);
    assert_eq!(data_in_flight(&node, &[2]), [2]);
}

/// This is safe only if the intent precedes the extent's map record in the log
/// (docs/internals/decisions/resync.md).
#[test]
fn write_to_new_extents_does_not_wait_for_its_intent() {
    let rows = [
        ("an unmapped extent", false, 4 * MIB, false),
        ("a shared extent", true, 0, false),
        ("both", true, MIB - 4096, false),
        ("an unshared extent", false, 0, true),
        ("an unshared extent, and an unmapped one", false, MIB - 4096, true),
    ];
    for (name, snapshot, offset, waits) in rows {
        let (mut node, session) = node();
        assert_eq!(node.write(session, 0, filled(MIB, 1), 1), Reply::Done);
        if snapshot {
            crate::snapshots::take(&mut node, session, 1);
        }
        node.send(session, write(offset, filled(8192, 2), 2));
        assert_eq!(data_in_flight(&node, &[2]).is_empty(), waits, "{name}");
        let syncs = |io: &InFlight| {
            matches!(io.op, DiskOp::Sync { .. } | DiskOp::Write { durable: true, .. })
        };
        assert!(waits || !node.in_flight.iter().any(syncs), "{name}");
    }
}

#[test]
fn intents_are_recorded_ahead_of_a_sequential_stream() {
    let (mut node, session) = node();
    let mut waits = 0;
    for at in (0..6 * MIB).step_by(128 << 10) {
        node.send(session, write(at, filled(128 << 10, 1), 1));
        let data = |out: &Output| matches!(out, Output::Write { data, .. } if data.len() > 4096);
        waits += u64::from(!node.last.iter().any(data));
        node.complete_all();
    }
    assert_eq!(waits, 1, "only the first write waits for its intent");
}

#[test]
fn an_ordered_flush_waits_for_the_writes_before_it_and_no_others() {
    let (mut node, session) = node();
    assert_eq!(node.write(session, 0, filled(8192, 1), 1), Reply::Done);
    assert_eq!(node.ask(session, Request::Flush), Reply::Done);
    node.complete_all();
    let before = node.send(session, write(0, filled(4096, 2), 1));
    let flush = node.send(session, Request::OrderedFlush);
    assert!(node.last.is_empty());
    let after = node.send(session, write(4096, filled(4096, 3), 1));
    node.complete(0);
    assert_eq!((node.take(session, before), node.take(session, flush)), (Some(Reply::Done), None));
    let sync = node.in_flight.iter().position(|io| matches!(io.op, DiskOp::Sync { .. }));
    node.complete(sync.unwrap());
    assert_eq!((node.take(session, flush), node.take(session, after)), (Some(Reply::Done), None));
}

#[test]
fn a_flush_is_answered_by_a_sync_that_began_after_its_writes() {
    let (mut node, session) = node();
    node.create(2, MIB);
    let (other, _) = node.attach(2, 1, Role::Engine);
    assert_eq!(node.ask(session, Request::Flush), Reply::Done, "nothing was written");
    node.complete_all();
    let syncs = node.store.stats().syncs;
    assert_eq!(node.ask(session, Request::Flush), Reply::Done);
    assert_eq!(node.store.stats().syncs, syncs, "and nothing is synced for it");
    assert_eq!(node.write(session, 0, filled(4096, 1), 1), Reply::Done);
    assert_eq!(node.write(other, 0, filled(4096, 1), 1), Reply::Done);
    assert_eq!(node.write(session, 0, filled(4096, 2), 1), Reply::Done);
    assert_eq!(node.write(other, 0, filled(4096, 2), 1), Reply::Done);
    assert!(node.in_flight.is_empty());
    let first = node.send(session, Request::Flush);
    assert!(matches!(node.last[..], [Output::Sync { .. }]));
    let covered = node.send(other, Request::Flush);
    assert_eq!(node.take(other, covered), None);
    // These writes finish while the first sync runs: flushes behind them share the next one.
    for writer in [session, other] {
        let late = node.send(writer, write(0, filled(4096, 3), 1));
        node.complete(1);
        assert_eq!(node.take(writer, late), Some(Reply::Done));
    }
    let second = node.send(session, Request::Flush);
    let third = node.send(other, Request::Flush);
    node.complete(0);
    assert_eq!(node.take(session, first), Some(Reply::Done));
    assert_eq!(node.take(other, covered), Some(Reply::Done));
    assert_eq!((node.take(session, second), node.take(other, third)), (None, None));
    assert_eq!(node.in_flight.len(), 1);
    node.complete(0);
    assert_eq!(node.take(session, second), Some(Reply::Done));
    assert_eq!(node.take(other, third), Some(Reply::Done));
    assert!(node.in_flight.is_empty());
    node.send(session, Request::Flush);
    assert!(matches!(node.last[..], [Output::Reply { .. }]), "nothing new to sync");
}

#[test]
fn a_first_write_is_acknowledged_after_data_and_record_in_any_order() {
    for order in [[0, 0], [1, 0]] {
        let (mut node, session) = node();
        assert_eq!(node.write(session, 0, filled(4096, 1), 1), Reply::Done);
        let seq = node.send(session, write(128 << 10, filled(4096, 2), 1));
        assert_eq!(node.in_flight.len(), 2, "both at once: {:?}", node.last);
        node.complete(order[0]);
        assert_eq!(node.take(session, seq), None);
        // An overwrite of an extent whose map record is not written yet must also wait for it.
        let again = node.send(session, write((128 << 10) + 4096, filled(4096, 3), 1));
        node.complete(order[1]);
        assert_eq!(node.take(session, seq), Some(Reply::Done));
        node.complete_all();
        assert_eq!(node.take(session, again), Some(Reply::Done));
    }
}

#[test]
fn discards_read_as_zeros_free_space_and_record_intents() {
    for zeroes in [false, true] {
        let (mut node, session) = node();
        assert_eq!(node.write(session, 0, filled(MIB, 1), 1), Reply::Done);
        assert_eq!(node.write(session, MIB, filled(MIB, 1), 1), Reply::Done);
        assert_eq!(node.ask(session, Request::CloseEra { era: Era(1) }), Reply::Done);
        let allocated = |node: &Node| node.store.replicas()[0].allocated;
        assert_eq!(allocated(&node), 2 * MIB);
        let offset = MIB - 4096;
        let len = 7 * MIB + 4096 - (60 << 10);
        let era = Era(2);
        let request = if zeroes {
            Request::WriteZeroes { offset, len, era }
        } else {
            Request::Discard { offset, len, era }
        };
        assert_eq!(node.ask(session, request), Reply::Done);
        assert_eq!(node.read(session, 0, (MIB - 4096) as u32), filled(MIB - 4096, 1));
        assert_eq!(node.read(session, offset, 1 << 20), filled(MIB, 0));
        assert_eq!(allocated(&node), MIB);
        // Only changed regions are listed. Nothing was allocated beyond the second MiB.
        assert_eq!(regions(&mut node, session, stamp(1, 1)), [0, 1]);
        let nothing = Request::Discard { offset: 4 * MIB, len: 4 * MIB, era };
        node.send(session, nothing);
        assert!(matches!(node.last[..], [Output::Reply { .. }]), "{:?}", node.last);
        node.complete_all();
        let stats = node.store.stats();
        assert_eq!(stats.free + MIB, stats.capacity);
    }
}

#[test]
fn hashes_match_the_data_that_reads_return() {
    let mut node = Node::new(64 * MIB);
    let size = 3 * MIB + 12288;
    node.create(1, size);
    let (session, _) = node.attach(1, 1, Role::Engine);
    node.write(session, (64 << 10) - 4096, filled(8192, 1), 1);
    node.write(session, size - 8192, filled(8192, 2), 1);
    let Reply::Hashes(hashes) = node.ask(session, Request::Hash { offset: 0, len: size }) else {
        panic!("no hashes")
    };
    assert_eq!(hashes.len(), 49);
    for (block, hash) in hashes.iter().enumerate() {
        let offset = block as u64 * (64 << 10);
        let data = node.read(session, offset, (size - offset).min(64 << 10) as u32);
        assert_eq!(
            types::content_hash(kit::ids::instance(1), data.as_slice()),
            *hash,
            "block {block}"
        );
    }
    // Unallocated ranges need no disk reads.
    node.send(session, Request::Hash { offset: MIB, len: MIB });
    assert!(matches!(node.last[..], [Output::Reply { .. }]));
    // Reads of one request are bounded.
    node.write(session, 2 * MIB, filled(MIB, 3), 1);
    node.write(session, MIB, filled(MIB, 3), 1);
    node.send(session, Request::Hash { offset: MIB, len: 2 * MIB });
    assert_eq!(node.in_flight.len(), 16);
}

#[test]
fn malformed_requests_are_refused() {
    let (mut node, session) = node();
    let read = |offset, len| Request::Read { offset, len };
    let discard = |offset, len| Request::Discard { offset, len, era: Era(1) };
    let hash = |offset, len| Request::Hash { offset, len };
    let table = [
        read(0, 0),
        read(1, 4096),
        read(0, 4095),
        read(8 * MIB, 4096),
        read(8 * MIB - 4096, 8192),
        read(u64::MAX - 4095, 4096),
        read(0, 2 << 20),
        write(512, filled(4096, 1), 1),
        write(0, filled(512, 1), 1),
        write(8 * MIB, filled(4096, 1), 1),
        write(0, filled(2 * MIB, 1), 1),
        discard(0, 0),
        discard(0, 8 * MIB + 4096),
        discard(4096, u64::MAX - 4095),
        hash(4096, 64 << 10),
        hash(0, 4096),
        hash(0, 0),
        hash(u64::MAX - 65535, 65536),
    ];
    for request in table {
        let name = format!("{request:?}");
        let reply = node.ask(session, request);
        assert!(matches!(reply, Reply::Failed(WireError::Invalid { .. })), "{name}: {reply:?}");
    }
    assert_eq!(regions(&mut node, session, stamp(0, 0)), [0; 0]);
}

#[test]
fn payload_corrupted_in_transit_is_refused() {
    let (mut node, session) = node();
    let request = Request::write(8192, filled(4096, 1), 1, Era(1));
    let refused = Reply::Failed(WireError::Checksum { offset: 8192 });
    assert_eq!(node.ask(session, request), refused);
    assert_eq!(node.read(session, 8192, 4096), filled(4096, 0));
}

#[test]
fn requests_of_a_session_are_bounded() {
    let (mut node, session) = node();
    node.write(session, 0, filled(4096, 1), 1);
    for _ in 0..4096 {
        node.send(session, write(0, filled(4096, 1), 1));
    }
    let seq = node.send(session, write(0, filled(4096, 1), 1));
    let reply = node.take(session, seq);
    assert!(matches!(reply, Some(Reply::Failed(WireError::Invalid { .. }))), "{reply:?}");
    node.complete_all();
}

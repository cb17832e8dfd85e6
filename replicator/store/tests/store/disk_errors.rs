//! Errors of the whole disk, and a full filesystem or thin device below it (R13).

use kit::Rng;
use store::{Admin, Event, SessionId, StoreError};
use wire::{Reply, Request, Role, WireError};

use crate::node::{DiskOp, MIB, Node, filled, write};

const EIO: i32 = 5;
const ENOSPC: i32 = 28;

/// A replica with one flushed block of ones, and an unflushed block after it.
fn written() -> (Node, SessionId) {
    let mut node = Node::new(16 * MIB);
    node.create(1, 4 * MIB);
    let (session, _) = node.attach(1, 1, Role::Engine);
    assert_eq!(node.write(session, 0, filled(4096, 1), 1), Reply::Done);
    assert_eq!(node.ask(session, Request::Flush), Reply::Done);
    assert_eq!(node.write(session, 4096, filled(4096, 2), 1), Reply::Done);
    (node, session)
}

fn overwrite(era: u32) -> Request {
    write(4096, filled(4096, 3), era)
}

fn full(op: &DiskOp) -> Option<i32> {
    matches!(op, DiskOp::Write { .. }).then_some(ENOSPC)
}

#[test]
fn an_error_closes_the_pool_and_flushed_data_survive() {
    type Fault = fn(&DiskOp) -> Option<i32>;
    let cases: [(Request, Fault); 6] = [
        (overwrite(1), |_| Some(EIO)),
        (overwrite(2), |_| Some(EIO)),
        (Request::Flush, |_| Some(EIO)),
        (Request::Flush, |_| Some(ENOSPC)),
        (Request::Read { offset: 0, len: 4096 }, |_| Some(EIO)),
        // Only the sync that a durable write implies fails.
        (overwrite(2), |op| {
            matches!(op, DiskOp::Write { durable: true, .. } | DiskOp::Sync { .. })
                .then_some(ENOSPC)
        }),
    ];
    for (seed, (request, fault)) in (1..).zip(cases) {
        let (mut node, session) = written();
        node.fail(fault);
        let seq = node.send(session, request);
        node.complete_all();
        node.heal();
        assert!(matches!(node.events[..], [Event::PoolFailed { .. }]), "{seed}: {:?}", node.events);
        assert_eq!((node.take(session, seq), &node.closed[..]), (None, &[session][..]));
        let refused = node.session(Node::hello(1, 1, Role::Engine));
        assert!(matches!(refused, Err(WireError::Refused { .. })), "{refused:?}");
        node.pass(10_000);
        assert!(node.in_flight.is_empty(), "nothing is retried");

        let mut node = node.crash(&mut Rng::from_seed(seed), 2);
        let (session, info) = node.attach(1, 1, Role::Engine);
        assert!(!info.same_boot);
        assert_eq!(node.read(session, 0, 4096), filled(4096, 1));
    }
}

#[test]
fn a_probe_finds_a_dead_disk_but_tolerates_a_bad_sector() {
    let (mut node, _) = written();
    node.fail(|op| matches!(op, DiskOp::Read { offset: 0, .. }).then_some(EIO));
    assert_eq!(node.admin(Admin::Probe), Ok(()));
    node.fail(|_| Some(EIO));
    assert_eq!(node.admin(Admin::Probe), Err(StoreError::PoolFailed { errno: EIO }));
}

/// In era 1 the data write finds no space, and in era 2 the write-intent record before it.
#[test]
fn a_write_waits_for_space_below_the_pool() {
    for era in [1, 2] {
        let (mut node, session) = written();
        node.fail(full);
        let seq = node.send(session, overwrite(era));
        for _ in 0..100 {
            node.complete_all();
            node.pass(500);
        }
        assert_eq!(stalled_ms(&mut node, session), 50_000);
        assert!(node.store.stats().backing_full && node.take(session, seq).is_none());
        assert_eq!(node.read(session, 0, 4096), filled(4096, 1));
        node.heal();
        node.merge();
        assert_eq!(node.take(session, seq), Some(Reply::Done));
        assert_eq!(node.read(session, 4096, 4096), filled(4096, 3));
        assert!(node.events.is_empty() && !node.store.stats().backing_full);
    }
}

#[test]
fn the_wait_for_space_is_limited() {
    let (mut node, session) = written();
    node.fail(full);
    node.send(session, overwrite(1));
    node.complete_all();
    node.pass(300_000);
    node.complete_all();
    assert_eq!(node.events, [Event::PoolFailed { errno: ENOSPC }]);
}

fn stalled_ms(node: &mut Node, session: SessionId) -> u64 {
    let seq = node.send(session, Request::Ping { lease: types::LEASE });
    let Some(Reply::Pong { stalled_ms, .. }) = node.take(session, seq) else { panic!("no pong") };
    stalled_ms
}

#[test]
fn a_stall_is_time_without_progress_or_one_hung_operation() {
    let (mut node, session) = written();
    node.pass(60_000);
    node.complete_all();
    assert_eq!(stalled_ms(&mut node, session), 0);
    node.send(session, overwrite(1));
    let held = node.hold();
    node.pass(5000);
    node.read(session, 0, 4096);
    assert_eq!(stalled_ms(&mut node, session), 5000, "reads are no progress for writes");
    for (wait, expected) in [(0, 0), (25_000, 30_000)] {
        node.pass(wait);
        node.write(session, 0, filled(4096, 2), 1);
        assert_eq!(stalled_ms(&mut node, session), expected);
    }
    node.resume([held]);
    node.complete_all();
    assert_eq!(stalled_ms(&mut node, session), 0);
}

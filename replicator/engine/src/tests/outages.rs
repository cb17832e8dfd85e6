//! Outages that pause I/O without failing it, and without dropping a replica that is not at fault
//! (R4).

use super::attach::ms;
use super::world::{RaftMode, World};
use crate::Input;
use types::{BLOCK, IoError, NodeId, Timeouts};
use wire::Request;

/// Two replicas and the default I/O timeout. The engine is on `node`; node 2 has no replica.
fn attached_on(node: usize) -> (World, usize) {
    let mut world = World::new(1, 2, &[0, 1]);
    let slot = world.attach(node, &[]);
    world.step(slot, Input::IoTimeout(Some(Timeouts::DEFAULT.io)));
    world.run(ms(100));
    (world, slot)
}

fn run_without_dropping(world: &mut World, millis: u64) {
    for _ in 0..millis {
        world.run(ms(1));
        assert_eq!(world.isr(), [0, 1]);
    }
}

#[test]
fn switch_outage_drops_no_replica_even_if_its_port_is_late() {
    for node in [0, 2] {
        for (outage, late) in [(2000, 100), (5000, 1500), (15_000, 8000), (60_000, 8000)] {
            let (mut world, slot) = attached_on(node);
            world.raft.mode = RaftMode::Lost;
            world.replicas[1].link.silent_until = world.now.after(ms(outage + late));
            if node != 0 {
                world.replicas[0].link.silent_until = world.now.after(ms(outage));
            }
            let write = world.write(slot, 5, 1, true);
            world.run(ms(outage));
            assert_eq!(world.result(write), None);
            world.raft.mode = RaftMode::Normal;
            run_without_dropping(&mut world, late + 3000);
            assert_eq!(world.result(write), Some(Ok(())), "node {node}, {outage} ms");
        }
    }
}

#[test]
fn replica_that_stays_away_after_an_outage_is_dropped() {
    let (mut world, slot) = attached_on(0);
    world.raft.mode = RaftMode::Lost;
    world.replicas[1].link.silent_until = world.now.after(ms(600_000));
    let write = world.write(slot, 5, 1, true);
    world.run(ms(60_000));
    assert_eq!(world.slots[slot].engine.status().pause.unwrap().unreachable, [NodeId(1)]);
    world.raft.mode = RaftMode::Normal;
    world.run(Timeouts::DEFAULT.reconnect + ms(1000));
    assert_eq!((world.isr(), world.result(write)), (vec![0], Some(Ok(()))));
    assert_eq!(world.slots[slot].engine.status().pause, None);
}

#[test]
fn replica_that_goes_silent_again_gets_no_second_grace_period() {
    let (mut world, slot) = attached_on(0);
    for expected in [vec![0, 1], vec![0]] {
        while world.slots[slot].engine.core().member(1).is_up() {
            world.replicas[1].link.silent_until = world.now.after(ms(150));
            world.run(ms(1));
        }
        world.run(ms(400));
        assert_eq!(world.isr(), expected);
    }
}

/// The first disk has completed the write before it stalls, so only a probe reveals its stall.
#[test]
fn stall_of_all_disks_drops_no_replica() {
    let (mut world, slot) = attached_on(0);
    world.replicas[1].drive.stuck_until = world.now.after(ms(18_000));
    let write = world.write(slot, 5, 1, false);
    world.run(ms(10));
    world.replicas[0].drive.stuck_until = world.now.after(ms(15_000));
    run_without_dropping(&mut world, 14_000);
    assert_eq!(world.slots[slot].engine.status().pause.unwrap().stalled, [NodeId(0), NodeId(1)]);
    run_without_dropping(&mut world, 5000);
    assert_eq!(world.result(write), Some(Ok(())));
}

#[test]
fn stalled_disk_is_bypassed_by_reads_and_dropped_by_writes() {
    let (mut world, slot) = attached_on(0);
    world.write(slot, 5, 1, true);
    world.run(ms(20));
    world.replicas[0].drive.stuck_until = world.now.after(ms(60_000));
    let read = world.read(slot, 5);
    world.run(ms(20));
    assert_eq!(world.result(read), None, "it has gone to the local disk");
    run_without_dropping(&mut world, 2500);
    assert_eq!(world.result(read), Some(Ok(())));
    let write = world.write(slot, 5, 1, true);
    world.run(Timeouts::DEFAULT.disk + ms(500));
    assert_eq!((world.isr(), world.result(write)), (vec![1], Some(Ok(()))));
}

#[test]
fn stalled_disk_is_dropped_although_raft_needs_an_election_first() {
    let (mut world, slot) = attached_on(0);
    world.replicas[0].drive.stuck_until = world.now.after(ms(60_000));
    world.raft.mode = RaftMode::Lost;
    let write = world.write(slot, 5, 1, true);
    world.run(Timeouts::DEFAULT.disk + ms(2500));
    // The store would answer the seal of a new link without its disk.
    assert_eq!(world.slots[slot].engine.core().member(0).link_id(), None);
    world.raft.mode = RaftMode::Normal;
    world.run(ms(1500));
    assert_eq!((world.isr(), world.result(write)), (vec![1], Some(Ok(()))));
}

/// The store reports a disk operation that is 30 s old as a stall. A longer queue is therefore in front of
/// the store, where flow control keeps it.
#[test]
fn replica_with_a_long_queue_is_not_dropped() {
    for is_at_disk in [true, false] {
        let (mut world, slot) = attached_on(0);
        let stop_after = if is_at_disk {
            world.replicas[1].drive.service = ms(250);
            18_000
        } else {
            world.replicas[1].link.slow_request = |request| match request {
                Request::Write { offset, .. } => ms(700 * offset / BLOCK),
                _ => ms(0),
            };
            50_000
        };
        let writes: Vec<_> = (0..100).map(|block| world.write(slot, block, 1, false)).collect();
        run_without_dropping(&mut world, stop_after);
        assert_eq!(world.result(writes[99]), None);
        world.step(slot, Input::Stop);
        run_without_dropping(&mut world, 30_000);
        assert_eq!(world.slots[slot].stopped, Some(true));
        assert!(writes.iter().all(|write| world.result(*write) == Some(Ok(()))));
    }
}

#[test]
fn paused_io_fails_at_its_timeout_or_when_fenced() {
    for (input, error) in
        [(Input::Fenced, IoError::Fenced), (Input::IoTimeout(Some(ms(30_000))), IoError::Io)]
    {
        let (mut world, slot) = attached_on(0);
        world.raft.mode = RaftMode::Lost;
        world.replicas[1].link.silent_until = world.now.after(ms(600_000));
        world.run(types::LEASE);
        let requests = [world.write(slot, 5, 1, false), world.read(slot, 6)];
        world.run(ms(290_000));
        assert_eq!(requests.map(|id| world.result(id)), [None; 2]);
        world.step(slot, input);
        world.run(ms(300));
        assert_eq!(requests.map(|id| world.result(id)), [Some(Err(error)); 2]);
    }
}

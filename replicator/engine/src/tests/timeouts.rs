//! Slow operations that must not fail the volume: closing eras, slow links and targets, and bad
//! sectors (R4, R8, R18, R20, R21).

use super::attach::ms;
use super::host::is_hash;
use super::world::World;
use crate::Input;
use types::{BLOCK, Era, HASH_BLOCK, IoError, REGION};
use wire::Request;

/// Closing an era waits for checksum write-out, which takes long after a rebuild.
#[test]
fn replica_that_is_slow_to_close_an_era_stays_in_the_isr() {
    let (mut world, slot) = World::active(2);
    world.replicas[1].link.slow_reply =
        |request| ms(if matches!(request, Request::CloseEra { .. }) { 90_000 } else { 0 });
    for round in 0..1300 {
        world.write(slot, round % 500, 1, false);
        world.run(ms(100));
        assert_eq!(world.isr(), [0, 1], "after {round} writes");
    }
    assert!(world.replicas.iter().all(|replica| replica.link.closed_eras() == [Era(1)]));
}

/// A dying disk takes several seconds per request, and the second write waits for the first. Found
/// by the simulator, seed 585671.
#[test]
fn repeatedly_slow_replica_does_not_fail_the_volume() {
    let (mut world, slot) = World::active(2);
    world.replicas[1].link.slow_disk =
        |request| ms(if matches!(request, Request::Write { .. }) { 5500 } else { 0 });
    let writes = [1, 2].map(|_| world.write(slot, 5, 1, false));
    world.run(ms(9500));
    assert_eq!(world.isr(), [0]);
    assert!(writes.iter().all(|write| world.result(*write) == Some(Ok(()))));
}

#[test]
fn stop_with_slow_steps_is_clean() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 5, 1, false);
    world.run(ms(20));
    world.replicas[1].link.slow_disk = |_| ms(3000);
    world.step(slot, Input::Stop);
    world.run(ms(11_000));
    assert_eq!(world.slots[slot].stopped, Some(true));
}

/// The front-end keeps 64 writes in flight. One disk takes 1 ms for each, and the other 4 ms.
#[test]
fn target_that_is_slower_than_the_writes_still_joins() {
    let (mut world, slot) = World::active(2);
    world.kill(1, false);
    world.run(ms(500));
    world.replicas[1].drive.service = ms(4);
    world.revive(1);
    let mut in_flight = Vec::new();
    for round in 0..8000 {
        in_flight.retain(|write| world.result(*write).is_none());
        while in_flight.len() < 64 {
            let block = (round * 7 + in_flight.len() as u64 * 3) % 500;
            in_flight.push(world.write(slot, block, 1, false));
        }
        world.run(ms(1));
        if world.isr() == [0, 1] {
            return;
        }
    }
    panic!(
        "it does not join: {} resyncs reached their end; {:?}",
        world.slots[slot].resynced.len(),
        world.slots[slot].engine.status().members[1]
    );
}

/// A region's copy has many steps, each of which may be slow without timing out.
#[test]
fn a_write_does_not_wait_for_all_steps_of_a_region_copy() {
    let (mut world, slot) = World::active(2);
    world.kill(1, false);
    for block in (0..REGION / HASH_BLOCK).step_by(2) {
        world.write(slot, block * HASH_BLOCK / BLOCK, 1, false);
    }
    world.run(ms(500));
    world.replicas[1].link.slow_reply = |request| match request {
        Request::Write { offset, .. } => ms(1300 * (1 + offset / (2 * HASH_BLOCK))),
        _ => ms(0),
    };
    world.revive(1);
    world.run_until(|world| world.replicas[1].link.count(Request::is_change) > 0);
    let write = world.write(slot, 0, 1, false);
    world.run(ms(1000));
    assert_eq!(world.result(write), None, "the copy has locked its range");
    world.run(ms(4000));
    assert_eq!(world.result(write), Some(Ok(())), "{:?}", world.slots[slot].failed);
}

/// On a saturated link, each reply arrives after the lease that it grants has expired.
#[test]
fn member_whose_lease_is_always_late_is_dropped_before_reads_fail() {
    let (mut world, slot) = World::active(2);
    world.replicas[1].link.late = ms(2600);
    let read = |world: &mut World| {
        let read = world.read(slot, 5);
        for block in 0..95 {
            world.write(slot, block, 1, false);
            world.run(ms(100));
        }
        world.result(read)
    };
    world.run(ms(3000));
    assert_eq!(read(&mut world), Some(Ok(())), "{:?}", world.slots[slot].failed);
    assert_eq!(world.isr(), [0]);
}

#[test]
fn reads_stop_before_a_short_lease_expires() {
    for (lease, is_answered) in [(types::LEASE, true), (ms(1000), false)] {
        let (mut world, slot) = World::active(2);
        world.step(slot, crate::Input::LeaseLength(lease));
        world.run(ms(5000));
        let read = world.read(slot, 5);
        world.run(ms(10));
        assert_eq!(world.result(read), Some(Ok(())), "pings renew a lease of {lease:?} in time");
        world.write(slot, 5, 1, true);
        world.run(ms(10));
        world.replicas[1].link.silent_until = world.now.after(ms(60_000));
        world.run(ms(900));
        let read = world.read(slot, 5);
        world.run(ms(50));
        assert_eq!(world.result(read).is_some(), is_answered, "a lease of {lease:?}");
    }
}

/// A disk may be slow to report a bad sector, while the rest of the volume is fine (R4).
#[test]
fn unanswered_read_on_the_only_replica_fails_alone() {
    let mut world = World::new(5, 1, &[0]);
    // The store answers without its disk where nothing is allocated.
    world.replicas[0].preset(0, 1_000_000);
    let slot = world.attach(0, &[]);
    world.run(ms(100));
    world.replicas[0].link.slow_disk = |request| {
        ms(if matches!(request, Request::Read { offset: BLOCK, .. }) { 20_000 } else { 0 })
    };
    let bad = world.read(slot, 1);
    let good = world.read(slot, 2);
    world.run(ms(11_000));
    assert_eq!((world.result(bad), world.result(good)), (Some(Err(IoError::Io)), Some(Ok(()))));
    let write = world.write(slot, 1, 1, false);
    world.run(ms(100));
    assert_eq!(world.result(write), Some(Ok(())));
}

/// The volume also keeps working if a resync hits such a sector.
#[test]
fn resync_stuck_on_the_only_source_does_not_block_writes() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 5, 1, false);
    // An empty target would be filled without a comparison.
    world.run(ms(20));
    world.kill(1, false);
    world.run(ms(1000));
    world.write(slot, 5, 1, false);
    world.run(ms(1000));
    assert_eq!(world.isr(), [0]);
    world.replicas[0].link.slow_disk =
        |request| ms(if matches!(request, Request::Hash { .. }) { 20_000 } else { 0 });
    world.revive(1);
    world.run_until(|world| world.replicas[0].link.has_unanswered(is_hash));
    let mut writes = Vec::new();
    for _ in 0..300 {
        writes.push(world.write(slot, 300, 1, false));
        world.run(ms(100));
    }
    world.run(ms(3000));
    assert!(writes.iter().all(|write| world.result(*write) == Some(Ok(()))));
}

//! Writes that are acknowledged once the local replica has them (R28). The history checker verifies
//! the data of every read and flush.

use super::values::ROT;
use super::world::World;
use crate::Input;
use core::time::Duration;
use types::{BlockOp, IoId};

const MS: Duration = Duration::from_millis(1);
/// How late the replies of the remote replica arrive.
const ROUND_TRIP: Duration = Duration::from_millis(100);

/// A volume with a local and a remote replica, whose user has not flushed a write yet.
fn fresh() -> (World, usize) {
    let (mut world, slot) = World::active(2);
    world.step(slot, Input::WriteBack(true));
    world.replicas[1].link.late = ROUND_TRIP;
    (world, slot)
}

fn writing_back() -> (World, usize) {
    let (mut world, slot) = fresh();
    world.write(slot, 0, 1, true);
    world.run(1000 * MS);
    (world, slot)
}

/// Block 3 has an acknowledged write that will not reach the remote replica for a second.
fn lagging() -> (World, usize) {
    let (mut world, slot) = writing_back();
    world.silence(1, 1000 * MS);
    assert_eq!(world.timed_write(slot, 3), 0);
    (world, slot)
}

impl World {
    /// Runs until `io` has succeeded, and returns how many round trips that took.
    fn round_trips(&mut self, io: IoId) -> u32 {
        let begun = self.now;
        while self.result(io).is_none() {
            self.run(MS);
        }
        assert_eq!(self.result(io), Some(Ok(())));
        self.now.since(begun).div_duration_f64(ROUND_TRIP).round() as u32
    }

    fn timed_write(&mut self, slot: usize, block: u64) -> u32 {
        let write = self.write(slot, block, 1, false);
        self.round_trips(write)
    }

    fn timed_flush(&mut self, slot: usize) -> u32 {
        let flush = self.io(slot, BlockOp::Flush);
        self.round_trips(flush)
    }

    /// Kills the engine, drops what it had sent, and starts another for its device.
    fn restart_engine(&mut self, slot: usize) -> usize {
        self.crash(slot);
        self.cut(1, Duration::ZERO);
        self.resumed = true;
        self.attach(0, &[])
    }

    /// Restarts the engine, and runs until its attach has ended.
    fn resume(&mut self, slot: usize) -> usize {
        let next = self.restart_engine(slot);
        self.run(12_000 * MS);
        next
    }
}

#[test]
fn commit_takes_one_round_trip() {
    let (mut world, slot) = writing_back();
    for _ in 0..3 {
        assert_eq!([world.timed_write(slot, 3), world.timed_write(slot, 4)], [0, 0]);
        assert_eq!([world.timed_flush(slot), world.timed_flush(slot)], [1, 0]);
    }
    let fua = world.write(slot, 3, 1, true);
    assert_eq!(world.round_trips(fua), 1);
}

#[test]
fn writes_wait_until_the_user_has_flushed_one_and_after_write_back_is_switched_off() {
    let (mut world, slot) = fresh();
    world.timed_flush(slot);
    assert_eq!(world.timed_write(slot, 1), 1);
    world.timed_flush(slot);
    assert_eq!(world.timed_write(slot, 2), 0);
    world.step(slot, Input::WriteBack(false));
    assert_eq!(world.timed_write(slot, 3), 1);
}

#[test]
fn at_most_one_mebibyte_is_unreplicated() {
    let (mut world, slot) = writing_back();
    world.silence(1, 1000 * MS);
    let acknowledged = (0..32).take_while(|chunk| {
        let write = world.write(slot, chunk * 16, 16, false);
        world.run(5 * MS);
        world.result(write).is_some()
    });
    assert_eq!(acknowledged.count(), 16);
}

#[test]
fn write_survives_the_local_disk_and_is_not_read_before_it_is_replicated() {
    let (mut world, slot) = writing_back();
    world.replicas[1].link.slow_disk =
        |request| if request.is_change() { 500 * MS } else { Duration::ZERO };
    assert_eq!(world.timed_write(slot, 3), 0);
    world.kill(0, true);
    world.cut(0, Duration::ZERO);
    let read = world.read(slot, 3);
    world.round_trips(read);
    world.timed_flush(slot);
    assert_eq!(world.isr(), [1]);
}

#[test]
fn resumed_device_gets_the_write_from_the_local_replica() {
    let (mut world, slot) = lagging();
    let next = world.resume(slot);
    let read = world.read(next, 3);
    world.round_trips(read);
    world.assert_identical();
}

/// The daemon has crashed with an unreplicated write to block 19, whose extent the remote replica lacks. The
/// crash has hidden that block 0, which was flushed, has rotted on the local replica. Returns the right values
/// of both.
fn crashed_with_bit_rot() -> (World, usize, [u64; 2]) {
    let (mut world, slot) = writing_back();
    world.unreplicated = Some(Default::default());
    world.write(slot, 0, 1, true);
    world.run(1000 * MS);
    world.silence(1, 1000 * MS);
    assert_eq!(world.timed_write(slot, 19), 0);
    let values = [0, 19].map(|block| world.replicas[0].value(block));
    world.replicas[0].rot(0);
    world.crash(slot);
    world.kill(0, false);
    assert_eq!(world.replicas[0].value(0), ROT);
    world.revive(0);
    (world, slot, values)
}

#[test]
fn resumed_device_gets_only_the_unreplicated_writes_from_a_replica_without_checksums() {
    let (mut world, slot, values) = crashed_with_bit_rot();
    world.resume(slot);
    assert_eq!([0, 19].map(|block| world.replicas[0].value(block)), values);
    assert_eq!(world.isr(), [0, 1]);
    world.assert_identical();
}

#[test]
fn resumed_device_waits_for_a_slow_copy_of_its_unreplicated_writes() {
    let (mut world, slot, values) = crashed_with_bit_rot();
    world.replicas[1].link.slow_disk =
        |request| if request.is_change() { 1000 * MS } else { Duration::ZERO };
    world.resume(slot);
    assert_eq!([0, 19].map(|block| world.replicas[0].value(block)), values);
}

#[test]
fn resumed_device_stops_waiting_for_a_copy_of_its_unreplicated_writes() {
    let (mut world, slot, _) = crashed_with_bit_rot();
    world.replicas[1].link.slow_disk =
        |request| if request.is_change() { 60_000 * MS } else { Duration::ZERO };
    let next = world.restart_engine(slot);
    world.run(6000 * MS);
    assert_eq!(world.slots[next].activations, [[0]]);
    let read = world.read(next, 19);
    world.round_trips(read);
}

#[test]
fn resumed_device_keeps_an_unreplicated_write_that_the_other_replica_cannot_take() {
    for is_full in [true, false] {
        let (mut world, slot, _) = crashed_with_bit_rot();
        if is_full {
            world.replicas[1].fill_pool();
        } else {
            world.replicas[1].link.slow_disk =
                |request| if request.is_change() { 2500 * MS } else { Duration::ZERO };
        }
        let next = world.resume(slot);
        let read = world.read(next, 19);
        world.round_trips(read);
    }
}

#[test]
fn device_is_resumed_without_the_local_replica_if_its_log_shows_no_unreplicated_write() {
    for is_replicated in [false, true] {
        let (mut world, slot) = writing_back();
        world.unreplicated = Some(Default::default());
        assert_eq!(world.timed_write(slot, 3), 0);
        if is_replicated {
            world.run(2 * ROUND_TRIP);
        }
        world.kill(0, true);
        let next = world.resume(slot);
        assert_eq!(world.slots[next].failed.is_none(), is_replicated);
    }
}

#[test]
fn device_is_resumed_without_the_local_replica_only_after_a_clean_stop() {
    for stopped in [false, true] {
        let (mut world, slot) = lagging();
        if stopped {
            world.step(slot, Input::Stop);
            world.run(3000 * MS);
            world.assert_identical();
        }
        world.kill(0, true);
        let next = world.resume(slot);
        assert_eq!(world.slots[next].failed.is_none(), stopped);
    }
}

#[test]
fn full_replica_leaves_the_isr_only_if_it_had_reported_space() {
    for reported in [false, true] {
        let (mut world, slot) = writing_back();
        world.replicas[1].fill_pool();
        world.run(if reported { 2000 * MS } else { Duration::ZERO });
        let write = world.write(slot, 300, 1, false);
        world.run(400 * MS);
        let expected = if reported { (None, vec![0, 1]) } else { (Some(Ok(())), vec![0]) };
        assert_eq!((world.result(write), world.isr()), expected);
    }
}

#[test]
fn write_waits_for_space_if_a_replica_refuses_it_before_the_local_one_has_it() {
    let (mut world, slot) = World::active(3);
    world.step(slot, Input::WriteBack(true));
    world.write(slot, 0, 1, true);
    world.run(1000 * MS);
    world.replicas[0].link.late = ROUND_TRIP;
    world.replicas[2].link.late = 2 * ROUND_TRIP;
    world.replicas[1].fill_pool();
    let write = world.write(slot, 300, 1, false);
    world.run(400 * MS);
    assert_eq!(world.result(write), None);
    assert_eq!(world.isr(), [0, 1, 2]);
}

/// A successor would accept either of them as its source, although only one may have the write.
#[test]
fn writes_wait_for_all_while_two_replicas_are_local() {
    let (mut world, slot) = World::active(3);
    world.step(slot, Input::WriteBack(true));
    let members = [(0, 0), (1, 0), (2, 2)].map(|(index, node)| world.member(index, node, &[]));
    world.step(slot, Input::Members(members.into()));
    world.replicas[1].link.late = ROUND_TRIP;
    world.run(3000 * MS);
    world.write(slot, 0, 1, true);
    world.run(1000 * MS);
    assert_eq!(world.timed_write(slot, 3), 1);
}

#[test]
fn engine_is_flushed_once_a_flush_has_covered_its_acknowledged_writes() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 3, 1, false);
    world.run(50 * MS);
    assert!(!world.slots[slot].engine.is_flushed());
    world.io(slot, BlockOp::Flush);
    world.run(50 * MS);
    assert!(world.slots[slot].engine.is_flushed());
}

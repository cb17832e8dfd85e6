//! Writes that wait for free space in a pool.

use super::world::World;
use core::time::Duration;
use types::{BLOCK, BlockOp, IoError, Timeouts};

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A volume whose second replica's pool is full, with one write waiting for free space. Only
/// blocks 0 to 15, the first extent, are allocated.
fn waiting() -> (World, usize, types::IoId) {
    let (mut world, slot) = World::active(2);
    world.step(slot, crate::Input::IoTimeout(Some(Timeouts::DEFAULT.io)));
    world.write(slot, 0, 2, false);
    world.run(ms(10));
    world.replicas[1].fill_pool();
    let write = world.write(slot, 16, 4, false);
    world.run(ms(30));
    (world, slot, write)
}

#[test]
fn write_waits_for_free_space_without_blocking_other_requests() {
    let (mut world, slot, write) = waiting();
    for round in 0..20 {
        let flush = world.io(slot, BlockOp::Flush);
        let over = world.write(slot, 0, 2, true);
        let read = world.read(slot, 16);
        let discard = world.io(slot, BlockOp::Discard { offset: 99 * BLOCK, len: BLOCK });
        world.run(ms(700));
        for passing in [flush, over, read, discard] {
            assert!(world.results.get(&passing).is_some_and(|(_, r)| r.is_ok()), "{round}");
        }
    }
    world.snapshot(slot);
    world.run(ms(60_000));
    assert!(world.slots[slot].snapshots.iter().all(Result::is_ok));
    assert!(world.replicas[0].link.closed_eras().len() > 1, "eras are closed");
    assert_eq!((world.result(write), world.isr()), (None, vec![0, 1]));
    assert_eq!(world.slots[slot].space_waits, [true], "reported once");
    world.replicas[1].free_pool();
    world.run(ms(1000));
    assert_eq!(world.result(write), Some(Ok(())));
    assert_eq!(world.slots[slot].space_waits, [true, false]);
    world.assert_identical();
}

/// While the pool is full, one write is retried at a time. Once there is space, all complete
/// quickly.
#[test]
fn all_waiting_writes_complete_once_there_is_space() {
    let (mut world, slot, first) = waiting();
    let more: Vec<_> = (0..100).map(|at| world.write(slot, 20 + 4 * at, 4, at % 9 == 0)).collect();
    world.run(ms(30_000));
    assert_eq!(world.slots[slot].engine.status().waiting.map(|w| w.writes), Some(101));
    world.replicas[1].free_pool();
    world.run(ms(1000));
    assert!(more.iter().chain([&first]).all(|write| world.result(*write) == Some(Ok(()))));
    assert_eq!(world.slots[slot].engine.status().waiting, None);
    world.assert_identical();
}

/// The whole volume fails, because the filesystem would not notice the failure of a single write.
#[test]
fn engine_fails_if_a_write_waits_too_long_for_space() {
    let (mut world, slot, write) = waiting();
    world.run(Timeouts::DEFAULT.io - ms(1000));
    assert_eq!((world.result(write), &world.slots[slot].failed), (None, &None));
    world.run(ms(2000));
    assert_eq!(world.result(write), Some(Err(IoError::Io)));
    assert!(world.slots[slot].failed.as_ref().is_some_and(|why| why.contains("full pool")));
}

#[test]
fn stop_does_not_wait_for_free_space_and_is_clean() {
    let (mut world, slot, write) = waiting();
    world.step(slot, crate::Input::Stop);
    world.run(ms(1000));
    assert_eq!(world.result(write), Some(Err(IoError::NoSpace)));
    assert_eq!(world.slots[slot].stopped, Some(true));
    world.assert_identical();
}

/// Other sectors of its block may be written while the write waits.
#[test]
fn sector_write_that_waited_for_space_keeps_its_neighbour() {
    let (mut world, slot, _) = waiting();
    let first = world.write_sectors(slot, 40 * 8, 1, 0x11);
    world.run(ms(30));
    assert_eq!(world.result(first), None);
    world.replicas[1].free_pool();
    let second = world.write_sectors(slot, 40 * 8 + 1, 1, 0x22);
    world.run(ms(5));
    assert_eq!((world.result(first), world.result(second)), (None, Some(Ok(()))));
    world.run(ms(1000));
    assert_eq!((world.result(first), world.replicas[1].value(40)), (Some(Ok(())), 0x2211));
    world.assert_identical();
}

//! An older image of a replica, from the same era, takes its place under a running engine (R11).

mod read_back;

use super::host::Image;
use super::world::{IO_TIMEOUT, World};
use core::time::Duration;
use types::{BLOCK, BlockOp, NodeId};

const WRITE: Duration = Duration::from_millis(50);
/// Several attempts to reconnect, but less than the I/O timeout.
const RECONNECT: Duration = Duration::from_secs(6);

type Change = fn(&mut World, usize);

/// Returns a world in which `replicas` serve an engine on another node, the engine's slot, and an
/// image of replica 0 from before a flushed `change`.
fn after(replicas: &[usize], change: Change) -> (World, usize, Image) {
    let mut world = World::new(1, replicas.len(), replicas);
    let slot = world.attach(5, &[]);
    world.run(RECONNECT);
    world.write(slot, 3, 2, true);
    world.run(WRITE);
    let image = world.replicas[0].image();
    change(&mut world, slot);
    world.run(WRITE);
    let flush = world.io(slot, BlockOp::Flush);
    world.run(WRITE);
    assert_eq!(world.result(flush), Some(Ok(())));
    (world, slot, image)
}

fn overwrite(world: &mut World, slot: usize) {
    world.write(slot, 3, 2, false);
}

fn discard(world: &mut World, slot: usize) {
    world.io(slot, BlockOp::Discard { offset: 3 * BLOCK, len: BLOCK });
}

fn overwrite_and_trim_elsewhere(world: &mut World, slot: usize) {
    overwrite(world, slot);
    for block in 100..140 {
        world.io(slot, BlockOp::Discard { offset: block * BLOCK, len: BLOCK });
    }
}

fn overwrite_and_close_the_era(world: &mut World, slot: usize) {
    overwrite(world, slot);
    world.run(types::ERA + RECONNECT);
}

#[test]
fn io_waits_for_the_right_data_of_the_only_replica() {
    let changes: [Change; 4] =
        [overwrite, discard, overwrite_and_trim_elsewhere, overwrite_and_close_the_era];
    for (row, change) in changes.into_iter().enumerate() {
        for rebooted in [false, true] {
            let (mut world, slot, mut image) = after(&[0], change);
            let original = world.replicas[0].image();
            image.boot += u8::from(rebooted);
            world.restore(0, image);
            world.run(WRITE);
            let read = world.read(slot, 3);
            let write = world.write(slot, 4, 1, true);
            world.run(RECONNECT);
            assert_eq!([read, write].map(|io| world.result(io)), [None; 2], "{row} {rebooted}");
            let pause = world.slots[slot].engine.status().pause.unwrap();
            assert_eq!((pause.older, pause.unreachable), (vec![NodeId(0)], vec![]));

            world.restore(0, original);
            world.run(RECONNECT);
            // The history checker verifies the data.
            assert_eq!([read, write].map(|io| world.result(io)), [Some(Ok(())); 2]);
            assert_eq!(world.slots[slot].replica_failed, []);
        }
    }
}

#[test]
fn engine_that_ends_reports_the_older_image_for_its_successor() {
    let (mut world, slot, image) = after(&[0], overwrite);
    world.restore(0, image);
    let read = world.read(slot, 3);
    world.run(IO_TIMEOUT + RECONNECT);
    assert!(matches!(world.result(read), Some(Err(_))));
    assert_eq!(world.slots[slot].replica_failed, [0]);
}

#[test]
fn volume_continues_on_its_other_replica() {
    let (mut world, slot, image) = after(&[0, 1], overwrite);
    world.raft.mode = super::world::RaftMode::Lost;
    world.restore(0, image);
    world.run(RECONNECT);
    world.raft.mode = super::world::RaftMode::Normal;
    let read = world.read(slot, 3);
    world.run(RECONNECT);
    assert_eq!((world.result(read), world.isr()), (Some(Ok(())), vec![1]));
    assert_eq!(world.slots[slot].replica_failed, [0]);
}

#[test]
fn unreadable_block_does_not_make_a_replica_an_older_image() {
    let (mut world, slot, _) = after(&[0], overwrite);
    world.replicas[0].make_unreadable(3);
    world.kill(0, false);
    world.revive(0);
    let read = world.read(slot, 9);
    world.run(RECONNECT);
    assert_eq!(world.result(read), Some(Ok(())));
}

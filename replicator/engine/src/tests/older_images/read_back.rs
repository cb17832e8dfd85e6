//! Which changes the engine remembers in order to recognise an older image (R11).

use super::*;

/// Whether the engine serves a read after `image` has replaced its only replica.
fn accepts(world: &mut World, slot: usize, image: Image) -> bool {
    world.restore(0, image);
    world.run(WRITE);
    let read = world.read(slot, 9);
    world.run(RECONNECT);
    world.result(read) == Some(Ok(()))
}

#[test]
fn write_is_remembered_after_changes_of_the_adjacent_blocks() {
    let (mut world, slot, image) = after(&[0], overwrite);
    // These blocks are zeros in the older image too.
    for block in [2, 5] {
        world.io(slot, BlockOp::Discard { offset: block * BLOCK, len: BLOCK });
    }
    world.run(WRITE);
    assert!(!accepts(&mut world, slot, image));
}

#[test]
fn partly_overwritten_write_does_not_make_a_replica_an_older_image() {
    for block in [3, 4] {
        let (mut world, slot, _) = after(&[0], overwrite);
        world.write(slot, block, 1, true);
        world.run(WRITE);
        let current = world.replicas[0].image();
        assert!(accepts(&mut world, slot, current), "{block}");
    }
}

#[test]
fn replica_that_has_not_rebooted_must_have_the_unflushed_writes() {
    let (mut world, slot, _) = after(&[0], overwrite);
    let image = world.replicas[0].image();
    world.write(slot, 20, 1, false);
    world.run(WRITE);
    assert!(!accepts(&mut world, slot, image));
}

#[test]
fn flushed_write_is_remembered_through_a_reboot() {
    let (mut world, slot, mut image) = after(&[0], overwrite);
    let mut rebooted = world.replicas[0].image();
    rebooted.boot += 1;
    assert!(accepts(&mut world, slot, rebooted));
    image.boot += 2;
    assert!(!accepts(&mut world, slot, image));
}

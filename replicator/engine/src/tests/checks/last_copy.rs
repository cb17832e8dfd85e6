//! A resync never overwrites what may be the last intact copy of a block (R37).

use super::*;

/// Block 5 is flushed on both replicas, and then all hosts lose power. Afterwards, the block is unreadable
/// on the first replica. Returns the block's value.
fn after_power_cut() -> (World, u64) {
    let (mut world, slot) = World::active(2);
    world.may_lose_blocks = true;
    world.write(slot, 5, 2, true);
    world.run(ms(50));
    let flushed = world.replicas[1].value(5);
    world.crash(slot);
    world.kill(0, true);
    world.kill(1, true);
    world.replicas[0].unreadable.insert(5);
    world.replicas[0].without_checksum.insert(5);
    world.revive(0);
    (world, flushed)
}

#[test]
fn replica_that_lost_power_with_its_source_supplies_an_unreadable_block() {
    for is_late in [false, true] {
        let (mut world, flushed) = after_power_cut();
        if !is_late {
            world.revive(1);
        }
        let slot = world.attach(0, if is_late { &[1] } else { &[] });
        world.run(ms(6000));
        if is_late {
            world.write(slot, 6, 1, true);
            world.run(ms(50));
            world.revive(1);
            world.run(ms(6000));
        }
        assert_eq!((world.isr(), world.all_lost()), (vec![0, 1], vec![]), "{is_late}");
        assert_eq!([0, 1].map(|at| world.replicas[at].value(5)), [flushed; 2]);
        assert!(world.replicas[0].unreadable.is_empty());
        assert!(world.raft.met_damage);
    }
}

#[test]
fn copy_that_may_be_outdated_is_neither_served_nor_overwritten() {
    let (mut world, flushed) = after_power_cut();
    let slot = world.attach(0, &[1]);
    world.run(ms(6000));
    world.write(slot, 6, 1, true);
    world.run(ms(50));
    // After a second crash, nothing tells whether block 5 was written together with block 6.
    world.crash(slot);
    world.kill(0, true);
    world.revive(0);
    world.revive(1);
    let slot = world.attach(0, &[]);
    world.run(ms(20_000));

    assert_eq!((world.isr(), world.all_lost()), (vec![0], vec![lost(None, 5)]));
    assert_eq!(world.replicas[1].value(5), flushed);
    let error = &world.slots[slot].engine.status().members[1].last_error;
    assert!(error.contains("block at byte 20480") && error.contains("accept-loss"), "{error}");

    world.write(slot, 5, 1, true);
    world.run(ms(70_000));
    assert_eq!(world.isr(), [0, 1]);
    world.assert_identical();
}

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
    world.replicas[0].make_unreadable(5);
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
        assert!(world.replicas[0].is_intact());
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

/// A write is in flight when the daemon of replica 0 crashes, and never reaches replica 1. The mark with
/// which the pool is reopened lists replica 1, although the write is acknowledged without it.
#[test]
fn returning_replica_does_not_supply_a_block_whose_write_it_missed() {
    let mut world = World::new(7, 2, &[0, 1]);
    world.may_lose_blocks = true;
    let slot = world.attach(5, &[]);
    world.run(ms(100));
    world.write(slot, 5, 1, true);
    world.run(ms(50));
    world.silence(1, ms(100));
    let missed = world.write(slot, 5, 1, true);
    world.run(ms(50));
    world.kill(0, false);
    world.kill(1, false);
    world.replicas[0].make_unreadable(5);
    world.revive(0);
    world.run(ms(5000));
    assert_eq!((world.result(missed), world.isr()), (Some(Ok(())), vec![0]));

    world.revive(1);
    world.run(ms(5000));
    let read = world.read(slot, 5);
    world.run(ms(6000));
    assert_eq!(world.result(read), Some(Err(IoError::Io)), "no replica has the flushed data");
}

/// Replica 1 has the current block, but lacks an older snapshot, whose transfer overwrites that block.
#[test]
fn returning_replica_does_not_supply_a_block_that_a_snapshot_has_overwritten() {
    let (mut world, slot) = World::active(2);
    world.may_lose_blocks = true;
    let snapshot = world.write_and_snapshot(slot, &[5]);
    world.write(slot, 5, 1, true);
    world.run(ms(50));
    // The deletion of the snapshot has reached only one replica when the power fails.
    world.replicas[1].drop_snapshot(snapshot);
    world.crash(slot);
    world.kill(0, true);
    world.kill(1, true);
    world.replicas[0].make_unreadable(5);
    world.revive(0);
    let slot = world.attach(0, &[1]);
    world.run(ms(6000));

    world.revive(1);
    world.run(ms(10_000));
    let read = world.read(slot, 5);
    world.run(ms(6000));
    assert_eq!(world.result(read), Some(Err(IoError::Io)), "no replica has the flushed data");
}

#[test]
fn returning_replica_supplies_a_block_although_it_has_missed_a_snapshot() {
    let (mut world, flushed) = after_power_cut();
    let slot = world.attach(0, &[1]);
    world.run(ms(6000));
    world.write_and_snapshot(slot, &[7]);
    world.revive(1);
    world.run(ms(10_000));
    assert_eq!((world.isr(), world.all_lost()), (vec![0, 1], vec![]));
    assert_eq!([0, 1].map(|at| world.replicas[at].value(5)), [flushed; 2]);
}

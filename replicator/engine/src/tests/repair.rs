//! Repair and scrub of corrupt or unreadable blocks.

use super::attach::ms;
use super::world::{RaftMode, SIZE, World};
use crate::Input;
use types::{BlockOp, IoError};

/// Two in-sync replicas with data in blocks 0 to 39.
fn written() -> (World, usize) {
    let (mut world, slot) = World::active(2);
    for block in 0..40 {
        world.write(slot, block, 1, false);
    }
    world.run(ms(50));
    (world, slot)
}

#[test]
fn corrupt_block_is_read_from_the_other_replica_and_repaired() {
    let (mut world, slot) = written();
    [3, 5, 17, 30].into_iter().for_each(|block| world.replicas[0].rot(block));
    let read = world.io(slot, BlockOp::Read { offset: 0, len: 32 << 12 });
    world.run(ms(100));
    assert!(matches!(world.result(read), Some(Ok(()))));
    assert_eq!(world.repaired, [4, 0]);
    let status = world.slots[slot].engine.status();
    assert_eq!((status.repaired, status.unrepairable), (4, 0));
    assert!(world.replicas[0].is_intact());
    world.assert_identical();
    assert_eq!(world.isr(), [0, 1], "no replica leaves the ISR");
}

#[test]
fn unreadable_block_is_rewritten() {
    let (mut world, slot) = written();
    world.replicas[0].make_unreadable(20);
    let read = world.read(slot, 20);
    world.run(ms(100));
    assert!(matches!(world.result(read), Some(Ok(()))));
    assert_eq!(world.repaired, [1, 0]);
    world.assert_identical();
}

#[test]
fn read_succeeds_if_the_replicas_have_different_bad_blocks() {
    let (mut world, slot) = written();
    [3, 5].into_iter().for_each(|block| world.replicas[0].rot(block));
    [4, 30].into_iter().for_each(|block| world.replicas[1].rot(block));
    let read = world.io(slot, BlockOp::Read { offset: 0, len: 32 << 12 });
    world.run(ms(100));
    assert_eq!(world.result(read), Some(Ok(())));
    world.replicas.iter_mut().for_each(|replica| replica.rot(9));
    let read = world.io(slot, BlockOp::Read { offset: 0, len: 32 << 12 });
    world.run(ms(100));
    assert_eq!(world.result(read), Some(Err(IoError::Io)));
    assert!(world.slots[slot].engine.is_active());
}

#[test]
fn block_that_is_bad_everywhere_fails_reads_and_counts_as_unrepairable() {
    let (mut world, slot) = written();
    for replica in &mut world.replicas {
        replica.rot(7);
    }
    world.replicas[1].rot(25);
    let read = world.read(slot, 7);
    world.run(ms(100));
    assert!(matches!(world.result(read), Some(Err(IoError::Io))));
    world.step(slot, Input::Compare { ticket: 1, bytes: 0..u64::MAX });
    world.run(ms(1000));
    let result = world.slots[slot].compared[0].clone().unwrap();
    assert_eq!((result.unrepairable, result.different), (1, 0));
    let status = world.slots[slot].engine.status();
    assert_eq!((status.repaired, status.unrepairable), (1, 1));
    assert!(world.slots[slot].engine.is_active());
    // Only overwriting the block fixes it.
    world.write(slot, 7, 1, false);
    world.step(slot, Input::Compare { ticket: 2, bytes: 0..u64::MAX });
    world.run(ms(1000));
    let result = world.slots[slot].compared[1].clone().unwrap();
    assert_eq!((result.repaired, result.unrepairable, result.different), (0, 0, 0));
    world.assert_identical();
}

#[test]
fn writes_wait_for_a_repair_and_are_not_undone_by_it() {
    let (mut world, slot) = written();
    world.replicas[1].rot(9);
    world.step(slot, Input::Compare { ticket: 1, bytes: 0..u64::MAX });
    for _ in 0..40 {
        world.write(slot, 8, 4, false);
        world.run(ms(1));
    }
    world.run(ms(1000));
    world.assert_identical();
    assert!(world.replicas[1].is_intact());
}

#[test]
fn resync_overwrites_a_corrupt_target_and_repairs_a_corrupt_source() {
    let mut world = World::new(1, 3, &[0, 1, 2]);
    let slot = world.attach(0, &[]);
    world.run(ms(500));
    for block in 0..40 {
        world.write(slot, block, 1, false);
    }
    world.run(ms(50));
    world.kill(2, false);
    world.write(slot, 1, 1, false);
    world.run(ms(2000));
    assert_eq!(world.isr(), [0, 1]);
    world.replicas[2].rot(2);
    world.replicas[0].rot(3);
    world.revive(2);
    world.run(ms(5000));
    assert_eq!(world.isr(), [0, 1, 2]);
    assert_eq!(world.repaired, [1, 0, 0]);
    assert!(world.replicas.iter().all(|replica| replica.is_intact()));
    world.assert_identical();
}

#[test]
fn replica_that_restarts_during_its_repair_ends_up_intact() {
    // At any point of the repair, a write may be in flight, and the restart forgets which blocks
    // are corrupt.
    for cut in 0..60 {
        let mut world = World::new(cut, 3, &[0, 1, 2]);
        let slot = world.attach(0, &[]);
        world.run(ms(500));
        for block in 0..40 {
            world.write(slot, block, 1, false);
        }
        world.run(ms(32_000));
        (0..40).for_each(|block| world.replicas[1].rot(block));
        // Keep another shrink pending, so that this member is not dropped merely for its link,
        // which is back before Raft decides.
        world.raft.mode = RaftMode::Lost;
        world.kill(2, false);
        world.run(ms(50));
        world.step(slot, Input::Compare { ticket: 1, bytes: 0..u64::MAX });
        world.run(core::time::Duration::from_micros(cut * 400));
        world.kill(1, false);
        world.revive(1);
        world.run(ms(1000));
        world.raft.mode = RaftMode::Normal;
        world.revive(2);
        world.run(ms(5000));
        world.step(slot, Input::Compare { ticket: 2, bytes: 0..u64::MAX });
        world.run(ms(2000));
        assert_eq!(world.isr(), [0, 1, 2], "cut {cut}");
        assert!(world.slots[slot].compared.last().unwrap().is_some(), "cut {cut}");
        assert!(world.replicas[1].is_intact(), "cut {cut}");
        world.assert_identical();
    }
}

#[test]
fn stop_waits_for_a_repair() {
    let (mut world, slot) = written();
    (0..40).for_each(|block| world.replicas[1].rot(block));
    world.step(slot, Input::Compare { ticket: 1, bytes: 0..u64::MAX });
    world.run(ms(3));
    world.step(slot, Input::Stop);
    world.run(ms(2000));
    assert_eq!(world.slots[slot].stopped, Some(true));
    world.assert_identical();
}

#[test]
fn replica_under_repair_stays_if_the_source_dies() {
    for cut in 0..40 {
        let (mut world, slot) = written();
        // Replica 0 is the source of the repair. The engine on node 0 outlives it.
        (0..40).for_each(|block| world.replicas[1].rot(block));
        world.step(slot, Input::Compare { ticket: 1, bytes: 0..u64::MAX });
        world.run(core::time::Duration::from_micros(cut * 400));
        world.kill(0, false);
        world.run(ms(3000));
        assert_eq!(world.isr(), [1], "cut {cut}");
        let write = world.write(slot, 300, 1, false);
        world.run(ms(100));
        assert_eq!(world.result(write), Some(Ok(())), "cut {cut}");
        // The blocks that were still corrupt are unreadable until they are overwritten.
        for block in 0..40 {
            world.write(slot, block, 1, false);
        }
        world.revive(0);
        world.run(ms(5000));
        assert_eq!(world.isr(), [0, 1], "cut {cut}");
        world.assert_identical();
    }
}

/// Data that was corrupted in transit is never used, on any path (R15).
#[test]
fn data_corrupted_in_transit_is_requested_again() {
    // A read by an engine without a local replica. Local reads are not verified again.
    let mut world = World::new(7, 2, &[0, 1]);
    let slot = world.attach(5, &[]);
    world.run(ms(100));
    world.write(slot, 7, 1, false);
    world.run(ms(20));
    world.replicas[0].link.garbled = 1;
    let read = world.read(slot, 7);
    world.run(ms(3000));
    assert_eq!((world.result(read), world.isr()), (Some(Ok(())), vec![0, 1]));
    assert_eq!(world.replicas[0].link.garbled, 0);
    // The read of a repair.
    let (mut world, slot) = written();
    world.replicas[0].rot(7);
    world.replicas[1].link.garbled = 1;
    world.read(slot, 7);
    world.run(ms(5000));
    let read = world.read(slot, 7);
    world.run(ms(5000));
    assert_eq!((world.result(read), world.isr()), (Some(Ok(())), vec![0, 1]));
    assert!(world.replicas[0].is_intact() && world.replicas[1].link.garbled == 0);
    world.assert_identical();
    // The read of a resync.
    let mut world = World::new(7, 2, &[0]);
    world.replicas[0].preset(9, 1_000_000);
    world.replicas[0].link.garbled = 1;
    world.attach(5, &[]);
    world.run(ms(10_000));
    assert_eq!((world.isr(), world.replicas[1].value(9)), (vec![0, 1], 1_000_000));
    assert_eq!(world.replicas[0].link.garbled, 0);
    // The read of a rollback, after a write ran out of space.
    let (mut world, slot) = written();
    world.replicas[1].fill_pool();
    world.replicas[1].link.garbled = 1;
    let write = world.write(slot, 46, 4, false);
    world.run(ms(50));
    assert_eq!((world.result(write), world.replicas[1].link.garbled), (None, 0));
    world.replicas[1].free_pool();
    world.run(ms(12_000));
    assert_eq!(world.isr(), [0, 1]);
    world.assert_identical();
}

/// A pass must cover every ISR member to count.
#[test]
fn scrub_pauses_while_a_member_is_unreachable() {
    let mut world = World::new(7, 2, &[0, 1]);
    world.scrub = ms(10_000);
    let slot = world.attach(0, &[]);
    world.run(ms(20_000));
    let checked = |world: &World| world.slots[slot].engine.status().scrub.checked;
    assert!(checked(&world) >= SIZE);
    world.raft.mode = RaftMode::Lost;
    world.kill(1, false);
    world.run(ms(50));
    let before = checked(&world);
    world.run(ms(8000));
    assert_eq!(checked(&world), before);
    world.revive(1);
    world.run(ms(20_000));
    assert!(checked(&world) > before);
}

#[test]
fn scrub_finds_unread_corruption_at_a_steady_pace() {
    let mut world = World::new(1, 2, &[0, 1]);
    // Three regions, one every 20 s.
    world.scrub = ms(60_000);
    let slot = world.attach(0, &[]);
    world.run(ms(500));
    for block in [1, 300, 559] {
        world.write(slot, block, 1, false);
    }
    world.run(ms(100));
    world.replicas[1].rot(1);
    world.replicas[1].rot(300);
    world.replicas[0].rot(559);
    let status = |world: &World| world.slots[slot].engine.status().scrub;
    world.run(ms(18_000));
    assert_eq!(status(&world).checked, 0);
    world.run(ms(24_000));
    assert!(status(&world).finished.is_none());
    world.run(ms(22_000));
    assert_eq!(status(&world).checked, SIZE);
    assert!(status(&world).finished.is_some());
    assert_eq!(world.repaired, [1, 2]);
    // The scrub repeats at the same pace.
    world.run(ms(120_000));
    assert_eq!(status(&world).checked, 3 * SIZE);
    assert_eq!(world.repaired, [1, 2]);
    // A difference with valid checksums on both sides is reported, but not repaired.
    world.replicas[1].diverge(300, 7);
    world.run(ms(60_000));
    assert_eq!((world.differing, world.replicas[1].value(300)), (1, 7));
}

#[test]
fn concurrent_reads_of_a_corrupt_block_share_one_check() {
    let (mut world, slot) = written();
    world.replicas[0].rot(3);
    for _ in 0..4 {
        world.read(slot, 3);
    }
    world.run(ms(1000));
    assert_eq!(world.repaired, [1, 0]);
    assert_eq!(world.checks, 1);
}

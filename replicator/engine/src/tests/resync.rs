//! Resyncs (R19) of copies that were away, also while snapshots come and go (R26).

use super::attach::ms;
use super::world::World;
use crate::core::Member;
use crate::{Input, SnapshotTaken};
use types::{BLOCK, BlockOp, Era, REGION};

/// R19: a copy that joins may hold what was written meanwhile without a single write, as a new one does what
/// was discarded. Who left before must be compared with it all the same. Found by the simulation.
/// With a snapshot in between, it is compared as part of that.
#[test]
fn what_a_new_copy_held_already_is_compared_with_who_returns() {
    for snapshots in [0, 1] {
        a_new_copy_and_one_that_returns(snapshots);
    }
}

fn a_new_copy_and_one_that_returns(snapshots: usize) {
    let mut world = World::new(7, 3, &[0, 1]);
    world.kill(2, false);
    let slot = world.attach(0, &[2]);
    world.run(ms(100));
    world.write(slot, 5, 1, false);
    world.run(ms(32_000));
    assert_eq!(world.replicas[1].eras, [Era(1)]);
    world.kill(1, false);
    world.io(slot, BlockOp::Discard { offset: 0, len: REGION });
    world.run(ms(2000));
    for _ in 0..snapshots {
        world.snapshot(slot);
        world.run(ms(500));
    }
    world.revive(2);
    world.run(ms(2000));
    assert_eq!(world.isr(), [0, 2]);
    world.tell(slot, Input::Stop);
    world.run(ms(500));
    world.attach(2, &[]);
    world.run(ms(500));
    world.revive(1);
    world.run(ms(3000));
    assert_eq!((world.isr(), world.replicas[1].value(5)), (vec![0, 1, 2], 0));
}

/// What was given back while a copy was away takes no room there either when it is back.
#[test]
fn a_returning_copy_is_given_zeros_as_such() {
    let (mut world, slot) = World::active(2);
    for region in 0..2 {
        world.write(slot, region * REGION / BLOCK, 256, false);
    }
    world.run(ms(1000));
    world.kill(1, false);
    let filled = world.replicas[1].filled;
    world.io(slot, BlockOp::Discard { offset: 0, len: REGION });
    world.io(slot, BlockOp::Discard { offset: REGION + (64 << 10), len: 128 << 10 });
    world.write(slot, REGION / BLOCK + 200, 1, false);
    world.run(ms(2000));
    world.revive(1);
    world.run(ms(2000));
    assert_eq!(world.isr(), [0, 1]);
    world.assert_identical();
    assert_eq!(world.replicas[1].filled - filled, 16, "one hash block");
}

impl World {
    /// Writes a block of each region.
    pub(super) fn write_regions(&mut self, slot: usize) {
        for region in 0..self.size / REGION {
            self.write(slot, region * REGION / BLOCK, 1, false);
        }
    }
}

/// Copy 1 has just come back, all of its regions have been written meanwhile, and disks are slow: to compare
/// them takes longer than snapshots do that are taken often.
pub(super) fn far_behind() -> (World, usize) {
    let regions = 60;
    let mut world = World::new(1, 2, &[0, 1]);
    world.size = regions * REGION;
    world.replicas.iter_mut().for_each(|replica| replica.size = regions * REGION);
    let slot = world.attach(0, &[]);
    world.run(ms(50));
    world.kill(1, false);
    world.write_regions(slot);
    world.run(ms(3000));
    world.disk = (50_000_000, 60_000_000);
    world.revive(1);
    (world, slot)
}

impl World {
    /// Until copy 1 gets new writes again, which is soon.
    fn until_received(&mut self, slot: usize) {
        self.disk = (100_000, 200_000);
        let since = self.now;
        while self.slots[slot].engine.core().which(Member::receives).is_empty() {
            self.run(ms(1));
            assert!(self.now.since(since) < ms(1000));
        }
    }
}

/// What a snapshot ends goes on at once, however often.
#[test]
fn a_resync_that_a_snapshot_ended_has_not_failed() {
    let (mut world, slot) = far_behind();
    for _ in 0..5 {
        world.until_received(slot);
        world.disk = (200_000_000, 210_000_000);
        world.snapshot(slot);
        world.run(ms(6500));
        // So that there is something to be copied.
        world.write_regions(slot);
    }
    let taken = world.slots[slot].snapshots.iter().filter(|result| result.is_ok()).count();
    assert_eq!((world.isr(), taken), (vec![0], 5));
}

/// A copy that lacks only what was written since the last snapshot joins before the next one.
#[test]
fn a_snapshot_waits_for_a_copy_that_is_nearly_there() {
    let (mut world, slot) = far_behind();
    let slow = world.disk;
    world.until_received(slot);
    world.disk = slow;
    world.snapshot(slot);
    world.run(ms(500));
    world.write_regions(slot);
    world.until_received(slot);
    world.disk = slow;
    world.snapshot(slot);
    world.run(ms(5000));
    let holders = |result: &Result<SnapshotTaken, _>| result.as_ref().unwrap().holders.len();
    let taken: Vec<_> = world.slots[slot].snapshots.iter().map(holders).collect();
    assert_eq!((world.isr(), taken), (vec![0, 1], vec![1, 2]));
    // Had it begun before Raft knew of the copy, it would have been refused.
    assert_eq!(world.committed.len(), 2);
}

/// A schedule deletes the oldest snapshot with each new one: the very one that a new copy is being given.
#[test]
fn a_resync_ends_although_the_snapshots_that_it_gives_are_deleted() {
    let (mut world, slot) = far_behind();
    let mut oldest = world.snapshot(slot);
    for _ in 0..20 {
        world.run(ms(700));
        let next = world.snapshot(slot);
        world.run(ms(100));
        world.committed.retain(|(id, _)| *id != oldest);
        world.replicas.iter_mut().for_each(|r| r.snapshots.retain(|(id, _)| *id != oldest));
        oldest = next;
    }
    assert_eq!(world.isr(), [0, 1]);
    world.run(ms(1000));
    world.assert_identical();
}

/// Writes wait for those before them, not for what a copy is given of older snapshots.
#[test]
fn a_snapshot_is_quick_while_a_copy_is_given_older_ones() {
    let (mut world, slot) = far_behind();
    let blocks = (0..world.size / BLOCK).step_by(256);
    world.disk = (100_000, 200_000);
    for block in blocks {
        world.write(slot, block, 256, false);
    }
    world.run(ms(500));
    world.snapshot(slot);
    world.run(ms(100));
    world.disk = (50_000_000, 60_000_000);
    for _ in 0..40 {
        world.run(ms(83));
        world.snapshot(slot);
        world.run(ms(70));
    }
    assert_eq!(world.isr(), [0], "it is still at it");
    let taken = &world.slots[slot].snapshots;
    let pauses = taken.iter().skip(1).map(|result| result.as_ref().unwrap().pause);
    assert!(pauses.clone().all(|pause| pause < ms(70)), "{:?}", pauses.collect::<Vec<_>>());
}

/// A copy comes in sync although snapshots are taken more often than it can be compared with the others.
#[test]
fn a_resync_ends_although_snapshots_come_faster() {
    let (mut world, slot) = far_behind();
    for round in 0..30 {
        world.snapshot(slot);
        world.write(slot, round * REGION / BLOCK + 3, 1, false);
        world.run(ms(1500));
    }
    let taken = world.slots[slot].snapshots.iter().filter(|result| result.is_ok()).count();
    assert_eq!((world.isr(), taken), (vec![0, 1], 30));
    world.run(ms(1000));
    world.assert_identical();
    world.check_committed(1);
}

/// MiB a second at which a copy is given 60 MiB, beside writes that take `disk` microseconds instead of the usual 20.
fn rate_beside_writes(disk: u64) -> f64 {
    let mut world = World::new(1, 2, &[0, 1]);
    (world.size, world.net, world.disk) = (60 * REGION, (10_000, 11_000), (20_000, 21_000));
    world.replicas.iter_mut().for_each(|replica| replica.size = 60 * REGION);
    let slot = world.attach(0, &[]);
    let work = |world: &mut World, until: &dyn Fn(&World) -> bool| {
        while !until(world) {
            world.write(slot, 0, 1, false);
            world.run(ms(5));
        }
        world.now
    };
    world.run(ms(1000));
    world.kill(1, false);
    for block in (0..world.size / BLOCK).step_by(256) {
        world.write(slot, block, 256, false);
    }
    let later = world.now.after(ms(3000));
    work(&mut world, &|world| world.now >= later);
    world.revive(1);
    let role = |world: &World| world.slots[slot].engine.status().members[1].role;
    let begun = work(&mut world, &|world| role(world) == "resyncing");
    world.disk = (disk * 1000, disk * 1001);
    let ended = work(&mut world, &|world| role(world) != "resyncing");
    world.run(ms(100));
    assert_eq!(world.isr(), [0, 1]);
    world.assert_identical();
    60.0 / ended.since(begun).as_secs_f64()
}

/// Decision 48. Without pauses the slower disks would carry 300 MiB a second.
#[test]
fn a_resync_pauses_only_for_writes_that_it_slows_down_and_leaves_nothing_out() {
    let (felt, unfelt) = (rate_beside_writes(200), rate_beside_writes(100));
    assert!((100.0..150.0).contains(&felt) && unfelt > 250.0, "{felt:.0} and {unfelt:.0} MiB/s");
}

//! Sync points, and resyncs by what the copies have noted since (R19, decision 47).

use super::attach::ms;
use super::world::World;
use crate::{Input, Progress};
use types::{BLOCK, ContentHash, DIRTY_PIECE, HASH_BLOCK, REGION};
use wire::Request;

impl World {
    /// So many copies that hold a block in each region, in an era that is not sealed, and have had time to forget that.
    fn calm(count: usize) -> (Self, usize) {
        let (mut world, slot) = Self::active(count);
        world.write_regions(slot);
        world.run(ms(1000));
        (world, slot)
    }

    /// Copy `index` is out of reach for 5 s, and its process lives on.
    fn part(&mut self, index: usize) {
        self.replicas[index].silent_until = self.now.after(ms(5000));
        self.cut(index, ms(5));
    }

    fn forbid_hashes(&mut self) {
        for replica in &mut self.replicas {
            replica.extra = |request| {
                assert!(!matches!(request, Request::Hash { .. }), "{request:?}");
                ms(0)
            };
        }
    }

    /// What the resync of copy `index` did.
    fn rejoined(&mut self, slot: usize, index: usize) -> Progress {
        self.run(ms(9000));
        assert_eq!(self.isr().len(), self.replicas.len());
        self.assert_identical();
        self.slots[slot].engine.status().members[index].progress
    }

    fn numbers(&self, index: usize) -> Vec<u32> {
        self.replicas[index].points.iter().map(|point| point.number).collect()
    }
}

/// Copy 1 leaves with a write under way, misses two more, and is back; `meanwhile` happens to it.
fn absence(meanwhile: fn(&mut World)) -> Progress {
    let (mut world, slot) = World::calm(2);
    world.write(slot, 9, 1, false);
    world.part(1);
    world.run(ms(2000));
    assert_eq!(world.isr(), [0]);
    world.write(slot, 100, 2, false);
    meanwhile(&mut world);
    world.rejoined(slot, 1)
}

#[test]
fn a_copy_that_was_only_out_of_reach_is_given_what_it_missed_and_not_compared() {
    let progress = absence(World::forbid_hashes);
    assert_eq!((progress.total, progress.copied), (REGION, 2 * DIRTY_PIECE));
}

/// Its pool may be an older image, or have damage that its checksums no longer tell.
#[test]
fn a_copy_whose_daemon_was_restarted_is_compared() {
    let progress = absence(|world| {
        world.kill(1, false);
        world.replicas[1].blocks.remove(&(REGION / BLOCK));
        world.revive(1);
    });
    assert_eq!(progress.copied, 3 * HASH_BLOCK);
}

#[test]
fn an_earlier_build_is_compared_by_the_hash_that_it_knows_and_gets_no_points() {
    let progress = absence(|world| {
        world.kill(1, false);
        (world.replicas[1].hash, world.replicas[1].dirty_map) = (ContentHash::Sip, false);
        world.revive(1);
    });
    assert_eq!(progress.copied, 2 * HASH_BLOCK);
}

/// The engine's node is cut off with a write that only its own copy has. The next engine knows nothing of that.
#[test]
fn after_a_failover_the_copy_that_returns_is_not_compared() {
    let (mut world, first) = World::calm(2);
    world.replicas[1].silent_until = world.now.after(ms(500));
    world.write(first, 9, 1, false);
    world.run(ms(20));
    world.cut(1, ms(5));
    world.crash(first);
    assert_ne!(world.replicas[0].value(9), world.replicas[1].value(9));
    world.run(ms(3000));
    world.part(0);
    world.forbid_hashes();
    let second = world.attach(1, &[0]);
    world.run(ms(1000));
    assert_eq!(world.isr(), [1]);
    world.write(second, 100, 1, false);
    let progress = world.rejoined(second, 0);
    assert_eq!((progress.total, progress.copied), (REGION, 2 * DIRTY_PIECE));
}

/// Copy 1 answers all else, and in the end refuses the write, which nobody is left to hear.
#[test]
fn a_write_that_one_copy_sits_on_is_not_forgotten_by_the_other() {
    let (mut world, first) = World::calm(2);
    world.replicas[1].extra = |request| {
        ms(if matches!(request, Request::Write { offset, .. } if *offset > 0) { 3000 } else { 0 })
    };
    world.write(first, 9, 1, false);
    for _ in 0..20 {
        world.write(first, 0, 1, false);
        world.run(ms(100));
    }
    world.crash(first);
    world.replicas[1].full = true;
    world.run(ms(2000));
    assert_ne!(world.replicas[0].value(9), world.replicas[1].value(9));
    world.replicas[1].full = false;
    world.replicas[1].extra = |_| ms(0);
    let second = world.attach(0, &[]);
    world.rejoined(second, 1);
}

/// The first of two regions takes a second, during which the other one is written.
#[test]
fn a_write_ahead_of_a_resync_is_left_to_it() {
    let (mut world, slot) = World::calm(2);
    world.part(1);
    world.write_regions(slot);
    world.run(ms(3000));
    world.replicas[0].extra =
        |request| ms(if matches!(request, Request::Read { offset: 0, .. }) { 1000 } else { 0 });
    // A volume in use is resynced one step at a time.
    while world.slots[slot].engine.status().members[1].progress.total == 0 {
        world.write(slot, 0, 1, false);
        world.run(ms(20));
    }
    let block = REGION / BLOCK + 100;
    world.write(slot, block, 1, false);
    world.run(ms(100));
    assert_ne!(world.replicas[0].value(block), world.replicas[1].value(block));
    assert_eq!(world.rejoined(slot, 1).copied, 3 * DIRTY_PIECE);
}

#[test]
fn points_follow_writes_and_wait_for_a_copy_that_is_away() {
    let (mut world, slot) = World::calm(3);
    let before = world.numbers(0);
    world.run(ms(3000));
    assert_eq!(world.numbers(0), before, "nothing was written");
    let last = before[before.len() - 1];
    world.write(slot, 9, 1, false);
    world.run(ms(2000));
    assert_eq!(world.numbers(0)[before.len()..], [last + 1, last + 2]);
    world.part(2);
    world.write(slot, 9, 1, false);
    world.run(ms(4000));
    assert_eq!((world.isr(), world.numbers(0).len()), (vec![0, 1], before.len() + 2));
    world.rejoined(slot, 2);
    assert_eq!(world.numbers(2)[before.len() + 2..], [last + 4, last + 5], "a new series");
}

#[test]
fn a_copy_is_connected_to_as_soon_as_its_node_is_heard_again() {
    let (mut world, slot) = World::calm(2);
    let tell = |world: &mut World, lost: &[usize]| {
        let members = (0..2).map(|index| world.member(index, 0, lost)).collect();
        world.tell(slot, Input::Members(members));
    };
    // Whichever part of an attempt, or of the pause behind it, that falls into.
    for absence in (4000..6000).step_by(300) {
        world.kill(1, false);
        tell(&mut world, &[1]);
        world.run(ms(absence));
        assert_eq!(world.isr(), [0]);
        world.revive(1);
        tell(&mut world, &[]);
        world.run(ms(60));
        assert_eq!(world.isr(), [0, 1], "after {absence} ms");
    }
}

//! Sync points, and resyncs based on the dirty bitmaps (R19, `docs/internals/decisions/resync.md`).

use super::attach::ms;
use super::world::World;
use crate::{Input, Progress};
use types::{BLOCK, DIRTY_CHUNK, HASH_BLOCK, REGION};
use wire::Request;

impl World {
    /// `count` replicas with one block written in each region. The era is still open, but sync
    /// points have cleared the dirty bitmaps.
    fn with_clean_bitmaps(count: usize) -> (Self, usize) {
        let (mut world, slot) = Self::active(count);
        world.write_regions(slot);
        world.run(ms(1000));
        (world, slot)
    }

    /// Makes replica `index` unreachable for 5 s, without restarting its process.
    fn partition(&mut self, index: usize) {
        self.replicas[index].link.silent_until = self.now.after(ms(5000));
        self.cut(index, ms(5));
    }

    fn bytes_hashed(&self) -> u64 {
        self.replicas.iter().map(|replica| replica.link.bytes_hashed()).sum()
    }

    /// Waits for replica `index` to rejoin, and returns the progress of its resync.
    fn rejoined(&mut self, slot: usize, index: usize) -> Progress {
        self.run(ms(9000));
        assert_eq!(self.isr().len(), self.replicas.len());
        self.assert_identical();
        self.slots[slot].engine.status().members[index].progress
    }

    fn numbers(&self, index: usize) -> Vec<u32> {
        Vec::from_iter(self.replicas[index].link.served(|request| match request {
            Request::SyncPoint { number } => Some(*number),
            _ => None,
        }))
    }
}

/// Replica 1 was partitioned with a write in flight, has missed another one, and is about to return.
fn absence() -> (World, usize) {
    let (mut world, slot) = World::with_clean_bitmaps(2);
    world.write(slot, 9, 1, false);
    world.partition(1);
    world.run(ms(2000));
    assert_eq!(world.isr(), [0]);
    world.write(slot, 100, 2, false);
    (world, slot)
}

#[test]
fn partitioned_replica_gets_its_missed_chunks_without_hashing() {
    let (mut world, slot) = absence();
    let progress = world.rejoined(slot, 1);
    assert_eq!(world.bytes_hashed(), 0);
    assert_eq!((progress.total, progress.copied), (REGION, 2 * DIRTY_CHUNK));
}

/// Its pool may be an older image, or have damage that its checksums no longer reveal.
#[test]
fn replica_whose_daemon_restarted_is_compared() {
    let (mut world, slot) = absence();
    world.kill(1, false);
    world.replicas[1].rot(REGION / BLOCK);
    world.revive(1);
    assert_eq!(world.rejoined(slot, 1).copied, 3 * HASH_BLOCK);
}

/// The engine's node is partitioned with a write that only its local replica has. The next engine
/// does not know about that write.
#[test]
fn replica_returning_after_a_failover_is_not_compared() {
    let (mut world, first) = World::with_clean_bitmaps(2);
    world.replicas[1].link.silent_until = world.now.after(ms(500));
    world.write(first, 9, 1, false);
    world.run(ms(20));
    world.cut(1, ms(5));
    world.crash(first);
    assert_ne!(world.replicas[0].value(9), world.replicas[1].value(9));
    world.run(ms(3000));
    world.partition(0);
    let second = world.attach(1, &[0]);
    world.run(ms(1000));
    assert_eq!(world.isr(), [1]);
    world.write(second, 100, 1, false);
    let progress = world.rejoined(second, 0);
    assert_eq!(world.bytes_hashed(), 0);
    assert_eq!((progress.total, progress.copied), (REGION, 2 * DIRTY_CHUNK));
}

/// Replica 1 answers everything but this write, which is still on its way when the engine crashes.
#[test]
fn write_pending_on_one_replica_stays_in_the_others_dirty_bitmap() {
    let (mut world, first) = World::with_clean_bitmaps(2);
    world.replicas[1].link.slow_request = |request| {
        ms(if matches!(request, Request::Write { offset, .. } if *offset > 0) { 3000 } else { 0 })
    };
    world.write(first, 9, 1, false);
    for _ in 0..20 {
        world.write(first, 0, 1, false);
        world.run(ms(100));
    }
    world.crash(first);
    world.run(ms(2000));
    assert_ne!(world.replicas[0].value(9), world.replicas[1].value(9));
    world.replicas[1].link.slow_request = |_| ms(0);
    let second = world.attach(0, &[]);
    world.rejoined(second, 1);
}

/// The first of two regions takes a second to copy, during which the second one is written.
#[test]
fn write_ahead_of_a_resync_is_deferred_to_it() {
    let (mut world, slot) = World::with_clean_bitmaps(2);
    world.partition(1);
    world.write_regions(slot);
    world.run(ms(3000));
    world.replicas[0].link.slow_disk =
        |request| ms(if matches!(request, Request::Read { offset: 0, .. }) { 1000 } else { 0 });
    let one_step = crate::ResyncWindow { bytes: 0, small_steps: true };
    world.step(slot, crate::Input::ResyncWindow(one_step));
    while world.slots[slot].engine.status().members[1].progress.total == 0 {
        world.write(slot, 0, 1, false);
        world.run(ms(20));
    }
    let block = REGION / BLOCK + 100;
    world.write(slot, block, 1, false);
    world.run(ms(100));
    assert_ne!(world.replicas[0].value(block), world.replicas[1].value(block));
    assert_eq!(world.rejoined(slot, 1).copied, 3 * DIRTY_CHUNK);
}

#[test]
fn sync_points_follow_writes_and_pause_while_a_replica_is_out() {
    let (mut world, slot) = World::with_clean_bitmaps(3);
    let before = world.numbers(0);
    world.run(ms(3000));
    assert_eq!(world.numbers(0), before, "nothing was written");
    let last = before[before.len() - 1];
    world.write(slot, 9, 1, false);
    world.run(ms(2000));
    assert_eq!(world.numbers(0)[before.len()..], [last + 1, last + 2]);
    world.partition(2);
    world.write(slot, 9, 1, false);
    world.run(ms(4000));
    assert_eq!((world.isr(), world.numbers(0).len()), (vec![0, 1], before.len() + 2));
    world.rejoined(slot, 2);
    assert_eq!(world.numbers(2)[before.len() + 2..], [last + 4, last + 5], "a new series");
}

#[test]
fn replica_is_reconnected_as_soon_as_its_node_is_up() {
    let (mut world, slot) = World::with_clean_bitmaps(2);
    let report = |world: &mut World, down: &[usize]| {
        let members = (0..2).map(|index| world.member(index, 0, down)).collect();
        world.step(slot, Input::Members(members));
    };
    // Vary where in the cycle of connection attempts and backoffs the node returns.
    for absence in (4000..6000).step_by(300) {
        world.kill(1, false);
        report(&mut world, &[1]);
        world.run(ms(absence));
        assert_eq!(world.isr(), [0]);
        world.revive(1);
        report(&mut world, &[]);
        world.run(ms(60));
        assert_eq!(world.isr(), [0, 1], "after {absence} ms");
    }
}

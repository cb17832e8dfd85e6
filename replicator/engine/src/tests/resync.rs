//! Resync of returning replicas (R19), including while snapshots are taken and deleted (R26).

use super::attach::ms;
use super::host::{one_region_per_page, unchanged};
use super::world::{World, replica_id};
use crate::core::Member;
use crate::{Input, MemberRole, ResyncWindow, SnapshotTaken};
use types::{BLOCK, BlockOp, Era, HASH_BLOCK, REGION};
use wire::{Reply, Request};

/// A new replica can match the source without any write, for example where the source was
/// discarded. A replica that left earlier must still be compared with it in those regions (R19),
/// also if they were compared as part of a snapshot. Found by the simulator.
#[test]
fn regions_found_equal_are_still_resynced_to_a_third_replica() {
    for snapshots in [0, 1] {
        add_replica_then_resync_another(snapshots);
    }
}

fn add_replica_then_resync_another(snapshots: usize) {
    let mut world = World::new(7, 3, &[0, 1]);
    world.kill(2, false);
    let slot = world.attach(0, &[2]);
    world.run(ms(100));
    world.write(slot, 5, 1, false);
    world.run(ms(32_000));
    assert_eq!(world.replicas[1].link.closed_eras(), [Era(1)]);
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
    world.step(slot, Input::Stop);
    world.run(ms(500));
    world.attach(2, &[]);
    world.run(ms(500));
    world.revive(1);
    // After its restart, the store first waits out the lease of the earlier engine (R3).
    world.run(types::LEASE + ms(3000));
    assert_eq!((world.isr(), world.replicas[1].value(5)), (vec![0, 1, 2], 0));
}

/// A range that was discarded while a replica was out must not take space there after the resync.
#[test]
fn resync_keeps_the_target_thin() {
    let (mut world, slot) = World::active(2);
    for region in 0..2 {
        world.write(slot, region * REGION / BLOCK, 256, false);
    }
    world.run(ms(1000));
    world.kill(1, false);
    let written = world.replicas[1].link.bytes_written();
    world.io(slot, BlockOp::Discard { offset: 0, len: REGION });
    world.io(slot, BlockOp::Discard { offset: REGION + (64 << 10), len: 128 << 10 });
    world.write(slot, REGION / BLOCK + 200, 1, false);
    world.run(ms(2000));
    world.revive(1);
    world.run(ms(2000));
    assert_eq!(world.isr(), [0, 1]);
    world.assert_identical();
    assert_eq!(world.replicas[1].link.bytes_written() - written, HASH_BLOCK);
}

impl World {
    /// Writes a block of each region.
    pub(super) fn write_regions(&mut self, slot: usize) {
        for region in 0..self.size / REGION {
            self.write(slot, region * REGION / BLOCK, 1, false);
        }
    }
}

/// Replica 1 has just returned after all regions were written. The disks are slow, so that
/// comparing the regions takes longer than the interval between frequent snapshots.
pub(super) fn far_behind() -> (World, usize) {
    let mut world = World::with_size(1, 2, &[0, 1], 60 * REGION);
    for replica in &mut world.replicas {
        replica.link.replace = one_region_per_page;
    }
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
    /// Runs until replica 1 receives new writes again, which must happen within a second.
    fn until_received(&mut self, slot: usize) {
        self.disk = (100_000, 200_000);
        let since = self.now;
        while self.slots[slot].engine.core().which(Member::receives).is_empty() {
            self.run(ms(1));
            assert!(self.now.since(since) < ms(1000));
        }
    }
}

/// A resync that a snapshot interrupted restarts at once, however often that happens.
#[test]
fn resync_interrupted_by_a_snapshot_does_not_back_off() {
    let (mut world, slot) = far_behind();
    for _ in 0..5 {
        world.until_received(slot);
        world.disk = (200_000_000, 210_000_000);
        world.snapshot(slot);
        world.run(ms(6500));
        // Give the resync something to copy.
        world.write_regions(slot);
    }
    let taken = world.slots[slot].snapshots.iter().filter(|result| result.is_ok()).count();
    assert_eq!((world.isr(), taken), (vec![0], 5));
}

/// A replica that only misses the writes since the last snapshot joins before the next one.
#[test]
fn snapshot_waits_for_a_target_that_has_nearly_caught_up() {
    let (mut world, slot) = far_behind();
    world.step(slot, Input::ResyncWindow(ResyncWindow { bytes: 8 * REGION, small_steps: false }));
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
    let replicas = |result: &Result<SnapshotTaken, _>| result.as_ref().unwrap().replicas.len();
    let taken: Vec<_> = world.slots[slot].snapshots.iter().map(replicas).collect();
    assert_eq!((world.isr(), taken), (vec![0, 1], vec![1, 2]));
    // Raft would have refused a snapshot that began before the replica joined.
    assert_eq!(world.committed.len(), 2);
}

/// A schedule deletes the oldest snapshot with each new one, and that is the one being transferred.
#[test]
fn resync_finishes_although_the_transferred_snapshots_are_deleted() {
    let (mut world, slot) = far_behind();
    let mut oldest = world.snapshot(slot);
    for _ in 0..20 {
        world.run(ms(700));
        let next = world.snapshot(slot);
        world.run(ms(100));
        world.committed.retain(|(id, _)| *id != oldest);
        for replica in &mut world.replicas {
            replica.drop_snapshot(oldest);
        }
        oldest = next;
    }
    assert_eq!(world.isr(), [0, 1]);
    world.run(ms(1000));
    world.assert_identical();
}

/// The pause waits for foreground writes, but not for the transfer of older snapshots.
#[test]
fn snapshot_pause_is_short_while_older_snapshots_are_transferred() {
    let (mut world, slot) = far_behind();
    world.kill(1, false);
    let blocks = (0..world.size / BLOCK).step_by(256);
    world.disk = (100_000, 200_000);
    for block in blocks {
        world.write(slot, block, 256, false);
    }
    world.run(ms(500));
    world.snapshot(slot);
    world.run(ms(100));
    world.disk = (50_000_000, 60_000_000);
    world.revive(1);
    for _ in 0..20 {
        world.run(ms(83));
        world.snapshot(slot);
        world.run(ms(70));
    }
    assert_eq!(world.isr(), [0], "the resync is still running");
    let taken = &world.slots[slot].snapshots;
    let pauses = taken.iter().skip(1).map(|result| result.as_ref().unwrap().pause);
    assert!(pauses.clone().all(|pause| pause < ms(70)), "{:?}", pauses.collect::<Vec<_>>());
}

/// Snapshots are taken more often than the whole volume can be compared.
#[test]
fn resync_finishes_despite_frequent_snapshots() {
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

/// The rate in MiB/s of a 60 MiB resync with a window of `bytes`.
fn rate_beside_writes(bytes: u64) -> f64 {
    let mut world = World::with_size(1, 2, &[0, 1], 60 * REGION);
    world.net = (10_000, 11_000);
    world.disk = (20_000, 21_000);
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
    world.step(slot, Input::ResyncWindow(ResyncWindow { bytes, small_steps: true }));
    world.revive(1);
    let role = |world: &World| world.slots[slot].engine.status().members[1].role;
    let begun = work(&mut world, &|world| role(world) == MemberRole::Resyncing);
    world.disk = (200_000, 201_000);
    let ended = work(&mut world, &|world| role(world) != MemberRole::Resyncing);
    world.run(ms(100));
    assert_eq!(world.isr(), [0, 1]);
    world.assert_identical();
    60.0 / ended.since(begun).as_secs_f64()
}

#[test]
fn resync_keeps_to_its_window() {
    let narrow = rate_beside_writes(REGION / 8);
    let wide = rate_beside_writes(REGION / 2);
    assert!((3.0..6.0).contains(&(wide / narrow)), "{narrow:.0} and {wide:.0} MiB/s");
}

/// Three replicas, of which the last is down and has missed a write.
fn degraded() -> (World, usize) {
    let (mut world, slot) = World::active(3);
    world.kill(2, false);
    world.write(slot, 1, 1, true);
    world.run(ms(3000));
    assert_eq!(world.isr(), [0, 1]);
    (world, slot)
}

/// R21.
#[test]
fn resync_has_background_priority_and_the_users_io_does_not() {
    let (mut world, slot) = degraded();
    assert_eq!(world.slots[slot].background_requests, 0);
    world.revive(2);
    world.run(ms(3000));
    assert!(world.slots[slot].background_requests > 0);
}

fn page_that_names_itself(request: &Request, reply: Reply) -> Reply {
    match request {
        Request::Intents { first, .. } => {
            Reply::Regions { regions: Vec::new(), next: Some(*first) }
        }
        _ => reply,
    }
}

/// Following such a list would cost a request every round trip, and report no error.
#[test]
fn resync_fails_and_is_retried_if_a_list_of_regions_does_not_end() {
    let (mut world, _) = degraded();
    world.replicas[2].link.replace = page_that_names_itself;
    world.revive(2);
    world.run(ms(3000));
    assert_eq!(world.isr(), [0, 1]);
    let pages = world.replicas[2].link.count(|request| matches!(request, Request::Intents { .. }));
    assert!((1..100).contains(&pages), "{pages} pages");

    world.replicas[2].link.replace = unchanged;
    world.run(ms(10_000));
    assert_eq!(world.isr(), [0, 1, 2]);
    world.assert_identical();
}

/// R30.
#[test]
fn isr_marks_list_a_replica_again_once_it_has_rejoined() {
    let listed = |world: &World| {
        let mark = world.replicas[1].info().isr;
        [0, 1, 2].map(|index| mark.lists(replica_id(index)))
    };
    let (mut world, _) = degraded();
    assert_eq!(listed(&world), [true, true, false]);
    world.revive(2);
    world.run(ms(3000));
    assert_eq!(listed(&world), [true, true, true]);
}

#[test]
fn reconnect_skips_its_backoff_only_when_the_node_comes_back() {
    let (mut world, slot) = degraded();
    let mut connects = |down: &[usize]| {
        let members = (0..3).map(|index| world.member(index, 0, down)).collect();
        let links = world.links.len();
        world.step(slot, Input::Members(members));
        world.links.len() > links
    };
    assert!(!connects(&[]));
    assert!(!connects(&[2]));
    assert!(!connects(&[2]));
    assert!(connects(&[]));
}

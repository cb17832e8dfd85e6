//! Damage where two functions meet: snapshots, resyncs and restarts.

mod last_copy;
mod on_demand;
mod slow_errors;

use super::attach::ms;
use super::values::{LOST, ROT};
use super::world::{RaftMode, SIZE, World};
use crate::{CompareResult, Input, LostAction};
use types::{BLOCK, IoError, IoId, LostBlocks, REGION, SnapshotId};
use wire::Request;

impl World {
    fn compare(&mut self, slot: usize) -> Option<CompareResult> {
        self.step(slot, Input::Compare { ticket: 1, bytes: 0..u64::MAX });
        self.run(ms(1000));
        self.slots[slot].compared.pop().unwrap()
    }

    fn write_and_snapshot(&mut self, slot: usize, blocks: &[u64]) -> SnapshotId {
        for block in blocks {
            self.write(slot, *block, 1, false);
        }
        self.run(ms(50));
        let snapshot = self.snapshot(slot);
        self.run(ms(500));
        snapshot
    }

    /// Displaces the latest writes. After a restart, damage in one of them would be taken for an older image.
    fn write_elsewhere(&mut self, slot: usize) {
        for block in 300..310 {
            self.write(slot, block, 1, false);
        }
        self.run(ms(50));
    }

    fn all_lost(&self) -> Vec<LostBlocks> {
        self.lost.values().flatten().copied().collect()
    }
}

fn lost(snapshot: Option<SnapshotId>, block: u64) -> LostBlocks {
    LostBlocks { snapshot, offset: block * BLOCK, blocks: 1 }
}

/// One in-sync replica, and an empty one whose node is down.
fn degraded() -> (World, usize) {
    let mut world = World::new(3, 2, &[0]);
    world.may_lose_blocks = true;
    world.kill(1, false);
    let slot = world.attach(0, &[1]);
    world.run(ms(100));
    (world, slot)
}

#[test]
fn scrub_repairs_a_block_that_only_a_snapshot_has() {
    let mut world = World::new(1, 2, &[0, 1]);
    world.scrub = ms(10_000);
    let slot = world.attach(0, &[]);
    world.run(ms(100));
    let snapshot = world.write_and_snapshot(slot, &[5, 300]);
    world.write_and_snapshot(slot, &[5, 300]);
    world.replicas[0].rot_in(Some(snapshot), 5);
    world.replicas[1].rot_in(Some(snapshot), 300);
    world.run(ms(25_000));
    assert_eq!(world.repaired, [1, 1]);
    assert!(world.replicas.iter().all(|replica| replica.is_intact()));
    assert_eq!(world.all_lost(), []);
}

#[test]
fn comparison_survives_the_deletion_of_snapshots() {
    for delay in 0..30 {
        let (mut world, slot) = World::active(2);
        for _ in 0..3 {
            world.write_and_snapshot(slot, &[5, 300]);
        }
        world.step(slot, Input::Compare { ticket: 1, bytes: 0..u64::MAX });
        world.run(core::time::Duration::from_micros(delay * 300));
        let snapshot = world.replicas[1].info().snapshots[delay as usize % 3];
        world.replicas[1].drop_snapshot(snapshot);
        world.run(ms(1000));
        let result = world.slots[slot].compared[0].clone().unwrap();
        assert_eq!((result.bytes, result.different, result.unrepairable), (SIZE, 0, 0), "{delay}");
    }
}

#[test]
fn rebuild_carries_lost_blocks_of_the_volume_and_of_a_snapshot() {
    let (mut world, slot) = degraded();
    let snapshot = world.write_and_snapshot(slot, &[4, 5, 6, 300, 301]);
    world.write(slot, 5, 1, false);
    world.write(slot, 300, 2, false);
    world.run(ms(50));
    world.replicas[0].rot_in(Some(snapshot), 5);
    world.replicas[0].make_unreadable(300);
    world.revive(1);
    world.run(ms(3000));

    assert_eq!(world.isr(), [0, 1]);
    assert_eq!(world.all_lost(), [lost(Some(snapshot), 5), lost(None, 300)]);
    let [source, target] = &world.replicas[..] else { unreachable!() };
    for (version, bad) in [(Some(snapshot), 5), (None, 300)] {
        for block in 0..SIZE / BLOCK {
            let expected = if block == bad { LOST } else { source.value_in(version, block) };
            assert_eq!(target.value_in(version, block), expected, "{version:?} {block}");
        }
    }
}

#[test]
fn returning_replica_keeps_and_restores_the_only_intact_copy() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 5, 1, false);
    world.run(ms(50));
    world.kill(1, false);
    world.write(slot, 6, 1, false);
    world.run(ms(3000));
    world.replicas[0].rot(5);
    world.revive(1);
    world.run(ms(3000));
    assert_eq!((world.isr(), world.all_lost()), (vec![0, 1], vec![]));
    assert!(world.replicas[0].is_intact());
    world.assert_identical();
}

#[test]
fn accepting_a_loss_overwrites_only_a_block_that_is_still_lost() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 5, 3, false);
    world.run(ms(50));
    let value = world.replicas[0].value(6);
    world.replicas[0].rot(5);
    world.replicas[1].rot(5);
    world.replicas[0].rot(6);
    assert_eq!(world.compare(slot).unwrap().lost, [lost(None, 5)]);
    let read = world.read(slot, 5);
    world.run(ms(100));
    assert_eq!(world.result(read), Some(Err(IoError::Io)));

    for block in [5, 6] {
        let id = IoId(u64::MAX - block);
        world.step(slot, Input::Lost { id, offset: block * BLOCK, action: LostAction::Accept });
    }
    world.run(ms(100));
    assert_eq!(world.compare(slot).unwrap().lost, []);
    assert_eq!([5, 6].map(|block| world.replicas[1].value(block)), [0, value]);
    world.assert_identical();
}

#[test]
fn trusted_replica_decides_after_the_restart_of_another() {
    // The engine is on a third node, and so would read from the first member.
    let mut world = World::new(7, 2, &[0, 1]);
    let slot = world.attach(5, &[]);
    world.run(ms(100));
    world.write(slot, 5, 1, false);
    world.run(ms(50));
    world.write_elsewhere(slot);
    world.replicas[0].link.slow_disk =
        |request| ms(if matches!(request, Request::Check { .. }) { 200 } else { 0 });
    world.replicas[0].rot(5);
    world.raft.mode = RaftMode::Lost;
    world.kill(0, false);
    world.revive(0);
    // The world checks the result of each read.
    for _ in 0..100 {
        world.read(slot, 5);
        world.run(ms(30));
    }
    assert_eq!((world.isr(), &world.repaired), (vec![0, 1], &vec![1, 0]));
    assert!(!world.replicas[0].has_unverified_regions());
    world.assert_identical();
}

#[test]
fn checksum_of_a_damaged_block_decides_about_an_unverified_one() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 5, 1, true);
    world.run(ms(50));
    world.write_elsewhere(slot);
    world.replicas[0].rot(5);
    world.replicas[1].rot(5);
    // The restart takes the checksum of one of them. Raft is away, so that replica stays in the ISR.
    world.raft.mode = RaftMode::Lost;
    world.kill(0, false);
    assert_eq!(world.replicas[0].value(5), ROT);
    world.revive(0);
    world.run(ms(1000));
    assert_eq!(world.compare(slot).unwrap().lost, [lost(None, 5)]);
    let read = world.read(slot, 5);
    world.run(ms(100));
    assert_eq!(world.result(read), Some(Err(IoError::Io)));
}

#[test]
fn attach_after_a_crash_prefers_the_source_with_trusted_checksums() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 5, 1, true);
    world.run(ms(50));
    let value = world.replicas[1].value(5);
    world.replicas[0].rot(5);
    world.crash(slot);
    world.kill(0, false);
    world.revive(0);
    world.attach(0, &[]);
    world.run(ms(6000));
    assert_eq!((world.isr(), world.replicas[0].value(5)), (vec![0, 1], value));
    assert!(!world.replicas[0].has_unverified_regions());
}

#[test]
fn attach_takes_a_block_that_its_source_has_lost_from_the_other_member() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 5, 1, true);
    world.run(ms(50));
    let flushed = world.replicas[1].value(5);
    // A write that is never acknowledged reaches only the source.
    world.silence(1, ms(20));
    world.write(slot, 5, 1, false);
    world.run(ms(10));
    world.cut(1, ms(1));
    world.crash(slot);
    assert_ne!(world.replicas[0].value(5), flushed);
    world.replicas[0].rot(5);
    let slot = world.attach(0, &[]);
    world.run(ms(6000));
    assert_eq!((world.isr(), world.replicas[0].value(5)), (vec![0, 1], flushed));
    assert_eq!(
        world.compare(slot).map(|result| (result.different, result.unrepairable)),
        Some((0, 0))
    );
}

#[test]
fn resync_keeps_its_progress_through_snapshots_that_fail() {
    let mut world = World::with_size(3, 2, &[0], 40 * REGION);
    for region in 0..40 {
        world.replicas[0].preset(region * REGION / BLOCK, 1_000_000 + region);
    }
    world.replicas[0].exhaust_snapshots();
    let slot = world.attach(0, &[]);
    // The resync takes longer than the 5 s that a snapshot waits for it.
    world.replicas[1].drive.service = ms(150);
    for _ in 0..15 {
        world.run(ms(2000));
        world.snapshot(slot);
    }
    assert_eq!(world.isr(), [0, 1]);
    assert!(
        world.replicas[1].link.bytes_hashed() <= 50 * REGION,
        "{}",
        world.replicas[1].link.bytes_hashed()
    );
    assert!(
        (0..40)
            .all(|region| world.replicas[1].value(region * REGION / BLOCK) == 1_000_000 + region)
    );
}

#[test]
fn resync_waits_for_a_disk_that_is_slow_to_report_a_bad_sector() {
    let (mut world, slot) = degraded();
    world.write(slot, 5, 1, false);
    world.run(ms(50));
    world.replicas[0].make_unreadable(5);
    world.replicas[0].drive.error_delay = ms(4000);
    world.revive(1);
    world.run(ms(60_000));
    assert_eq!((world.isr(), world.all_lost()), (vec![0, 1], vec![lost(None, 5)]));
}

#[test]
fn last_replica_reconnects_although_a_recent_write_is_on_a_slow_bad_sector() {
    let (mut world, slot) = degraded();
    world.write(slot, 5, 1, true);
    world.run(ms(50));
    world.replicas[0].make_unreadable(5);
    // The store reads a bad sector twice.
    world.replicas[0].drive.error_delay = ms(3500);
    world.cut(0, ms(0));
    world.run(ms(10_000));
    let write = world.write(slot, 6, 1, true);
    world.run(ms(100));
    assert_eq!(world.result(write), Some(Ok(())));
}

#[test]
fn snapshots_are_refused_until_a_resync_that_they_outrun_has_ended() {
    const REGIONS: u64 = 40;
    let mut world = World::with_size(3, 2, &[0], REGIONS * REGION);
    for region in 0..REGIONS {
        world.replicas[0].preset(region * REGION / BLOCK, 1_000_000 + region);
    }
    let slot = world.attach(0, &[]);
    world.run(ms(20));
    // Copying all regions takes longer than the interval, in which all are written again.
    world.replicas[0].link.slow_disk = |request| match request {
        Request::Read { .. } | Request::ReadSnapshot { .. } => ms(600),
        _ => ms(0),
    };
    let mut snapshots = 0;
    while world.isr() == [0] {
        assert!(snapshots < 40, "the resync never ends");
        for region in 0..REGIONS {
            world.write(slot, region * REGION / BLOCK, 1, false);
        }
        world.snapshot(slot);
        snapshots += 1;
        world.run(ms(10_000));
    }
    world.snapshot(slot);
    world.run(ms(1000));
    let results = &world.slots[slot].snapshots;
    assert!(results[..4].iter().all(Result::is_ok) && results[snapshots].is_ok(), "{results:?}");
    let refusal = results.iter().find_map(|result| result.as_ref().err()).unwrap();
    assert!(refusal.to_string().contains("retry when it is in sync"), "{refusal}");
}

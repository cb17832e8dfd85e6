//! What a resync reads when the extent maps tell it what differs (R19).

use super::attach::ms;
use super::replica::{EXTENT, SnapshotData};
use super::snapshots::id;
use super::world::{SIZE, World};
use crate::Input;
use types::{BLOCK, BlockOp, Epoch, Era, EraStamp, REGION};

const SNAPSHOTS: u64 = 8;
/// The data of the first snapshot.
const FILLED: u64 = 2 * REGION;

/// Replica 0 has snapshots from an earlier attachment, each with one more changed block. Replica 1 is empty
/// and down.
fn with_old_snapshots() -> World {
    let mut world = World::new(7, 2, &[0]);
    world.kill(1, false);
    let slot = world.attach(0, &[1]);
    world.run(ms(500));
    for block in (0..FILLED / BLOCK).step_by(128) {
        world.write(slot, block, 128, false);
    }
    for round in 0..SNAPSHOTS {
        world.run(ms(50));
        world.snapshot(slot);
        world.run(ms(100));
        world.write(slot, round * 40, 1, false);
    }
    world.run(ms(50));
    world.step(slot, Input::Stop);
    world.run(ms(500));
    assert_eq!(world.committed.len() as u64, SNAPSHOTS);
    world
}

fn rebuild(world: &mut World) {
    world.revive(1);
    world.attach(0, &[]);
    world.run(ms(6000));
    assert_eq!(world.isr(), [0, 1]);
    world.check_committed(1);
    world.assert_identical();
}

#[test]
fn rebuild_reads_each_extent_once_and_hashes_nothing() {
    let mut world = with_old_snapshots();
    rebuild(&mut world);
    assert_eq!(world.replicas[0].bytes_hashed + world.replicas[1].bytes_hashed, 0);
    assert_eq!(world.replicas[0].snapshot_bytes_read, FILLED + (SNAPSHOTS - 1) * EXTENT);
    assert_eq!(world.replicas[1].data_writes * BLOCK, FILLED + SNAPSHOTS * EXTENT);
}

/// The target has dropped a snapshot that the source is about to drop too. Its copy is the base of the
/// head, so it must be exact although no write-intent record covers what was written after it.
#[test]
fn snapshot_from_before_the_target_left_is_copied_exactly() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 300, 1, false);
    world.run(ms(50));
    world.snapshot(slot);
    world.run(ms(100));
    world.write(slot, 5, 1, false);
    world.run(ms(65_000));
    world.kill(1, false);
    world.replicas[1].snapshots.clear();
    world.write(slot, 301, 1, false);
    world.run(ms(2000));
    world.revive(1);
    world.run(ms(3000));
    assert_eq!(world.isr(), [0, 1]);
    world.check_committed(1);

    world.io(slot, BlockOp::Discard { offset: 0, len: EXTENT });
    world.run(ms(100));
    world.assert_identical();
}

/// Makes replica 1 a clone of a relative that has the first snapshot's data, and a block of its own in a
/// region that the volume has never written.
fn seed_replica_1(world: &mut World) {
    let mut values = world.committed[0].1.values.clone();
    values.insert(SIZE / BLOCK - 1, 77);
    for (block, value) in &values {
        world.replicas[1].blocks.insert(*block, (*value, 0));
    }
    let target = &mut world.replicas[1];
    target.durable = target.blocks.clone();
    let cloned = EraStamp { epoch: Epoch(0), era: Era(1) };
    target.last_closed = cloned;
    target.intents = values.keys().map(|block| ((block * BLOCK / REGION) as u32, cloned)).collect();
    for replica in &mut world.replicas {
        replica.seed = Some((id(1), SnapshotData { size: SIZE, values: values.clone() }));
    }
}

#[test]
fn seeded_replica_gets_only_what_differs_from_its_seed() {
    let mut world = with_old_snapshots();
    seed_replica_1(&mut world);
    rebuild(&mut world);
    assert_eq!(world.replicas[1].bytes_hashed, 0);
    assert_eq!(world.replicas[1].data_writes * BLOCK, SNAPSHOTS * EXTENT);
    assert_eq!(world.replicas[1].value(SIZE / BLOCK - 1), 0);
}

#[test]
fn seed_that_the_source_lacks_is_compared_by_hashes() {
    let mut world = with_old_snapshots();
    seed_replica_1(&mut world);
    world.replicas[0].seed = None;
    rebuild(&mut world);
    assert_eq!(world.replicas[1].data_writes * BLOCK, SNAPSHOTS * EXTENT);
    assert_eq!(world.replicas[1].value(SIZE / BLOCK - 1), 0);
}

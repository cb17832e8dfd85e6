//! What a resync reads when the extent maps tell it what differs (R19).

use super::attach::ms;
use super::host::{EXTENT, Host, is_hash, one_region_per_page, write_request};
use super::snapshots::id;
use super::world::{SIZE, World, replica_id};
use crate::Input;
use types::{BLOCK, BlockOp, DIRTY_CHUNK, Era, REGION};
use wire::Request;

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
    for replica in &mut world.replicas {
        replica.link.replace = one_region_per_page;
    }
    world.revive(1);
    world.attach(0, &[]);
    world.run(ms(6000));
    assert_eq!(world.isr(), [0, 1]);
    world.check_committed(1);
    world.assert_identical();
}

fn snapshot_bytes_read(replica: &Host) -> u64 {
    let lengths = replica.link.served(|request| match request {
        Request::ReadSnapshot { len, .. } => Some(u64::from(*len)),
        _ => None,
    });
    lengths.sum()
}

/// The store lists a changed block as the chunk that contains it.
#[test]
fn rebuild_reads_each_extent_once_and_hashes_nothing() {
    let mut world = with_old_snapshots();
    rebuild(&mut world);
    assert_eq!(world.replicas[0].link.count(is_hash) + world.replicas[1].link.count(is_hash), 0);
    assert_eq!(snapshot_bytes_read(&world.replicas[0]), FILLED + (SNAPSHOTS - 1) * DIRTY_CHUNK);
    assert_eq!(world.replicas[1].link.bytes_written(), FILLED + SNAPSHOTS * DIRTY_CHUNK);
}

/// The target has dropped a snapshot that the source is about to drop too. Its copy is the base of the
/// head, so it must be exact although no write-intent record covers what was written after it.
#[test]
fn snapshot_from_before_the_target_left_is_copied_exactly() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 300, 1, false);
    world.run(ms(50));
    let snapshot = world.snapshot(slot);
    world.run(ms(100));
    world.write(slot, 5, 1, false);
    world.run(ms(65_000));
    world.kill(1, false);
    world.replicas[1].drop_snapshot(snapshot);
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

/// Gives a relative a block of its own, in a region that the volume has never written, and takes the
/// snapshot that serves as the seed.
fn finish_seed() -> [Request; 3] {
    [
        write_request(SIZE / BLOCK - 1, 77, Era(2)),
        Request::Snapshot { snapshot: id(1), size: SIZE },
        Request::Close { clean: true },
    ]
}

/// Makes replica 1 a clone of a relative that has the first snapshot's data, and a block of its own.
fn seed_replica_1(world: &mut World) {
    let (_, first) = &world.committed[0];
    let writes = (0..FILLED / BLOCK).map(|block| write_request(block, first.value(block), Era(1)));
    let mut target = Host::without_replica(replica_id(1), SIZE, world.rng.fork());
    let relative = target.add_neighbour(SIZE);
    target.prepare_replica(relative, writes.chain(finish_seed()));
    target.create_from_seed(relative, id(1));
    world.replicas[1] = target;
}

/// Puts that relative into the pool of replica 0 too, as a clone of the first snapshot.
fn add_seed_to_source(world: &mut World) {
    let (first, _) = world.committed[0];
    let source = &mut world.replicas[0];
    let relative = source.add_clone(first);
    source.prepare_replica(relative, finish_seed());
}

#[test]
fn seeded_replica_gets_only_what_differs_from_its_seed() {
    let mut world = with_old_snapshots();
    seed_replica_1(&mut world);
    add_seed_to_source(&mut world);
    rebuild(&mut world);
    assert_eq!(world.replicas[1].link.count(is_hash), 0);
    assert_eq!(world.replicas[1].link.bytes_written(), SNAPSHOTS * DIRTY_CHUNK);
    assert_eq!(world.replicas[1].value(SIZE / BLOCK - 1), 0);
}

#[test]
fn seed_that_the_source_lacks_is_compared_by_hashes() {
    let mut world = with_old_snapshots();
    seed_replica_1(&mut world);
    rebuild(&mut world);
    assert_ne!(world.replicas[1].link.count(is_hash), 0);
    assert_eq!(world.replicas[1].link.bytes_written(), SNAPSHOTS * DIRTY_CHUNK);
    assert_eq!(world.replicas[1].value(SIZE / BLOCK - 1), 0);
}

/// The holes begin and end inside the chunks that a resync copies.
#[test]
fn trim_under_a_snapshot_takes_no_space_on_a_replica_that_is_resynced() {
    for is_new in [false, true] {
        let mut world = World::new(7, 2, if is_new { &[0] } else { &[0, 1] });
        if is_new {
            world.kill(1, false);
        }
        let slot = world.attach(0, if is_new { &[1] } else { &[] });
        world.run(ms(500));
        for block in (0..FILLED / BLOCK).step_by(128) {
            world.write(slot, block, 128, false);
        }
        world.run(ms(50));
        world.snapshot(slot);
        world.run(ms(100));
        if !is_new {
            world.kill(1, false);
        }
        for offset in (BLOCK..FILLED).step_by(EXTENT as usize) {
            world.io(slot, BlockOp::Discard { offset, len: 32 << 10 });
        }
        world.run(ms(4000));
        assert_eq!(world.isr(), [0]);
        world.revive(1);
        if is_new {
            world.step(slot, Input::Stop);
            world.run(ms(500));
            world.attach(0, &[]);
        }
        world.run(ms(6000));
        assert_eq!(world.isr(), [0, 1]);
        world.assert_identical();
        for replica in &world.replicas {
            assert_eq!(replica.info().allocated, FILLED, "is_new: {is_new}");
        }
    }
}

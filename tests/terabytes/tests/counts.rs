//! Memory, start-up and checkpoints stay within their goals, and the limits grow with a pool.
#![allow(clippy::unwrap_used)]

use kit::ids::{incarnation, volume};
use store::{Admin, DEFAULT_EXTENT_SIZE as EXTENT, StoreError};
use terabytes::disk::Disk;
use terabytes::driver::Driver;
use terabytes::{busy, measure, pauses};
use types::{BLOCK, Era, ReplicaId, SnapshotId};
use wire::Request;

const MB: u64 = 1_000_000;
const GIB: u64 = 1 << 30;
const TIB: u64 = 1 << 40;
const CACHE: u64 = 1 << 20;

fn formatted(size: u64) -> (Disk, measure::Empty) {
    let mut disk = Disk::new(tempfile::tempfile().unwrap(), size).unwrap();
    let empty = measure::empty(&mut disk).unwrap();
    (disk, empty)
}

fn snapshot(number: u128, size: u64) -> [Request; 1] {
    [Request::Snapshot { snapshot: SnapshotId::from_bytes(number.to_le_bytes()), size }]
}

/// One test for all, because memory is counted for the whole process.
#[test]
fn large_pools() {
    an_empty_pool_of_4_tib();
    a_full_pool();
    extents_that_only_snapshots_use();
    limits_grow_with_the_pool();
    no_step_handles_a_whole_volume();
    checksums_catch_up_before_a_snapshot();
}

fn an_empty_pool_of_4_tib() {
    let (_, empty) = formatted(4 * TIB);
    assert!(empty.written_by_format <= 90 * MB && empty.memory <= 4 * 2 * MB, "{empty:?}");
    assert!(empty.provisioned == 16 * TIB && empty.provisioned_memory <= MB / 10, "{empty:?}");
}

/// Large enough for its checkpoints to reach into the groups.
fn a_full_pool() {
    let full = measure::full(&mut formatted(128 * GIB).0, CACHE).unwrap();
    let per_tib = |bytes: u64| bytes * (full.allocated / GIB) / 1024;
    assert!(full.memory <= CACHE + MB + per_tib(60 * MB), "{full:?}");
    assert!(full.read_by_open <= 60 * MB + per_tib(45 * MB), "{full:?}");
    assert!(full.checkpoint_share <= 0.06 && full.longest_step.bytes_written <= MB / 3, "{full:?}");
    assert_eq!(full.disk_reads, 2);
}

fn extents_that_only_snapshots_use() {
    let mut disk = formatted(20 * GIB).0;
    let size = 8 * GIB;
    let mut driver = Driver::open(&mut disk, CACHE).unwrap();
    driver.attach(1, size).unwrap();
    let offsets: Vec<u64> = (0..size).step_by(EXTENT as usize).collect();
    for number in 0..2 {
        offsets.chunks(64).for_each(|batch| driver.write(1, batch, 1, Era(1)).unwrap());
        driver.send(1, snapshot(number, size)).unwrap();
        driver.send(1, [Request::Discard { offset: 0, len: size, era: Era(1) }]).unwrap();
    }
    // The first open has the log's records in memory.
    drop(Driver::open(&mut disk, CACHE).unwrap());
    let driver = Driver::open(&mut disk, CACHE).unwrap();
    assert_eq!(driver.store.replicas()[0].allocated, 2 * size);
    let per_tib = driver.close() * (TIB / (2 * size));
    assert!(per_tib <= 100 * MB, "{per_tib}");
}

fn limits_grow_with_the_pool() {
    let mut disk = formatted(GIB).0;
    let mut driver = Driver::open(&mut disk, CACHE).unwrap();
    (1..=100).for_each(|n| driver.attach(n, BLOCK).unwrap());
    let mut replicas = 100;
    let mut snapshots = 0;
    for (size, limits) in [(GIB, (1024, 4096)), (2 * TIB, (8192, 65_536))] {
        driver.disk.extend(size).unwrap();
        driver.admin(Admin::Grow { size, preallocated: true }).unwrap();
        let create = |number: u32| Admin::CreateReplica {
            volume: volume(0),
            replica: ReplicaId::from_bytes(u128::from(number).to_le_bytes()),
            incarnation: incarnation(0),
            size: BLOCK,
        };
        while driver.admin(create(replicas)).is_ok() {
            replicas += 1;
        }
        let refused = driver.admin(create(replicas)).unwrap_err().downcast().ok();
        assert_eq!(refused, Some(StoreError::TooManyReplicas { limit: replicas }));
        while driver.send(1 + (snapshots % 100) as u8, snapshot(snapshots, BLOCK)).is_ok() {
            snapshots += 1;
        }
        assert_eq!((replicas, snapshots), limits);
    }
    let before = driver.store.replicas();
    assert!(Driver::open(&mut disk, CACHE).unwrap().store.replicas() == before);
}

fn no_step_handles_a_whole_volume() {
    for (what, longest) in pauses::measure(&mut formatted(20 * GIB).0).unwrap() {
        assert!(longest.bytes_freed <= 256 * EXTENT, "{what}: {longest:?}");
    }
}

/// An engine holds writes back for at most 2 s, which is 6,000 operations of this disk.
fn checksums_catch_up_before_a_snapshot() {
    let [prepared, unprepared] = busy::measure(&mut formatted(20 * GIB).0, 16 * GIB).unwrap();
    assert!(unprepared.pause > 5000, "{unprepared:?}");
    assert!(prepared.pause < 500 && prepared.writes > prepared.preparation / 40, "{prepared:?}");
}

//! Randomised tests: random faults under random I/O, with many seeds.

use super::host::{Host, one_region_per_page};
use super::world::World;
use core::time::Duration;
use types::{BLOCK, BlockOp, SnapshotId};

const HOT: [u64; 12] = [0, 1, 3, 14, 15, 16, 254, 255, 256, 300, 512, 559];

/// The optional kinds of faults.
#[derive(Clone, Copy)]
struct Faults {
    power: bool,
    zombies: bool,
    rot: bool,
}

fn random_io(world: &mut World, slot: usize) {
    let block = HOT[world.rng.below(12) as usize];
    let count = world.rng.between(1, 4).min(560 - block);
    let offset = block * BLOCK;
    let len = count * BLOCK;
    match world.rng.below(100) {
        0..40 => {
            let fua = world.rng.chance(10);
            world.write(slot, block, count, fua);
        }
        40..80 => {
            world.read(slot, block);
        }
        80..90 => {
            world.io(slot, BlockOp::Flush);
        }
        90..95 => {
            world.io(slot, BlockOp::Discard { offset, len });
        }
        _ => {
            let fua = world.rng.chance(20);
            world.io(slot, BlockOp::WriteZeroes { offset, len, fua });
        }
    }
}

fn random_fault(world: &mut World, faults: Faults) {
    use super::world::RaftMode;
    let replica = world.rng.below(world.replicas.len() as u64) as usize;
    match world.rng.below(13) {
        0 | 1 => world.cut(replica, Duration::from_millis(1500)),
        2 => world.silence(replica, Duration::from_millis(500)),
        3 => {
            let time = world.rng.between(100, 7000);
            world.silence(replica, Duration::from_millis(time));
        }
        4 | 5 => {
            let power = faults.power && world.rng.chance(50);
            turn_hidden_rot_into_bad_sectors(&mut world.replicas[replica]);
            world.kill(replica, power);
            // The restarted store may trust fewer checksums than its predecessor expected.
            turn_hidden_rot_into_bad_sectors(&mut world.replicas[replica]);
            if world.rng.chance(50) {
                world.revive(replica);
            }
        }
        6 | 7 => (0..world.replicas.len()).for_each(|r| world.revive(r)),
        8 => world.raft.mode = RaftMode::Lost,
        9 => world.raft.mode = RaftMode::Unknown,
        10 => world.raft.mode = RaftMode::Normal,
        11 => {
            let time = world.rng.between(100, 8000);
            world.replicas[replica].drive.stuck_until =
                world.now.after(Duration::from_millis(time));
        }
        _ if world.rng.chance(50) => world.replicas[replica].fill_pool(),
        _ => world.replicas[replica].free_pool(),
    }
}

/// Checks that no I/O is pending for longer than R4 allows.
fn check_progress(world: &World) {
    for (id, pending) in &world.pending {
        let slot = &world.slots[pending.slot];
        let age = world.now.since(pending.since);
        let bound = super::world::IO_TIMEOUT + Duration::from_millis(600);
        assert!(!slot.alive || age < bound, "{id:?} is stuck: {pending:?}");
    }
}

/// Returns how many blocks were repaired.
fn simulate(seed: u64, faults: Faults) -> u64 {
    let count = 2 + (seed % 2) as usize;
    let all: Vec<usize> = (0..count).collect();
    let mut world = World::new(seed, count, &all);
    world.may_lose_blocks = faults.rot;
    for replica in &mut world.replicas {
        replica.link.replace = one_region_per_page;
        replica.drive.survival = 30;
    }
    let mut slot = world.attach(0, &[]);
    let mut attached = world.now;
    for _ in 0..world.rng.between(20, 60) {
        for _ in 0..world.rng.below(12) {
            random_io(&mut world, slot);
            if slot > 0 && world.slots[slot - 1].alive && world.rng.chance(40) {
                random_io(&mut world, slot - 1);
            }
            let pause = world.rng.below(3_000_000);
            world.run(Duration::from_nanos(pause));
        }
        if faults.rot {
            rot(&mut world);
        }
        if world.rng.chance(15) {
            world.snapshot(slot);
        }
        if world.rng.chance(35) {
            random_fault(&mut world, faults);
        }
        let pause = if world.rng.chance(5) { 35_000 } else { world.rng.below(900) };
        for _ in 0..=pause / 500 {
            world.run(Duration::from_millis(pause.min(500)));
            check_progress(&world);
        }
        let failed = world.slots[slot].failed.is_some();
        let hopeless = !world.slots[slot].engine.is_active()
            && world.now.since(attached) > Duration::from_secs(20);
        if failed || hopeless || world.rng.chance(3) {
            if !(faults.zombies && world.rng.chance(50)) {
                world.crash(slot);
            }
            let node = world.rng.below(count as u64) as usize;
            slot = world.attach(node, &[]);
            attached = world.now;
        }
    }
    heal(&mut world, slot);
    world.repaired.iter().sum()
}

/// Corrupts a few blocks, each on only one replica.
fn rot(world: &mut World) {
    for _ in 0..world.rng.below(4) {
        let replica = world.rng.below(world.replicas.len() as u64) as usize;
        let block = HOT[world.rng.below(12) as usize];
        let is_intact = world.replicas.iter().all(|replica| !replica.is_bad(None, block));
        if is_intact && world.replicas[replica].has_checksum(block) {
            world.replicas[replica].rot(block);
        }
    }
}

/// A crash takes the checksums of recently written regions, so a flipped bit there could be served, or be
/// taken for a write that has not arrived. Those are known gaps (docs/internals/decisions/repair.md
/// and docs/internals/decisions/redirect-on-write.md), so the disk reports it.
fn turn_hidden_rot_into_bad_sectors(replica: &mut Host) {
    for block in HOT {
        if replica.could_hide_rot(block) {
            replica.turn_rot_into_bad_sector(block);
        }
    }
}

/// A snapshot cannot be overwritten. If the ISR has lost one of its blocks, a replica that may have the last
/// copy stays out until the snapshot is deleted (R37).
fn drop_snapshots_with_lost_blocks(world: &mut World) {
    let member = world.isr()[0];
    for snapshot in world.replicas[member].info().snapshots {
        if HOT.into_iter().any(|block| is_lost(world, snapshot, block)) {
            world.committed.retain(|(id, _)| *id != snapshot);
            for replica in &mut world.replicas {
                replica.drop_snapshot(snapshot);
            }
        }
    }
}

fn is_lost(world: &World, snapshot: SnapshotId, block: u64) -> bool {
    world.raft.isr.iter().all(|index| world.replicas[*index].is_bad(Some(snapshot), block))
}

fn heal(world: &mut World, mut slot: usize) {
    world.raft.mode = super::world::RaftMode::Normal;
    for index in 0..world.replicas.len() {
        world.revive(index);
        world.replicas[index].free_pool();
        world.replicas[index].drive.stuck_until = world.now;
    }
    world.run(Duration::from_secs(14));
    if !world.slots[slot].engine.is_active() {
        world.crash(slot);
        slot = world.attach(0, &[]);
        world.run(Duration::from_secs(8));
    }
    // A block that was corrupted on the last in-sync replica is lost until it is overwritten.
    for block in HOT {
        if world.replicas.iter().any(|replica| replica.is_bad(None, block)) {
            world.write(slot, block, 1, false);
        }
    }
    world.run(Duration::from_secs(20));
    if world.may_lose_blocks && world.raft.isr.len() < world.replicas.len() {
        drop_snapshots_with_lost_blocks(world);
        // A resync that has withheld a block is repeated only after a minute.
        world.run(Duration::from_secs(70));
    }
    check_progress(world);
    let count = world.replicas.len();
    assert!(world.slots[slot].engine.is_active(), "{:?}", world.slots[slot].failed);
    assert_eq!(world.raft.isr.len(), count, "{:?}", world.slots[slot].engine.status());
    for block in world.history.written() {
        world.read(slot, block);
    }
    world.step(slot, crate::Input::Compare { ticket: 1, bytes: 0..u64::MAX });
    world.run(Duration::from_secs(1));
    assert!(!world.pending.values().any(|p| p.slot == slot));
    let result = world.slots[slot].compared.last().cloned().flatten().unwrap();
    assert_eq!((result.different, result.replicas as usize), (0, count));
    (0..count).for_each(|index| world.check_committed(index));
    for block in world.history.written() {
        for replica in &world.replicas {
            assert_eq!(replica.value(block), world.replicas[0].value(block), "block {block}");
        }
    }
    world.step(slot, crate::Input::Stop);
    world.run(Duration::from_secs(1));
    assert_eq!(world.slots[slot].stopped, Some(true));
}

/// The seeds that this run covers; see [`kit::part`] and [`kit::share`].
fn share_of(seeds: core::ops::Range<u64>) -> core::ops::Range<u64> {
    const PARTS: u64 = 2;
    let all = seeds.end - seeds.start;
    let count = kit::share(all);
    match kit::part(PARTS) {
        Some(part) => {
            let first = seeds.start + part * (all / PARTS);
            first..first + count.min(all / PARTS)
        }
        None => seeds.start..seeds.start + count,
    }
}

/// Runs `seeds`, or the one in HOLDFAST_SEED, and names the seed that failed.
fn run(seeds: core::ops::Range<u64>, faults: Faults) -> u64 {
    let seeds = match std::env::var("HOLDFAST_SEED").ok().and_then(|s| s.parse::<u64>().ok()) {
        Some(seed) => seed..seed + 1,
        None => match std::env::var("HOLDFAST_SEEDS").ok().and_then(|s| s.parse::<u64>().ok()) {
            Some(count) => seeds.start..seeds.start + count,
            None => share_of(seeds),
        },
    };
    let one = |seed| {
        let outcome = std::panic::catch_unwind(|| simulate(seed, faults));
        outcome.unwrap_or_else(|_| panic!("HOLDFAST_SEED={seed}"))
    };
    seeds.map(one).sum()
}

#[test]
fn links_processes_and_raft_fail() {
    run(0..400, Faults { power: false, zombies: false, rot: false });
}

#[test]
fn superseded_engines_keep_running() {
    run(10_000..10_400, Faults { power: false, zombies: true, rot: false });
}

#[test]
fn hosts_lose_power() {
    run(20_000..20_400, Faults { power: true, zombies: true, rot: false });
}

#[test]
fn blocks_rot() {
    let repaired = run(30_000..30_400, Faults { power: true, zombies: true, rot: true });
    assert!(repaired > 0);
}

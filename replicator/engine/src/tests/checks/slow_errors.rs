//! Bad sectors that a disk reports late (docs/internals/decisions/repair.md).

use super::*;
use core::time::Duration;
use kit::read_errors::DELAYS;
use types::NodeId;

const BAD: u64 = 5;

/// Each delay, with whether the disk serves nothing else meanwhile.
fn disks() -> impl Iterator<Item = (Duration, bool)> {
    DELAYS.into_iter().flat_map(|delay| [(delay, false), (delay, true)])
}

impl World {
    fn add_slow_bad_sector(&mut self, replica: usize, (delay, stalls_disk): (Duration, bool)) {
        let replica = &mut self.replicas[replica];
        replica.make_unreadable(BAD);
        replica.drive.error_delay = delay;
        replica.drive.stalls_on_errors = stalls_disk;
    }

    /// Writes `block` each second, for `seconds`. No write may fail.
    fn keep_writing(&mut self, slot: usize, block: u64, seconds: u32) {
        let mut writes = Vec::new();
        for _ in 0..seconds {
            writes.push(self.write(slot, block, 1, true));
            self.run(ms(1000));
        }
        assert!(writes.iter().all(|write| self.result(*write) == Some(Ok(()))));
    }
}

/// Two replicas with data in the block [`BAD`], and an era that is about to be closed.
fn written() -> (World, usize) {
    let (mut world, slot) = World::active(2);
    world.write(slot, BAD, 1, true);
    world.run(ms(20_000));
    world.step(slot, Input::IoTimeout(Some(ms(300_000))));
    (world, slot)
}

#[test]
fn scrub_waits_for_a_late_error_and_repairs_the_block() {
    for disk in disks() {
        let (mut world, slot) = written();
        world.add_slow_bad_sector(1, disk);
        world.step(slot, Input::Compare { ticket: 1, bytes: 0..u64::MAX });
        world.run(ms(50_000));
        let result = world.slots[slot].compared.pop().flatten().unwrap();
        assert_eq!((result.replicas, result.repaired, result.unrepairable), (2, 1, 0), "{disk:?}");
        assert_eq!(world.slots[slot].resynced, [], "{disk:?}");
    }
}

#[test]
fn scrub_yields_to_writes_beside_the_bad_sector_and_still_repairs_it() {
    for delay in DELAYS {
        let (mut world, slot) = written();
        world.add_slow_bad_sector(1, (delay, false));
        world.step(slot, Input::Compare { ticket: 1, bytes: 0..u64::MAX });
        world.keep_writing(slot, BAD + 100, 60);
        let result = world.slots[slot].compared.pop().flatten().unwrap();
        assert_eq!((result.bytes, result.replicas, result.repaired), (SIZE, 2, 1), "{delay:?}");
    }
}

#[test]
fn scrub_fails_if_writes_drop_the_stalled_replica_which_is_repaired_on_its_return() {
    for delay in &DELAYS[1..] {
        let (mut world, slot) = written();
        world.add_slow_bad_sector(1, (*delay, true));
        world.step(slot, Input::Compare { ticket: 1, bytes: 0..u64::MAX });
        world.keep_writing(slot, 300, 70);
        assert_eq!(world.slots[slot].dropped_out, [NodeId(1)]);
        assert_eq!(world.slots[slot].compared, []);
        assert_eq!(world.slots[slot].engine.status().scrub.finished, None);
        assert_eq!((world.isr(), &world.repaired), (vec![0, 1], &vec![0, 1]), "{delay:?}");
    }
}

#[test]
fn scrub_fails_if_a_disk_never_answers() {
    let (mut world, slot) = written();
    world.add_slow_bad_sector(1, (ms(1_000_000), true));
    world.step(slot, Input::Compare { ticket: 1, bytes: 0..u64::MAX });
    world.run(ms(70_000));
    assert_eq!((&world.slots[slot].dropped_out, world.isr()), (&vec![NodeId(1)], vec![0]));
}

#[test]
fn read_that_has_moved_to_another_replica_still_leads_to_a_repair() {
    for disk in disks() {
        let (mut world, slot) = written();
        world.add_slow_bad_sector(0, disk);
        let read = world.read(slot, BAD);
        world.run(ms(3000));
        assert_eq!(world.result(read), Some(Ok(())), "{disk:?}");
        world.keep_writing(slot, 300, 70);
        assert_eq!((world.isr(), &world.repaired), (vec![0, 1], &vec![1, 0]), "{disk:?}");
    }
}

#[test]
fn rebuild_from_a_slow_bad_sector_ends_and_loses_one_block() {
    for disk in disks() {
        for written_block in [BAD + 100, 300] {
            let (mut world, slot) = degraded();
            world.step(slot, Input::IoTimeout(Some(ms(300_000))));
            world.write(slot, BAD - 1, 3, true);
            world.run(ms(50));
            world.add_slow_bad_sector(0, disk);
            world.revive(1);
            world.keep_writing(slot, written_block, 70);
            assert_eq!(
                (world.isr(), world.all_lost()),
                (vec![0, 1], vec![lost(None, BAD)]),
                "{disk:?}"
            );
        }
    }
}

#[test]
fn resync_overwrites_a_slow_bad_sector_of_its_target() {
    for disk in disks() {
        let (mut world, slot) = written();
        world.kill(1, true);
        world.write(slot, BAD + 100, 1, true);
        world.run(ms(3000));
        world.add_slow_bad_sector(1, disk);
        world.revive(1);
        world.keep_writing(slot, 300, 70);
        assert_eq!((world.isr(), world.replicas[1].is_intact()), (vec![0, 1], true), "{disk:?}");
        world.assert_identical();
    }
}

#[test]
fn read_waits_for_a_returning_replica_that_has_the_block() {
    for disk in disks() {
        let (mut world, slot) = written();
        world.kill(1, true);
        world.write(slot, BAD + 100, 1, true);
        world.run(ms(3000));
        world.add_slow_bad_sector(0, disk);
        let read = world.read(slot, BAD);
        world.revive(1);
        // The read, the resync's hash and the store's isolated read each meet the sector.
        world.run(ms(80_000));
        assert_eq!((world.result(read), world.isr()), (Some(Ok(())), vec![0, 1]), "{disk:?}");
    }
}

#[test]
fn read_fails_without_failing_the_engine_if_the_resync_takes_too_long() {
    let (mut world, slot) = written();
    world.may_lose_blocks = true;
    world.step(slot, Input::IoTimeout(Some(ms(20_000))));
    world.kill(1, true);
    world.write(slot, BAD + 100, 1, true);
    world.run(ms(3000));
    world.replicas[0].make_unreadable(BAD);
    world.add_slow_bad_sector(1, (DELAYS[2], false));
    world.revive(1);
    world.run(ms(2000));
    let read = world.read(slot, BAD);
    world.run(ms(5000));
    assert_eq!(world.result(read), None);
    world.run(ms(6000));
    assert_eq!((world.result(read), &world.slots[slot].failed), (Some(Err(IoError::Io)), &None));
}

#[test]
fn background_scrub_counts_only_a_pass_over_all_replicas() {
    let mut world = World::new(7, 2, &[0, 1]);
    world.scrub = ms(10_000);
    let slot = world.attach(0, &[]);
    world.run(ms(100));
    world.kill(1, false);
    world.run(ms(700_000));
    let status = world.slots[slot].engine.status().scrub;
    assert!(status.checked >= SIZE && status.finished.is_none(), "{status:?}");
    world.revive(1);
    world.run(ms(30_000));
    assert!(world.slots[slot].engine.status().scrub.finished.is_some());
}

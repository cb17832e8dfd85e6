//! Foreground I/O (R4, R8, R13, R16, R24, R28, R29).

use super::attach::ms;
use super::host::EXTENT;
use super::world::{RaftMode, World};
use crate::MemberRole;
use types::{BLOCK, BlockOp, IoError};
use wire::{Reply, Request, WireError};

/// The last block of the first extent. A write of several blocks from here needs a second extent.
const LAST: u64 = EXTENT / BLOCK - 1;

#[test]
fn a_write_is_acknowledged_when_every_member_has_it() {
    let (mut world, slot) = World::active(3);
    world.replicas[2].drive.stuck_until = world.now.after(ms(700));
    let write = world.write(slot, 5, 1, false);
    world.run(ms(690));
    assert_eq!(world.result(write), None);
    world.run(ms(20));
    assert_eq!(world.result(write), Some(Ok(())));
    assert!(world.replicas.iter().all(|r| r.value(5) != 0 && r.durable_value(5) == 0), "R28");
}

#[test]
fn no_acknowledgement_before_the_shrink_is_known() {
    for mode in [RaftMode::Lost, RaftMode::Unknown, RaftMode::Silent] {
        let (mut world, slot) = World::active(2);
        world.write(slot, 6, 1, false);
        world.run(ms(10));
        world.raft.mode = mode;
        world.kill(1, false);
        let write = world.write(slot, 5, 1, false);
        let flush = world.io(slot, BlockOp::Flush);
        world.run(ms(5000));
        assert_eq!((world.result(write), world.result(flush)), (None, None), "{mode:?}");
        if mode == RaftMode::Silent {
            continue;
        }
        world.raft.mode = RaftMode::Normal;
        world.run(ms(400));
        assert_eq!((world.result(write), world.result(flush)), (Some(Ok(())), Some(Ok(()))));
        assert_eq!(world.isr(), [0]);
    }
}

#[test]
fn write_fails_after_the_timeout_if_the_isr_cannot_shrink() {
    let (mut world, slot) = World::active(2);
    world.raft.mode = RaftMode::Silent;
    world.silence(1, ms(60_000));
    let write = world.write(slot, 5, 1, false);
    world.run(ms(9_900));
    assert_eq!(world.result(write), None);
    world.run(ms(500));
    assert_eq!(world.result(write), Some(Err(IoError::Io)));
    assert!(world.slots[slot].failed.is_some(), "it stays failed until restaged (R4)");
    let read = world.read(slot, 5);
    assert_eq!(world.result(read), Some(Err(IoError::Io)));
}

#[test]
fn brief_disconnect_before_the_shrink_commits_keeps_the_member() {
    let (mut world, slot) = World::active(2);
    world.raft.mode = RaftMode::Lost;
    world.cut(1, ms(1));
    let write = world.write(slot, 5, 1, false);
    world.run(ms(1000));
    assert_eq!(world.result(write), Some(Ok(())), "it was sent again");
    assert_eq!(world.isr(), [0, 1]);
    world.assert_identical();
}

#[test]
fn holes_are_reported_only_under_all_leases() {
    use types::{BLOCK, BlockOp, Buf, REGION};
    let (mut world, slot) = World::active(2);
    world.write(slot, 2 * REGION / BLOCK, 1, false);
    world.raft.mode = RaftMode::Lost;
    world.run(ms(1000));
    world.silence(1, ms(6000));
    world.run(ms(2700));
    let query = world.io(slot, BlockOp::Allocation { offset: REGION + 512, len: REGION });
    world.run(ms(2500));
    assert_eq!(world.result(query), None, "the local replica alone may be stale");
    world.run(ms(2000));
    assert_eq!(world.results[&query].1, Ok(Some(Buf::copy_of(&[0, 1]))));
}

#[test]
fn reads_wait_for_all_leases() {
    let (mut world, slot) = World::active(2);
    world.raft.mode = RaftMode::Lost;
    world.run(ms(1000));
    world.silence(1, ms(6000));
    let before = world.read(slot, 5);
    world.run(ms(10));
    assert_eq!(world.result(before), Some(Ok(())), "the leases are still good");
    world.run(ms(2700));
    let after = world.read(slot, 5);
    world.run(ms(2500));
    assert_eq!(world.result(after), None, "the local replica alone may be stale");
    world.run(ms(2000));
    assert_eq!(world.result(after), Some(Ok(())), "the lease came back");
    world.raft.mode = RaftMode::Normal;
    world.run(ms(500));
    world.raft.mode = RaftMode::Lost;

    world.silence(1, ms(60_000));
    world.run(ms(2700));
    let shrunk = world.read(slot, 5);
    world.run(ms(500));
    assert_eq!(world.result(shrunk), None);
    world.raft.mode = RaftMode::Normal;
    world.run(ms(3000));
    assert_eq!((world.result(shrunk), world.isr()), (Some(Ok(())), vec![0]));
}

#[test]
fn overlapping_writes_go_one_by_one() {
    let (mut world, slot) = World::active(2);
    world.replicas[1].drive.stuck_until = world.now.after(ms(100));
    let first = world.write(slot, 4, 3, false);
    let second = world.write(slot, 5, 1, false);
    let apart = world.write(slot, 7, 1, false);
    world.run(ms(90));
    let value = world.replicas[0].value(4);
    assert_eq!((world.replicas[0].value(5), world.result(first)), (value, None));
    assert_ne!(world.replicas[0].value(7), 0, "others pass");
    world.run(ms(50));
    for id in [first, second, apart] {
        assert_eq!(world.result(id), Some(Ok(())));
    }
    world.assert_identical();
}

#[test]
fn flush_syncs_each_member_once() {
    let (mut world, slot) = World::active(2);
    world.run(ms(100));
    let idle = world.io(slot, BlockOp::Flush);
    assert_eq!(world.result(idle), Some(Ok(())), "nothing was written since a clean end");
    world.write(slot, 1, 1, false);
    world.run(ms(10));
    let flush = world.io(slot, BlockOp::Flush);
    world.run(ms(10));
    let again = world.io(slot, BlockOp::Flush);
    assert_eq!((world.result(flush), world.result(again)), (Some(Ok(())), Some(Ok(()))));
    for replica in &world.replicas {
        assert_eq!((replica.link.flushes(), replica.durable_value(1)), (1, replica.value(1)));
    }
    let fua = world.write(slot, 1, 1, true);
    world.run(ms(10));
    assert_eq!(world.result(fua), Some(Ok(())));
    assert!(world.replicas.iter().all(|r| r.durable_value(1) == r.value(1)));
}

#[test]
fn a_full_pool_changes_nothing() {
    for full in [vec![0, 1], vec![0], vec![1]] {
        let (mut world, slot) = World::active(2);
        world.write(slot, LAST - 1, 2, false);
        world.run(ms(10));
        full.iter().for_each(|r| world.replicas[*r].fill_pool());
        let before: Vec<u64> = (LAST + 1..LAST + 7).map(|b| world.replicas[0].value(b)).collect();
        let write = world.write(slot, LAST, 4, false);
        let behind = world.write(slot, LAST - 1, 2, false);
        world.run(ms(30));
        assert_eq!(world.result(write), None, "{full:?}");
        assert_eq!(world.result(behind), Some(Ok(())), "allocated blocks can be written");
        world.assert_identical();
        let after: Vec<u64> = (LAST + 1..LAST + 7).map(|b| world.replicas[0].value(b)).collect();
        assert_eq!((after, world.isr()), (before, vec![0, 1]));
    }
}

/// The rollback is a write like any other, so a flush must cover it (R29).
#[test]
fn rollback_is_covered_by_the_next_flush() {
    let (mut world, slot) = World::active(2);
    world.write(slot, LAST - 1, 2, false);
    world.run(ms(10));
    let flush = |world: &mut World| {
        let flush = world.io(slot, BlockOp::Flush);
        world.run(ms(10));
        (world.result(flush), world.replicas[0].link.flushes())
    };
    assert_eq!(flush(&mut world), (Some(Ok(())), 1));
    world.replicas[1].fill_pool();
    let write = world.write(slot, LAST, 4, false);
    world.run(ms(30));
    assert_eq!(world.result(write), None);
    assert_eq!(flush(&mut world), (Some(Ok(())), 2));
    assert_eq!(flush(&mut world), (Some(Ok(())), 2), "nothing was written since");
}

/// The old data cannot be read, so the replica that is out of space leaves, and the others stay
/// identical.
#[test]
fn a_full_pool_that_cannot_be_read_is_resynced() {
    let (mut world, slot) = World::active(2);
    world.write(slot, LAST - 1, 2, false);
    world.run(ms(10));
    world.replicas[1].fill_pool();
    world.replicas[1].rot(LAST);
    let write = world.write(slot, LAST, 4, false);
    world.run(ms(50));
    assert_eq!((world.result(write), world.isr()), (None, vec![0]));
    world.replicas[1].free_pool();
    world.run(ms(12_000));
    assert_eq!(world.result(write), Some(Ok(())));
    assert_eq!(world.isr(), [0, 1]);
    world.assert_identical();
}

/// However far the rollback has got, the replica must resync even if it is back before the ISR
/// could shrink, and the write's range must be released.
#[test]
fn replica_that_restarts_during_a_rollback_is_resynced() {
    for (cut, victim) in (0..60).flat_map(|cut| [(cut, 0), (cut, 1)]) {
        let (mut world, slot) = World::active(4);
        world.write(slot, LAST - 1, 2, false);
        world.run(ms(10));
        world.replicas[2].fill_pool();
        world.disk = (4_000_000, 8_000_000);
        let write = world.write(slot, LAST, 4, false);
        world.run(core::time::Duration::from_micros(500 * cut));
        // Keep another shrink pending, so that this member is not dropped merely for its link.
        world.raft.mode = RaftMode::Lost;
        world.kill(3, false);
        world.run(ms(7));
        world.kill(victim, false);
        world.revive(victim);
        world.run(ms(1500));
        world.raft.mode = RaftMode::Normal;
        world.run(ms(1000));
        let behind = world.write(slot, LAST, 1, false);
        world.run(ms(500));
        let results = (world.result(write), world.result(behind));
        let expected = (None, Some(Ok(())));
        assert_eq!(results, expected, "cut {cut}, replica {victim}");
        world.replicas[2].free_pool();
        world.revive(3);
        world.run(ms(5000));
        assert_eq!(world.isr(), [0, 1, 2, 3], "cut {cut}, replica {victim}");
        world.assert_identical();
    }
}

#[test]
fn a_full_pool_of_a_target_ends_its_resync_only() {
    let mut world = World::new(3, 2, &[0]);
    world.replicas[0].preset(100, 1_000_000);
    world.replicas[1].fill_pool();
    let slot = world.attach(0, &[]);
    world.run(ms(1000));
    for block in 0..20 {
        let write = world.write(slot, block, 1, false);
        world.run(ms(200));
        assert_eq!((world.result(write), world.isr()), (Some(Ok(())), vec![0]));
    }
    world.replicas[1].free_pool();
    world.run(ms(12_000));
    assert_eq!(world.isr(), [0, 1]);
    world.assert_identical();
}

/// The target is required, because Raft may already have added it, but it cannot supply the old
/// data for a rollback (R5). So it leaves, and the write succeeds.
#[test]
fn joining_target_with_a_full_pool_leaves_and_the_write_succeeds() {
    for mode in [RaftMode::Lost, RaftMode::Unknown] {
        let (mut world, slot) = World::joining(mode, 800);
        world.replicas[1].fill_pool();
        let write = world.write(slot, 2, 1, false);
        world.run(ms(2000));
        assert_eq!(world.result(write), None, "{mode:?}: it may be in the ISR already");
        world.raft.mode = RaftMode::Normal;
        world.run(ms(1000));
        assert_eq!((world.result(write), world.isr()), (Some(Ok(())), vec![0]), "{mode:?}");
        world.replicas[1].free_pool();
        world.run(ms(12_000));
        assert_eq!(world.isr(), [0, 1]);
        world.assert_identical();
    }
}

#[test]
fn a_bad_sector_is_read_elsewhere() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 8, 1, false);
    world.run(ms(10));
    world.replicas[0].make_unreadable(8);
    let read = world.read(slot, 8);
    world.run(ms(10));
    assert_eq!((world.result(read), world.isr()), (Some(Ok(())), vec![0, 1]));
    world.replicas.iter_mut().for_each(|replica| replica.make_unreadable(8));
    let read = world.read(slot, 8);
    world.run(ms(10));
    assert_eq!(world.result(read), Some(Err(IoError::Io)));
    assert_eq!(world.slots[slot].failed, None);
}

/// A store whose disk fails a write closes its pool instead of answering (R13), so only the link can
/// deliver this reply.
fn failed_write(request: &Request, reply: Reply) -> Reply {
    if request.is_change() {
        return Reply::Failed(WireError::ReplicaFailed { reason: "gone".into() });
    }
    reply
}

#[test]
fn write_error_fails_the_replica_permanently() {
    let (mut world, slot) = World::active(2);
    world.replicas[1].link.replace = failed_write;
    let write = world.write(slot, 8, 1, false);
    world.run(ms(50));
    assert_eq!((world.result(write), world.isr()), (Some(Ok(())), vec![0]));
    assert_eq!(world.slots[slot].replica_failed, [1]);
    world.run(ms(5000));
    assert_eq!(world.isr(), [0], "R11");
    assert_eq!(world.slots[slot].engine.status().members[1].role, MemberRole::Failed);
    assert!(!world.is_linked(1), "it is left alone");
}

#[test]
fn write_error_during_a_resync_fails_the_target_permanently() {
    let mut world = World::new(3, 2, &[0]);
    world.replicas[0].preset(100, 1_000_000);
    world.replicas[1].link.replace = failed_write;
    let slot = world.attach(0, &[]);
    world.run(ms(3000));
    assert_eq!(
        (world.slots[slot].replica_failed.as_slice(), world.isr()),
        ([1].as_slice(), vec![0])
    );
    assert_eq!(world.slots[slot].engine.status().members[1].role, MemberRole::Failed);
}

#[test]
fn a_stuck_disk_is_dropped_before_the_io_fails() {
    let (mut world, slot) = World::active(2);
    world.replicas[1].drive.stuck_until = world.now.after(ms(30_000));
    let write = world.write(slot, 8, 1, false);
    world.run(ms(7000));
    assert_eq!((world.result(write), world.isr()), (Some(Ok(())), vec![0]));
}

#[test]
fn invalid_requests_are_refused() {
    let (mut world, slot) = World::active(1);
    let table = [
        BlockOp::Read { offset: 1, len: BLOCK as u32 },
        BlockOp::Read { offset: 0, len: 0 },
        BlockOp::Read { offset: 0, len: (1 << 20) + BLOCK as u32 },
        BlockOp::Read { offset: super::world::SIZE - BLOCK, len: 2 * BLOCK as u32 },
        BlockOp::Discard { offset: super::world::SIZE, len: BLOCK },
        BlockOp::WriteZeroes { offset: u64::MAX - 4095, len: BLOCK, fua: false },
    ];
    for op in table {
        let id = world.io(slot, op.clone());
        assert_eq!(world.result(id), Some(Err(IoError::Invalid)), "{op:?}");
    }
    let largest = BlockOp::Read { offset: 0, len: 1 << 20 };
    let last = BlockOp::Read { offset: super::world::SIZE - BLOCK, len: BLOCK as u32 };
    for op in [largest, last] {
        let id = world.io(slot, op.clone());
        world.run(ms(20));
        assert_eq!(world.result(id), Some(Ok(())), "{op:?}");
    }
}

#[test]
fn completed_requests_are_counted() {
    let (mut world, slot) = World::active(2);
    for block in 0..3 {
        world.write(slot, block, 1, false);
        world.run(ms(20));
    }
    world.io(slot, BlockOp::Flush);
    world.run(ms(20));
    // Nothing was written since, so this flush completes at once. It still counts.
    world.io(slot, BlockOp::Flush);
    for block in 0..4 {
        world.read(slot, block);
    }
    world.run(ms(20));
    let status = world.slots[slot].engine.status();
    assert_eq!((status.reads, status.writes, status.flushes), (4, 3, 2));
}

/// Once the replica that is out of space has left the ISR, the write succeeds on the others.
#[test]
fn death_of_a_full_replica_fails_neither_the_write_nor_the_volume() {
    let (mut world, slot) = World::active(3);
    world.replicas[1].fill_pool();
    world.replicas[2].drive.stuck_until = world.now.after(ms(300));
    let write = world.write(slot, 9, 1, false);
    world.run(ms(3));
    world.kill(1, false);
    world.run(ms(12_000));
    assert_eq!((world.result(write), world.isr()), (Some(Ok(())), vec![0, 2]));
    assert_eq!(world.slots[slot].failed, None);
}

/// A block that no member can read fails only that read, not the volume.
#[test]
fn bad_sector_on_the_last_reachable_replica_fails_only_that_read() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 8, 1, false);
    world.run(ms(20));
    world.replicas[0].make_unreadable(8);
    world.silence(1, ms(20_000));
    let read = world.read(slot, 8);
    world.run(ms(13_000));
    assert_eq!((world.result(read), world.isr()), (Some(Err(IoError::Io)), vec![0]));
    assert_eq!(world.slots[slot].failed, None);
}

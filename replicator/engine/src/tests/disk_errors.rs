//! Pools are closed and reopened under a running engine, which sees that as a reboot (R10, R13).

use super::attach::ms;
use super::world::{RaftMode, World};
use crate::core::{Join, MemberState};
use types::BlockOp;
use wire::Request;

#[test]
fn the_volume_continues_exactly_if_nothing_was_unflushed() {
    for (flush, idle_ms, continues) in [(true, 50, true), (false, 31_000, true), (false, 50, false)]
    {
        let (mut world, slot) = World::active(3);
        world.write(slot, 5, 1, false);
        world.run(ms(50));
        if flush {
            world.io(slot, BlockOp::Flush);
        }
        world.run(ms(idle_ms));
        world.raft.mode = RaftMode::Lost;
        (0..3).for_each(|replica| world.kill(replica, true));
        (0..3).for_each(|replica| world.revive(replica));
        world.run(ms(1000));
        world.raft.mode = RaftMode::Normal;
        world.run(ms(8000));
        assert_eq!(world.slots[slot].failed.is_none(), continues, "{flush} {idle_ms}");
        if continues {
            assert_eq!(world.isr(), [0, 1, 2]);
            assert_ne!(world.replicas[0].value(5), 0);
            world.assert_identical();
        }
    }
}

/// The engine's node has no replica, and outlives those that have.
#[test]
fn the_volume_continues_on_the_one_member_that_returns_if_nothing_was_unflushed() {
    for (count, flush) in [(2, true), (3, true), (2, false)] {
        let mut world = World::new(1, count, &Vec::from_iter(0..count));
        let slot = world.attach(count, &[]);
        world.run(ms(2000));
        world.write(slot, 5, 1, false);
        world.run(ms(50));
        if flush {
            world.io(slot, BlockOp::Flush);
        }
        world.run(ms(50));
        (0..count).for_each(|replica| world.kill(replica, true));
        let write = world.write(slot, 6, 1, true);
        world.run(ms(3000));
        world.revive(1);
        world.run(ms(5000));
        if !flush {
            // The other member might only be cut off, and still have the write.
            assert_eq!((world.result(write), world.isr()), (None, vec![0, 1]));
            continue;
        }
        assert_eq!((world.result(write), world.isr()), (Some(Ok(())), vec![1]), "{count}");
        assert_ne!(world.replicas[1].value(5), 0);

        (0..count).filter(|replica| *replica != 1).for_each(|replica| world.revive(replica));
        world.run(ms(8000));
        assert_eq!(world.isr().len(), count);
        world.assert_identical();
    }
}

#[test]
fn another_rebooted_member_takes_over_if_the_first_to_return_fails_again() {
    let mut world = World::new(1, 3, &[0, 1, 2]);
    let slot = world.attach(3, &[]);
    world.run(ms(2000));
    world.io(slot, BlockOp::Flush);
    world.run(ms(50));
    world.raft.mode = RaftMode::Lost;
    (0..3).for_each(|replica| world.kill(replica, true));
    let write = world.write(slot, 6, 1, true);
    for replica in [0, 1] {
        world.revive(replica);
        world.run(ms(3000));
    }
    world.kill(0, true);
    world.run(ms(3000));
    world.raft.mode = RaftMode::Normal;
    world.run(ms(8000));
    assert_eq!((world.result(write), world.isr()), (Some(Ok(())), vec![1]));
}

/// The target cannot join before the only member has stored the new mark, and a stale member gets no link.
#[test]
fn the_only_member_may_reboot_while_a_target_waits_to_join() {
    let mut world = World::new(1, 2, &[0]);
    world.replicas[0].link.slow_disk =
        |request| ms(if matches!(request, Request::MarkIsr(_)) { 500 } else { 0 });
    let slot = world.attach(2, &[]);
    while world.slots[slot].engine.core().member(1).state != MemberState::Joining(Join::Ready) {
        world.run(ms(1));
    }
    world.kill(0, true);
    world.revive(0);
    let write = world.write(slot, 5, 1, true);
    world.run(ms(7000));
    assert_eq!((world.result(write), world.isr()), (Some(Ok(())), vec![0, 1]));
}

/// After a crash, the old mark would say that the other replica has this write (R37).
#[test]
fn a_write_that_one_replica_misses_waits_for_the_new_mark() {
    let (mut world, slot) = World::active(2);
    world.run(ms(100));
    world.replicas[0].link.slow_disk =
        |request| ms(if matches!(request, Request::MarkIsr(_)) { 500 } else { 0 });
    world.kill(1, false);
    let write = world.write(slot, 5, 1, false);
    world.run_until(|world| world.isr() == [0]);
    world.run(ms(200));
    assert_eq!(world.result(write), None);
    world.run(ms(1000));
    assert_eq!(world.result(write), Some(Ok(())));
}

#[test]
fn raft_learns_each_boot_id_of_the_member_that_stays() {
    let mut world = World::new(1, 1, &[0]);
    let slot = world.attach(2, &[]);
    world.run(ms(7000));
    let mut expected = Vec::new();
    for version_changes in [false, true] {
        world.raft.mode = RaftMode::Lost;
        world.kill(0, true);
        world.revive(0);
        let write = world.write(slot, 5, 1, true);
        world.run(ms(7000));
        assert_eq!(world.result(write), Some(Ok(())), "I/O does not wait for Raft");

        if version_changes {
            world.raft.version.0 += 1;
        }
        world.raft.mode = RaftMode::Normal;
        world.run(ms(2000));
        expected.push(world.slots[slot].engine.core().member(0).as_in_sync());
        assert_eq!(world.raft.recorded_boots, expected);
    }
}

#[test]
fn member_whose_disk_fails_a_write_leaves_until_its_pool_is_reopened() {
    let (mut world, slot) = World::active(2);
    world.replicas[1].drive.write_errors = true;
    let write = world.write(slot, 8, 1, false);
    world.run(ms(50));
    assert_eq!((world.result(write), world.isr()), (Some(Ok(())), vec![0]));
    world.run(ms(5000));
    assert_eq!((world.isr(), &world.slots[slot].replica_failed), (vec![0], &vec![]));

    world.replicas[1].drive.write_errors = false;
    world.kill(1, true);
    world.revive(1);
    world.run(ms(5000));
    assert_eq!(world.isr(), [0, 1]);
    world.assert_identical();
}

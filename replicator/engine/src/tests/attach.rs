//! Attaching, fencing and stopping (R2, R3, R8, R10, R14, R20, R22).

use super::host::{is_flush, is_hash, write_request};
use super::world::{RaftMode, SIZE, World};
use crate::Input;
use crate::core::{Join, MemberState};
use core::time::Duration;
use types::{BlockOp, Era, IoError};
use wire::Request;

pub(super) const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

impl World {
    /// `count` in-sync replicas and an active engine on node 0.
    pub(super) fn active(count: usize) -> (Self, usize) {
        let all: Vec<usize> = (0..count).collect();
        let mut world = Self::new(7, count, &all);
        let slot = world.attach(0, &[]);
        world.run(ms(100));
        assert!(world.slots[slot].engine.is_active());
        (world, slot)
    }

    pub(super) fn result(&self, id: types::IoId) -> Option<Result<(), IoError>> {
        self.results.get(&id).map(|(_, result)| result.clone().map(|_| ()))
    }

    pub(super) fn isr(&self) -> Vec<usize> {
        self.raft.isr.iter().copied().collect()
    }

    pub(super) fn assert_identical(&self) {
        for block in 0..SIZE / types::BLOCK {
            for replica in &self.replicas {
                assert_eq!(replica.value(block), self.replicas[0].value(block), "block {block}");
            }
        }
    }
}

/// A running application must get an error rather than silently lose acknowledged writes (R10).
#[test]
fn resumed_engine_is_poisoned_if_all_replicas_rebooted() {
    // (rebooted replicas, whether the device outlived the previous engine, whether I/O may
    // continue)
    let table: [(&[usize], bool, bool); 4] =
        [(&[0, 1], true, false), (&[0, 1], false, true), (&[1], true, true), (&[], true, true)];
    for (row, (rebooted, resumed, serves)) in table.into_iter().enumerate() {
        let (mut world, slot) = World::active(2);
        let write = world.write(slot, 3, 2, false);
        world.run(ms(20));
        assert_eq!(world.result(write), Some(Ok(())));
        world.slots[slot].alive = false;
        for replica in rebooted {
            world.kill(*replica, true);
            world.revive(*replica);
        }
        world.resumed = resumed;
        let next = world.attach(0, &[]);
        world.run(ms(8000));
        let slot = &world.slots[next];
        assert_eq!(slot.engine.is_active(), serves, "row {row}: {:?}", slot.failed);
        let poisoned = slot.failed.as_ref().is_some_and(|reason| reason.contains("poisoned"));
        assert_eq!(poisoned, !serves, "row {row}: {:?}", slot.failed);
    }
}

#[test]
fn attach_after_a_clean_stop_keeps_all_members_without_comparing() {
    let (mut world, slot) = World::active(2);
    let write = world.write(slot, 3, 2, false);
    world.run(ms(20));
    assert_eq!(world.result(write), Some(Ok(())));
    world.step(slot, Input::Stop);
    world.run(ms(200));
    assert_eq!(world.slots[slot].stopped, Some(true));
    for replica in &world.replicas {
        assert_eq!((replica.is_clean(), replica.durable_value(3)), (true, replica.value(3)));
        assert!(replica.info().last_closed >= replica.intent(0), "the era of the write is closed");
    }
    let next = world.attach(1, &[]);
    world.run(ms(100));
    assert_eq!(world.slots[next].activations, [[0, 1]]);
    assert_eq!(world.slots[next].resynced, [0; 0]);
    let flush = world.io(next, BlockOp::Flush);
    world.run(ms(10));
    assert_eq!(
        (world.result(flush), world.replicas[0].link.flushes()),
        (Some(Ok(())), 1),
        "skipped"
    );
}

/// Each replica ends its session after replying to the close, while the other may still be closing.
#[test]
fn member_that_closes_first_stays_in_the_isr() {
    for writes in 0..20 {
        let (mut world, slot) = World::active(2);
        for block in 0..writes {
            world.write(slot, block, 1, false);
        }
        world.run(ms(20));
        world.step(slot, Input::Stop);
        world.run(ms(200));
        assert_eq!((world.slots[slot].stopped, world.isr()), (Some(true), vec![0, 1]), "{writes}");
    }
}

#[test]
fn stop_with_a_dead_member_is_clean_only_if_the_isr_shrinks() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 3, 2, false);
    world.run(ms(20));
    world.raft.mode = RaftMode::Lost;
    world.kill(1, false);
    world.step(slot, Input::Stop);
    world.run(ms(6000));
    assert_eq!(world.slots[slot].stopped, Some(false), "the ISR could not be changed");
    assert!(world.replicas.iter().all(|r| !r.is_clean()));

    let (mut world, slot) = World::active(2);
    world.write(slot, 3, 2, false);
    world.run(ms(20));
    world.kill(1, false);
    world.run(ms(6));
    world.step(slot, Input::Stop);
    world.run(ms(6000));
    assert_eq!((world.slots[slot].stopped, world.isr()), (Some(true), vec![0]));
    assert!(!world.replicas[1].is_clean());
}

/// The stop does not wait for the member, and marks no replica as clean (R20).
#[test]
fn stop_ends_uncleanly_at_once_if_a_member_dies_during_the_flush() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 3, 2, false);
    world.run(ms(20));
    world.replicas[1].drive.stuck_until = world.now.after(ms(10_000));
    world.step(slot, Input::Stop);
    world.run(ms(10));
    assert_eq!((world.replicas[0].link.flushes(), world.replicas[1].link.flushes()), (1, 0));
    world.kill(1, false);
    world.run(ms(1000));
    assert_eq!(world.slots[slot].stopped, Some(false));
    assert!(world.replicas.iter().all(|replica| !replica.is_clean()));
}

/// This holds whichever step of the stop the failure hits (R20).
#[test]
fn stop_is_clean_only_if_all_isr_members_have_closed() {
    let mut clean = [0, 0];
    for cut in 0..60 {
        let (mut world, slot) = World::active(2);
        world.write(slot, 3, 2, false);
        world.run(ms(20));
        world.step(slot, Input::Stop);
        world.run(Duration::from_micros(50 * cut));
        world.kill(1, false);
        world.run(ms(1000));
        let stopped = world.slots[slot].stopped.expect("it ends soon");
        let closed = world.isr().iter().all(|index| world.replicas[*index].is_clean());
        assert!(!stopped || closed, "cut {cut}");
        clean[usize::from(stopped)] += 1;
    }
    assert!(clean[0] > 5 && clean[1] > 5, "{clean:?}");
}

/// A write from before the stop can only be acknowledged with the smaller ISR (R4).
#[test]
fn stop_shrinks_the_isr_to_finish_pending_writes() {
    let (mut world, slot) = World::active(2);
    let write = world.write(slot, 3, 2, false);
    world.kill(1, false);
    world.step(slot, Input::Stop);
    world.run(ms(3000));
    assert_eq!(world.result(write), Some(Ok(())));
    assert_eq!((world.slots[slot].stopped, world.isr()), (Some(true), vec![0]));
}

/// A stop cannot be clean before the engine knows whether the target is in the ISR (R20).
#[test]
fn a_stop_waits_for_a_grow_that_is_undecided() {
    let (mut world, slot) = World::joining(RaftMode::Unknown, 800);
    assert_eq!(world.isr(), [0, 1]);
    world.write(slot, 3, 1, false);
    world.run(ms(20));
    world.step(slot, Input::Stop);
    world.run(ms(500));
    assert_eq!(world.slots[slot].stopped, None);
    world.raft.mode = RaftMode::Normal;
    world.run(ms(2000));
    assert_eq!(world.slots[slot].stopped, Some(true));
    assert!(world.replicas.iter().all(|r| r.is_clean() && r.durable_value(3) == r.value(3)));
}

/// The network drops everything, so there is neither a reply nor a disconnect.
#[test]
fn link_setup_is_retried_after_silent_packet_loss() {
    for step in 0..24 {
        let mut world = World::new(step, 2, &[0, 1]);
        world.net = (1_000_000, 1_000_001);
        let slot = world.attach(0, &[]);
        world.run(Duration::from_micros(250 * step));
        world.cut(1, ms(600_000));
        world.run(ms(8000));
        assert!(world.slots[slot].engine.is_active(), "step {step}");
        assert_eq!(world.isr(), [0, 1], "step {step}");
    }
}

#[test]
fn small_differences_are_reconciled_before_the_first_io() {
    let (mut world, slot) = World::active(2);
    world.replicas[1].drive.stuck_until = world.now.after(ms(50));
    world.write(slot, 255, 3, false);
    world.run(ms(10));
    world.crash(slot);
    assert_ne!(world.replicas[0].value(256), world.replicas[1].value(256));
    let next = world.attach(1, &[]);
    // The old engine's lease runs out first (R3).
    world.run(ms(2500));
    assert!(!world.slots[next].engine.is_active());
    world.run(ms(700));
    assert!(world.slots[next].engine.is_active());
    assert_eq!(world.slots[next].activations, [[0, 1]]);
    assert_eq!(world.slots[next].resynced, [0], "the source is the local one");
    world.assert_identical();
}

/// A flush that was started for an earlier source does not cover the data copied from the new one
/// (R5).
#[test]
fn target_is_flushed_again_after_its_source_changes() {
    let mut world = World::new(7, 3, &[0, 1, 2]);
    world.replicas[1].preset(512, 6);
    for replica in &mut world.replicas {
        replica.prepare([write_request(256, 5, Era(1)), Request::Close { clean: false }]);
    }
    let next = world.attach(0, &[]);
    // Replica 1 keeps its own block, and so has something to copy once it is the source.
    world.replicas[1].link.slow_request = |request| ms(if request.is_change() { 1000 } else { 0 });
    world.replicas[2].link.slow_reply = |request| ms(if is_flush(request) { 1000 } else { 0 });
    world.run_until(|world| world.replicas[2].link.flushes() == 1);
    assert_eq!(
        world.slots[next].engine.core().member(2).state,
        MemberState::Joining(Join::Flushing)
    );
    world.replicas[2].link.slow_reply = |_| ms(0);
    world.replicas[2].link.slow_disk = |request| ms(if is_flush(request) { 800 } else { 0 });
    world.kill(0, false);
    world.run_until(|world| world.replicas[2].link.has_unanswered(is_flush));
    while world.slots[next].activations.is_empty() {
        world.run(Duration::from_micros(20));
    }
    let replica = &world.replicas[2];
    assert_eq!(replica.value(512), 6);
    assert!(replica.durable_value(512) == 6 || !world.slots[next].activations[0].contains(&2));
    world.run(ms(5000));
    assert_eq!(world.isr(), [1, 2]);
}

#[test]
fn large_differences_do_not_delay_the_first_io() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 255, 3, false);
    world.run(ms(10));
    world.crash(slot);
    world.run(ms(3100));
    let next = world.attach(0, &[]);
    // The disk stalls right after the listing, when the first copy has locked its range.
    let end = world.now.after(ms(100));
    for expected in [true, false] {
        while world.slots[next].engine.resyncs().is_listing(1) != expected {
            assert!(world.now < end);
            world.run(Duration::from_micros(20));
        }
    }
    world.replicas[1].drive.stuck_until = world.now.after(ms(3000));
    world.run(ms(900));
    assert_eq!(world.slots[next].activations.len(), 0, "up to a second is spent");
    world.run(ms(200));
    assert_eq!(world.slots[next].activations, [[0]]);
    let write = world.write(next, 255, 1, false);
    let read = world.read(next, 256);
    world.run(ms(20));
    assert_eq!(world.result(read), Some(Ok(())));
    world.run(ms(1000));
    assert_eq!(world.result(write), Some(Ok(())), "a slow resync releases its range (R21)");
    world.run(ms(7000));
    assert_eq!(world.isr(), [0, 1]);
    world.assert_identical();
}

#[test]
fn a_replica_that_lost_power_is_no_source_and_leaves() {
    let (mut world, slot) = World::active(2);
    let write = world.write(slot, 0, 4, false);
    world.run(ms(10));
    assert_eq!(world.result(write), Some(Ok(())));
    world.crash(slot);
    world.kill(0, true);
    world.revive(0);
    assert_eq!(world.replicas[0].value(3), 0);
    // Replica 0 is local, but only replica 1 is certain to have all writes.
    let next = world.attach(0, &[]);
    world.run(ms(4000));
    assert_eq!(world.slots[next].activations, [[1]]);
    assert_eq!(world.isr(), [0, 1], "it is resynced in the background");
    world.assert_identical();
    assert_ne!(world.replicas[0].value(3), 0);
}

#[test]
fn after_power_loss_of_all_one_is_chosen() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 0, 4, false);
    world.write(slot, 300, 4, false);
    world.run(ms(10));
    world.crash(slot);
    // The replica that is not chosen has kept more.
    world.replicas[0].drive.survival = 100;
    (0..2).for_each(|r| {
        world.kill(r, true);
        world.revive(r);
    });
    assert_ne!(world.replicas[0].value(300), world.replicas[1].value(300));
    let next = world.attach(1, &[]);
    world.run(ms(9000));
    assert_eq!(
        (world.slots[next].activations.as_slice(), world.isr()),
        ([vec![1]].as_slice(), vec![0, 1])
    );
    world.assert_identical();
}

#[test]
fn attach_does_not_wait_for_an_unreachable_member() {
    for (down, wait) in [(vec![1], 50), (vec![], 1100)] {
        let mut world = World::new(1, 2, &[0, 1]);
        world.silence(1, ms(60_000));
        let slot = world.attach(0, &down);
        world.run(ms(wait));
        assert!(world.slots[slot].engine.is_active(), "{down:?}");
        assert_eq!(world.isr(), [0]);
    }
}

#[test]
fn without_any_member_the_attach_fails_in_time() {
    let mut world = World::new(1, 3, &[1, 2]);
    world.silence(1, ms(60_000));
    world.kill(2, false);
    let slot = world.attach(0, &[]);
    world.run(ms(9_900));
    assert_eq!(world.slots[slot].failed, None);
    world.run(ms(400));
    assert!(world.slots[slot].failed.is_some(), "replica 0 is not in the ISR (R2)");
}

/// The replica would fail I/O beyond its end. Once resized, it rejoins normally (R25).
#[test]
fn replica_that_missed_an_expansion_is_left_out_until_resized() {
    let mut world = World::with_size(1, 2, &[0, 1], SIZE / 2);
    world.size = SIZE;
    world.replicas[0].resize(SIZE);
    let slot = world.attach(0, &[]);
    world.run(ms(3000));
    assert_eq!(
        (world.slots[slot].activations.as_slice(), world.isr()),
        ([vec![0]].as_slice(), vec![0])
    );
    let write = world.write(slot, 559, 1, false);
    world.run(ms(20));
    assert_eq!(world.result(write), Some(Ok(())));
    world.replicas[1].resize(SIZE);
    world.run(ms(3000));
    assert_eq!(world.isr(), [0, 1]);
    world.assert_identical();
}

/// The engine has crashed, leaving an acknowledged write unflushed on both replicas.
fn with_unflushed_write() -> World {
    let (mut world, slot) = World::active(2);
    let write = world.write(slot, 255, 3, false);
    world.run(ms(10));
    assert_eq!(world.result(write), Some(Ok(())));
    world.crash(slot);
    world.run(ms(3100));
    world
}

/// Asserts that engine `slot` was activated with replica 1 alone, and that replica 0 got the
/// unflushed write from it.
fn assert_recovered_from_second(world: &World, slot: usize) {
    assert_eq!(world.slots[slot].activations, [[1]]);
    assert_eq!(world.isr(), [0, 1]);
    world.assert_identical();
    assert_ne!(world.replicas[0].value(256), 0);
}

/// The other replica is about to be left out for being slow, although it is the only intact one.
#[test]
fn unnoticed_reboot_of_the_source_is_detected_before_it_serves_alone() {
    let mut world = with_unflushed_write();
    // Attach on a third node, so that neither replica is local.
    let next = world.attach(5, &[]);
    world.run_until(|world| world.replicas[1].link.has_unanswered(is_hash));
    world.replicas[1].drive.stuck_until = world.now.after(ms(3000));
    world.run(ms(500));
    world.reboot_unnoticed(0);
    world.run(ms(8000));
    assert_recovered_from_second(&world, next);
}

/// The intact replica may merely be slow to seal. Found by the simulator.
#[test]
fn unnoticed_reboot_of_the_only_sealed_member_is_detected() {
    let mut world = with_unflushed_write();
    world.silence(1, ms(5000));
    let next = world.attach(5, &[]);
    // Replica 0 is sealed, and replica 1 is unreachable.
    world.run_until(|world| world.slots[next].engine.core().member(0).is_up());
    world.reboot_unnoticed(0);
    world.run(ms(12_000));
    assert_recovered_from_second(&world, next);
}

#[test]
fn failed_engine_reports_the_reason() {
    let (mut world, slot) = World::active(2);
    assert_eq!(world.slots[slot].engine.status().failed, None);
    world.step(slot, Input::Fenced);
    let failed = world.slots[slot].engine.status().failed.unwrap();
    assert!(failed.contains("later epoch"), "{failed}");
}

#[test]
fn a_superseded_engine_fails_everything_at_once() {
    let (mut world, old) = World::active(2);
    world.run(ms(50));
    world.attach(1, &[]);
    world.run(ms(20));
    let write = world.write(old, 0, 1, false);
    let read = world.read(old, 0);
    world.run(ms(5000));
    assert!(world.result(write).unwrap().is_err());
    assert!(world.result(read).unwrap().is_err() || world.slots[1].activations.is_empty());
    assert!(world.slots[old].failed.is_some());
    let late = world.read(old, 0);
    assert_eq!(world.result(late), Some(Err(IoError::Fenced)));

    let (mut world, slot) = World::active(2);
    let write = world.write(slot, 0, 1, false);
    world.step(slot, Input::Fenced);
    assert_eq!(world.result(write), Some(Err(IoError::Fenced)));
}

#[test]
fn the_first_flush_covers_what_an_older_engine_acknowledged() {
    let (mut world, slot) = World::active(2);
    let write = world.write(slot, 9, 1, false);
    world.run(ms(20));
    assert_eq!(world.result(write), Some(Ok(())));
    world.crash(slot);
    let next = world.attach(0, &[]);
    world.run(ms(3500));
    let flush = world.io(next, BlockOp::Flush);
    world.run(ms(20));
    assert_eq!(world.result(flush), Some(Ok(())));
    assert!(world.replicas.iter().all(|r| r.durable_value(9) == r.value(9) && r.value(9) != 0));
}

#[test]
fn a_frozen_process_does_not_blame_its_peers() {
    let (mut world, slot) = World::active(2);
    let write = world.write(slot, 0, 1, false);
    let read = world.read(slot, 0);
    world.now = world.now.after(ms(15_000));
    world.run(ms(500));
    assert_eq!(world.result(write), Some(Ok(())), "{:?}", world.slots[slot].failed);
    assert_eq!(world.result(read), Some(Ok(())));
    assert_eq!(world.isr(), [0, 1]);
}

/// A replica that has been restored from an older image of its pool is failed (R11).
#[test]
fn an_older_image_is_failed_at_attach() {
    let (mut world, slot) = World::active(2);
    let write = world.write(slot, 3, 2, false);
    world.run(ms(20));
    assert_eq!(world.result(write), Some(Ok(())));
    world.slots[slot].alive = false;
    let never_sealed = World::new(0, 1, &[0]).replicas[0].image();
    world.restore(0, never_sealed);
    let next = world.attach(0, &[]);
    world.run(ms(8000));
    assert!(world.slots[next].engine.is_active(), "{:?}", world.slots[next].failed);
    assert_eq!((world.isr(), world.slots[next].replica_failed[0]), (vec![1], 0));
    let read = world.read(next, 3);
    world.run(ms(20));
    assert_eq!(world.result(read), Some(Ok(())), "the history checker verifies the data");
}

/// Within one attachment, only the engine can detect this, because Raft does not track eras.
#[test]
fn older_image_is_detected_by_its_last_closed_era() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 3, 2, false);
    world.run(ms(20));
    let image = world.replicas[1].image();
    world.run(ms(35_000));
    assert_eq!(world.replicas[1].link.closed_eras().len(), 1);
    world.restore(1, image);
    world.run(ms(5000));
    assert_eq!((world.isr(), world.slots[slot].replica_failed[0]), (vec![0], 1));
}

/// The image has never been written, so it is the only member that a reboot cannot have harmed.
#[test]
fn clean_older_image_is_not_preferred_to_a_rebooted_member() {
    let (mut world, slot) = World::active(2);
    let image = world.replicas[0].image();
    world.write(slot, 3, 2, true);
    world.run(ms(35_000));
    world.write(slot, 3, 2, true);
    world.run(ms(20));
    world.slots[slot].alive = false;
    world.restore(0, image);
    world.reboot_unnoticed(1);
    let next = world.attach(0, &[]);
    world.run(ms(12_000));
    let read = world.read(next, 3);
    world.run(ms(20));
    assert_eq!(world.result(read), Some(Ok(())), "the history checker verifies the data");
}

impl World {
    fn run_until_source_is_pinged(&mut self, slot: usize) {
        while !self.slots[slot].engine.attach().has_pinged_source() {
            let engine = &self.slots[slot].engine;
            assert!(!engine.is_active(), "activated without a ping");
            let timer = engine.next_timer().unwrap();
            self.run(timer.since(self.now).min(Duration::from_micros(50)));
        }
    }
}

/// Resetting the silence timers after a stall must not count as a reply from the source.
#[test]
fn stall_during_attach_does_not_prove_that_the_source_is_alive() {
    let mut world = with_unflushed_write();
    world.silence(1, ms(5000));
    let next = world.attach(5, &[]);
    world.run_until_source_is_pinged(next);
    world.reboot_unnoticed(0);
    world.now = world.now.after(ms(1100));
    world.run(ms(12_000));
    assert_recovered_from_second(&world, next);
}

/// Only the ISR that the attach was granted says who must be sealed again when it starts over (R4).
#[test]
fn member_update_does_not_change_the_isr_of_an_attach() {
    let mut world = with_unflushed_write();
    world.silence(1, ms(5000));
    let next = world.attach(5, &[]);
    let mut members: Vec<_> = (0..2).map(|index| world.member(index, 5, &[])).collect();
    members[1].in_isr = false;
    world.step(next, Input::Members(members));
    world.run_until_source_is_pinged(next);
    world.reboot_unnoticed(0);
    world.run(ms(12_000));
    assert_recovered_from_second(&world, next);
}

/// Time spent stalled must not count as having waited for the intact replica.
#[test]
fn stall_during_attach_does_not_use_up_the_seal_timeout() {
    let mut world = with_unflushed_write();
    world.kill(1, true);
    world.revive(1);
    world.silence(0, ms(2000));
    let next = world.attach(5, &[]);
    world.run(ms(500));
    world.now = world.now.after(ms(6000));
    world.run(ms(5000));
    assert_eq!(world.slots[next].activations, [[0]]);
    assert_eq!(world.isr(), [0, 1]);
    world.assert_identical();
    assert_ne!(world.replicas[1].value(256), 0);
}

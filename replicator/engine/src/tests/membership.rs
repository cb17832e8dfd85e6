//! Members that leave the ISR and rejoin it (R5, R9, R10, R16, R18, R19, R21).

use super::attach::ms;
use super::host::{Host, write_request};
use super::world::{RaftMode, SIZE, World, replica_id};
use crate::Input;
use crate::core::{InFlightRequest, MemberState, Phase, Purpose, StopStep};
use types::{BlockOp, Era, IoError};
use wire::{Reply, Request};

#[test]
fn returning_member_catches_up_and_rejoins() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 0, 2, false);
    world.run(ms(20));
    world.kill(1, false);
    for block in [1, 256, 559] {
        world.write(slot, block, 1, false);
    }
    world.run(ms(2000));
    assert_eq!(world.isr(), [0]);
    world.revive(1);
    world.run(ms(2000));
    assert_eq!((world.isr(), world.slots[slot].resynced.as_slice()), (vec![0, 1], [1].as_slice()));
    world.assert_identical();
    let replica = &world.replicas[1];
    assert!([1, 256, 559].iter().all(|b| replica.durable_value(*b) == replica.value(*b)), "R5");
    // The store also syncs for reasons of its own, on which the engine must not rely.
    assert_eq!(replica.link.flushes(), 1, "R5");
}

#[test]
fn only_what_may_differ_is_compared() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 0, 1, false);
    world.write(slot, 300, 1, false);
    world.run(ms(32_000));
    assert!(
        world.replicas.iter().all(|r| r.link.closed_eras() == [Era(1)]),
        "an era was closed (R18)"
    );
    world.kill(1, false);
    world.write(slot, 512, 1, false);
    world.run(ms(1000));
    world.revive(1);
    world.run(ms(3000));
    assert_eq!(world.isr(), [0, 1]);
    let progress = world.slots[slot].engine.status().members[1].progress;
    let compared = (progress.total, progress.compared);
    assert_eq!((compared, progress.copied), ((192 << 10, 192 << 10), 64 << 10), "{progress:?}");
}

/// A write that only went to the source must complete there before the source lists its regions
/// (R19).
#[test]
fn resync_includes_writes_launched_before_it_started() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 0, 1, false);
    world.run(ms(32_000));
    world.kill(1, false);
    world.run(ms(1000));
    assert_eq!(world.isr(), [0]);
    let usual = world.disk;
    world.disk = (1_000_000_000, 1_000_000_001);
    let write = world.write(slot, 300, 1, false);
    world.run(ms(5));
    world.disk = usual;
    world.revive(1);
    world.run(ms(900));
    assert_eq!((world.result(write), world.isr()), (None, vec![0]));
    let state = &world.slots[slot].engine.core().member(1).state;
    assert!(matches!(state, MemberState::Syncing(_)), "it is being resynced: {state:?}");
    world.run(ms(2000));
    assert_eq!((world.result(write), world.isr()), (Some(Ok(())), vec![0, 1]));
    world.assert_identical();
}

#[test]
fn resync_does_not_wait_for_writes_that_its_target_also_receives() {
    let (mut world, slot) = World::active(2);
    // There is always something in flight.
    world.disk = (2_000_000, 4_000_000);
    for round in 0..3000 {
        match round {
            1000 => world.kill(1, false),
            2000 => world.revive(1),
            _ => {}
        }
        world.write(slot, round % 500, 1, false);
        world.run(ms(1));
    }
    assert_eq!(world.isr(), [0, 1]);
}

/// Closing an era without writes would gain nothing (R18).
#[test]
fn idle_volume_closes_no_eras() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 0, 1, false);
    world.run(ms(200_000));
    assert!(world.replicas.iter().all(|replica| replica.link.closed_eras() == [Era(1)]));
}

#[test]
fn regions_that_only_the_target_has_closed_are_compared() {
    assert_eq!(older_and_newer(&[0]), 235);
}

/// One replica was restored from an older image without a reboot, and looks as clean as the other.
#[test]
fn attach_chooses_the_source_with_the_newest_closed_era() {
    assert_eq!(older_and_newer(&[0, 1]), 257);
}

/// The value on both replicas after an attach on the node of replica 0, whose last closed era is
/// older than that of replica 1.
fn older_and_newer(isr: &[usize]) -> u64 {
    let mut world = World::new(3, 2, isr);
    for (replica, value, closed) in [(0, 235, 5), (1, 257, 6)] {
        world.replicas[replica].prepare([
            write_request(16, value, Era(6)),
            Request::CloseEra { era: Era(closed) },
            Request::Close { clean: true },
        ]);
    }
    world.attach(0, &[]);
    world.run(ms(2000));
    assert_eq!(
        (world.isr(), world.replicas[0].value(16)),
        (vec![0, 1], world.replicas[1].value(16))
    );
    world.replicas[0].value(16)
}

#[test]
fn eras_are_closed_under_load() {
    let (mut world, slot) = World::active(2);
    for round in 0..700 {
        world.write(slot, round % 500, 1, false);
        world.run(ms(100));
    }
    assert_eq!(world.replicas[0].link.closed_eras(), [Era(1), Era(2)]);
    assert_eq!(world.replicas[1].link.closed_eras(), [Era(1), Era(2)]);
}

#[test]
fn a_rebooted_member_leaves_and_resyncs() {
    let (mut world, slot) = World::active(2);
    for block in 0..40 {
        world.write(slot, block, 1, false);
    }
    world.run(ms(50));
    world.raft.mode = RaftMode::Lost;
    world.kill(1, true);
    world.revive(1);
    world.run(ms(1000));
    let write = world.write(slot, 3, 1, false);
    let flush = world.io(slot, BlockOp::Flush);
    world.run(ms(1000));
    assert_eq!(
        (world.result(write), world.result(flush)),
        (None, None),
        "its answers no longer count"
    );
    world.raft.mode = RaftMode::Normal;
    world.run(ms(3000));
    assert_eq!((world.result(write), world.result(flush)), (Some(Ok(())), Some(Ok(()))));
    assert_eq!(world.isr(), [0, 1]);
    world.assert_identical();
    assert_ne!(world.replicas[1].value(39), 0);
}

/// If a member confirms a write and reboots while others are still writing, its confirmation is
/// revoked (R4, R9).
#[test]
fn reboot_revokes_a_members_answer_to_an_incomplete_write() {
    let (mut world, slot) = World::active(3);
    world.raft.mode = RaftMode::Lost;
    world.replicas[2].drive.stuck_until = world.now.after(ms(1400));
    let write = world.write(slot, 5, 1, false);
    world.run(ms(20));
    world.kill(1, true);
    world.revive(1);
    world.run(ms(2000));
    assert_ne!(world.replicas[2].value(5), 0, "it has written by now");
    assert_eq!(world.result(write), None, "an ISR member may be missing it");
    world.raft.mode = RaftMode::Normal;
    world.run(ms(5000));
    assert_eq!((world.result(write), world.isr()), (Some(Ok(())), vec![0, 1, 2]));
    world.assert_identical();
}

/// The ISR must not shrink to a member that is already dead (R4). One replica hangs, and the other
/// one's host loses power while its link still looks healthy. Neither is local.
#[test]
fn isr_shrinks_only_after_a_remaining_member_has_replied() {
    let (mut world, slot) = with_unnoticed_reboot();
    world.run(ms(8000));
    let read = world.read(slot, 5);
    world.run(ms(1000));
    assert_eq!((world.result(read), world.isr()), (Some(Ok(())), vec![0, 1]));
    assert_ne!(world.replicas[0].value(5), 0);
    world.assert_identical();
}

#[test]
fn only_member_is_waited_for_and_gets_the_write_again() {
    let mut world = World::new(5, 1, &[0]);
    let slot = world.attach(0, &[]);
    world.run(ms(100));
    world.kill(0, false);
    let write = world.write(slot, 2, 1, false);
    world.run(ms(3000));
    assert_eq!(world.result(write), None);
    world.revive(0);
    world.run(ms(1000));
    assert_eq!(world.result(write), Some(Ok(())));
}

#[test]
fn the_only_member_with_lost_writes_poisons_the_device() {
    for flushed in [false, true] {
        let mut world = World::new(5, 1, &[0]);
        let slot = world.attach(0, &[]);
        world.run(ms(100));
        world.write(slot, 2, 1, flushed);
        world.run(ms(20));
        world.kill(0, true);
        world.revive(0);
        world.run(ms(2000));
        let read = world.read(slot, 2);
        world.run(ms(20));
        let expected = if flushed { Ok(()) } else { Err(IoError::Io) };
        assert_eq!(world.result(read), Some(expected), "R10");
    }
}

#[test]
fn all_members_with_lost_writes_poison_the_device() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 2, 1, false);
    world.run(ms(20));
    for replica in 0..2 {
        world.kill(replica, true);
        world.revive(replica);
    }
    world.run(ms(3000));
    assert!(world.slots[slot].failed.is_some());
}

impl World {
    /// A second replica is resynced and proposed, while Raft behaves as `mode` for `time`
    /// milliseconds.
    pub(super) fn joining(mode: RaftMode, time: u64) -> (Self, usize) {
        let mut world = Self::new(9, 2, &[0]);
        let slot = world.attach(0, &[]);
        world.run_until(|world| world.slots[slot].engine.is_active());
        world.raft.mode = mode;
        world.run(ms(time));
        (world, slot)
    }
}

#[test]
fn target_is_required_while_its_grow_is_undecided() {
    let (mut world, slot) = World::joining(RaftMode::Unknown, 800);
    assert_eq!((world.isr(), world.slots[slot].resynced.as_slice()), (vec![0, 1], [1].as_slice()));
    world.silence(1, ms(60_000));
    let write = world.write(slot, 2, 1, false);
    world.run(ms(2600));
    let read = world.read(slot, 2);
    world.run(ms(2000));
    assert_eq!(world.result(write), None, "it may be in the ISR already");
    assert_eq!(world.result(read), None, "it may be another engine's source already");
    world.raft.mode = RaftMode::Normal;
    world.run(ms(1000));
    assert_eq!((world.result(write), world.result(read)), (Some(Ok(())), Some(Ok(()))));
    assert_eq!(world.isr(), [0]);
}

/// A target that rebooted while its `Grow` was undecided may have lost writes (R9). The other
/// replica is then the only complete one, and may itself be down by the time Raft decides.
#[test]
fn rebooted_target_is_not_proposed_again() {
    let (mut world, slot) = World::joining(RaftMode::Lost, 800);
    assert_eq!((world.isr(), world.slots[slot].resynced.as_slice()), (vec![0], [1].as_slice()));
    let write = world.write(slot, 2, 1, false);
    world.run(ms(20));
    assert_eq!(world.result(write), Some(Ok(())));
    world.kill(1, true);
    world.revive(1);
    world.run(ms(1000));
    world.kill(0, false);
    world.raft.mode = RaftMode::Normal;
    world.run(ms(2000));
    assert_eq!(world.isr(), [0]);
    world.revive(0);
    world.run(ms(4000));
    assert_eq!(world.isr(), [0, 1]);
    world.assert_identical();
}

#[test]
fn a_target_has_a_write_before_the_next_one_on_its_range() {
    let mut world = World::new(9, 2, &[0]);
    (0..560).for_each(|block| world.replicas[0].preset(block, 1_000_000 + block));
    // Once the regions are listed, a write ahead of the resync would be deferred to it (R21).
    world.replicas[1].link.slow_reply =
        |request| ms(if matches!(request, Request::Intents { .. }) { 900 } else { 0 });
    let slot = world.attach(0, &[]);
    while !world.slots[slot].engine.core().member(1).receives() {
        world.run(ms(1) / 100);
    }
    world.replicas[1].drive.stuck_until = world.now.after(ms(900));
    world.run(ms(600));
    let first = world.write(slot, 559, 1, false);
    let second = world.write(slot, 559, 1, false);
    world.run(ms(200));
    assert_eq!((world.result(first), world.result(second)), (Some(Ok(())), None), "R5, R16");
    world.run(ms(2000));
    assert_eq!(world.result(second), Some(Ok(())));
    assert_eq!(world.isr(), [0, 1]);
    world.assert_identical();
}

/// Proposals are rate-limited, whether Raft's answer is "unknown" or a refusal.
#[test]
fn unsuccessful_proposal_is_retried_with_a_backoff() {
    for mode in [RaftMode::Lost, RaftMode::Refused] {
        let (mut world, slot) = World::active(2);
        world.raft.mode = mode;
        world.kill(1, false);
        let write = world.write(slot, 5, 1, false);
        world.run(ms(3000));
        let asked = world.raft.proposals;
        assert!((10..=20).contains(&asked), "{mode:?}: {asked} times in 3 s");
        assert_eq!(world.result(write), None);
        world.raft.mode = RaftMode::Normal;
        world.run(ms(300));
        assert_eq!((world.result(write), world.isr()), (Some(Ok(())), vec![0]));
    }
}

/// Whatever the reason for the refusal, the target may have missed writes since.
#[test]
fn a_target_that_raft_refuses_is_resynced_again() {
    let (mut world, slot) = World::joining(RaftMode::Refused, 5000);
    let asked = world.raft.proposals;
    let resynced = world.slots[slot].resynced.len() as u64;
    assert!(asked <= 10 && resynced >= 3 && resynced <= asked, "{asked} times, {resynced} resyncs");
    world.raft.mode = RaftMode::Normal;
    world.run(ms(3000));
    assert_eq!(world.isr(), [0, 1]);
}

/// The control plane sends the member list to the engine repeatedly.
#[test]
fn repeated_member_updates_do_not_disturb_a_resync() {
    let mut world = World::new(9, 2, &[0]);
    (0..560).for_each(|block| world.replicas[0].preset(block, 1_000_000 + block));
    let slot = world.attach(0, &[]);
    for _ in 0..1500 {
        world.run(ms(1));
        let specs = (0..2).map(|index| world.member(index, 0, &[])).collect();
        world.step(slot, Input::Members(specs));
    }
    assert_eq!(world.isr(), [0, 1]);
    world.assert_identical();
}

#[test]
fn an_engine_has_at_most_sixteen_members() {
    let (mut world, slot) = World::active(2);
    let specs = (0..40).map(|index| world.member(index, 0, &[])).collect();
    world.step(slot, Input::Members(specs));
    assert_eq!(world.slots[slot].engine.status().members.len(), 16);
}

#[test]
fn one_comparison_at_a_time_and_only_while_active() {
    let (mut world, slot) = World::active(2);
    world.step(slot, Input::Compare { ticket: 1, bytes: 0..u64::MAX });
    world.step(slot, Input::Compare { ticket: 2, bytes: 0..u64::MAX });
    assert_eq!(world.slots[slot].compared, [None]);
    world.run(ms(100));
    assert_eq!(world.slots[slot].compared.len(), 2);
    assert!(world.slots[slot].compared[1].clone().is_some_and(|result| result.bytes == SIZE));
    world.step(slot, Input::Stop);
    world.run(ms(200));
    world.step(slot, Input::Compare { ticket: 3, bytes: 0..u64::MAX });
    assert_eq!(world.slots[slot].compared[2..], [None]);
}

#[test]
fn comparison_includes_a_member_as_soon_as_raft_lists_it() {
    let mut world = World::new(1, 2, &[0]);
    let slot = world.attach(2, &[]);
    while world.isr() != [0, 1] {
        world.run(core::time::Duration::from_micros(10));
    }
    assert!(!world.slots[slot].engine.core().member(1).in_sync(), "the answer is on its way");
    world.step(slot, Input::Compare { ticket: 1, bytes: 0..u64::MAX });
    world.run(ms(100));
    assert_eq!(
        world.slots[slot].compared[0]
            .clone()
            .map(|compared| (compared.replicas, compared.different)),
        Some((2, 0))
    );
}

#[test]
fn comparison_ends_if_a_member_leaves_while_it_waits_for_a_write() {
    // The member returns before the write has ended, or after it.
    for away in [300, 1700] {
        let (mut world, slot) = World::active(2);
        world.replicas[0].link.slow_disk =
            |request| ms(if matches!(request, Request::Write { .. }) { 1500 } else { 0 });
        for block in [0, 256, 512] {
            world.write(slot, block, 1, true);
        }
        world.step(slot, Input::Compare { ticket: 1, bytes: 0..u64::MAX });
        world.kill(1, false);
        world.run(ms(away));
        world.revive(1);
        world.run(ms(10_000));
        let ended = &world.slots[slot];
        assert!(ended.compared.iter().all(Option::is_none));
        assert_eq!((ended.compared.len() + ended.dropped_out.len(), world.isr()), (1, vec![0, 1]));
    }
}

/// A volume's size is a multiple of the block size, but not necessarily of the hash block size.
#[test]
fn unaligned_end_of_a_volume_is_resynced_and_compared() {
    let mut world = World::with_size(9, 2, &[0], SIZE - 3 * types::BLOCK);
    let end = world.size / types::BLOCK;
    world.replicas[0].preset(end - 1, 1_000_000);
    let slot = world.attach(0, &[]);
    world.run(ms(3000));
    assert_eq!((world.isr(), world.replicas[1].value(end - 1)), (vec![0, 1], 1_000_000));
    world.replicas[1].diverge(end - 1, 99);
    world.step(slot, Input::Compare { ticket: 1, bytes: 0..u64::MAX });
    world.run(ms(100));
    let result = world.slots[slot].compared[0].clone().unwrap();
    assert_eq!((result.different, result.bytes), (1, world.size));
    assert_eq!(world.slots[slot].resynced, [1], "the store refuses a request beyond the end");
}

#[test]
fn a_comparison_finds_every_difference() {
    let (mut world, slot) = World::active(3);
    world.write(slot, 0, 4, false);
    world.run(ms(20));
    world.step(slot, Input::Compare { ticket: 1, bytes: 0..u64::MAX });
    world.run(ms(100));
    world.replicas[2].diverge(17, 99);
    world.replicas[1].diverge(559, 98);
    world.step(slot, Input::Compare { ticket: 2, bytes: 0..u64::MAX });
    world.run(ms(100));
    let counts: Vec<_> = world.slots[slot]
        .compared
        .iter()
        .map(|r| r.as_ref().map(|r| (r.different, r.replicas)))
        .collect();
    assert_eq!(counts, [Some((0, 3)), Some((2, 3))]);
    world.step(slot, Input::Compare { ticket: 3, bytes: 0..u64::MAX });
    world.cut(1, ms(1));
    world.run(ms(100));
    assert_eq!(world.slots[slot].dropped_out, [types::NodeId(1)], "it is answered in any case");
}

impl World {
    /// Adds an empty replica.
    fn add_replica(&mut self) -> usize {
        self.replicas.push(Host::new(replica_id(self.replicas.len()), SIZE, self.rng.fork()));
        self.power_lost.push(None);
        self.repaired.push(0);
        self.replicas.len() - 1
    }

    /// Raft replaces the newest replica with a new one, without changing the ISR.
    pub(super) fn replace_newest(&mut self, slot: usize) -> usize {
        let old = self.replicas.len() - 1;
        let new = self.add_replica();
        let keep = (0..=new).filter(|index| *index == 0 || *index > old);
        let specs = keep.map(|index| self.member(index, 0, &[])).collect();
        self.step(slot, Input::Members(specs));
        new
    }
}

/// An engine can outlive any number of replacements (R27).
#[test]
fn index_of_a_removed_replica_is_reused() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 0, 2, false);
    world.run(ms(20));
    world.kill(1, false);
    world.write(slot, 300, 1, false);
    world.run(ms(3000));
    assert_eq!(world.isr(), [0]);
    for _ in 0..40 {
        // Each one dies during its resync, or before it is reached.
        let new = world.replace_newest(slot);
        world.run(ms(3));
        world.kill(new, false);
        world.run(ms(1000));
        let members = world.slots[slot].engine.status().members;
        assert!(members.len() <= 3, "{members:?}");
    }
    let new = world.replace_newest(slot);
    world.run(ms(5000));
    assert_eq!(world.isr(), [0, new]);
    assert!((0..560).all(|b| world.replicas[new].value(b) == world.replicas[0].value(b)));
    world.revive(1);
    world.run(ms(5000));
    assert!(!world.is_linked(1), "a removed replica is not contacted");
}

/// This also holds while its index has not been reused.
#[test]
fn removed_replica_outside_the_isr_gets_no_link() {
    let (mut world, slot) = World::active(2);
    world.kill(1, false);
    world.run(ms(1000));
    assert_eq!(world.isr(), [0]);
    let specs = vec![world.member(0, 0, &[])];
    world.step(slot, Input::Members(specs));
    world.revive(1);
    world.run(ms(3000));
    assert!(!world.is_linked(1));
    assert_eq!(world.isr(), [0]);
}

/// The source of an aborted resync may still answer. That region list must not be used for the new
/// replica that has taken over the target's index.
#[test]
fn late_reply_for_a_removed_replica_is_not_used_for_its_successor() {
    let mut world = World::new(9, 3, &[1, 2]);
    world.kill(0, false);
    let slot = world.attach(7, &[]);
    world.run(ms(100));
    for block in [0, 256, 559] {
        world.write(slot, block, 1, false);
    }
    // Close the era, so that these regions are not listed for a replica that already has them.
    world.run(ms(61_000));
    world.kill(2, false);
    world.run(ms(100));
    world.read(slot, 0);
    world.run(ms(8000));
    assert_eq!(world.isr(), [1]);
    world.raft.mode = RaftMode::Lost;
    world.revive(0);
    world.run(ms(2000));
    assert_eq!(world.slots[slot].resynced, [0], "its Grow is undecided");

    let listing = |world: &World, replica: usize| {
        let engine = &world.slots[slot].engine;
        engine
            .core()
            .index_of(replica_id(replica))
            .is_some_and(|index| engine.resyncs().is_listing(index))
    };
    let until_listing = |world: &mut World, replica: usize| {
        let end = world.now.after(ms(3000));
        while !listing(world, replica) {
            assert!(world.now < end, "replica {replica} is not resynced");
            world.run(core::time::Duration::from_micros(20));
        }
    };
    world.revive(2);
    until_listing(&mut world, 2);
    world.silence(1, ms(1200));
    let answers = world.now.after(ms(1200));
    world.raft.mode = RaftMode::Normal;
    world.run(ms(300));
    assert_eq!(world.isr(), [0, 1]);
    let new = world.add_replica();
    let specs = [0, 1, new].map(|index| world.member(index, 7, &[])).to_vec();
    world.step(slot, Input::Members(specs));
    until_listing(&mut world, new);
    assert!(world.now < answers);
    // The list from its own source arrives after the reply meant for its predecessor.
    world.replicas[0].link.silent_until = answers.after(ms(50));
    world.run(ms(5000));
    assert_eq!(world.isr(), [0, 1, new]);
    assert!((0..560).all(|b| world.replicas[new].value(b) == world.replicas[0].value(b)));
}

/// An engine on a third host. Replica 1 has been silent for 1.5 s when the host of replica 0
/// reboots unnoticed.
fn with_unnoticed_reboot() -> (World, usize) {
    let mut world = World::new(7, 2, &[0, 1]);
    let slot = world.attach(5, &[]);
    world.run(ms(100));
    let write = world.write(slot, 5, 1, false);
    world.run(ms(20));
    assert_eq!(world.result(write), Some(Ok(())));
    world.silence(1, ms(4000));
    world.run(ms(1500));
    world.reboot_unnoticed(0);
    (world, slot)
}

/// Only a reply from the remaining member allows the shrink, not the timer reset after a stall
/// (R4).
#[test]
fn stall_does_not_prove_that_the_remaining_member_is_alive() {
    let (mut world, slot) = with_unnoticed_reboot();
    while !world.slots[slot].engine.proposer().is_probing() {
        world.run(ms(1));
    }
    world.now = world.now.after(ms(1100));
    world.run(ms(8000));
    let read = world.read(slot, 5);
    world.run(ms(1000));
    assert_eq!((world.result(read), world.isr()), (Some(Ok(())), vec![0, 1]));
    assert_ne!(world.replicas[0].value(5), 0);
}

/// The reply was sent before the stall, and only read after it.
#[test]
fn reply_from_before_a_stall_does_not_allow_a_shrink() {
    let (mut world, slot) = with_unnoticed_reboot();
    while !world.slots[slot].engine.proposer().is_probing() {
        world.run(ms(1));
    }
    let engine = &world.slots[slot].engine;
    let ping = |(seq, req): (u64, &InFlightRequest)| {
        matches!(req.purpose(), Purpose::Ping).then(|| (seq, req.waiting().iter().next()))
    };
    let (seq, asked) = engine.core().in_flight().filter_map(ping).last().unwrap();
    let link = engine.core().member(asked.unwrap()).link_id().unwrap();
    world.now = world.now.after(ms(1100));
    world.step(slot, Input::Reply { link, seq, reply: Reply::Done });
    world.run(ms(8000));
    let read = world.read(slot, 5);
    world.run(ms(1000));
    assert_eq!((world.result(read), world.isr()), (Some(Ok(())), vec![0, 1]));
    assert_ne!(world.replicas[0].value(5), 0);
}

/// An undecided shrink is dropped once the leaving member is back, because the remaining one may be
/// dead by then.
#[test]
fn undecided_shrink_is_dropped_when_the_member_returns() {
    let mut world = World::new(7, 2, &[0, 1]);
    let slot = world.attach(5, &[]);
    world.run(ms(100));
    world.raft.mode = RaftMode::Lost;
    world.silence(1, ms(3000));
    world.run(ms(2500));
    assert!(world.raft.proposals > 0);
    world.run(ms(2000));
    let write = world.write(slot, 5, 1, false);
    world.run(ms(20));
    assert_eq!(world.result(write), Some(Ok(())));
    world.kill(0, true);
    world.run(ms(20));
    world.raft.mode = RaftMode::Normal;
    world.run(ms(4000));
    assert_eq!((world.isr(), world.slots[slot].failed.as_deref()), (vec![1], None));
    assert_ne!(world.replicas[1].value(5), 0);
}

/// A replica that has closed its session has ended its lease, and is not asked for a new one (R3).
#[test]
fn the_next_engine_does_not_wait_for_the_lease_of_one_that_stopped() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 5, 1, false);
    world.run(ms(20));
    world.step(slot, Input::Stop);
    let closing = |phase: &Phase| matches!(phase, Phase::Stopping(StopStep::Closing));
    while !closing(world.slots[slot].engine.core().phase()) {
        world.run(core::time::Duration::from_micros(50));
    }
    // Long enough for a ping to become due.
    world.replicas[1].drive.stuck_until = world.now.after(ms(900));
    world.run(ms(1000));
    assert_eq!(world.slots[slot].stopped, Some(true));
    let next = world.attach(1, &[]);
    world.run(ms(200));
    assert!(world.slots[next].engine.is_active());
}

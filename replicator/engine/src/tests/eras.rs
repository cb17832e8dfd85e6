//! An era is closed only once it is durable on all required members (R18).

use super::attach::ms;
use super::world::{RaftMode, World};
use types::Era;

/// Any ISR member may be the source of the next attach (R20, R22). Writes that it has lost would
/// never be resynced if another replica had closed their era (R19). Found by the simulator.
#[test]
fn era_is_not_closed_without_an_isr_member() {
    for stuck in [false, true] {
        let (mut world, slot) = World::active(2);
        world.write(slot, 0, 1, false);
        world.run(ms(29_000));
        world.raft.mode = RaftMode::Lost;
        if stuck {
            // The member dies after the era has drained, with its flush still pending.
            world.replicas[1].drive.stuck_until = world.now.after(ms(2500));
            world.run(ms(1200));
        }
        world.kill(1, true);
        world.run(ms(4000));
        assert!(
            world.replicas[0].link.closed_eras().is_empty(),
            "stuck: {stuck}: {:?}",
            world.replicas[0].link.closed_eras()
        );
        world.raft.mode = RaftMode::Normal;
        world.run(ms(1500));
        assert_eq!(
            (world.isr(), world.replicas[0].link.closed_eras().len()),
            (vec![0], 1),
            "stuck: {stuck}"
        );
    }
}

#[test]
fn era_is_not_closed_while_a_grow_is_undecided() {
    let (mut world, slot) = World::joining(RaftMode::Unknown, 800);
    world.write(slot, 2, 1, false);
    world.run(ms(32_000));
    assert_eq!(world.isr(), [0, 1], "it is in the ISR, and the engine does not know");
    assert!(world.replicas.iter().all(|replica| replica.link.closed_eras().is_empty()));
    world.raft.mode = RaftMode::Normal;
    world.run(ms(1000));
    assert!(world.replicas.iter().all(|replica| replica.link.closed_eras() == [Era(1)]));
}

/// A member that returns before the ISR has shrunk is flushed with the others.
#[test]
fn era_is_closed_with_a_member_that_was_briefly_disconnected() {
    let (mut world, slot) = World::active(2);
    world.write(slot, 0, 1, false);
    world.run(ms(29_000));
    world.raft.mode = RaftMode::Lost;
    world.kill(1, false);
    world.run(ms(2500));
    world.revive(1);
    world.run(ms(1500));
    assert!(world.replicas.iter().all(|replica| replica.link.closed_eras().len() == 1), "R18");
}

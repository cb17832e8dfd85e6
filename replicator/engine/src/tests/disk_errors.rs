//! All pools are closed and reopened under a running engine, which sees that as a reboot (R10, R13).

use super::attach::ms;
use super::world::{RaftMode, World};
use types::BlockOp;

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

//! An engine as a member of a group snapshot (R26).

use super::attach::ms;
use super::snapshots::id;
use super::world::World;
use crate::Barrier::{Held, Prepared, Started};
use crate::Input;
use types::IoId;

/// An engine at the last barrier, and a write that it holds.
fn holding() -> (World, usize, IoId) {
    let (mut world, slot) = World::active(2);
    world.step(slot, Input::Snapshot { ticket: 1, snapshot: id(1), grouped: true });
    for barrier in [Started, Prepared] {
        world.run(ms(100));
        let write = world.write(slot, 3, 1, false);
        world.run(ms(100));
        assert_eq!(world.result(write), Some(Ok(())), "writes continue at {barrier:?}");
        assert_eq!(world.slots[slot].barriers.last(), Some(&barrier));
        world.step(slot, Input::PassBarrier { snapshot: id(1), barrier });
    }
    let write = world.write(slot, 3, 1, false);
    // Neither a duplicate nor a message about another attempt releases it.
    world.step(slot, Input::PassBarrier { snapshot: id(1), barrier: Prepared });
    world.step(slot, Input::PassBarrier { snapshot: id(2), barrier: Held });
    world.step(slot, Input::AbortSnapshot { snapshot: id(2), reason: String::new() });
    world.run(ms(500));
    assert_eq!(world.slots[slot].barriers, [Started, Prepared, Held]);
    assert_eq!(world.result(write), None);
    (world, slot, write)
}

#[test]
fn member_succeeds_only_if_it_holds_its_writes_until_the_last_barrier_opens() {
    let pass = Input::PassBarrier { snapshot: id(1), barrier: Held };
    let abort = Input::AbortSnapshot { snapshot: id(1), reason: String::new() };
    for (delay, input, taken) in [(0, pass.clone(), true), (2000, pass, false), (0, abort, false)] {
        let (mut world, slot, write) = holding();
        world.run(ms(delay));
        world.step(slot, input);
        world.run(ms(100));
        assert_eq!(world.result(write), Some(Ok(())));
        assert_eq!(Vec::from_iter(world.slots[slot].snapshots.iter().map(Result::is_ok)), [taken]);
    }
}

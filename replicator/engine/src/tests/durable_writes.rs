//! A flush needs no message to a replica that has made its writes durable (R29). The history checker verifies
//! that each flush has left its writes on stable storage.

use super::world::World;
use crate::Input;
use core::time::Duration;
use types::{BlockOp, IoId};

const MS: Duration = Duration::from_millis(1);

/// A volume with a local and a distant replica, whose engine has learned what their disks are.
fn volume(is_write_through: bool, write_back: bool) -> (World, usize) {
    let (mut world, slot) = World::active(2);
    world.step(slot, Input::WriteBack(write_back));
    for replica in &mut world.replicas {
        replica.set_write_through(is_write_through);
    }
    world.replicas[1].link.late = 20 * MS;
    world.write(slot, 0, 8, true);
    world.run(2000 * MS);
    (world, slot)
}

impl World {
    fn succeed(&mut self, io: IoId) {
        self.run_until(|world| world.result(io).is_some());
        assert_eq!(self.result(io), Some(Ok(())));
    }

    /// Writes this many blocks one after the other, and flushes them. Returns how many flushes each replica got.
    fn flushes_for(&mut self, slot: usize, blocks: u64) -> [usize; 2] {
        let before = [0, 1].map(|at| self.replicas[at].link.flushes());
        for block in 0..blocks {
            let write = self.write(slot, block, 1, false);
            self.succeed(write);
        }
        let flush = self.io(slot, BlockOp::Flush);
        self.succeed(flush);
        for (replica, block) in self.replicas.iter().flat_map(|r| (0..blocks).map(move |b| (r, b)))
        {
            assert_eq!(replica.durable_value(block), self.replicas[0].value(block));
        }
        [0, 1].map(|at| self.replicas[at].link.flushes() - before[at])
    }
}

#[test]
fn disks_without_a_cache_get_no_flush() {
    for write_back in [false, true] {
        let (mut world, slot) = volume(true, write_back);
        for blocks in [1, 3, 2, 1, 5] {
            assert_eq!(world.flushes_for(slot, blocks), [0, 0], "{write_back} {blocks}");
        }
    }
}

#[test]
fn disks_with_a_cache_get_no_flush_that_was_predicted() {
    for write_back in [false, true] {
        let (mut world, slot) = volume(false, write_back);
        assert_eq!(world.flushes_for(slot, 1), [1, 1]);
        for _ in 0..4 {
            world.flushes_for(slot, 1);
        }
        assert_eq!(world.flushes_for(slot, 1), [0, 0], "{write_back}");
        assert_eq!(world.flushes_for(slot, 2), [1, 1], "the second write was not predicted");
    }
}

#[test]
fn write_with_fua_takes_one_exchange() {
    let (mut world, slot) = volume(false, true);
    let before = world.replicas[1].link.flushes();
    let write = world.write(slot, 3, 1, true);
    world.succeed(write);
    assert_eq!(world.replicas[1].link.flushes(), before);
}

#[test]
fn only_the_replica_with_a_cache_gets_the_flush() {
    let (mut world, slot) = volume(true, true);
    world.replicas[1].set_write_through(false);
    world.run(2000 * MS);
    assert_eq!(world.flushes_for(slot, 2), [0, 1]);
}

#[test]
fn discard_is_flushed_although_the_disks_have_no_cache() {
    let (mut world, slot) = volume(true, true);
    let discard = world.io(slot, BlockOp::Discard { offset: 0, len: types::BLOCK });
    world.succeed(discard);
    assert_eq!(world.flushes_for(slot, 0), [1, 1]);
}

#[test]
fn postponed_flush_is_sent_if_the_link_breaks() {
    let (mut world, slot) = volume(true, true);
    let write = world.write(slot, 3, 1, false);
    world.succeed(write);
    let flush = world.io(slot, BlockOp::Flush);
    world.raft.mode = super::world::RaftMode::Refused;
    world.cut(1, Duration::ZERO);
    world.succeed(flush);
    assert_eq!(world.replicas[1].durable_value(3), world.replicas[0].value(3));
}

//! Requests that are not block-aligned (see `foreground/submit.rs`). A block's value has one byte
//! for each of its eight sectors, with the first sector in the lowest byte.

use super::attach::ms;
use super::values::value_at;
use super::world::{SIZE, World};
use types::{BLOCK, BlockOp, Buf, IoError, IoId, MAX_IO, SECTOR};
use wire::Request;

/// The initial value of blocks 0 to 9.
const OLD: u64 = 0x0101_0101_0101_0101;

/// `count` replicas and an engine on `node`. The replicas in `isr` are in sync and have data in
/// blocks 0 to 9.
fn written(count: usize, isr: &[usize], node: usize) -> (World, usize) {
    let mut world = World::new(3, count, isr);
    for replica in isr {
        (0..10).for_each(|block| world.replicas[*replica].preset(block, OLD));
    }
    let slot = world.attach(node, &[]);
    world.run(ms(100));
    assert!(world.slots[slot].engine.is_active());
    (world, slot)
}

impl World {
    /// Writes `byte` to `count` sectors, from sector `first` of the volume on.
    pub(super) fn write_sectors(&mut self, slot: usize, first: u64, count: u64, byte: u8) -> IoId {
        let data = Buf::copy_of(&vec![byte; (count * SECTOR) as usize]);
        self.io(slot, BlockOp::Write { offset: first * SECTOR, data, fua: false })
    }

    fn read_sectors(&mut self, slot: usize, first: u64, count: u64) -> IoId {
        self.io(slot, BlockOp::Read { offset: first * SECTOR, len: (count * SECTOR) as u32 })
    }

    /// The value of `block` on each of `replicas`.
    fn values(&self, replicas: &[usize], block: u64) -> Vec<u64> {
        replicas.iter().map(|replica| self.replicas[*replica].value(block)).collect()
    }
}

#[test]
fn concurrent_writes_to_sectors_of_one_block_all_survive() {
    for block in [0, 1] {
        let (mut world, slot) = written(2, &[0, 1], 0);
        let writes: Vec<IoId> = (0..8)
            .map(|sector| world.write_sectors(slot, 8 * block + sector, 1, 0x10 + sector as u8))
            .collect();
        world.run(ms(50));
        assert!(writes.iter().all(|write| world.result(*write) == Some(Ok(()))));
        assert_eq!(world.values(&[0, 1], block), [0x1716_1514_1312_1110; 2]);
        assert_eq!(world.values(&[0, 1], block + 1), [OLD; 2]);
    }
}

#[test]
fn reads_and_writes_may_begin_and_end_within_blocks() {
    let (mut world, slot) = written(2, &[0, 1], 0);
    let write = world.write_sectors(slot, 8 + 6, 2 + 16 + 3, 7);
    world.run(ms(50));
    assert_eq!(world.result(write), Some(Ok(())));
    let values: Vec<u64> = (0..6).map(|block| world.replicas[1].value(block)).collect();
    let head = 0x0707_0101_0101_0101;
    let whole = 0x0707_0707_0707_0707;
    let tail = 0x0101_0101_0107_0707;
    assert_eq!(values, [OLD, head, whole, whole, tail, OLD]);
    let read = world.read_sectors(slot, 8 + 5, 2);
    world.run(ms(50));
    let data = world.results[&read].1.clone().unwrap().unwrap();
    assert_eq!((data.len() as u64, value_at(&data, 0)), (2 * SECTOR, 0x0701));
}

/// Exactly the requested bytes are zeroed (R24).
#[test]
fn unaligned_discard_and_write_zeroes_zero_exactly_their_range() {
    for keep in [false, true] {
        let (mut world, slot) = written(2, &[0, 1], 0);
        let offset = BLOCK + 3 * SECTOR;
        let len = 2 * BLOCK;
        let op = match keep {
            true => BlockOp::WriteZeroes { offset, len, fua: true },
            false => BlockOp::Discard { offset, len },
        };
        let zeroing = world.io(slot, op);
        world.run(ms(50));
        assert_eq!(world.result(zeroing), Some(Ok(())));
        let values: Vec<u64> = (0..5).map(|block| world.replicas[1].value(block)).collect();
        assert_eq!(values, [OLD, 0x0001_0101, 0, 0x0101_0101_0100_0000, OLD]);
        world.assert_identical();
    }
}

#[test]
fn zeroing_unallocated_sectors_takes_no_space() {
    let (mut world, slot) = World::active(2);
    let zeroing = world.io(slot, BlockOp::Discard { offset: SECTOR, len: 3 * BLOCK });
    world.run(ms(50));
    assert_eq!((world.result(zeroing), world.replicas[0].info().allocated), (Some(Ok(())), 0));
}

#[test]
fn misaligned_or_oversized_requests_are_refused() {
    let (mut world, slot) = World::active(1);
    let end = SIZE - SECTOR;
    let long = Buf::zeroed(MAX_IO as usize);
    let ops = [
        BlockOp::Read { offset: 100, len: 512 },
        BlockOp::Read { offset: 512, len: 0 },
        BlockOp::Read { offset: 512, len: 100 },
        BlockOp::Read { offset: end, len: 1024 },
        BlockOp::Discard { offset: end, len: MAX_IO },
        BlockOp::Write { offset: 512, data: long, fua: false },
    ];
    for op in ops {
        let io = world.io(slot, op);
        world.run(ms(10));
        assert_eq!(world.result(io), Some(Err(IoError::Invalid)));
    }
    let last = world.write_sectors(slot, end / SECTOR, 1, 9);
    world.run(ms(10));
    assert_eq!(world.result(last), Some(Ok(())));
}

#[test]
fn unreadable_block_fails_a_partial_write_but_not_a_full_one() {
    let (mut world, slot) = written(2, &[0, 1], 0);
    world.replicas[0].rot(3);
    let healed = world.write_sectors(slot, 24, 1, 7);
    world.run(ms(100));
    assert_eq!(world.result(healed), Some(Ok(())), "the other replica has it");
    assert_eq!(world.values(&[0, 1], 3), [OLD + 6; 2]);
    assert!(world.replicas[0].is_intact());

    world.replicas.iter_mut().for_each(|replica| replica.rot(4));
    let part = world.write_sectors(slot, 32, 7, 7);
    let around = world.write_sectors(slot, 32 - 4, 16, 8);
    world.run(ms(100));
    assert_eq!(world.result(part), Some(Err(IoError::Io)));
    assert_eq!(world.result(around), Some(Ok(())), "it covers all of the block");
    assert_eq!(world.values(&[0, 1], 4), [0x0808_0808_0808_0808; 2]);
    assert!(world.slots[slot].engine.is_active());
    world.assert_identical();
}

/// A disk that is slow to report a bad sector fails the write, but not the volume.
#[test]
fn timeout_of_the_block_read_fails_only_its_write() {
    let (mut world, slot) = written(1, &[0], 0);
    world.replicas[0].link.slow_disk = |request| match request {
        Request::Read { offset, .. } if *offset == 3 * BLOCK => ms(60_000),
        _ => ms(0),
    };
    let part = world.write_sectors(slot, 24, 1, 7);
    world.run(ms(11_000));
    assert_eq!(world.result(part), Some(Err(IoError::Io)));
    let other = world.write_sectors(slot, 24, 8, 7);
    world.run(ms(100));
    assert_eq!(world.result(other), Some(Ok(())));
}

#[test]
fn a_member_may_leave_between_read_and_write() {
    for victim in [0, 1] {
        // All members are remote, so that either of them may be the one being read.
        let (mut world, slot) = written(3, &[0, 1], 2);
        world.disk = (1_000_000, 3_000_000);
        let mut writes = Vec::new();
        for round in 0..40 {
            writes.push(world.write_sectors(slot, 8 + round % 8, 1, 0x10 + round as u8));
            world.run(ms(1));
            if round == 20 {
                world.kill(victim, false);
            }
        }
        world.run(ms(3_000));
        assert!(writes.iter().all(|write| world.result(*write) == Some(Ok(()))), "{victim}");
        assert_eq!(world.replicas[1 - victim].value(1), 0x3736_3534_3332_3130);
        // The member can also return, resync and rejoin while the writes continue.
        world.revive(victim);
        for round in 0..800 {
            writes.push(world.write_sectors(slot, 8 + round % 8, 1, (round / 8) as u8));
            world.run(ms(8));
        }
        world.run(ms(2_000));
        assert!(writes.iter().all(|write| world.result(*write) == Some(Ok(()))), "{victim}");
        assert_eq!(world.isr(), [0, 1, 2]);
        assert_eq!(world.values(&[0, 1, 2], 1), [0x6363_6363_6363_6363; 3]);
    }
}

/// A superseded engine can no longer change anything (R14).
#[test]
fn write_resent_after_a_restart_keeps_neighbouring_sectors() {
    let (mut world, first) = written(2, &[0, 1], 0);
    world.replicas[1].drive.stuck_until = world.now.after(ms(1_000));
    let unanswered = world.write_sectors(first, 8, 1, 2);
    world.run(ms(10));
    assert_eq!(world.result(unanswered), None);
    let second = world.attach(1, &[]);
    world.run(ms(8_000));
    assert!(world.slots[second].engine.is_active());
    let late = world.write_sectors(first, 9, 1, 99);
    let neighbour = world.write_sectors(second, 10, 1, 3);
    world.run(ms(100));
    assert!(matches!(world.result(late), Some(Err(_))));
    let again = world.write_sectors(second, 8, 1, 2);
    let other = world.write_sectors(second, 11, 1, 4);
    world.run(ms(8_000));
    for write in [neighbour, again, other] {
        assert_eq!(world.result(write), Some(Ok(())));
    }
    assert_eq!(world.values(&[0, 1], 1), [0x0101_0101_0403_0102; 2]);
}

#[test]
fn partial_fua_write_is_durable_when_acknowledged() {
    let (mut world, slot) = written(2, &[0, 1], 0);
    let data = Buf::copy_of(&[7; 1024]);
    let write = world.io(slot, BlockOp::Write { offset: 2 * BLOCK - SECTOR, data, fua: true });
    world.run(ms(50));
    assert_eq!(world.result(write), Some(Ok(())));
    for replica in &world.replicas {
        let durable = (replica.durable_value(1), replica.durable_value(2));
        assert_eq!(durable, (0x0701_0101_0101_0101, OLD + 6));
    }
}

#[test]
fn partial_writes_wait_for_a_snapshot() {
    let (mut world, slot) = written(2, &[0, 1], 0);
    let snapshot = world.snapshot(slot);
    let mut writes = Vec::new();
    for round in 0..400 {
        writes.push(world.write_sectors(slot, 8 + round % 8, 1, (round / 8) as u8));
        world.run(core::time::Duration::from_micros(100));
    }
    world.run(ms(1_000));
    assert!(world.slots[slot].snapshots[0].is_ok());
    assert!(writes.iter().all(|write| world.result(*write) == Some(Ok(()))));
    assert_eq!(world.values(&[0, 1], 1), [0x3131_3131_3131_3131; 2]);
    assert_eq!(world.replicas[0].snapshot(snapshot), world.replicas[1].snapshot(snapshot));
}

//! What one unreadable block or one flipped bit costs, anywhere in a pool.
//! docs/internals/tests/damage.md publishes the results.

mod plain;
mod scrub;

use std::collections::BTreeMap;

use store::{Admin, Event, Input, MetadataPart, OfflinePool, PoolFeature, ReplicaInfo, SessionId};
use types::{BLOCK, Era, Instant};
use wire::{Reply, Request, Role};

use crate::disk::SimDisk;
use crate::node::{MIB, Node, filled, replica};
use crate::snapshots::{SIZE, take};

const POOL_SIZE: u64 = 16 * MIB;
const EXTENT: u64 = 64 << 10;
const ENABLE: Admin = Admin::EnableFeature(PoolFeature::RedundantJournal);
/// The volume offset of the last write, whose record is in the last block of the log.
const LAST_WRITE: u64 = 3 * MIB;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Unreadable,
    FlippedBit,
}

impl Fault {
    const ALL: [Self; 2] = [Self::Unreadable, Self::FlippedBit];

    fn inject(self, disk: &mut SimDisk, block: u64) {
        match self {
            Self::Unreadable => disk.make_unreadable(block),
            Self::FlippedBit => disk.edit(block + 50, 1)[0] ^= 1,
        }
    }
}

/// The volume offset and the byte of each block that [`used`] writes.
fn flushed() -> Vec<(u64, u8)> {
    let mut blocks = vec![(BLOCK, 50), (LAST_WRITE, 51)];
    blocks.extend((0..8).map(|extent| (extent * EXTENT, 1 + extent as u8)));
    blocks
}

fn catalog() -> Vec<u8> {
    vec![7; 6000]
}

/// A pool that has every kind of block, and whose writes are all flushed. It gains its features when
/// it already holds data, as after an upgrade.
fn used(features: &[Admin]) -> Node {
    let mut node = Node::new(POOL_SIZE);
    node.create(1, SIZE);
    let (session, _) = node.attach(1, 1, Role::Engine);
    for &(offset, byte) in &flushed()[2..] {
        assert_eq!(node.write(session, offset, filled(BLOCK, byte), 1), Reply::Done);
    }
    assert_eq!(node.write(session, BLOCK, filled(BLOCK, 50), 1), Reply::Done);
    // These make the checkpoints several blocks long.
    for n in 1..=100 {
        take(&mut node, session, n);
    }
    for feature in features {
        node.admin(feature.clone()).unwrap();
    }
    let checkpoints = node.store.stats().checkpoints;
    let mut era = 0;
    while node.store.stats().checkpoints == checkpoints {
        era += 1;
        assert_eq!(node.ask(session, Request::CloseEra { era: Era(era) }), Reply::Done);
    }
    node.admin(Admin::SetCatalog { bytes: catalog()[..5000].to_vec() }).unwrap();
    node.admin(Admin::AppendCatalog { bytes: catalog()[5000..].to_vec() }).unwrap();
    node.create(2, MIB);
    assert_eq!(node.write(session, LAST_WRITE, filled(BLOCK, 51), era + 1), Reply::Done);
    assert_eq!(node.ask(session, Request::Flush), Reply::Done);
    node
}

fn stored_at(node: &Node, offset: u64) -> u64 {
    node.store.locate(replica(1), None, offset).unwrap().unwrap().offset
}

/// The pool offsets of all blocks outside the extents.
fn metadata(node: &Node) -> Vec<u64> {
    let first = stored_at(node, 0);
    let extents = first..first + node.store.stats().capacity;
    (0..POOL_SIZE).step_by(BLOCK as usize).filter(|at| !extents.contains(at)).collect()
}

fn is_blank(node: &Node, block: u64) -> bool {
    types::is_zeros(&node.disk.bytes(block, BLOCK as usize))
}

/// A pool after a restart.
struct Restarted {
    node: Node,
    session: SessionId,
    replicas: Vec<ReplicaInfo>,
}

/// The volume offsets of the flushed blocks that a pool does not return.
#[derive(Debug, Default, PartialEq)]
struct Cost {
    refused: Vec<u64>,
    wrong: Vec<u64>,
}

impl Restarted {
    fn on(disk: SimDisk) -> Result<Self, store::OpenError> {
        let mut node = Node::open(disk, 2, Instant(1))?;
        let replicas = node.store.replicas();
        let (session, _) = node.attach(1, 3, Role::Engine);
        Ok(Self { node, session, replicas })
    }

    fn after(fault: Fault, block: u64, before: &Node) -> Self {
        let mut disk = before.disk.copy();
        disk.lose_cache();
        fault.inject(&mut disk, block);
        Self::on(disk).unwrap_or_else(|error| panic!("{fault:?} at {block}: {error}"))
    }

    fn cost(&mut self) -> Cost {
        let mut cost = Cost::default();
        for (offset, byte) in flushed() {
            match self.node.ask(self.session, Request::Read { offset, len: BLOCK as u32 }) {
                Reply::Data { data, .. } if data == filled(BLOCK, byte) => {}
                Reply::Data { .. } => cost.wrong.push(offset),
                _ => cost.refused.push(offset),
            }
        }
        cost
    }

    fn assert_intact(&mut self, replicas: &[ReplicaInfo], case: &str) {
        assert_eq!(self.cost(), Cost::default(), "{case}");
        assert_eq!(self.replicas, replicas, "{case}");
        assert_eq!(self.node.store.catalog(), catalog(), "{case}");
        assert!(self.node.verifies(0) && !self.node.store.stats().failed, "{case}");
        assert!(!self.node.events.contains(&Event::LogEndUnreadable), "{case}");
    }
}

fn reported(node: &Node) -> Vec<MetadataPart> {
    let mut parts = Vec::new();
    for event in &node.events {
        if let Event::MetadataDamaged { part } = event {
            parts.push(*part);
        }
    }
    parts
}

fn assert_repaired(disk: &mut SimDisk, case: &str) {
    let summary = OfflinePool::open(disk).unwrap().summary().clone();
    assert_eq!((summary.damage, summary.degraded), (vec![], vec![]), "{case}");
    assert!(disk.blocks.unreadable.is_empty(), "{case}");
}

#[test]
fn no_block_outside_the_extents_costs_anything() {
    let node = used(&[ENABLE]);
    let replicas = Restarted::on(node.disk.copy()).unwrap().replicas;
    let mut repairs = BTreeMap::<_, u32>::new();
    for block in metadata(&node) {
        for fault in Fault::ALL {
            let case = format!("{fault:?} at {block}");
            let mut restarted = Restarted::after(fault, block, &node);
            restarted.assert_intact(&replicas, &case);
            for part in reported(&restarted.node) {
                *repairs.entry((part, fault)).or_default() += 1;
            }
            if !reported(&restarted.node).is_empty() {
                assert_repaired(&mut restarted.node.disk, &case);
            }
        }
    }
    println!("{} blocks; reported: {repairs:?}", metadata(&node).len());
    // Two headers, the parity, and at least two blocks of the body.
    assert!(repairs[&(MetadataPart::Checkpoint, Fault::FlippedBit)] >= 5);
    assert_eq!(repairs[&(MetadataPart::Log, Fault::Unreadable)], 62, "used and unused blocks");
    assert_eq!(repairs[&(MetadataPart::Superblock, Fault::FlippedBit)], 3);
    for part in [MetadataPart::Label, MetadataPart::Catalog, MetadataPart::ChecksumPage] {
        assert!(repairs.contains_key(&(part, Fault::Unreadable)), "{part}");
    }
}

#[test]
fn a_data_block_costs_itself_with_one_replica_and_nothing_with_two() {
    let node = used(&[ENABLE]);
    let mut other = Restarted::on(node.disk.copy()).unwrap();
    for (offset, _) in flushed() {
        for fault in Fault::ALL {
            let mut damaged = Restarted::after(fault, stored_at(&node, offset), &node);
            if offset == LAST_WRITE && fault == Fault::FlippedBit {
                // Its era was open at the crash, so only a comparison of the replicas finds it.
                assert_eq!(damaged.cost(), Cost { wrong: vec![offset], ..Cost::default() });
                assert_eq!(damaged.node.store.unverified().len(), 1);
                continue;
            }
            assert_eq!(damaged.cost(), Cost { refused: vec![offset], ..Cost::default() });
            let data = other.node.read(other.session, offset, BLOCK as u32);
            let repair = Request::Repair { snapshot: None, offset, data };
            assert_eq!(damaged.node.ask(damaged.session, repair), Reply::Done);
            assert_eq!(damaged.cost(), Cost::default(), "{fault:?} at {offset}");
        }
    }
}

#[test]
fn each_copy_of_a_checksum_page_survives_a_power_cut_of_an_idle_pool() {
    let mut node = used(&[ENABLE]);
    let (session, _) = node.attach(1, 2, Role::Engine);
    for era in 1..=2 {
        assert_eq!(node.write(session, 0, filled(BLOCK, 3 - era as u8), era), Reply::Done);
        assert_eq!(node.ask(session, Request::CloseEra { era: Era(era) }), Reply::Done);
    }
    for page in node.disk.find(b"HFC2") {
        let mut restarted = Restarted::after(Fault::Unreadable, page, &node);
        assert_eq!(restarted.cost(), Cost::default(), "{page}");
    }
}

#[test]
fn no_block_costs_anything_at_any_step_of_a_checkpoint() {
    let mut node = used(&[ENABLE]);
    let checkpoints = node.store.stats().checkpoints;
    let mut disks = Vec::new();
    for n in 3.. {
        let admin = Admin::ResizeReplica { replica: replica(2), size: n * MIB };
        node.step(Input::Admin { op: n, admin });
        disks.clear();
        while !node.in_flight.is_empty() {
            node.complete(0);
            disks.push(node.disk.copy());
        }
        if node.store.stats().checkpoints > checkpoints {
            break;
        }
    }
    assert!(disks.len() > 10, "six superblocks, a body, its parity and two headers");
    let blocks: Vec<u64> = metadata(&node).into_iter().filter(|at| !is_blank(&node, *at)).collect();
    for (step, disk) in disks.iter().enumerate() {
        let replicas = Restarted::on(disk.copy()).unwrap().replicas;
        for (nth, block) in blocks.iter().enumerate() {
            let fault = Fault::ALL[(step + nth) % 2];
            let case = format!("step {step}, {fault:?} at {block}");
            let mut disk = disk.copy();
            fault.inject(&mut disk, *block);
            let mut restarted =
                Restarted::on(disk).unwrap_or_else(|error| panic!("{case}: {error}"));
            restarted.assert_intact(&replicas, &case);
        }
    }
}

#[test]
fn no_flipped_bit_makes_the_label_look_like_another_partition_table() {
    for size in [POOL_SIZE, 2 * POOL_SIZE] {
        let mut disk = Node::new(POOL_SIZE).disk;
        disk.extend_with_zeros(size);
        // The MBR's entries, the GPT's header and its first entry, and the zeros after the table.
        for byte in (446..1152).chain([30_000]) {
            disk.edit(byte, 1)[0] ^= 1 << (byte % 8);
            assert!(store::identify(&mut disk).is_ok(), "{size}: byte {byte}");
            disk.edit(byte, 1)[0] ^= 1 << (byte % 8);
        }
        disk.make_unreadable(0);
        assert!(Node::open(disk, 1, Instant(1)).is_ok(), "{size}");
    }
}

#[test]
fn two_bad_blocks_of_a_checkpoint_are_refused_and_nothing_is_written() {
    let node = used(&[ENABLE]);
    for fault in Fault::ALL {
        let mut disk = node.disk.copy();
        let headers = disk.find(b"HFCHECKP");
        for body in [headers[0], headers[2]] {
            fault.inject(&mut disk, body + BLOCK);
            fault.inject(&mut disk, body + 2 * BLOCK);
        }
        let writes = disk.blocks.mark();
        let error = store::open(&mut disk, &crate::node::open_options(2)).unwrap_err();
        assert!(error.to_string().contains("replicator pool verify"), "{error}");
        assert_eq!(disk.blocks.mark(), writes);
    }
}

/// The kernel merges concurrent reads of adjacent blocks, so that they fail together.
#[test]
fn bad_blocks_at_the_start_of_the_disk_do_not_make_it_look_dead() {
    let mut node = used(&[ENABLE]);
    for block in [0, BLOCK, MIB, stored_at(&node, 0)] {
        node.disk.make_unreadable(block);
    }
    let (session, _) = node.attach(1, 2, Role::Engine);
    let reply = node.ask(session, Request::Read { offset: 0, len: BLOCK as u32 });
    assert!(matches!(reply, Reply::Failed(wire::WireError::Disk { .. })), "{reply:?}");
    assert_eq!(node.admin(Admin::Probe), Ok(()));
    assert!(node.disk.blocks.is_readable(0, 2 * MIB), "a failed probe starts a scrub");
}

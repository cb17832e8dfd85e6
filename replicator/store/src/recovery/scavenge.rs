//! Rebuilds as much state as possible from damaged metadata, for reading only.
//!
//! The result may lack changes, so a pool is never put into service with it.

use std::collections::{BTreeMap, BTreeSet};

use types::{BLOCK, Incarnation, REGION, ReplicaId, VolumeId};

use super::checkpoint::{self, Source};
use super::damage::Damage;
use super::disk::{self, PoolDisk};
use crate::format::layout::{Generation, Lsn, PhysicalExtent, ReplicaIndex};
use crate::format::log_block;
use crate::format::record::{self, Change};
use crate::format::superblock::Superblock;
use crate::state::{PoolState, Released};

/// How many generations the inactive area can be behind. An interrupted checkpoint skips one.
const GENERATIONS_BEHIND: u64 = 2;

/// Returns the state, and the extents that have changed their owner without the state showing it.
pub(super) fn scavenge(
    disk: &mut dyn PoolDisk,
    superblock: &Superblock,
) -> (PoolState, BTreeSet<PhysicalExtent>) {
    let Superblock { layout, area, generation, .. } = *superblock;
    // The previous checkpoint and its log lead up to the active checkpoint.
    let previous = (1..=GENERATIONS_BEHIND)
        .map(|behind| (area.other(), Generation(generation.0.saturating_sub(behind))));
    let mut state = PoolState::new(layout);
    let mut next = Lsn(0);
    let mut blocks = BTreeMap::new();
    let mut durable = Lsn(0);
    for (area, generation) in [(area, generation)].into_iter().chain(previous) {
        let (log, _) = disk::read_blocks(disk, layout.log(area, 0), layout.log_blocks() * BLOCK);
        for block in log.as_slice().chunks_exact(BLOCK as usize) {
            if let Some(block) = log_block::decode(block, generation) {
                blocks.entry(block.lsn).or_insert_with(|| block.records.to_vec());
                durable = durable.max(block.durable);
            }
        }
        // The previous area may still be plain. Its redundancy then merely seems to be damaged.
        let source = Source { layout, area, generation, format: superblock.area_format() };
        if let Ok(loaded) = checkpoint::load(disk, &source, &mut Damage::default()) {
            state = loaded.state;
            next = loaded.checkpoint.first_lsn;
            break;
        }
    }
    let mut contested = BTreeSet::new();
    for (lsn, records) in blocks.split_off(&next) {
        // A gap that never was durable is the end of the log.
        if lsn > next && next > durable {
            break;
        }
        next = Lsn(lsn.0.saturating_add(1));
        apply_records(&mut state, &records, &mut contested);
    }
    (state, contested)
}

/// Applies the records of a log block up to the first malformed one. A record that maps an extent which is
/// not free is skipped, and the extent is added to `contested`.
fn apply_records(
    state: &mut PoolState,
    mut records: &[u8],
    contested: &mut BTreeSet<PhysicalExtent>,
) {
    while let Some((index, change)) = record::decode(&mut records) {
        match change {
            Change::Map { physical, .. }
            | Change::MapRedirect { physical, .. }
            | Change::MapSparse { physical, .. }
                if physical.0 >= state.layout().extents || state.is_used(physical) =>
            {
                contested.insert(physical);
            }
            _ => apply(state, index, &change),
        }
    }
}

/// Applies `change` if possible, after the missing changes that it implies.
fn apply(state: &mut PoolState, index: ReplicaIndex, change: &Change) {
    let implied = match *change {
        Change::Create { .. } => state.replica(index).map(|_| Change::Delete),
        Change::Intent { first, count, .. } => {
            change_to_reach(state, index, u64::from(first.0) + u64::from(count), REGION)
        }
        Change::Map { logical, .. } | Change::MapSparse { logical, .. } => {
            change_to_reach(state, index, u64::from(logical.0) + 1, state.layout().extent_size)
                .or(Some(Change::Unmap { first: logical, count: 1 }))
        }
        Change::Snapshot { size, .. } => change_to_reach(state, index, size, 1),
        _ => None,
    };
    for change in implied.iter().chain([change]) {
        let _ = state.apply(index, change, &mut Released::default());
    }
}

/// The change that gives a replica at least `end` units of `unit` bytes, unless it has them.
fn change_to_reach(state: &PoolState, index: ReplicaIndex, end: u64, unit: u64) -> Option<Change> {
    if let Some(replica) = state.replica(index) {
        let is_too_small = replica.attrs().size.div_ceil(unit) < end;
        return is_too_small.then_some(Change::Resize { size: end * unit });
    }
    // The record that created the replica is lost, so its index has to stand in for its ids.
    let id = (u128::from(index.0) + 1).to_be_bytes();
    let volume = VolumeId::from_bytes(id);
    let replica = ReplicaId::from_bytes(id);
    let incarnation = Incarnation::default();
    Some(Change::Create { volume, replica, incarnation, size: end * unit, source: None })
}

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
            if let Some((lsn, known, records)) = log_block::decode(block, generation) {
                blocks.entry(lsn).or_insert_with(|| records.to_vec());
                durable = durable.max(known);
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
        let mut records = records.as_slice();
        while let Some((index, change)) = record::decode(&mut records) {
            match change {
                Change::Map { physical, .. }
                | Change::MapRedirect { physical, .. }
                | Change::MapSparse { physical, .. }
                    if physical.0 >= layout.extents || state.is_used(physical) =>
                {
                    contested.insert(physical);
                }
                _ => apply(&mut state, index, &change),
            }
        }
    }
    (state, contested)
}

/// Applies `change` if possible, after the missing changes that it implies.
fn apply(state: &mut PoolState, index: ReplicaIndex, change: &Change) {
    let present = state.replica(index).map(|replica| replica.attrs().size);
    let reaches = |end: u64, unit: u64| match present {
        // The record that created the replica is lost, so its index has to stand in for its ids.
        None => {
            let id = (u128::from(index.0) + 1).to_be_bytes();
            let volume = VolumeId::from_bytes(id);
            let replica = ReplicaId::from_bytes(id);
            let incarnation = Incarnation::default();
            Some(Change::Create { volume, replica, incarnation, size: end * unit, source: None })
        }
        Some(size) => (size.div_ceil(unit) < end).then_some(Change::Resize { size: end * unit }),
    };
    let implied = match *change {
        Change::Create { .. } => present.map(|_| Change::Delete),
        Change::Intent { first, count, .. } => {
            reaches(u64::from(first.0) + u64::from(count), REGION)
        }
        Change::Map { logical, .. } | Change::MapSparse { logical, .. } => {
            reaches(u64::from(logical.0) + 1, state.layout().extent_size)
                .or(Some(Change::Unmap { first: logical, count: 1 }))
        }
        Change::Snapshot { size, .. } => reaches(size, 1),
        _ => None,
    };
    for change in implied.iter().chain([change]) {
        let _ = state.apply(index, change, &mut Released::default());
    }
}

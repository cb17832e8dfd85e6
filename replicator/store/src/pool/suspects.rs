//! The regions in which a read has met damage, until an engine checks them
//! (docs/internals/decisions/repair.md).
//!
//! Only an engine can repair a block, but it may never see the error: the reader may be a backup or a merge,
//! or the engine may have stopped waiting for a slow disk.

use std::collections::BTreeSet;

use crate::format::layout::ReplicaIndex;

/// Further regions are found again by the next read, or by the scrub.
const MAX_REGIONS: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct Suspects(BTreeSet<(ReplicaIndex, u32)>);

impl Suspects {
    pub(super) fn insert(&mut self, index: ReplicaIndex, region: u32) {
        if self.0.len() < MAX_REGIONS {
            self.0.insert((index, region));
        }
    }

    pub(super) fn remove(&mut self, index: ReplicaIndex, region: u32) {
        self.0.remove(&(index, region));
    }

    /// The regions of a replica, ascending.
    pub(super) fn of(&self, index: ReplicaIndex) -> impl Iterator<Item = u32> {
        self.0.range((index, 0)..=(index, u32::MAX)).map(|(_, region)| *region)
    }

    pub(super) fn remove_replica(&mut self, index: ReplicaIndex) {
        self.0.retain(|(of, _)| *of != index);
    }
}

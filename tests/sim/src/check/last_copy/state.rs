//! The blocks that the checker of the last copy watches.

use core::ops::Range;
use std::collections::{BTreeMap, BTreeSet};
use types::{Buf, ReplicaId, SnapshotId, VolumeId};

/// A block of a snapshot, or of the head.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub(super) volume: VolumeId,
    pub(super) snapshot: Option<SnapshotId>,
    pub(super) block: u32,
}

#[derive(Debug)]
pub(super) struct Watched {
    pub(super) content: Buf,
    /// The replicas that had it when they were last seen.
    pub(super) intact: BTreeSet<ReplicaId>,
}

/// The state of this checker.
#[derive(Debug, Default)]
pub struct LastCopies {
    pub(crate) is_enabled: bool,
    pub(super) watched: BTreeMap<Place, Watched>,
    /// The volumes for which an administrator has used `accept-loss --force`.
    pub(super) given_up: BTreeSet<VolumeId>,
    /// The blocks whose loss was accepted.
    pub(super) zeroed: BTreeSet<Place>,
}

fn head(volume: VolumeId, blocks: Range<u32>) -> Range<Place> {
    let place = |block| Place { volume, snapshot: None, block };
    place(blocks.start)..place(blocks.end)
}

impl LastCopies {
    /// Whether any of these blocks of the head is watched.
    pub(crate) fn watches(&self, volume: VolumeId, blocks: Range<u32>) -> bool {
        self.watched.range(head(volume, blocks)).next().is_some()
    }

    pub(crate) fn overwritten(&mut self, volume: VolumeId, blocks: Range<u32>) {
        self.watched.extract_if(head(volume, blocks), |_, _| true).for_each(drop);
    }

    pub(in crate::check) fn was_zeroed(&self, volume: VolumeId, block: u32) -> bool {
        self.zeroed.contains(&Place { volume, snapshot: None, block })
    }

    /// Called when the data of `volume` go back in time.
    pub(crate) fn forget_volume(&mut self, volume: VolumeId) {
        self.watched.retain(|place, _| place.volume != volume);
    }

    /// The call may be carried out much later, so nothing more is expected of `volume`.
    pub(crate) fn give_up(&mut self, volume: VolumeId) {
        self.forget_volume(volume);
        self.given_up.insert(volume);
    }
}

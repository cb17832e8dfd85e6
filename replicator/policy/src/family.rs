//! Keeps clones and their sources shared when their replicas are rebuilt or moved
//! (docs/internals/decisions/extent-maps.md).
//!
//! One member of a family is copied in full. The others wait for it, follow it into its pool, and start
//! there as clones of a snapshot of it, their *seed*. Their resyncs then copy only what differs. Nothing
//! here affects correctness: a resync repairs any seed.

#[cfg(test)]
mod tests;

use crate::capacity::{self, Pools};
use crate::sharing::Share;
use metadata::{
    ClusterVersion, Lifecycle, Location, Replica, ReplicaState, SnapshotState, State, Volume,
};
use std::collections::{BTreeMap, BTreeSet};
use store::ReplicaInfo;
use types::{SnapshotId, VolumeId};

/// A relative is ignored if it shares less than 1/`NEGLIGIBLE` of a volume's data.
const NEGLIGIBLE: u64 = 10;
/// A volume waits for a relative that has at most this many times their shared data left to copy.
const MAX_WAIT_FACTOR: u64 = 2;

/// What a new replica starts from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Seed {
    /// The snapshot that the volume was created from.
    Origin(SnapshotId),
    /// A hidden snapshot of this volume, which has yet to be taken.
    Relative(VolumeId),
}

/// What one pool has for a new replica.
pub(crate) struct Offer {
    pub seed: Seed,
    /// The bytes of the volume that the pool certainly has.
    pub saved: u64,
}

/// A volume that shares data with the one whose [`Family`] this is.
struct Relative<'s> {
    volume: &'s Volume,
    seed: Seed,
    /// The bytes that a seed from it is expected to save.
    likely: u64,
    /// The bytes that it certainly saves.
    certain: u64,
}

/// The relatives of a volume from which a new replica of it could start.
pub(crate) struct Family<'s> {
    state: &'s State,
    pools: &'s Pools,
    volume: &'s Volume,
    relatives: Vec<Relative<'s>>,
}

impl<'s> Family<'s> {
    /// Finds the relatives in the pools of the in-sync replicas, except for the `unreliable` ones. A relative
    /// that has just been moved is no longer in all of them.
    pub(crate) fn of(
        state: &'s State,
        pools: &'s Pools,
        volume: &'s Volume,
        unreliable: &BTreeSet<VolumeId>,
    ) -> Self {
        let mut family = Self { state, pools, volume, relatives: Vec::new() };
        // Before that version, nothing would verify the blocks of a seed (R37).
        if state.version < ClusterVersion::LAST_COPY {
            return family;
        }
        let mut reported = Vec::from_iter(in_sync(state, volume).filter_map(|replica| {
            let pool = capacity::usage(pools, replica.location())?;
            Some((replica.replica, pool, *pool.shares.replicas.get(&replica.replica)?))
        }));
        // The pool that shares the most comes first, and its figures are kept.
        reported.sort_by_key(|(_, _, share)| share.most);
        let mut found = BTreeSet::from([volume.volume]);
        for (own, pool, share) in reported.into_iter().rev() {
            let threshold = pool.allocated.get(&own).map_or(0, |bytes| bytes / NEGLIGIBLE);
            for (replica, other) in &pool.shares.replicas {
                if other.family == share.family
                    && let Some((relative, _)) = state.replica(*replica)
                    && !unreliable.contains(&relative.volume)
                    && let Some((seed, likely)) = family.seed_from(relative, share, *other)
                    && likely > threshold
                    && found.insert(relative.volume)
                {
                    let certain = pool.shares.at_least(share, *other);
                    family.relatives.push(Relative { volume: relative, seed, likely, certain });
                }
            }
        }
        family
    }

    /// The seed that `relative` can give, and the bytes that it probably saves.
    fn seed_from(&self, relative: &Volume, own: Share, other: Share) -> Option<(Seed, u64)> {
        let origin = self.volume.source.and_then(|source| source.snapshot());
        if let Some(origin) = origin.and_then(|id| self.state.snapshots.get(&id))
            && origin.volume == relative.volume
            && origin.state == SnapshotState::Ready
            && !origin.hidden
        {
            return Some((Seed::Origin(origin.snapshot), own.most));
        }
        let can_snapshot = relative.lifecycle == Lifecycle::Live && !self.is_stuck(relative);
        let fits = relative.reserved() <= largest_seed(self.state, self.volume);
        (can_snapshot && fits)
            .then_some((Seed::Relative(relative.volume), own.most.min(other.head)))
    }

    fn is_stuck(&self, volume: &Volume) -> bool {
        volume.attachment.attached_node().is_some_and(|node| self.state.is_down(node))
    }

    /// The number of relatives, which is the measure of the cost of [`Self::of`].
    pub(crate) fn len(&self) -> usize {
        self.relatives.len()
    }

    /// The pools that have a seed and no replica of the volume, each with its best seed.
    pub(crate) fn offers(&self) -> BTreeMap<Location, Offer> {
        let mut relatives = Vec::from_iter(&self.relatives);
        // The best comes last, and replaces the others.
        relatives.sort_by_key(|relative| {
            (matches!(relative.seed, Seed::Origin(_)), relative.certain, relative.likely)
        });
        let mut offers = BTreeMap::new();
        for relative in relatives {
            for at in in_sync(self.state, relative.volume).map(Replica::location) {
                let offer = offers.entry(at).or_insert(Offer { seed: relative.seed, saved: 0 });
                offer.seed = relative.seed;
                offer.saved = offer.saved.max(relative.certain);
            }
        }
        offers.retain(|at, _| !self.has_replica_in(*at));
        offers
    }

    fn has_replica_in(&self, at: Location) -> bool {
        self.volume.replicas.values().any(|replica| replica.location() == at)
    }

    /// The relative whose rebuild or move a new replica should wait for, because no pool has a seed yet.
    pub(crate) fn awaited(&self) -> Option<&'s Volume> {
        if !self.offers().is_empty() {
            return None;
        }
        let is_near = |relative: &&Relative<'s>| {
            let complete =
                in_sync(self.state, relative.volume).map(|replica| self.allocated(replica)).max();
            let Some(complete) = complete else { return false };
            arriving(self.state, relative.volume).any(|target| {
                let left = complete.saturating_sub(self.allocated(target));
                !self.has_replica_in(target.location()) && left <= MAX_WAIT_FACTOR * relative.likely
            })
        };
        let moving = self.relatives.iter().filter(|relative| !self.is_stuck(relative.volume));
        moving.filter(is_near).map(|relative| relative.volume).next()
    }

    /// The relatives whose only in-sync replica is in pool `at`. They can use a seed from this volume only
    /// while it is in that pool too.
    pub(crate) fn confined_to(&self, at: Location) -> impl Iterator<Item = &'s Volume> {
        let is_confined =
            move |volume: &&Volume| in_sync(self.state, volume).map(Replica::location).eq([at]);
        self.relatives.iter().map(|relative| relative.volume).filter(is_confined)
    }

    fn allocated(&self, replica: &Replica) -> u64 {
        let pool = capacity::usage(self.pools, replica.location());
        pool.and_then(|pool| pool.allocated.get(&replica.replica)).copied().unwrap_or(0)
    }
}

/// The most bytes that a seed of `volume` may have. A resync builds each snapshot on the seed, and would
/// leave another volume's data beyond the end of a smaller one, where a clone or a revert shows them (R23).
pub(crate) fn largest_seed(state: &State, volume: &Volume) -> u64 {
    state.snapshots_of(volume.volume).map(|snapshot| snapshot.size).fold(volume.size, u64::min)
}

/// Whether `found`, a replica of `volume`, may still contain data of its seed, which no user may see (R23).
#[must_use]
pub fn has_seed_data(volume: &Volume, found: &ReplicaInfo) -> bool {
    // After a forced recovery, the record may be from before the replica joined.
    let is_seeded = volume.replicas.get(&found.replica).is_some_and(|entry| entry.seed.is_some());
    is_seeded && !found.isr.lists(found.replica)
}

/// The in-sync replicas of `volume` that are available now.
pub(crate) fn in_sync<'s>(
    state: &'s State,
    volume: &'s Volume,
) -> impl Iterator<Item = &'s Replica> {
    let members = volume.isr.iter().filter_map(|id| volume.replicas.get(id));
    members.filter(|replica| replica.state == ReplicaState::Ready && !state.is_unavailable(replica))
}

/// The replicas of `volume` that are receiving its data, or will once they have been created.
pub(crate) fn arriving<'s>(
    state: &'s State,
    volume: &'s Volume,
) -> impl Iterator<Item = &'s Replica> {
    volume.replicas.values().filter(|replica| {
        capacity::is_incomplete(volume, replica)
            && !replica.paused
            && !state.is_unavailable(replica)
    })
}

//! Requests that are answered from memory.

use types::{EraStamp, MAX_IO, REGION, SnapshotId};
use wire::{Reply, StoredSnapshot, WireError};

use crate::format::checkpoint::Snapshot;
use crate::format::layout::{Region, ReplicaIndex, regions};
use crate::state::{PoolState, ReplicaState};

/// The number of regions examined for one reply to `Allocated` or `Changed`.
const ALLOCATED_REGIONS: u32 = 1 << 16;
/// Maximum number of regions in one reply.
const MAX_REGIONS: usize = (MAX_IO / 4) as usize;

/// Lists the regions from `first` on whose write-intent record is later than `above`, as many as
/// fit in a reply (R19).
pub(super) fn intents(replica: &ReplicaState, above: EraStamp, first: u32) -> Reply {
    let mut newer = replica
        .intents(Region(first))
        .filter_map(|(region, stamp)| (stamp > above).then_some(region.0));
    let regions = newer.by_ref().take(MAX_REGIONS).collect();
    Reply::Regions { regions, next: newer.next() }
}

/// Lists the regions of a snapshot or of the head that have an allocated extent. It examines at most
/// `limit` regions, from `first` on.
pub(super) fn allocated(
    state: &PoolState,
    index: ReplicaIndex,
    snapshot: Option<SnapshotId>,
    first: u32,
    limit: u32,
) -> Reply {
    let Some((version, size)) = state[index].version(snapshot) else {
        return Reply::Failed(WireError::NoSnapshot);
    };
    let count = regions(size) as u32;
    // An empty replica needs no search, so one reply covers any size.
    if state[index].versions().occupied() == 0 {
        let next = first.checked_add(limit).filter(|end| *end < count);
        return Reply::Regions { regions: Vec::new(), next };
    }
    page(state, size, first, limit, |at| state.is_mapped(index, version, at))
}

/// Lists the regions of `snapshot`, from `first` on, that it does not share with `base`.
pub(super) fn changed(
    state: &PoolState,
    index: ReplicaIndex,
    base: SnapshotId,
    snapshot: SnapshotId,
    first: u32,
) -> Reply {
    let [Some(base), Some(snapshot)] = [base, snapshot].map(|id| state[index].versions().find(id))
    else {
        return Reply::Failed(WireError::NoSnapshot);
    };
    let extent =
        |of: &Snapshot, at| state.extent_in(index, of.version, at).filter(|_| at < of.size);
    page(state, snapshot.size, first, u32::MAX, |at| extent(base, at) != extent(snapshot, at))
}

/// Lists the regions within `size` bytes that have an extent whose offset is `selected`.
fn page(
    state: &PoolState,
    size: u64,
    first: u32,
    limit: u32,
    selected: impl Fn(u64) -> bool,
) -> Reply {
    let count = regions(size) as u32;
    let end = first.saturating_add(limit.min(ALLOCATED_REGIONS)).min(count);
    let extent_size = state.layout().extent_size;
    let holds = |region: &u32| {
        let start = u64::from(*region) * REGION;
        (start..(start + REGION).min(size)).step_by(extent_size as usize).any(&selected)
    };
    Reply::Regions {
        regions: (first..end).filter(holds).collect(),
        next: (end < count).then_some(end),
    }
}

pub(super) fn snapshots(replica: &ReplicaState) -> Reply {
    let held = |found: &Snapshot| StoredSnapshot { snapshot: found.snapshot, size: found.size };
    Reply::Snapshots(replica.versions().snapshots().iter().map(held).collect())
}

//! Requests that are answered from memory.

use types::plant::{Bug, planted};
use types::{EraStamp, MAX_IO, REGION, SnapshotId};
use wire::{Reply, StoredSnapshot, WireError};

use crate::format::checkpoint::Snapshot;
use crate::format::layout::{Region, ReplicaIndex, regions};
use crate::pool::Pool;
use crate::state::{MapEntry, PoolState, ReplicaState};

/// The number of regions examined for one reply to `Allocated` or `Changed`.
const ALLOCATED_REGIONS: u32 = 1 << 16;
/// Maximum number of regions in one reply.
const MAX_REGIONS: usize = (MAX_IO / 4) as usize;

/// Lists the regions from `first` on whose write-intent record is later than `above` (R19). It examines
/// only as many records as would fit in a reply, which may therefore be empty without being the last.
pub(super) fn intents(
    state: &PoolState,
    index: ReplicaIndex,
    above: EraStamp,
    first: u32,
) -> Reply {
    let replica = &state[index];
    if above < replica.attrs().replaced && !planted(Bug::ResyncIgnoresReplacedHead) {
        return ever_used(state, index, first);
    }
    let mut all = replica.intents(Region(first));
    let examined = all.by_ref().take(MAX_REGIONS);
    let regions =
        examined.filter(|(_, stamp)| *stamp > above).map(|(region, _)| region.0).collect();
    Reply::Regions { regions, next: all.next().map(|(region, _)| region.0) }
}

/// Lists regions from `first` on in which any version of a replica has ever had data.
fn ever_used(state: &PoolState, index: ReplicaIndex, first: u32) -> Reply {
    let replica = &state[index];
    let layout = state.layout();
    let count = regions(replica.attrs().size) as u32;
    let end = first.saturating_add(ALLOCATED_REGIONS).min(count);
    let first = first.min(count);
    // Where it has no write-intent record, all versions of a clone still map what it inherited. Only the
    // head of a deleted volume does not.
    let version = replica.snapshots().first().map(|found| found.version);
    let extents = layout.logical_range(u64::from(first) * REGION, u64::from(end) * REGION);
    let inherited =
        state.versions(index).mapped(version, extents).map(|(at, _)| layout.region_of(at).0);
    let written = replica.intents(Region(first)).map(|(at, _)| at.0).take_while(|at| *at < end);
    let mut regions: Vec<u32> = inherited.chain(written).collect();
    regions.sort();
    regions.dedup();
    Reply::Regions { regions, next: (end < count).then_some(end) }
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
    if state.versions(index).occupied() == 0 {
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
    let [Some(base), Some(snapshot)] = [base, snapshot].map(|id| state[index].find(id)) else {
        return Reply::Failed(WireError::NoSnapshot);
    };
    let versions = state.versions(index);
    let layout = state.layout();
    let extent = |of: &Snapshot, at| {
        if at >= of.size {
            return MapEntry::default();
        }
        versions.entry(Some(of.version), layout.logical_at(at).0)
    };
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

/// Lists the unverified regions from `first` on, as many as fit in a reply.
pub(super) fn unverified(pool: &Pool, index: ReplicaIndex, first: u32) -> Reply {
    let mut all = pool.unverified().regions(index, first);
    let regions = all.by_ref().take(MAX_REGIONS).collect();
    Reply::Regions { regions, next: all.next() }
}

pub(super) fn snapshots(replica: &ReplicaState) -> Reply {
    let held = |found: &Snapshot| StoredSnapshot { snapshot: found.snapshot, size: found.size };
    Reply::Snapshots(replica.snapshots().iter().map(held).collect())
}

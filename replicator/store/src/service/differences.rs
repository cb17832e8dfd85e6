//! Lists the chunks in which two versions of a replica may differ, from their extent maps alone (R19).

use types::plant::{Bug, planted};
use types::{BLOCK, REGION, SnapshotId, dirty_chunks};
use wire::{Reply, WireError};

use crate::format::layout::{LogicalExtent, ReplicaIndex, Version, regions};
use crate::state::PoolState;

/// A reply ends with the region in which it has examined this many extents.
const EXTENTS_PER_REPLY: usize = 8192;

/// The head (`None`) or a snapshot's version, with its size in bytes.
type Content = (Option<Version>, u64);

/// Compares `snapshot`, or the head, with `base`, or with an empty volume, from region `first` on. The base
/// may be a snapshot of any replica of the family.
pub(super) fn list(
    state: &PoolState,
    index: ReplicaIndex,
    snapshot: Option<SnapshotId>,
    base: Option<SnapshotId>,
    first: u32,
) -> Result<Reply, WireError> {
    let content = state[index].version(snapshot).ok_or(WireError::NoSnapshot)?;
    let in_family = |base| {
        let mut members = state.versions(index).members();
        members.find_map(|member| state[member].version(Some(base))).ok_or(WireError::NoSnapshot)
    };
    let base = base.map(in_family).transpose()?;
    let layout = state.layout();
    let size = content.1;
    let mut listed: Vec<(u32, u64)> = Vec::new();
    if first as usize >= regions(size) {
        return Ok(Reply::Dirty { since: None, regions: listed, next: None });
    }

    let mut next = None;
    let mut previous = first;
    let range = layout.logical_range(u64::from(first) * REGION, size);
    for (examined, logical) in state.versions(index).used_by_family(range).enumerate() {
        let region = layout.region_of(logical).0;
        if examined >= EXTENTS_PER_REPLY && region != previous {
            next = Some(region);
            break;
        }
        previous = region;
        let chunks = changed_chunks(state, index, logical, content, base);
        match listed.last_mut() {
            Some((last, all)) if *last == region => *all |= chunks,
            _ if chunks != 0 => listed.push((region, chunks)),
            _ => {}
        }
    }
    Ok(Reply::Dirty { since: None, regions: listed, next })
}

/// The chunks of one logical extent that may differ, as a mask of its region.
fn changed_chunks(
    state: &PoolState,
    index: ReplicaIndex,
    logical: LogicalExtent,
    (version, size): Content,
    base: Option<Content>,
) -> u64 {
    let versions = state.versions(index);
    let layout = state.layout();
    let region = layout.region_of(logical).0;
    let start = u64::from(logical.0) * layout.extent_size;
    let end = size.min(start + layout.extent_size);
    let here = versions.physical_in(version, logical);
    let in_base = base.and_then(|(version, _)| versions.physical_in(version, logical));

    // What a snapshot maps beyond its end is not part of it, and need not be the same on every replica.
    let exceeds_base = in_base.is_some() && base.is_some_and(|(_, size)| end > size);
    if exceeds_base {
        return dirty_chunks(region, &(start..end));
    }
    if here == in_base {
        return 0;
    }
    let redirect = here.and_then(|physical| versions.family().redirect(logical, physical));
    let redirect = redirect
        .filter(|redirect| redirect.base == in_base || planted(Bug::DifferencesIgnoreChain));
    let Some(redirect) = redirect else {
        return dirty_chunks(region, &(start..end));
    };
    // Its holes are read from the base.
    let mut chunks = 0;
    for (block, offset) in (start..end).step_by(BLOCK as usize).enumerate() {
        if redirect.present.has(block as u8) {
            chunks |= dirty_chunks(region, &(offset..offset + BLOCK));
        }
    }
    chunks
}

//! Lists the chunks in which two versions of a replica may differ, from their extent maps alone (R19).

use types::plant::{Bug, planted};
use types::{BLOCK, REGION, SnapshotId, dirty_chunks};
use wire::{Reply, WireError};

use crate::format::layout::{LogicalExtent, ReplicaIndex, Version, regions};
use crate::state::PoolState;

/// A reply ends with the region in which it has examined this many extents.
const EXTENTS_PER_REPLY: usize = 8192;

/// One side of a comparison.
#[derive(Clone, Copy)]
struct Content {
    /// `None` for the head.
    version: Option<Version>,
    /// In bytes.
    size: u64,
}

impl Content {
    /// The head (`None`) or a snapshot of replica `index`.
    fn of(state: &PoolState, index: ReplicaIndex, snapshot: Option<SnapshotId>) -> Option<Self> {
        let (version, size) = state[index].version(snapshot)?;
        Some(Self { version, size })
    }

    /// A snapshot of any replica in the family of replica `index`.
    fn in_family(state: &PoolState, index: ReplicaIndex, snapshot: SnapshotId) -> Option<Self> {
        state.versions(index).members().find_map(|member| Self::of(state, member, Some(snapshot)))
    }
}

/// Compares `snapshot`, or the head, with `base`, or with an empty volume, from region `first` on. The base
/// may be a snapshot of any replica of the family.
pub(super) fn list(
    state: &PoolState,
    index: ReplicaIndex,
    snapshot: Option<SnapshotId>,
    base: Option<SnapshotId>,
    first: u32,
) -> Result<Reply, WireError> {
    let content = Content::of(state, index, snapshot).ok_or(WireError::NoSnapshot)?;
    let base = match base {
        Some(base) => Some(Content::in_family(state, index, base).ok_or(WireError::NoSnapshot)?),
        None => None,
    };
    let layout = state.layout();
    let size = content.size;
    // Each region with the mask of its chunks, as the reply has them.
    let mut listed: Vec<(u32, u64)> = Vec::new();
    if first as usize >= regions(size) {
        return Ok(Reply::Dirty { since: None, regions: listed, next: None });
    }

    let mut next = None;
    let mut previous = first;
    let range = layout.logical_range(u64::from(first) * REGION, size);
    for (examined, logical) in state.versions(index).used_by_family(range).enumerate() {
        let region = layout.region_of(logical).0;
        // The next reply starts at a region, so this one must not end within one.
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
    Content { version, size }: Content,
    base: Option<Content>,
) -> u64 {
    let versions = state.versions(index);
    let layout = state.layout();
    let region = layout.region_of(logical).0;
    let start = u64::from(logical.0) * layout.extent_size;
    let end = size.min(start + layout.extent_size);
    let here = versions.entry(version, logical);
    let in_base = base.map(|base| versions.entry(base.version, logical)).unwrap_or_default();
    let extent_of_base = in_base.mapping.get();

    // What a snapshot maps beyond its end is not part of it, and need not be the same on every replica.
    let exceeds_base = extent_of_base.is_some() && base.is_some_and(|base| end > base.size);
    if exceeds_base {
        return dirty_chunks(region, &(start..end));
    }
    if here == in_base {
        return 0;
    }
    let mut differing = here.zeros.differing(in_base.zeros);
    if here.mapping != in_base.mapping {
        // Two different extents are known to agree only if this one redirects directly to that of the base.
        let redirect = here.mapping.get().and_then(|at| versions.family().redirect(logical, at));
        let redirect = redirect.filter(|redirect| {
            redirect.base == extent_of_base || planted(Bug::DifferencesIgnoreChain)
        });
        let Some(redirect) = redirect else {
            return dirty_chunks(region, &(start..end));
        };
        // The holes of the redirect extent are read from the base, so only its own blocks may differ.
        differing.add(redirect.present);
    }
    let mut chunks = 0;
    for (block, offset) in (start..end).step_by(BLOCK as usize).enumerate() {
        if differing.has(block as u8) {
            chunks |= dirty_chunks(region, &(offset..offset + BLOCK));
        }
    }
    chunks
}

//! Discard and write-zeroes requests (R24). Fully covered extents are unmapped. A partly covered
//! extent gets a zero mark if it is shared (docs/internals/decisions/extent-maps.md), and is
//! otherwise overwritten in place, so no request takes an extent. Without
//! [`PoolFeature::ZeroMarks`] or capacity in the extent maps, a shared extent is redirected as for
//! a write. Unallocated ranges do not change, so they do not even need a write-intent record.
//!
//! ```text
//! log the intent ──▶ wait until durable ──▶ split ──▶ admit ──▶ unmap, mark and write ──▶ reply
//! ```
//!
//! A request that has to wait keeps no progress: when it is woken, [`start`] runs again from the top,
//! because the extent map may have changed meanwhile. Every step up to the admission must therefore
//! be safe to repeat, and must not change what the replica reads as.
//!
//! The commit point is an admission that returns [`Readiness::Ready`]. The same call of [`start`] then
//! changes the map and writes, and the request never starts again.

use std::ops::Range;

use types::{BLOCK, Buf, EraStamp, is_zeros};

use super::flush::Flushes;
use super::merge::Merges;
use super::op::OpKind;
use super::sessions::Sessions;
use super::write::{self, Readiness};
use crate::api::{Output, PoolFeature};
use crate::format::crcs::{BlockCrcs, ZEROS_CRC};
use crate::format::layout::{LogicalExtent, Region, ReplicaIndex};
use crate::format::record::Change;
use crate::pool::{DataWrite, Pool, RecordSeq, Submitted, Waiter};
use crate::slab::Key;

/// A byte range, divided at the boundaries of logical extents. Each range may be empty, but none is
/// reversed. `head` and `tail` each lie within one extent, and never within the same one.
#[derive(Debug, PartialEq, Eq)]
struct Split {
    /// The bytes before the first extent boundary.
    head: Range<u64>,
    /// The logical extents that are fully covered.
    whole: Range<u32>,
    /// The bytes that follow `head` and `whole`.
    tail: Range<u64>,
}

/// Divides `bytes`, a non-empty range within a volume of `volume_size` bytes.
fn split(bytes: Range<u64>, extent_size: u64, volume_size: u64) -> Split {
    let Range { start, end } = bytes;
    let whole_start = start.div_ceil(extent_size);
    // The last extent may reach past the end of the volume. That part was never written, so a range
    // that ends with the volume covers it.
    let whole_end = if end == volume_size { end.div_ceil(extent_size) } else { end / extent_size };
    // A range strictly inside one extent ends before its first boundary.
    let whole_end = whole_end.max(whole_start);
    Split {
        head: start..end.min(whole_start * extent_size),
        whole: whole_start as u32..whole_end as u32,
        tail: end.min(whole_end * extent_size)..end,
    }
}

/// What a request has to change, according to the current extent map.
struct Plan {
    /// The logical extents to unmap.
    unmap: Range<u32>,
    /// The byte ranges to mark as zeros, each within one shared extent.
    mark: Vec<Range<u64>>,
    /// The byte ranges to overwrite with zeros, as an ordinary write would.
    overwrite: Vec<Range<u64>>,
}

impl Plan {
    fn new(pool: &Pool, index: ReplicaIndex, bytes: Range<u64>, volume_size: u64) -> Self {
        let extent_size = pool.state().layout().extent_size;
        let Split { head, whole, tail } = split(bytes, extent_size, volume_size);
        let can_mark = pool.journal().has_feature(PoolFeature::ZeroMarks)
            && pool.state().can_mark(2, pool.space().free_extents());
        let mut plan = Self { unmap: whole, mark: Vec::new(), overwrite: Vec::new() };
        for part in [head, tail] {
            // A block that is not stored already reads as zeros.
            if !has_stored_block(pool, index, part.clone()) {
                continue;
            }
            let (logical, _) = pool.state().layout().logical_at(part.start);
            if can_mark && pool.state().versions(index).is_shared(logical) {
                plan.mark.push(part);
            } else {
                plan.overwrite.push(part);
            }
        }
        plan
    }
}

/// Whether a write of `data` is carried out as a write-zeroes request, because it would take an extent only
/// to store zeros. Other writes of zeros stay in place, since their owner is about to use those blocks.
///
/// A disk that cannot zero also stores them in an unallocated range. PostgreSQL fills its log with zeros in
/// advance, and in sparse extents its commits would wait for additional syncs.
#[inline]
pub(super) fn replaces_write(
    pool: &Pool,
    index: ReplicaIndex,
    offset: u64,
    data: &Buf,
    crcs: &BlockCrcs,
) -> bool {
    // The checksums rule out nearly all other data without another pass over it.
    if crcs.at(offset).any(|(_, crc)| crc != ZEROS_CRC)
        || !pool.journal().has_feature(PoolFeature::ZeroMarks)
    {
        return false;
    }
    let versions = pool.state().versions(index);
    let extents = pool.state().layout().logical_range(offset, offset + crcs.bytes());
    let saves_extent = extents.map(LogicalExtent).any(|logical| {
        versions.is_shared(logical) || pool.space().can_zero() && versions.needs_allocation(logical)
    });
    saves_extent && is_zeros(data.as_slice())
}

/// Starts the request, or runs it again after a wait. It completes like a write.
pub(super) fn start(
    pool: &mut Pool,
    sessions: &mut Sessions,
    merges: &mut Merges,
    flushes: &mut Flushes,
    key: Key,
    out: &mut Vec<Output>,
) {
    let Some(op) = sessions.op(key) else { return };
    let OpKind::Zeroes { offset, len, stamp, .. } = *op.kind() else { return };
    let index = op.replica();
    let end = offset + len;
    let logical_range = pool.state().layout().logical_range(offset, end);
    let Some(replica) = pool.state().replica(index) else { return };
    let volume_size = replica.attrs().size;

    let regions = mapped_regions(pool, index, logical_range.clone());
    if regions.is_empty() {
        return flushes.write_ended(pool, sessions, key, out);
    }
    let intent = log_intent(pool, index, &regions, stamp);
    if !pool.poll_durable(intent, Waiter::Op(key)) {
        return;
    }

    let plan = Plan::new(pool, index, offset..end, volume_size);
    match admit(pool, sessions, merges, key, index, &plan, out) {
        Readiness::Ready => {}
        Readiness::Waiting | Readiness::Refused => return,
    }

    // The commit point: nothing below waits or fails.
    let unmap_record = unmap(pool, index, plan.unmap);
    for part in plan.mark {
        let first = pool.state().layout().block_at(part.start);
        let count = ((part.end - part.start) / BLOCK) as u32;
        pool.commit(index, &Change::MarkZeros { first, count });
    }
    let writes = write_zeros(pool, key, index, &plan.overwrite, out);
    let record = unmap_record.max(pool.last_map(index, logical_range));
    write::submitted(pool, sessions, key, Submitted::cached(writes), record);
    // Without a disk write and without an unwritten record, nothing would wake the request.
    if write::has_ended(pool, sessions, key) {
        flushes.write_ended(pool, sessions, key, out);
    }
}

/// The regions in which the head maps an extent of `logical_range`, ascending.
fn mapped_regions(pool: &Pool, index: ReplicaIndex, logical_range: Range<u32>) -> Vec<Region> {
    let layout = pool.state().layout();
    let mapped = pool.state().versions(index).mapped(None, logical_range);
    let mut regions: Vec<Region> = mapped.map(|(logical, _)| layout.region_of(logical)).collect();
    regions.dedup();
    regions
}

/// Logs the in-use mark (R9) and the write-intent records of `regions` (R17), unless they are set
/// already. Returns the record that must be durable before any data change.
fn log_intent(
    pool: &mut Pool,
    index: ReplicaIndex,
    regions: &[Region],
    stamp: EraStamp,
) -> RecordSeq {
    let mut last = pool.mark_in_use(index);
    for run in regions.chunk_by(|region, next| region.0 + 1 == next.0) {
        let first = run[0].0;
        last = last.max(pool.record_intent(index, first..first + run.len() as u32, stamp));
    }
    last
}

fn has_stored_block(pool: &Pool, index: ReplicaIndex, bytes: Range<u64>) -> bool {
    bytes.step_by(BLOCK as usize).any(|at| pool.state().span(index, None, at, BLOCK).is_some())
}

/// Checks that the pool's metadata can describe the result of `plan`, and prepares the extents that
/// are overwritten.
fn admit(
    pool: &mut Pool,
    sessions: &mut Sessions,
    merges: &mut Merges,
    key: Key,
    index: ReplicaIndex,
    plan: &Plan,
    out: &mut Vec<Output>,
) -> Readiness {
    // Only a change of a shared extent makes the head differ from another version in more places. The plan
    // has chosen its marks without regard to the extents that it unmaps, so their sum may still be too much.
    let state = pool.state();
    let versions = state.versions(index);
    let mut remapped = versions.shared(plan.unmap.clone());
    for part in &plan.overwrite {
        remapped += versions.shared(state.layout().logical_range(part.start, part.end));
    }
    if remapped + plan.mark.len() > 0 && !state.can_remap_and_mark(remapped, plan.mark.len()) {
        return write::refuse_for_space(pool, sessions, key, out);
    }
    write::prepare_extents(pool, sessions, merges, key, index, &plan.overwrite, out)
}

/// Unmaps `logical_range` with one record, which is returned. Logs nothing if no extent is mapped.
fn unmap(pool: &mut Pool, index: ReplicaIndex, logical_range: Range<u32>) -> RecordSeq {
    let mut mapped =
        pool.state().versions(index).mapped(None, logical_range).map(|(logical, _)| logical.0);
    let Some(first) = mapped.next() else { return RecordSeq::NONE };
    let last = mapped.last().unwrap_or(first);
    pool.commit(index, &Change::Unmap { first: LogicalExtent(first), count: last - first + 1 })
}

/// Overwrites the prepared byte ranges `parts` with zeros. Returns the number of disk writes.
fn write_zeros(
    pool: &mut Pool,
    key: Key,
    index: ReplicaIndex,
    parts: &[Range<u64>],
    out: &mut Vec<Output>,
) -> u32 {
    let mut writes = 0;
    for part in parts {
        let zeros = Buf::zeroed((part.end - part.start) as usize);
        let crcs = BlockCrcs::of(zeros.as_slice());
        writes += pool.write(
            DataWrite { op: key, index, offset: part.start, data: &zeros, crcs: &crcs },
            out,
        );
    }
    writes
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXTENT: u64 = 10;
    /// The last extent is incomplete.
    const VOLUME: u64 = 45;

    #[test]
    fn range_is_split_at_extent_boundaries() {
        let rows = [
            (10..30, Split { head: 10..10, whole: 1..3, tail: 30..30 }),
            (5..35, Split { head: 5..10, whole: 1..3, tail: 30..35 }),
            (5..15, Split { head: 5..10, whole: 1..1, tail: 10..15 }),
            (10..15, Split { head: 10..10, whole: 1..1, tail: 10..15 }),
            (12..15, Split { head: 12..15, whole: 2..2, tail: 15..15 }),
            // These end with the volume.
            (40..45, Split { head: 40..40, whole: 4..5, tail: 45..45 }),
            (42..45, Split { head: 42..45, whole: 5..5, tail: 45..45 }),
        ];
        for (bytes, expected) in rows {
            assert_eq!(split(bytes, EXTENT, VOLUME), expected);
        }
    }

    #[test]
    fn parts_cover_the_range_and_none_is_reversed() {
        for end in 1..=VOLUME {
            for start in 0..end {
                let Split { head, whole, tail } = split(start..end, EXTENT, VOLUME);
                assert!(head.start <= head.end, "{start}..{end}");
                assert!(whole.start <= whole.end, "{start}..{end}");
                assert!(tail.start <= tail.end, "{start}..{end}");
                let whole_end = VOLUME.min(u64::from(whole.end) * EXTENT);
                let unmapped = u64::from(whole.start) * EXTENT..whole_end;
                assert!(head.chain(unmapped).chain(tail).eq(start..end), "{start}..{end}");
            }
        }
    }
}

//! Discard and write-zeroes requests (R24). Fully covered extents are unmapped, and partly covered
//! ones are overwritten with zeros. Unallocated ranges do not change, so they do not even need a
//! write-intent record.

use std::ops::Range;

use types::{BLOCK, Buf};
use wire::Reply;

use super::merge::Merges;
use super::op::OpKind;
use super::sessions::Sessions;
use super::write;
use crate::api::Output;
use crate::format::crcs::BlockCrcs;
use crate::format::layout::{LogicalExtent, Region, ReplicaIndex};
use crate::format::record::Change;
use crate::pool::{Pool, RecordSeq, Waiter};
use crate::slab::Key;

/// Starts or resumes the request. It completes like a write.
pub(super) fn start(
    pool: &mut Pool,
    sessions: &mut Sessions,
    merges: &mut Merges,
    key: Key,
    out: &mut Vec<Output>,
) {
    let Some(op) = sessions.op(key) else { return };
    let OpKind::Zeroes { offset, len, stamp } = *op.kind() else { return };
    let index = op.replica();
    let end = offset + len;
    let layout = *pool.state().layout();
    let logical_range = layout.logical_range(offset, end);
    let Some(state) = pool.state().replica(index) else { return };
    let size = state.attrs().size;
    let mapped = pool.state().versions(index).mapped(None, logical_range.clone());
    let mut touched: Vec<Region> = mapped.map(|(logical, _)| layout.region_of(logical)).collect();
    touched.dedup();
    if touched.is_empty() {
        return sessions.finish(pool, key, Reply::Done, out);
    }
    let mut gate = pool.mark_in_use(index);
    for run in touched.chunk_by(|a, b| a.0 + 1 == b.0) {
        gate = gate.max(pool.record_intent(index, run[0].0..run[run.len() - 1].0 + 1, stamp));
    }
    if !pool.poll_durable(gate, Waiter::Op(key)) {
        return;
    }
    let extent_size = layout.extent_size;
    let whole_first = offset.div_ceil(extent_size);
    // The last extent may reach past the end of the volume. That part was never written.
    let whole_end = if end == size { u64::from(logical_range.end) } else { end / extent_size };
    let parts = if whole_first < whole_end {
        [offset..whole_first * extent_size, whole_end * extent_size..end]
    } else {
        let middle = (whole_first * extent_size).clamp(offset, end);
        [offset..middle, middle..end]
    };
    // Each part lies within one extent, and is handled as an ordinary write.
    let mut parts = parts.to_vec();
    let is_stored = |at| pool.state().span(index, None, at, BLOCK).is_some();
    parts.retain(|part| part.clone().step_by(BLOCK as usize).any(is_stored));
    let shared = pool.state().versions(index).shared(whole_first as u32..whole_end as u32);
    if !write::may_remap(pool, sessions, key, shared + parts.len(), out)
        || !write::prepare_extents(pool, sessions, merges, key, index, &parts, out)
    {
        return;
    }
    let unmapped = unmap(pool, index, whole_first as u32, whole_end as u32);
    let mut writes = 0;
    for Range { start: from, end: to } in parts {
        let zeros = Buf::zeroed((to - from) as usize);
        writes += pool.write(key, index, from, &zeros, &BlockCrcs::of(zeros.as_slice()), out);
    }
    let record = unmapped.max(pool.last_map(index, logical_range));
    write::submitted(pool, sessions, key, writes, record);
    write::try_finish(pool, sessions, key, out);
}

/// Unmaps the logical extents `first..end`.
fn unmap(pool: &mut Pool, index: ReplicaIndex, first: u32, end: u32) -> RecordSeq {
    let mut mapped =
        pool.state().versions(index).mapped(None, first..end).map(|(logical, _)| logical.0);
    let Some(first) = mapped.next() else { return RecordSeq::NONE };
    let last = mapped.last().unwrap_or(first);
    pool.commit(index, &Change::Unmap { first: LogicalExtent(first), count: last - first + 1 })
}

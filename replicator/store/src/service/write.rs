//! Write requests. The write-intent record becomes durable first; then the data and any map record
//! are written in parallel.
//!
//! - An overwrite in a region that was already written in this era costs exactly one disk write.
//! - The first write to a block that is shared goes to a redirect extent, in parallel with
//!   its record (docs/internals/decisions/redirect-on-write.md).
//! - So does the first write to a block of a sparse extent
//!   (docs/internals/decisions/redirect-on-write.md).
//! - A write that goes entirely to new extents does not wait for its write-intent record.

use std::ops::Range;

use types::plant::{Bug, planted};
use types::{Buf, EraStamp, MAX_IO, REGION, in_bounds};
use wire::{Checksum, Reply, WireError};

use super::merge::Merges;
use super::op::{Content, OpKind};
use super::sessions::{Sessions, invalid};
use super::streams::Streams;
use crate::api::Output;
use crate::format::crcs::BlockCrcs;
use crate::format::layout::{LogicalExtent, Region, ReplicaIndex};
use crate::pool::{DataWrite, Demand, Grant, Pool, RecordSeq, Submitted, Waiter};
use crate::slab::Key;
use crate::state::ReplicaState;

/// Whether a request may submit its data now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub(super) enum Readiness {
    /// All its extents are mapped and unshared. The caller must submit the data in this step.
    Ready,
    /// The request will be woken, and then starts again. No extent was allocated.
    Waiting,
    /// The request has ended. No extent was allocated.
    Refused,
}

/// What a write needs from the pool beyond the extents that it can overwrite in place.
#[derive(Default)]
struct Needs {
    extents: Demand,
    /// The blocks that go into holes of redirect or sparse extents.
    redirected_blocks: usize,
}

/// Refuses a change that is out of bounds or belongs to a closed era. `what` names the request in
/// the error.
pub(super) fn check(
    replica: &ReplicaState,
    what: &str,
    offset: u64,
    len: u64,
    stamp: EraStamp,
) -> Result<(), WireError> {
    if !in_bounds(offset, len, replica.attrs().size) {
        return Err(invalid(&format!("offset or length of a {what}")));
    }
    if stamp <= replica.attrs().last_closed {
        return Err(invalid(&format!("a {what} of a closed era")));
    }
    Ok(())
}

/// Like [`check`], and also verifies a payload that has crossed the network (R15). Returns its per-block
/// checksums, for the checksum table.
pub(super) fn check_data(
    replica: &ReplicaState,
    offset: u64,
    data: &Buf,
    checksum: Checksum,
    stamp: EraStamp,
) -> Result<BlockCrcs, WireError> {
    let len = data.len() as u64;
    if len > MAX_IO {
        return Err(invalid("offset or length of a write"));
    }
    check(replica, "write", offset, len, stamp)?;
    let crc = match checksum {
        Checksum::Blocks(crcs) => return Ok(crcs),
        Checksum::Whole(crc) => crc,
    };
    let crcs = BlockCrcs::of(data.as_slice());
    if crcs.whole() != crc {
        return Err(WireError::Checksum { offset });
    }
    Ok(crcs)
}

/// The regions that the bytes `offset..end` touch.
pub(super) fn regions(offset: u64, end: u64) -> Range<u32> {
    (offset / REGION) as u32..end.div_ceil(REGION) as u32
}

/// Whether every logical extent in `offset..end` will get a new physical extent.
fn needs_only_new_extents(pool: &Pool, index: ReplicaIndex, offset: u64, end: u64) -> bool {
    let versions = pool.state().versions(index);
    let mut logical_range = pool.state().layout().logical_range(offset, end).map(LogicalExtent);
    logical_range.all(|logical| versions.needs_allocation(logical))
}

/// Starts or resumes a write. It waits for the in-use mark (R9), the write-intent record (R17) and
/// its extents, and then submits the data. After each wait it runs again from the top.
pub(super) fn start(
    pool: &mut Pool,
    sessions: &mut Sessions,
    merges: &mut Merges,
    streams: &mut Streams,
    key: Key,
    out: &mut Vec<Output>,
) {
    let Some(op) = sessions.op(key) else { return };
    let OpKind::Write { offset, ref content, stamp, is_durable } = *op.kind() else { return };
    let index = op.replica();
    let content = content.clone();
    let end = offset + content.bytes();
    let mut gate = pool.mark_in_use(index);
    let is_marked = |at| pool.state()[index].intent(Region(at)) >= stamp;
    let missed =
        !regions(offset, end).all(is_marked) && !needs_only_new_extents(pool, index, offset, end);
    let intent_record = pool.record_intent(index, regions(offset, end), stamp);
    // A new extent is reachable only through its map record, which follows the write-intent record
    // in the log. A crash can therefore never keep the data without the intent
    // (docs/internals/decisions/resync.md).
    if !pool.journal().is_durable(intent_record)
        && !needs_only_new_extents(pool, index, offset, end)
    {
        gate = gate.max(intent_record);
    }
    streams.follow(pool, index, offset..end, stamp, missed);
    if !planted(Bug::IntentAfterData) && !pool.poll_durable(gate, Waiter::Op(key)) {
        return;
    }
    let bytes = offset..end;
    match prepare_extents(pool, sessions, merges, key, index, std::slice::from_ref(&bytes), out) {
        Readiness::Ready => {}
        Readiness::Waiting | Readiness::Refused => return,
    }
    let writes = match &content {
        Content::Data(data, crcs) if is_durable => {
            pool.write_durably(DataWrite { op: key, index, offset, data, crcs }, out)
        }
        Content::Data(data, crcs) => {
            Submitted::cached(pool.write(DataWrite { op: key, index, offset, data, crcs }, out))
        }
        Content::Lost => Submitted::cached(pool.write_lost(key, index, offset, out)),
    };
    let logical_range = pool.state().layout().logical_range(offset, end);
    let record = if planted(Bug::AckBeforeMap) {
        RecordSeq::NONE
    } else {
        pool.last_map(index, logical_range)
    };
    submitted(pool, sessions, key, writes, record);
}

/// Prepares the byte ranges `parts` for writing. No two of them may share a logical extent.
pub(super) fn prepare_extents(
    pool: &mut Pool,
    sessions: &mut Sessions,
    merges: &mut Merges,
    key: Key,
    index: ReplicaIndex,
    parts: &[Range<u64>],
    out: &mut Vec<Output>,
) -> Readiness {
    if !pool.poll_write_out(index, parts, key)
        || !sessions.poll_ownership(pool, index, key)
        || !sessions.poll_repairs(index, parts, key)
    {
        return Readiness::Waiting;
    }
    let Some(Needs { extents, redirected_blocks }) = poll_needs(pool, merges, key, index, parts)
    else {
        return Readiness::Waiting;
    };
    if redirected_blocks > 0
        && !(merges.poll_limits(pool, extents, key) && pool.poll_redirected(redirected_blocks, key))
    {
        return Readiness::Waiting;
    }
    if extents.total() == 0 {
        return Readiness::Ready;
    }
    if !pool.state().can_remap(extents.total() as usize) {
        return refuse_for_space(pool, sessions, key, out);
    }
    match sessions.claim(pool, key, extents, out) {
        Grant::Now => {}
        Grant::Queued => return Readiness::Waiting,
        Grant::Refused => return Readiness::Refused,
    }
    let layout = *pool.state().layout();
    let family = pool.state()[index].family();
    for &Range { start: from, end: to } in parts {
        merges.abort_discarded(pool, family, layout.logical_range(from, to));
        pool.allocate(index, layout.logical_range(from, to));
    }
    Readiness::Ready
}

/// Counts what a write of `parts` needs. Returns `None` if one of its blocks may not be written yet,
/// because an earlier redirected write is unconfirmed or a merge is filling it. `key` is then woken later.
#[inline]
fn poll_needs(
    pool: &mut Pool,
    merges: &mut Merges,
    key: Key,
    index: ReplicaIndex,
    parts: &[Range<u64>],
) -> Option<Needs> {
    let layout = *pool.state().layout();
    let family = pool.state()[index].family();
    let can_zero = pool.space().can_zero();
    let mut needs = Needs::default();
    for &Range { start: from, end: to } in parts {
        if !pool.poll_confirmed(index, from..to, key) {
            // Merge this extent soon. A log-like writer that writes each block twice would
            // otherwise wait here for every block.
            merges.prioritize(pool, (family, layout.logical_at(from).0));
            return None;
        }
        let versions = pool.state().versions(index);
        for logical in layout.logical_range(from, to).map(LogicalExtent) {
            needs.extents.unmapped += u32::from(versions.physical(logical).is_none());
            needs.extents.redirects += u32::from(versions.is_shared(logical));
        }
        // No block can be redirected then, so the loop below would find nothing.
        if can_zero && needs.extents.redirects == 0 && !versions.has_holes() {
            continue;
        }
        for block in layout.blocks_in(from..to) {
            let hole = versions.is_hole(block);
            if hole && !merges.poll_holes((family, block.logical), key) {
                return None;
            }
            let sparse = !can_zero && versions.physical(block.logical).is_none();
            if hole || sparse || versions.is_shared(block.logical) {
                needs.redirected_blocks += 1;
            }
        }
    }
    Some(needs)
}

/// Fails a request for whose changes to the extent map the pool's metadata have no space.
pub(super) fn refuse_for_space(
    pool: &mut Pool,
    sessions: &mut Sessions,
    key: Key,
    out: &mut Vec<Output>,
) -> Readiness {
    sessions.finish(pool, key, Reply::Failed(WireError::NoSpace), out);
    Readiness::Refused
}

/// Notes that the request will be answered when `writes` disk writes have completed and `record` is
/// written.
pub(super) fn submitted(
    pool: &mut Pool,
    sessions: &mut Sessions,
    key: Key,
    Submitted { writes, is_durable }: Submitted,
    record: RecordSeq,
) {
    sessions.submitted(key, writes);
    pool.when_written(record, key);
    if let Some(op) = sessions.op_mut(key) {
        op.answer_after(record);
        op.set_needs_sync(!is_durable);
    }
}

/// Whether a request that was [`submitted`] has no disk write and no record left to wait for.
pub(super) fn has_ended(pool: &Pool, sessions: &Sessions, key: Key) -> bool {
    sessions.op(key).is_some_and(|op| op.io() == 0 && pool.journal().is_written(op.record()))
}

/// Sets write-intent records without writing data, for ranges that a resync found identical.
pub(super) fn mark(pool: &mut Pool, sessions: &mut Sessions, key: Key, out: &mut Vec<Output>) {
    let Some(op) = sessions.op(key) else { return };
    let OpKind::MarkIntent { offset, len, stamp } = *op.kind() else { return };
    let gate = pool.record_intent(op.replica(), regions(offset, offset + len), stamp);
    if pool.poll_durable(gate, Waiter::Op(key)) {
        sessions.finish(pool, key, Reply::Done, out);
    }
}

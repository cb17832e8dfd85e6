//! Writes: tag first, then data and map record together.
//!
//! An overwrite in a region that was tagged in this era is one disk write and nothing else; the first
//! one of a block that a snapshot uses goes to an overlay, with a record beside it (decision 40). A write into new slots waits
//! for no tag.

use std::ops::Range;

use types::plant::{Bug, planted};
use types::{Buf, MAX_IO, REGION, Tag, in_bounds};
use wire::{Reply, WireError};

use super::fail;
use super::merge::Merges;
use super::op::OpKind;
use super::sessions::{Sessions, invalid};
use super::streams::Streams;
use crate::api::Output;
use crate::format::crcs::BlockCrcs;
use crate::format::layout::{ReplicaIndex, VSlot};
use crate::pool::{Demand, Pool, RecordSeq, Waiter};
use crate::slab::Key;
use crate::state::ReplicaState;

/// Refuses a change, which is a `what`, beyond the end of the replica or of an era that is sealed.
pub(super) fn check(
    replica: &ReplicaState,
    what: &str,
    (offset, len): (u64, u64),
    tag: Tag,
) -> Result<(), WireError> {
    if !in_bounds(offset, len, replica.attrs().size) {
        return Err(invalid(&format!("offset or length of a {what}")));
    }
    if tag <= replica.attrs().last_sealed {
        return Err(invalid(&format!("a {what} of a sealed era")));
    }
    Ok(())
}

/// The same for a write, whose data must also be what was sent (R15). The table gets the checksums that have shown that.
pub(super) fn check_data(
    replica: &ReplicaState,
    offset: u64,
    data: &Buf,
    crc: u32,
    tag: Tag,
) -> Result<BlockCrcs, WireError> {
    let len = data.len() as u64;
    if len > MAX_IO {
        return Err(invalid("offset or length of a write"));
    }
    check(replica, "write", (offset, len), tag)?;
    let crcs = BlockCrcs::of(data.as_slice());
    if crcs.whole() != crc {
        return Err(WireError::Checksum { offset });
    }
    Ok(crcs)
}

/// The regions that the bytes `offset..end` lie in.
pub(super) fn regions(offset: u64, end: u64) -> Range<u32> {
    (offset / REGION) as u32..end.div_ceil(REGION) as u32
}

/// Whether each piece of the bytes `offset..end` is about to get a slot that it does not have yet.
fn needs_only_new_slots(pool: &Pool, index: ReplicaIndex, offset: u64, end: u64) -> bool {
    let versions = pool.state()[index].versions();
    let mut pieces = pool.state().layout().pieces(offset, end).map(VSlot);
    pieces.all(|vslot| versions.needs_slot(vslot))
}

/// Goes as far as possible: waits for the in-use mark (R9) and the tag (R17), then for a place, then submits.
pub(super) fn start(
    pool: &mut Pool,
    sessions: &mut Sessions,
    merges: &mut Merges,
    streams: &mut Streams,
    key: Key,
    out: &mut Vec<Output>,
) {
    let Some(op) = sessions.op(key) else { return };
    let OpKind::Write { offset, ref data, ref crcs, tag } = *op.kind() else { return };
    let (index, data, crcs) = (op.replica(), data.clone(), crcs.clone());
    let end = offset + data.len() as u64;
    let mut gate = pool.mark_in_use(index);
    let tagged = pool.tag(index, regions(offset, end), tag);
    // A new slot is found only by its record, which follows the tag in the log: no crash keeps it without the tag (decision 43).
    if !pool.journal().is_durable(tagged) && !needs_only_new_slots(pool, index, offset, end) {
        gate = gate.max(tagged);
    }
    streams.follow(pool, index, (offset, end), tag);
    if !planted(Bug::TagAfterData) && !pool.poll_durable(gate, Waiter::Op(key)) {
        return;
    }
    if !make_place(pool, sessions, merges, key, index, &[(offset, end)], out) {
        return;
    }
    let writes = pool.write(key, index, offset, &data, &crcs, out);
    let pieces = pool.state().layout().pieces(offset, end);
    let record =
        if planted(Bug::AckBeforeMap) { RecordSeq::NONE } else { pool.last_map(index, pieces) };
    submitted(pool, sessions, key, writes, record);
}

/// Whether a request may write `parts` now: from and to, in bytes, no two in one piece. Then each of their pieces has a
/// slot that no snapshot uses. If not, nothing has changed, and the request waits or was refused.
pub(super) fn make_place(
    pool: &mut Pool,
    sessions: &mut Sessions,
    merges: &mut Merges,
    key: Key,
    index: ReplicaIndex,
    parts: &[(u64, u64)],
    out: &mut Vec<Output>,
) -> bool {
    let layout = *pool.state().layout();
    let (mut slots, mut redirected) = (Demand::default(), 0);
    for &(from, to) in parts {
        if !pool.poll_confirmed(index, from..to, key) {
            // Who writes a block twice, as to a log, would wait here for each of its neighbours, too.
            merges.hurry(pool, (index, layout.vslot_at(from).0));
            return false;
        }
        let versions = pool.state()[index].versions();
        for vslot in layout.pieces(from, to).map(VSlot) {
            slots.pieces += u32::from(versions.slot(vslot).is_none());
            slots.overlays += u32::from(versions.is_shared(vslot));
        }
        if slots.overlays == 0 && versions.overlay_count() == 0 {
            continue;
        }
        for block in layout.vblocks(from..to) {
            let hole = versions.is_hole(block);
            if hole && !merges.poll_holes((index, block.vslot), key) {
                return false;
            }
            redirected += usize::from(hole || versions.is_shared(block.vslot));
        }
    }
    if redirected > 0
        && !(merges.poll_room(pool, slots.overlays as usize, key)
            && pool.poll_redirects(redirected, key))
    {
        return false;
    }
    if slots.total() > 0 {
        if !sessions.claim(pool, key, slots, out) {
            return false;
        }
        parts.iter().for_each(|&(from, to)| pool.allocate(index, layout.pieces(from, to)));
    }
    true
}

/// The request is answered when so many `writes` have ended and `record` is written.
pub(super) fn submitted(
    pool: &mut Pool,
    sessions: &mut Sessions,
    key: Key,
    writes: u32,
    record: RecordSeq,
) {
    sessions.submitted(key, writes);
    pool.when_written(record, key);
    if let Some(op) = sessions.op_mut(key) {
        op.answer_after(record);
    }
}

/// One of its writes ended.
pub(super) fn ended(
    pool: &mut Pool,
    sessions: &mut Sessions,
    key: Key,
    done: Result<(), i32>,
    out: &mut Vec<Output>,
) {
    let Some(op) = sessions.op_mut(key) else { return };
    op.io_ended();
    if let Err(errno) = done {
        op.fail(WireError::Disk { errno });
        let index = op.replica();
        fail::replica(pool, sessions, index, errno, out);
    }
    try_finish(pool, sessions, key, out);
}

/// Answers a request that was [`submitted`], if nothing is left to wait for.
pub(super) fn try_finish(
    pool: &mut Pool,
    sessions: &mut Sessions,
    key: Key,
    out: &mut Vec<Output>,
) {
    if sessions.op(key).is_some_and(|op| op.io() == 0 && pool.journal().is_written(op.record())) {
        sessions.finish(pool, key, Reply::Done, out);
    }
}

/// A write without data: tags what a resync found to need no copy.
pub(super) fn mark(pool: &mut Pool, sessions: &mut Sessions, key: Key, out: &mut Vec<Output>) {
    let Some(op) = sessions.op(key) else { return };
    let OpKind::Mark { offset, len, tag } = *op.kind() else { return };
    let gate = pool.tag(op.replica(), regions(offset, offset + len), tag);
    if pool.poll_durable(gate, Waiter::Op(key)) {
        sessions.finish(pool, key, Reply::Done, out);
    }
}

//! Discard and write-zeroes (R24): whole pieces lose their slot, parts are overwritten with zeros,
//! and what was never allocated costs nothing, not even a tag, since nothing changes there.

use types::Buf;
use wire::Reply;

use super::merge::Merges;
use super::op::OpKind;
use super::sessions::Sessions;
use super::write;
use crate::api::Output;
use crate::format::crcs::BlockCrcs;
use crate::format::layout::{Region, ReplicaIndex, VSlot};
use crate::format::record::Change;
use crate::pool::{Pool, RecordSeq, Waiter};
use crate::slab::Key;

/// Goes as far as possible, and ends like a write.
pub(super) fn start(
    pool: &mut Pool,
    sessions: &mut Sessions,
    merges: &mut Merges,
    key: Key,
    out: &mut Vec<Output>,
) {
    let Some(op) = sessions.op(key) else { return };
    let OpKind::Zeroes { offset, len, tag } = *op.kind() else { return };
    let (index, end) = (op.replica(), offset + len);
    let layout = *pool.state().layout();
    let pieces = layout.pieces(offset, end);
    let Some(state) = pool.state().replica(index) else { return };
    let size = state.attrs().size;
    let mapped = state.versions().mapped(pieces.start, pieces.end);
    let mut touched: Vec<Region> = mapped.map(|(vslot, _)| layout.region_of(vslot)).collect();
    touched.dedup();
    if touched.is_empty() {
        return sessions.finish(pool, key, Reply::Done, out);
    }
    let mut gate = pool.mark_in_use(index);
    for run in touched.chunk_by(|a, b| a.0 + 1 == b.0) {
        gate = gate.max(pool.tag(index, run[0].0..run[run.len() - 1].0 + 1, tag));
    }
    if !pool.poll_durable(gate, Waiter::Op(key)) {
        return;
    }
    let slot_size = layout.slot_size;
    let whole_first = offset.div_ceil(slot_size);
    // The last piece may reach beyond the end of the volume; what is there was never written.
    let whole_end = if end == size { u64::from(pieces.end) } else { end / slot_size };
    let parts = if whole_first < whole_end {
        [(offset, whole_first * slot_size), (whole_end * slot_size, end)]
    } else {
        let middle = (whole_first * slot_size).clamp(offset, end);
        [(offset, middle), (middle, end)]
    };
    // Each lies within one piece, and is written like any other.
    let mut parts = parts.to_vec();
    parts.retain(|&(from, to)| from < to && pool.extent(index, None, from, 1).is_some());
    if !write::make_place(pool, sessions, merges, key, index, &parts, out) {
        return;
    }
    let unmapped = unmap(pool, index, whole_first as u32, whole_end as u32);
    let mut writes = 0;
    for (from, to) in parts {
        let zeros = Buf::zeroed((to - from) as usize);
        writes += pool.write(key, index, from, &zeros, &BlockCrcs::of(zeros.as_slice()), out);
    }
    let record = unmapped.max(pool.last_map(index, pieces));
    write::submitted(pool, sessions, key, writes, record);
    write::try_finish(pool, sessions, key, out);
}

/// Takes the slots of the pieces `first..end` away.
fn unmap(pool: &mut Pool, index: ReplicaIndex, first: u32, end: u32) -> RecordSeq {
    let mut mapped = pool.state()[index].versions().mapped(first, end).map(|(vslot, _)| vslot.0);
    let Some(first) = mapped.next() else { return RecordSeq::NONE };
    let last = mapped.last().unwrap_or(first);
    pool.commit(index, &Change::Unmap { first: VSlot(first), count: last - first + 1 })
}

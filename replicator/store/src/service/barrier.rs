//! Barrier requests, whose record asserts that earlier writes are durable: closing an era (R18),
//! taking a snapshot (R26), and closing a session cleanly (R9, R20).
//!
//! ```text
//! checksum write-out (not for a clean close) ──▶ sync ──▶ durable record ──▶ reply
//! ```
//!
//! The record must come last. An era's record makes recovery trust the checksum pages, and tells a
//! resync that all writes up to that era are on this disk. Likewise, a snapshot's data and
//! checksums must be durable before the request is answered.
//!
//! A seal does not wait for checksum write-out (R3), which touches no volume data and can take
//! minutes.

use types::plant::{Bug, planted};
use types::{Era, EraStamp, SnapshotId};
use wire::{Reply, WireError};

use super::op::{Op, OpKind};
use super::sessions::{Caller, Sessions, invalid};
use crate::api::Output;
use crate::format::record::Change;
use crate::pool::{Pool, RecordSeq, Waiter};
use crate::slab::Key;

/// The unverified regions that a close handles in one step. A crash can leave millions.
const UNVERIFIED_PER_STEP: usize = 8192;

pub(super) fn close_era(
    pool: &mut Pool,
    sessions: &mut Sessions,
    caller: &Caller,
    stamp: EraStamp,
    out: &mut Vec<Output>,
) {
    let repeated = stamp <= pool.state()[caller.replica].attrs().last_closed;
    if repeated && pool.journal().is_durable(pool.journal().last()) {
        return sessions.reply(pool, caller, Reply::Done, out);
    }
    let key = sessions.begin(caller, OpKind::CloseEra { stamp, unverified: Some(0) });
    carry_over_unverified(pool, sessions, key);
}

/// Moves unverified regions on to the next era, so that another restart lists them again. After the last
/// ones, starts the write-out.
fn carry_over_unverified(pool: &mut Pool, sessions: &mut Sessions, key: Key) {
    let Some(op) = sessions.op_mut(key) else { return };
    let index = op.replica();
    let OpKind::CloseEra { stamp, unverified } = op.kind_mut() else { return };
    let next_era = EraStamp { era: Era(stamp.era.0.saturating_add(1)), ..*stamp };
    let first = unverified.unwrap_or(0);
    let mut regions: Vec<u32> =
        pool.unverified().regions(index, first).take(UNVERIFIED_PER_STEP + 1).collect();
    *unverified = regions.get(UNVERIFIED_PER_STEP).copied();
    regions.truncate(UNVERIFIED_PER_STEP);
    for run in regions.chunk_by(|a, b| a + 1 == *b) {
        pool.record_intent(index, run[0]..run[0] + run.len() as u32, next_era);
    }
    if unverified.is_none() {
        return pool.after_write_out(key);
    }
    // Waiting for the records keeps their number bounded. The sync ends this step even if there are none.
    pool.request_durable(pool.journal().last());
    pool.after_sync(key);
}

pub(super) fn snapshot(
    pool: &mut Pool,
    sessions: &mut Sessions,
    caller: &Caller,
    snapshot: SnapshotId,
    size: u64,
) -> Result<(), WireError> {
    let index = caller.replica;
    if size == 0 || size > pool.state()[index].attrs().size {
        return Err(invalid("size of a snapshot"));
    }
    if sessions.is_being_written(index) && !planted(Bug::SnapshotWithoutHold) {
        return Err(invalid("a snapshot while writes are in flight"));
    }
    let mutations = sessions.mutations(index);
    pool.after_write_out(sessions.begin(caller, OpKind::Snapshot { snapshot, size, mutations }));
    Ok(())
}

pub(super) fn close(
    pool: &mut Pool,
    sessions: &mut Sessions,
    caller: &Caller,
    clean: bool,
    out: &mut Vec<Output>,
) -> Result<(), WireError> {
    if let Some(key) = sessions.close(pool, caller, clean, out)?
        && (planted(Bug::StopWithoutFlush) || pool.poll_synced(caller.replica, key))
    {
        advance(pool, sessions, key, out);
    }
    Ok(())
}

/// Called after the sync, and again when the record is durable.
pub(super) fn advance(pool: &mut Pool, sessions: &mut Sessions, key: Key, out: &mut Vec<Output>) {
    let Some(op) = sessions.op(key) else { return };
    if matches!(op.kind(), OpKind::CloseEra { unverified: Some(_), .. }) {
        return carry_over_unverified(pool, sessions, key);
    }
    let closes = matches!(op.kind(), OpKind::Close);
    let alive = pool.state().replica(op.replica()).is_some();
    if op.record() == RecordSeq::NONE && alive && sessions.is_awaited(key) {
        let record = match change(pool, sessions, op) {
            Ok(Some(change)) => pool.commit(op.replica(), &change),
            Ok(None) => pool.journal().last(),
            Err(error) => return sessions.finish(pool, key, Reply::Failed(error), out),
        };
        if let Some(op) = sessions.op_mut(key) {
            op.answer_after(record);
        }
        if !pool.poll_durable(record, Waiter::Op(key)) {
            return;
        }
    }
    if closes {
        sessions.finish_close(pool, key, out);
    } else {
        sessions.finish(pool, key, Reply::Done, out);
    }
}

/// The change that the request must log, or `None` if it repeats an earlier request.
fn change(pool: &Pool, sessions: &Sessions, op: &Op) -> Result<Option<Change>, WireError> {
    let replica = &pool.state()[op.replica()];
    match *op.kind() {
        OpKind::CloseEra { stamp, .. } => {
            Ok((stamp > replica.attrs().last_closed).then_some(Change::CloseEra { stamp }))
        }
        OpKind::Snapshot { snapshot, size, mutations } => {
            // Even a completed write invalidates the snapshot: its checksums were not written out,
            // and recovery would trust the stale ones.
            if sessions.mutations(op.replica()) != mutations && !planted(Bug::SnapshotWithoutHold) {
                return Err(invalid("a write arrived while a snapshot was being taken"));
            }
            let is_new = replica.find(snapshot).is_none();
            // Check the limit only now, because other snapshots may have been taken since the
            // request arrived.
            if is_new && !pool.state().can_snapshot(op.replica()) {
                return Err(WireError::NoSpace);
            }
            Ok(is_new.then_some(Change::Snapshot { snapshot, size }))
        }
        OpKind::Close => Ok(Some(Change::Clean)),
        _ => Ok(None),
    }
}

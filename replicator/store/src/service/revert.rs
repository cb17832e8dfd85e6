//! Replaces the head with a copy of a snapshot (docs/internals/decisions/snapshots.md).

use types::{EraStamp, SnapshotId};
use wire::{Reply, WireError};

use super::op::OpKind;
use super::sessions::{Caller, Sessions, invalid};
use crate::api::Output;
use crate::format::record::Change;
use crate::pool::{Pool, Waiter};

/// Logs one record, and answers once it is durable. The snapshot's data already are.
pub(super) fn start(
    pool: &mut Pool,
    sessions: &mut Sessions,
    caller: &Caller,
    snapshot: SnapshotId,
    stamp: EraStamp,
    out: &mut Vec<Output>,
) -> Result<(), WireError> {
    let index = caller.replica;
    let replica = &pool.state()[caller.replica];
    replica.find(snapshot).ok_or(WireError::NoSnapshot)?;
    if stamp <= replica.attrs().last_closed {
        return Err(invalid("a revert of a closed era"));
    }
    if sessions.is_being_written(index) {
        return Err(invalid("a revert while writes are in flight"));
    }
    pool.mark_in_use(index);
    let record = pool.commit(index, &Change::Revert { snapshot, stamp });
    let key = sessions.begin(caller, OpKind::Record);
    if pool.poll_durable(record, Waiter::Op(key)) {
        sessions.finish(pool, key, Reply::Done, out);
    }
    Ok(())
}

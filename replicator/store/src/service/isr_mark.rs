//! Stores the mark that says which replicas of the volume are in sync (R30).

use types::IsrMark;
use wire::{Reply, WireError};

use super::op::OpKind;
use super::sessions::{Caller, Sessions, invalid};
use crate::api::Output;
use crate::format::record::Change;
use crate::pool::{Pool, Waiter};

/// Logs the mark, and answers once it is durable. A repeated mark is logged again, because engines
/// use it to test the disk.
pub(super) fn store(
    pool: &mut Pool,
    sessions: &mut Sessions,
    caller: &Caller,
    mark: IsrMark,
    out: &mut Vec<Output>,
) -> Result<(), WireError> {
    if mark.epoch != caller.epoch {
        return Err(invalid("an ISR mark of another epoch"));
    }
    let mark = mark.max(pool.state()[caller.replica].attrs().isr);
    let record = pool.commit(caller.replica, &Change::Isr { mark });
    let key = sessions.begin(caller, OpKind::Record);
    if pool.poll_durable(record, Waiter::Op(key)) {
        sessions.finish(pool, key, Reply::Done, out);
    }
    Ok(())
}

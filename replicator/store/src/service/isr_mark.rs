//! Stores the mark that says which replicas of the volume are in sync (R30).

use types::IsrMark;
use wire::{Reply, WireError};

use super::op::OpKind;
use super::sessions::{Caller, Sessions, invalid};
use crate::api::Output;
use crate::format::record::Change;
use crate::pool::{Pool, Waiter};

/// Logs the mark, and answers once it is durable.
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
    let record = if mark > pool.state()[caller.replica].attrs().isr {
        pool.commit(caller.replica, &Change::Isr { mark })
    } else {
        // An earlier request has logged it, but it may not be durable yet.
        pool.journal().last()
    };
    let key = sessions.begin(caller, OpKind::MarkIsr);
    if pool.poll_durable(record, Waiter::Op(key)) {
        sessions.finish(pool, key, Reply::Done, out);
    }
    Ok(())
}

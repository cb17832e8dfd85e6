//! Permanent failures (R13). After a failed write or sync the content of the disk is undefined, so
//! the operation is never retried.

use wire::WireError;

use super::sessions::Sessions;
use crate::api::{Event, Output};
use crate::format::layout::ReplicaIndex;
use crate::format::record::Change;
use crate::pool::{Pool, failure_text};
use crate::state::ReplicaState;

/// A data write of the replica failed.
pub(super) fn replica(
    pool: &mut Pool,
    sessions: &mut Sessions,
    index: ReplicaIndex,
    errno: i32,
    out: &mut Vec<Output>,
) {
    if pool.state().replica(index).is_none() || pool.failure(index).is_some() {
        return;
    }
    let record = pool.commit(index, &Change::Failed { errno });
    pool.request_durable(record);
    out.push(event(&pool.state()[index], errno));
    let error = WireError::ReplicaFailed { reason: failure_text(errno) };
    sessions.abort_waiting(pool, index, &error, out);
    sessions.abort_seal(pool, index, error, out);
}

/// A sync or a metadata write failed, which fails every replica in the pool.
pub(super) fn pool(pool: &mut Pool, sessions: &mut Sessions, errno: i32, out: &mut Vec<Output>) {
    out.push(Output::Event(Event::PoolFailed { errno }));
    out.extend(pool.state().replicas().map(|(_, state)| event(state, errno)));
    sessions.abort_all(pool, &WireError::Disk { errno }, out);
    for (index, _) in pool.state().replicas() {
        let reason = failure_text(errno);
        sessions.abort_seal(pool, index, WireError::ReplicaFailed { reason }, out);
    }
    pool.abandon(errno, out);
}

fn event(state: &ReplicaState, errno: i32) -> Output {
    let (volume, replica) = (state.attrs().volume, state.attrs().replica);
    Output::Event(Event::ReplicaFailed { volume, replica, reason: failure_text(errno) })
}

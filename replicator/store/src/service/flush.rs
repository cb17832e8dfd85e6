//! Flush requests (R29). A flush is answered after a sync that started after the replica's last
//! finished write.

use types::plant::{Bug, planted};
use wire::Reply;

use super::op::OpKind;
use super::sessions::{Caller, Sessions};
use crate::api::Output;
use crate::pool::{Pool, Waiter};
use crate::slab::Key;

#[derive(Debug, Default)]
pub(super) struct Flushes {
    answered: u64,
}

impl Flushes {
    pub(super) fn answered(&self) -> u64 {
        self.answered
    }

    pub(super) fn begin(
        &mut self,
        pool: &mut Pool,
        sessions: &mut Sessions,
        caller: &Caller,
        out: &mut Vec<Output>,
    ) {
        let index = caller.replica;
        pool.flush_arrived(index);
        // R9: a replica whose host rebooted rejoins the ISR after a flush. If the resync wrote
        // nothing to it, the in-use mark for the current boot has to be set here.
        let rebooted = pool.state()[index].attrs().in_use.is_some_and(|boot| boot != pool.boot());
        if !rebooted && (pool.is_synced(index) || planted(Bug::FlushWithoutSync)) {
            self.answered += 1;
            return sessions.reply(pool, caller, Reply::Done, out);
        }
        let key = sessions.begin(caller, OpKind::Flush);
        if rebooted && let Some(op) = sessions.op_mut(key) {
            op.answer_after(pool.mark_in_use(index));
        }
        if pool.poll_synced(index, key) {
            self.advance(pool, sessions, key, out);
        }
    }

    /// Called after the sync, and again when the in-use mark is durable.
    pub(super) fn advance(
        &mut self,
        pool: &mut Pool,
        sessions: &mut Sessions,
        key: Key,
        out: &mut Vec<Output>,
    ) {
        let Some(op) = sessions.op(key) else { return };
        if pool.poll_durable(op.record(), Waiter::Op(key)) {
            self.answered += 1;
            sessions.finish(pool, key, Reply::Done, out);
        }
    }
}

//! Flushes (R29): answered once a sync has ended that began after the last finished write.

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
        // R9: a replica that lost its memory joins again after a flush. If nothing had to be copied to
        // it, this is where it becomes as good as one that was written under this boot.
        let returns = pool.state()[index].attrs().in_use.is_some_and(|boot| boot != pool.boot());
        if !returns && (pool.is_synced(index) || planted(Bug::FlushWithoutSync)) {
            self.answered += 1;
            return sessions.reply(pool, caller, Reply::Done, out);
        }
        let key = sessions.begin(caller, OpKind::Flush);
        if returns && let Some(op) = sessions.op_mut(key) {
            op.answer_after(pool.mark_in_use(index));
        }
        if pool.poll_synced(index, key) {
            self.advance(pool, sessions, key, out);
        }
    }

    /// After the sync, and again after the in-use mark.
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

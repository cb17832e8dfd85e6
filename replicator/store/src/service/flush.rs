//! Flush requests and the end of durable writes (R29). A flush is answered after a sync that started
//! after the replica's last finished write.

use types::plant::{Bug, planted};
use wire::Reply;

use super::op::{Op, OpKind};
use super::sessions::{Caller, Sessions};
use crate::api::Output;
use crate::pool::{Pool, Waiter};
use crate::slab::Key;

#[derive(Debug, Default)]
pub(super) struct Flushes {
    answered: u64,
    /// Ordered flushes, each with the earlier writes that it still waits for.
    ordered: Vec<(Key, Vec<Key>)>,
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
        let key = sessions.begin(caller, OpKind::Flush);
        self.start(pool, sessions, key, out);
    }

    /// Queues a flush behind the writes in progress. [`Self::release`] starts it.
    pub(super) fn begin_ordered(&mut self, sessions: &mut Sessions, caller: &Caller) {
        self.ordered.push((sessions.begin(caller, OpKind::Flush), sessions.writes(caller.replica)));
    }

    /// Answers a write whose disk writes have ended. A durable one that still needs a sync goes on as a flush.
    pub(super) fn write_ended(
        &mut self,
        pool: &mut Pool,
        sessions: &mut Sessions,
        key: Key,
        out: &mut Vec<Output>,
    ) {
        let Some(op) = sessions.op(key) else { return };
        let index = op.replica();
        let needs_sync = op.kind().is_durable_write()
            && (op.needs_sync() || !pool.is_synced(index) && !planted(Bug::DurableAlone));
        if !needs_sync || !sessions.is_awaited(key) {
            return sessions.finish(pool, key, Reply::Done, out);
        }
        sessions.continue_as_flush(pool, key, out);
        // The other writes of the same commit would otherwise need a second sync.
        self.ordered.push((key, sessions.cached_writes(index)));
    }

    /// Starts the ordered flushes whose writes have all ended.
    pub(super) fn release(
        &mut self,
        pool: &mut Pool,
        sessions: &mut Sessions,
        out: &mut Vec<Output>,
    ) {
        if self.ordered.is_empty() {
            return;
        }
        let due = self.ordered.extract_if(.., |(_, writes)| {
            while writes.last().is_some_and(|write| has_ended(sessions, *write)) {
                writes.pop();
            }
            writes.is_empty() || planted(Bug::FlushOvertakesWrites)
        });
        for (key, _) in due.collect::<Vec<_>>() {
            self.start(pool, sessions, key, out);
        }
    }

    fn start(&mut self, pool: &mut Pool, sessions: &mut Sessions, key: Key, out: &mut Vec<Output>) {
        let Some(index) = sessions.op(key).map(Op::replica) else { return };
        // R9: a replica whose host rebooted rejoins the ISR after a flush. If the resync wrote
        // nothing to it, the in-use mark for the current boot has to be set here.
        let rebooted = pool.state()[index].attrs().in_use.is_some_and(|boot| boot != pool.boot());
        if !rebooted && (pool.is_synced(index) || planted(Bug::FlushWithoutSync)) {
            self.answered += 1;
            return sessions.finish(pool, key, Reply::Done, out);
        }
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

fn has_ended(sessions: &Sessions, write: Key) -> bool {
    sessions.op(write).is_none_or(|op| !op.kind().mutates())
}

//! Carries out the disk operations of a data thread, and follows the opening and closing of its pool.

use super::ThreadId;
use super::ring::Action;
use super::state::DiskIo;
use crate::counters::Counter;
use crate::disk::{DiskOp, EIO, ENOSPC};
use crate::drive::DiskId;
use crate::event::Event;
use crate::world::World;
use hostio::{Completion, Op, Token};
use store::IoResult;
use types::PoolId;

impl DiskIo {
    fn completion(mut self, result: IoResult) -> Completion {
        let result = match (result, &mut self.buf) {
            (IoResult::Read(Ok(data)), Some(buf)) => {
                buf.as_mut_slice().copy_from_slice(data.as_slice());
                Ok(data.len() as u32)
            }
            (IoResult::Read(Err(errno)) | IoResult::Done(Err(errno)), _) => Err(errno),
            _ => Ok(0),
        };
        Completion { token: self.token, result, buf: self.buf, fd: None }
    }

    fn failure(self) -> Completion {
        self.completion(IoResult::Done(Err(EIO)))
    }
}

impl World {
    fn disk_of(&mut self, id: ThreadId) -> Option<DiskId> {
        Some(DiskId { node: id.node, number: self.thread_mut(id)?.disk? })
    }

    /// Called when a thread is given `pool` to serve.
    pub(super) fn assign_disk(&mut self, id: ThreadId, pool: PoolId) {
        let number = self.disk_with(id.node, pool).number;
        if let Some(thread) = self.thread_mut(id) {
            thread.disk = Some(number);
            thread.copy_backs = 0;
        }
    }

    pub(super) fn start_disk_operation(&mut self, id: ThreadId, token: Token, op: Op) {
        let Some(at) = self.disk_of(id) else { return };
        let mut io = DiskIo { token, buf: None };
        let op = match op {
            Op::ReadAt { offset, buf, .. } => {
                let len = io.buf.insert(buf).len() as u32;
                DiskOp::Read { offset, len }
            }
            Op::WriteAt { offset, data, dsync, .. } => {
                DiskOp::Write { offset, data, durable: dsync }
            }
            Op::Sync { .. } => DiskOp::Sync { mark: self.drive(at).disk.mark() },
            Op::Zero { offset, len, .. } => {
                self.drive_mut(at).saw_extent_at(offset);
                DiskOp::Zero { offset, len }
            }
            op => return self.violation(format!("the simulator cannot carry out {op:?}")),
        };
        let is_weak =
            matches!(op, DiskOp::Read { offset, .. } if self.meets_weak_block(at, offset));
        // The pool may have been closed later in the same turn.
        if is_weak || self.store(at).is_none() {
            if let Some(thread) = self.thread_mut(id) {
                thread.completions.push(io.failure());
            }
            return;
        }

        let is_sync = matches!(op, DiskOp::Sync { .. } | DiskOp::Write { durable: true, .. });
        let delay = self.disk_time(at, is_sync);
        let number = self.drive_mut(at).disk.submit(op);
        let Some(thread) = self.thread_mut(id) else { return };
        thread.disk_ios.insert(number, io);
        let in_flight = thread.disk_ios.len();
        self.checks.bounds.disk_queue(in_flight);
        self.after(delay, Event::Disk { thread: id, run: self.nodes[id.node].run, io: number });
    }

    pub(crate) fn disk_done(&mut self, id: ThreadId, number: u64) {
        let Some(at) = self.disk_of(id) else { return };
        let io = self.thread_mut(id).and_then(|thread| thread.disk_ios.remove(&number));
        let Some(io) = io else { return };
        // The disk forgets its operations when it loses its cache.
        let result = self.drive_mut(at).disk.complete(number).unwrap_or(IoResult::Done(Err(EIO)));
        if matches!(result, IoResult::Done(Err(ENOSPC))) {
            self.counters.count(Counter::NoSpace, 1);
        }
        if let Some(thread) = self.thread_mut(id) {
            thread.completions.push(io.completion(result));
        }
    }

    /// Called after the turn in which a thread has begun to serve its pool.
    pub(super) fn pool_opened(&mut self, id: ThreadId) {
        let Some(at) = self.disk_of(id) else { return };
        if self.nodes[at.node].started < self.now {
            self.nodes[at.node].pool_reopened(self.now);
            self.counters.count(Counter::Reopens, 1);
        }
        self.repair_unverified(at);
        self.disk_has_changed(at);
        self.check_extents(at);
        self.note_catalog(at);
    }

    /// Called after the turn in which a thread has dropped its store, which counts as a power cut of
    /// that disk (R13). The daemon may die before any of the turn's `actions` is carried out.
    pub(super) fn pool_closed(&mut self, id: ThreadId, actions: &[Action]) {
        let Some(at) = self.disk_of(id) else { return };
        if actions.iter().any(is_pool_failure) {
            self.check_pool_failure(at);
            self.counters.count(Counter::DiskErrors, 1);
            let is_alone = self.nodes[at.node].stores().next().is_some();
            self.counters.count(Counter::LoneDiskErrors, is_alone.into());
        }
        self.disk_lost_cache(at);
        if let Some(thread) = self.thread_mut(id) {
            let in_flight = std::mem::take(&mut thread.disk_ios);
            thread.completions.extend(in_flight.into_values().map(DiskIo::failure));
        }
    }

    pub(crate) fn disk_lost_cache(&mut self, at: DiskId) {
        self.nodes[at.node].lose_cache(at.number, self.now, &mut self.rng);
        self.checks.lost_power(at, self.now);
    }

    pub(super) fn catalog_written(&mut self, id: ThreadId) {
        if let Some(at) = self.disk_of(id) {
            self.note_catalog(at);
        }
    }

    pub(super) fn count_copy_backs(&mut self, id: ThreadId) {
        let Some(thread) = self.thread_mut(id) else { return };
        let Some(total) = thread.code.store().map(|store| store.stats().copied_back_extents) else {
            return;
        };
        let counted = std::mem::replace(&mut thread.copy_backs, total);
        self.counters.count(Counter::CopyBacks, total - counted);
    }

    /// The pool that the daemon has found on a disk, or expects there.
    pub(crate) fn pool_id(&self, at: DiskId) -> PoolId {
        self.store(at).map_or(self.drive(at).pool, |store| store.stats().pool)
    }
}

fn is_pool_failure(action: &Action) -> bool {
    matches!(action, Action::StoreEvent(store::Event::PoolFailed { .. }))
}

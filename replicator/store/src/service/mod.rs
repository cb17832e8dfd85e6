//! Serves requests. This file dispatches them, and the submodules implement each kind.
//!
//! All handlers follow one pattern: validate the request, register it with [`Sessions`], and call
//! the [`Pool`] until something has to be waited for. [`Service::advance`] later resumes the
//! request by its key. Each handler receives only the parts of the service that it may change.

mod admin;
mod backlog;
mod barrier;
mod check;
mod differences;
mod dirty;
mod flush;
mod gather;
mod hot_zones;
mod isr_mark;
mod merge;
mod op;
mod opening_marks;
mod query;
mod read;
mod repair;
mod revert;
mod sessions;
mod shutdown;
mod streams;
mod write;
mod zeroes;

use std::ops::Range;

use types::{BLOCK, EraStamp};
use wire::{Durability, Reply, Request, SyncPoint, WireError};

use self::dirty::DirtyBitmaps;
use self::flush::Flushes;
use self::merge::Merges;
use self::op::{Content, Op, OpKind, Replacement, Scope};
use self::opening_marks::OpeningMarks;
use self::sessions::{Caller, Sessions};
use self::shutdown::ShutdownProgress;
use self::streams::Streams;
use crate::api::{Admin, Event, Input, Output, PoolStats};
use crate::pool::{Completion, Pool, Waiter};
use crate::slab::Key;

/// The volatile state of sessions and requests.
#[derive(Debug, Default)]
pub(crate) struct Service {
    started: bool,
    sessions: Sessions,
    merges: Merges,
    streams: Streams,
    flushes: Flushes,
    dirty: DirtyBitmaps,
    opening_marks: OpeningMarks,
    shutdown: ShutdownProgress,
}

impl Service {
    /// Adds the service's counters to those of the pool.
    pub(crate) fn stats(&self, pool: &Pool) -> PoolStats {
        self.merges.stats(pool, PoolStats { flushes: self.flushes.answered(), ..pool.stats() })
    }

    pub(crate) fn refuse_new_epochs(&mut self, refuse: bool) {
        self.sessions.refuse_new_epochs(refuse);
    }

    pub(crate) fn step(&mut self, pool: &mut Pool, input: Input, out: &mut Vec<Output>) {
        let sessions = &mut self.sessions;
        if !self.started {
            self.started = true;
            sessions.start(pool);
            self.merges.start(pool);
            self.opening_marks = OpeningMarks::of(pool);
        }
        match input {
            Input::Open { session, .. } if self.shutdown.has_begun() => {
                let reason = "the pool is being shut down".to_owned();
                sessions::refuse(session, WireError::Refused { reason }, out);
            }
            Input::Open { session, hello } => sessions.open(pool, session, &hello, out),
            Input::Request { session, seq, request } => {
                if let Some(caller) = sessions.admit(pool, session, seq, &request, out)
                    && let Err(error) = self.request(pool, &caller, request, out)
                {
                    self.sessions.reply(pool, &caller, Reply::Failed(error), out);
                }
            }
            Input::Disconnected { session } => sessions.forget(session),
            Input::Io { id, result } => {
                if let Some(completion) = pool.complete(id, result, out) {
                    self.completed(pool, completion, out);
                }
                self.finish_reads(pool, out);
            }
            Input::Admin { op, admin: Admin::Probe } if pool.failed().is_none() => {
                out.push(pool.probe(op))
            }
            Input::Admin { op, admin: Admin::WriteChecksums } if pool.failed().is_none() => {
                pool.write_out_all(Waiter::Admin(op))
            }
            Input::Admin { op, admin: Admin::Shutdown } if pool.failed().is_none() => {
                self.shutdown.begin(sessions, op, out)
            }
            Input::Admin { op, admin: Admin::RefuseNewEpochs(refuse) } => {
                sessions.refuse_new_epochs(refuse);
                out.push(Output::AdminDone { op, result: Ok(()) });
            }
            Input::Admin { op, admin } => {
                admin::run(pool, sessions, &mut self.streams, &mut self.dirty, op, &admin, out);
            }
            Input::Tick if pool.failed().is_some() => {}
            Input::Tick => {
                pool.retry_writes(out);
                sessions.try_seals(pool, out);
                let timers = pool.space().retry().into_iter().chain(self.merges.timer());
                let timers = timers.chain([pool.scrub_timer()]);
                out.extend(timers.filter(|at| *at > pool.now()).map(Output::Timer));
            }
        }
        if pool.failed().is_none() {
            self.pump(pool, out);
            while pool.is_read_due() {
                self.finish_reads(pool, out);
                self.pump(pool, out);
            }
        }
    }

    #[inline]
    fn finish_reads(&mut self, pool: &mut Pool, out: &mut Vec<Output>) {
        while let Some(read) = pool.next_read(|key| self.sessions.op(key).map(Op::replica), out) {
            self.completed(pool, read, out);
        }
    }

    /// Starts a request, or returns the reason to refuse it.
    fn request(
        &mut self,
        pool: &mut Pool,
        caller: &Caller,
        request: Request,
        out: &mut Vec<Output>,
    ) -> Result<(), WireError> {
        let sessions = &mut self.sessions;
        let replica = &pool.state()[caller.replica];
        let stamp = |era| EraStamp { epoch: caller.epoch, era };
        if let Request::Repair { offset, .. }
        | Request::RepairChecksum { offset, .. }
        | Request::Check { offset, trust: true, .. } = request
        {
            self.merges.abort_copy_backs(pool, replica.family(), offset);
        }
        match request {
            Request::Write { offset, data, crc, era, durability } => {
                let stamp = stamp(era);
                let crcs = write::check_data(replica, offset, &data, crc, stamp)?;
                let is_durable = durability != Durability::Cached;
                if zeroes::replaces_write(pool, caller.replica, offset, &data, &crcs) {
                    self.begin_zeroes(
                        pool,
                        caller,
                        offset..offset + crcs.bytes(),
                        stamp,
                        is_durable,
                        out,
                    );
                    return Ok(());
                }
                self.dirty.written(caller.replica, offset..offset + data.len() as u64);
                let content = Content::Data(data, crcs);
                let key =
                    sessions.begin(caller, OpKind::Write { offset, content, stamp, is_durable });
                write::start(pool, sessions, &mut self.merges, &mut self.streams, key, out);
            }
            Request::MarkLost { offset, era } => {
                let stamp = stamp(era);
                write::check(replica, "lost block", offset, BLOCK, stamp)?;
                self.dirty.written(caller.replica, offset..offset + BLOCK);
                self.opening_marks.forget(replica.attrs().replica);
                let kind =
                    OpKind::Write { offset, content: Content::Lost, stamp, is_durable: false };
                let key = sessions.begin(caller, kind);
                write::start(pool, sessions, &mut self.merges, &mut self.streams, key, out);
            }
            Request::Check { snapshot, base, offset, len, trust } => {
                let scope = Scope { snapshot, base, offset, len: len.into(), trust };
                check::begin(pool, sessions, caller, scope, out)?
            }
            Request::Repair { snapshot, offset, data } => repair::begin(
                pool,
                sessions,
                caller,
                snapshot,
                offset,
                Replacement::Data(data),
                out,
            )?,
            Request::RepairChecksum { snapshot, offset, crc } => {
                let checksum = Replacement::Checksum(crc);
                repair::begin(pool, sessions, caller, snapshot, offset, checksum, out)?
            }
            Request::Unverified { first } => {
                sessions.reply(pool, caller, query::unverified(pool, caller.replica, first), out)
            }
            Request::Discard { offset, len, era } | Request::WriteZeroes { offset, len, era } => {
                write::check(replica, "discard", offset, len, stamp(era))?;
                self.begin_zeroes(pool, caller, offset..offset + len, stamp(era), false, out);
            }
            Request::MarkIntent { offset, len, era } => {
                write::check(replica, "mark", offset, len, stamp(era))?;
                self.dirty.marked(caller.replica, offset..offset + len);
                let key =
                    sessions.begin(caller, OpKind::MarkIntent { offset, len, stamp: stamp(era) });
                write::mark(pool, sessions, key, out);
            }
            Request::Read { offset, len } => {
                read::data(pool, sessions, caller, None, offset, len, out)?
            }
            Request::ReadSnapshot { snapshot, offset, len } => {
                read::data(pool, sessions, caller, Some(snapshot), offset, len, out)?
            }
            Request::Hash { offset, len } => {
                read::hashes(pool, sessions, caller, None, offset, len, out)?
            }
            Request::HashSnapshot { snapshot, offset, len } => {
                read::hashes(pool, sessions, caller, Some(snapshot), offset, len, out)?
            }
            Request::Flush => self.flushes.begin(pool, sessions, caller, out),
            Request::OrderedFlush => self.flushes.begin_ordered(sessions, caller),
            Request::CloseEra { era } => {
                barrier::close_era(pool, sessions, caller, stamp(era), out)
            }
            Request::PrepareSnapshot => {
                pool.begin_catch_up(caller.replica, sessions.begin(caller, OpKind::Record))
            }
            Request::Snapshot { snapshot, size } => {
                barrier::snapshot(pool, sessions, caller, snapshot, size)?
            }
            Request::Revert { snapshot, era } => {
                self.opening_marks.forget(replica.attrs().replica);
                revert::start(pool, sessions, caller, snapshot, stamp(era), out)?;
                self.dirty.remove_replica(caller.replica);
            }
            Request::Close { clean } => barrier::close(pool, sessions, caller, clean, out)?,
            Request::MarkIsr(mark) => {
                self.opening_marks.marked(replica.attrs().replica, mark);
                isr_mark::store(pool, sessions, caller, mark, out)?
            }
            Request::OpeningMark => {
                let mark = self.opening_marks.get(replica.attrs().replica);
                sessions.reply(pool, caller, Reply::Mark(mark), out);
            }
            Request::AnnounceTransfer { snapshot, target } => {
                self.opening_marks.transfer_begins(replica.attrs().replica, snapshot, target);
                sessions.reply(pool, caller, Reply::Done, out);
            }
            Request::Seal => {
                self.opening_marks.sealed(replica.attrs().replica, caller.epoch);
                sessions.seal(pool, caller, out);
            }
            Request::Ping { lease } => {
                sessions.set_lease(caller, lease);
                let available = pool.space().available(pool.state(), caller.replica);
                let suspect = pool.suspects(caller.replica).next();
                let cache = pool.disk_cache();
                let pong = Reply::Pong { stalled_ms: pool.stalled_ms(), available, suspect, cache };
                sessions.reply(pool, caller, pong, out);
            }
            Request::Snapshots => sessions.reply(pool, caller, query::snapshots(replica), out),
            Request::Intents { above, first } => sessions.reply(
                pool,
                caller,
                query::intents(pool.state(), caller.replica, above, first),
                out,
            ),
            Request::SyncPoint { number } => {
                self.dirty.advance(caller.replica, SyncPoint { epoch: caller.epoch, number });
                sessions.reply(pool, caller, Reply::Done, out);
            }
            Request::Dirty { first } => {
                sessions.reply(pool, caller, self.dirty.list(caller.replica, first), out)
            }
            Request::Changed { base, snapshot, first } => {
                let regions = query::changed(pool.state(), caller.replica, base, snapshot, first);
                sessions.reply(pool, caller, regions, out);
            }
            Request::Differences { snapshot, base, first } => {
                let chunks =
                    differences::list(pool.state(), caller.replica, snapshot, base, first)?;
                sessions.reply(pool, caller, chunks, out);
            }
            Request::Allocated { snapshot, first, count } => {
                let regions =
                    query::allocated(pool.state(), caller.replica, snapshot, first, count);
                sessions.reply(pool, caller, regions, out);
            }
        }
        Ok(())
    }

    /// Starts a discard or a write of zeros, which has been validated.
    fn begin_zeroes(
        &mut self,
        pool: &mut Pool,
        caller: &Caller,
        bytes: Range<u64>,
        stamp: EraStamp,
        is_durable: bool,
        out: &mut Vec<Output>,
    ) {
        let kind =
            OpKind::Zeroes { offset: bytes.start, len: bytes.end - bytes.start, stamp, is_durable };
        self.dirty.zeroed(pool.state(), caller.replica, bytes);
        let key = self.sessions.begin(caller, kind);
        self.advance(pool, key, out);
    }

    fn completed(&mut self, pool: &mut Pool, completion: Completion, out: &mut Vec<Output>) {
        let sessions = &mut self.sessions;
        if matches!(
            completion,
            Completion::Write { .. } | Completion::Read { .. } | Completion::Check { .. }
        ) {
            self.merges.note_use();
        }
        match completion {
            Completion::Write { op: key } => {
                if let Some(op) = sessions.op_mut(key) {
                    op.io_ended();
                }
                self.advance(pool, key, out);
            }
            Completion::Read { op, at, verdict } => {
                read::ended(pool, sessions, op, at, verdict, out)
            }
            Completion::Check { op, at, blocks, data } => match sessions.op(op).map(Op::kind) {
                Some(OpKind::Repair(_)) => {
                    let old = data.unreadable.is_empty().then_some(&data.data);
                    repair::read_ended(pool, sessions, op, blocks[0], old, out)
                }
                _ => check::read_ended(pool, sessions, op, at, &blocks, &data, out),
            },
            Completion::Repair { op } => sessions.finish(pool, op, Reply::Done, out),
            Completion::MergeRead { extent, data } => {
                self.merges.read_ended(pool, extent, data, out)
            }
            Completion::MergeWrite { extent } => self.merges.write_ended(extent),
            Completion::Progress => {
                while let Some(waiter) = pool.next_woken(out) {
                    match waiter {
                        Waiter::Op(key) => self.advance(pool, key, out),
                        Waiter::Admin(op) => out.push(Output::AdminDone { op, result: Ok(()) }),
                        Waiter::Seal(index) => self.sessions.try_seal(pool, index, out),
                        Waiter::Shutdown => pool.shut_down(),
                        Waiter::Merges => self.merges.synced(pool),
                    }
                }
            }
            Completion::Failed(errno) => {
                out.push(Output::Event(Event::PoolFailed { errno }));
                sessions.close_all(out);
                pool.abandon(errno, out);
            }
        }
    }

    /// Resumes a request after a wait.
    fn advance(&mut self, pool: &mut Pool, key: Key, out: &mut Vec<Output>) {
        let Self { sessions, merges, streams, flushes, .. } = self;
        let Some(op) = sessions.op(key) else { return };
        match op.kind() {
            OpKind::Write { .. } | OpKind::Zeroes { .. } if !sessions.is_waiting(key) => {
                if write::has_ended(pool, sessions, key) {
                    flushes.write_ended(pool, sessions, key, out);
                }
            }
            OpKind::Write { .. } => write::start(pool, sessions, merges, streams, key, out),
            OpKind::Zeroes { .. } => zeroes::start(pool, sessions, merges, flushes, key, out),
            OpKind::MarkIntent { .. } => write::mark(pool, sessions, key, out),
            OpKind::Read { .. } | OpKind::Hash { .. } => read::advance(pool, sessions, key, out),
            // It waits only for its own disk I/O.
            OpKind::Check(_) => {}
            OpKind::Repair(_) => repair::start(pool, sessions, key, out),
            OpKind::Record => sessions.finish(pool, key, Reply::Done, out),
            OpKind::Flush => flushes.advance(pool, sessions, key, out),
            OpKind::CloseEra { .. } | OpKind::Snapshot { .. } | OpKind::Close => {
                barrier::advance(pool, sessions, key, out)
            }
        }
    }

    /// Resumes the requests whose wait for extents is over.
    #[inline]
    fn serve_claims(&mut self, pool: &mut Pool, out: &mut Vec<Output>) {
        while let Some(key) = pool.next_served(|key| self.sessions.is_waiting(key)) {
            self.advance(pool, key, out);
        }
        pool.refill(out);
    }

    /// Does the background work that follows every input.
    fn pump(&mut self, pool: &mut Pool, out: &mut Vec<Output>) {
        pool.reclaim(out);
        if self.dirty.free_some() {
            out.push(Output::Timer(pool.now()));
        }
        while let Some(key) = pool.next_caught_up() {
            self.advance(pool, key, out);
        }
        self.merges.advance_copy_backs(pool, &self.sessions, out);
        self.merges.end_round(pool, out);
        while let Some(key) = self.merges.next_woken() {
            self.advance(pool, key, out);
        }
        for key in self.sessions.unblocked_writes() {
            self.advance(pool, key, out);
        }
        self.serve_claims(pool, out);
        self.merges.pump(pool, &mut self.sessions, out);
        if pool.expect_merges(self.merges.is_freeing()) {
            self.serve_claims(pool, out);
        }
        self.shutdown.pump(pool, &self.sessions, out);
        while let Some(key) = pool.write_out(|key| self.sessions.op(key).map(Op::replica), out) {
            self.advance(pool, key, out);
        }
        self.flushes.release(pool, &mut self.sessions, out);
    }
}

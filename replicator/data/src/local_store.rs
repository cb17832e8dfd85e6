//! This thread's pool: the store's state machine and its disk operations in the ring.
//!
//! After a disk error the store is dropped (R13). Each operation in the ring keeps the pool's file
//! open, and with it the lock, so the pool cannot be reopened before the last one has ended (R12).

use crate::command::{Answer, DataError, DataEvent};
use crate::context::{Attachment, Context, Work};
use crate::meter::{IoStatistics, Meter, Operation};
use crate::owner::POOL;
use crate::pool::OpenPool;
use hostio::{Completion, Fd, Op, Token};
use nix::libc::{EIO, EOPNOTSUPP};
use std::collections::BTreeMap;
use store::{Admin, Event, Input, IoId, IoResult, Output, SessionId, Store};
use tracing::warn;
use types::plant::{Bug, planted};
use types::{BufMut, Instant, PoolId};
use wire::{Hello, Reply, Request, WireError};

/// An attachment is refused once this many of its requests have made the store panic. A single panic
/// may have had another cause.
const MAX_PANICS: usize = 2;

/// A disk operation in flight.
#[derive(Clone, Copy, Debug)]
struct DiskIo {
    id: IoId,
    /// For a read, the number of bytes that must be transferred.
    read_len: Option<u64>,
}

impl DiskIo {
    #[inline]
    fn result_of(self, completion: Completion) -> IoResult {
        match (self.read_len, completion.buf) {
            (Some(len), Some(buf)) => IoResult::Read(match completion.result {
                Ok(bytes) if u64::from(bytes) == len => Ok(buf.freeze()),
                // A short read means that the pool's device has shrunk.
                Ok(_) => Err(EIO),
                Err(errno) => Err(errno),
            }),
            (Some(_), None) => IoResult::Read(Err(EIO)),
            (None, _) => IoResult::Done(completion.result.map(|_| ())),
        }
    }
}

/// An output of the store that the caller must deliver to the client of a session.
pub(crate) enum SessionOutput {
    Reply { session: SessionId, seq: u64, reply: Reply },
    Closed(SessionId),
}

#[derive(Default)]
pub(crate) struct LocalStore {
    pool: Option<OpenPool>,
    /// A reopened pool that waits for operations on its predecessor, which may be another device.
    next: Option<OpenPool>,
    timer: Option<Instant>,
    /// Indexed by the low 32 bits of the store's [`IoId`].
    in_flight: Vec<Option<DiskIo>>,
    meter: Meter,
    checksum_errors: u64,
    admin_answers: BTreeMap<u64, Answer<()>>,
    last_admin: u64,
    /// The sender of each request during which the store has panicked.
    blamed: Vec<Attachment>,
}

fn is_banned(blamed: &[Attachment], hello: &Hello) -> bool {
    blamed.iter().filter(|sender| **sender == Attachment::of(hello)).count() >= MAX_PANICS
}

fn refuse(session: SessionId, reason: &str, outputs: &mut Vec<Output>) {
    let reply = Reply::Failed(WireError::Refused { reason: reason.to_owned() });
    outputs.extend([Output::Reply { session, seq: 0, reply }, Output::CloseSession { session }]);
}

impl LocalStore {
    /// Gives the store one input. The caller passes each output to [`Self::perform`].
    pub(crate) fn step(&mut self, now: Instant, input: Input, outputs: &mut Vec<Output>) {
        match (&mut self.pool, input) {
            // Another pool must not report the replica as missing (R11).
            (pool, Input::Open { session, hello })
                if pool.as_ref().is_none_or(|open| open.id != hello.pool) =>
            {
                refuse(session, "its pool is out of service", outputs);
            }
            // Its engine would resend the request, and close the pool of all other volumes again.
            (_, Input::Open { session, hello }) if is_banned(&self.blamed, &hello) => {
                let reason = "a request of this attachment has repeatedly made its pool panic";
                refuse(session, reason, outputs);
            }
            // The reply to a ping reports the disk's cache mode.
            (Some(pool), input @ Input::Request { request: Request::Ping { .. }, .. }) => {
                pool.store.set_write_through(pool.device.is_write_through());
                pool.store.take(now, input, outputs);
            }
            (Some(pool), input) => pool.store.take(now, input, outputs),
            (None, Input::Admin { op, .. }) => {
                if let Some(answer) = self.admin_answers.remove(&op) {
                    let _ = answer.send(Err(DataError::PoolClosed));
                }
            }
            (None, _) => {}
        }
    }

    /// Records that a request of `attachment` has made the store panic.
    pub(crate) fn blame(&mut self, attachment: Attachment) {
        self.blamed.push(attachment);
    }

    /// Takes over a reopened pool.
    pub(crate) fn serve(&mut self, cx: &mut Context, pool: OpenPool) {
        self.next = Some(pool);
        self.resume(cx);
    }

    /// Drops the store without a flush, like a power cut. Returns the id of the pool if it was open.
    pub(crate) fn close(&mut self) -> Option<PoolId> {
        let pool = self.pool.take().or_else(|| self.next.take())?;
        // This comes before anything else, so that a daemon that is killed now does not pass for one
        // that has kept its unflushed writes (R9).
        pool.device.forget_boot();
        for answer in std::mem::take(&mut self.admin_answers).into_values() {
            let _ = answer.send(Err(DataError::PoolClosed));
        }
        Some(pool.id)
    }

    /// Starts to serve the reopened pool, once no operation on its predecessor is in the ring.
    fn resume(&mut self, cx: &mut Context) {
        if self.pool.is_none() && self.in_flight.iter().all(Option::is_none) {
            self.pool = self.next.take();
            cx.queue(Work::Store(Input::Tick));
        }
    }

    /// Lets the store write its pending journal records. It is called once per loop iteration, so
    /// that the records of that iteration share one log block.
    pub(crate) fn persist(&mut self, outputs: &mut Vec<Output>) {
        if let Some(pool) = &mut self.pool {
            pool.store.persist(outputs);
        }
    }

    /// Carries out one output of the store, or returns it if it is addressed to a session.
    #[inline]
    pub(crate) fn perform(&mut self, cx: &mut Context, output: Output) -> Option<SessionOutput> {
        match output {
            Output::Reply { session, seq, reply } => {
                return Some(SessionOutput::Reply { session, seq, reply });
            }
            Output::CloseSession { session } => return Some(SessionOutput::Closed(session)),
            Output::Read { id, offset, len } => {
                let fd = Fd::clone(&self.pool.as_ref()?.fd);
                let buf = BufMut::with_len(len as usize);
                self.submit(cx, id, Operation::Read(len.into()), Op::ReadAt { fd, offset, buf });
            }
            Output::Write { id, offset, data, durable } => {
                let fd = Fd::clone(&self.pool.as_ref()?.fd);
                let write = Operation::Write(data.len() as u64);
                let dsync = durable && !planted(Bug::DropDsync);
                self.submit(cx, id, write, Op::WriteAt { fd, offset, data, dsync });
            }
            Output::Sync { id } => {
                let fd = Fd::clone(&self.pool.as_ref()?.fd);
                self.submit(cx, id, Operation::Flush, Op::Sync { fd });
            }
            Output::Zero { id, .. } if !self.pool.as_ref()?.device.may_zero_range() => {
                cx.queue(Work::Store(Input::Io { id, result: IoResult::Done(Err(EOPNOTSUPP)) }));
            }
            Output::Zero { id, offset, len } => {
                let fd = Fd::clone(&self.pool.as_ref()?.fd);
                self.submit(cx, id, Operation::Discard(len), Op::Zero { fd, offset, len });
            }
            Output::AdminDone { op, result } => {
                if let Some(answer) = self.admin_answers.remove(&op) {
                    let _ = answer.send(result.map_err(DataError::Store));
                }
            }
            Output::Timer(at) => {
                self.timer = Some(self.timer.map_or(at, |earlier| earlier.min(at)));
            }
            Output::Event(event) => self.report(cx, event),
        }
        None
    }

    fn submit(&mut self, cx: &mut Context, id: IoId, operation: Operation, op: Op) {
        self.meter.begin(cx.now(), id.0, operation);
        let read_len = if let Operation::Read(len) = operation { Some(len) } else { None };
        let index = id.0 as u32;
        let slot = index as usize;
        if self.in_flight.len() <= slot {
            self.in_flight.resize(slot + 1, None);
        }
        self.in_flight[slot] = Some(DiskIo { id, read_len });
        cx.ring().submit(Token { owner: POOL, op: index }, op);
    }

    /// Queues the result of a disk operation for the store.
    pub(crate) fn completed(&mut self, cx: &mut Context, completion: Completion) {
        let slot = completion.token.op as usize;
        let Some(io) = self.in_flight.get_mut(slot).and_then(Option::take) else { return };
        let result = io.result_of(completion);
        // A disk that does not support zeroing a range is not counted as failing.
        let succeeded =
            matches!(result, IoResult::Read(Ok(_)) | IoResult::Done(Ok(()) | Err(EOPNOTSUPP)));
        self.meter.end(cx.now(), io.id.0, succeeded);
        // The store that asked for this operation has been dropped.
        if self.pool.is_none() {
            return self.resume(cx);
        }
        cx.queue(Work::Store(Input::Io { id: io.id, result }));
    }

    fn report(&mut self, cx: &Context, event: Event) {
        match event {
            Event::PoolFull => {
                warn!("the pool is out of space: writes that need a new extent are waiting");
                if let Some(pool) = &self.pool {
                    cx.report(DataEvent::PoolFull { pool: pool.id });
                }
            }
            Event::PoolFailed { errno } => {
                if let Some(pool) = self.close() {
                    cx.report(DataEvent::PoolClosed { pool, errno });
                }
            }
            Event::MetadataDamaged { part } => {
                if let Some(pool) = &self.pool {
                    cx.report(DataEvent::MetadataDamaged { pool: pool.id, part });
                }
            }
            Event::LogEndUnreadable => {
                if let Some(pool) = &self.pool {
                    cx.report(DataEvent::LogEndUnreadable { pool: pool.id });
                }
            }
            Event::ReadError { replica, offset, errno } => {
                warn!(%replica, offset, errno, "disk read error; another replica will be read");
            }
            Event::ChecksumMismatch { replica, offset } => {
                self.checksum_errors += 1;
                warn!(%replica, offset, "a block did not match its checksum and was not served");
            }
        }
    }

    /// Queues an administrative operation. `answer` receives its result.
    pub(crate) fn admin(&mut self, cx: &mut Context, admin: Admin, answer: Answer<()>) {
        self.last_admin += 1;
        self.admin_answers.insert(self.last_admin, answer);
        cx.queue(Work::Store(Input::Admin { op: self.last_admin, admin }));
    }

    /// Queues a tick for the store if its timer has expired.
    pub(crate) fn tick(&mut self, cx: &mut Context) {
        if self.timer.take_if(|at| *at <= cx.now()).is_some() {
            cx.queue(Work::Store(Input::Tick));
        }
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.timer
    }

    /// Whether a disk operation is in flight.
    pub(crate) fn is_busy(&self) -> bool {
        self.meter.is_busy()
    }

    /// The store, unless the pool is closed.
    pub(crate) fn open(&self) -> Result<&Store, DataError> {
        self.pool.as_ref().map(OpenPool::store).ok_or(DataError::PoolClosed)
    }

    pub(crate) fn disk_statistics(&self, now: Instant) -> IoStatistics {
        self.meter.read(now)
    }

    pub(crate) fn checksum_errors(&self) -> u64 {
        self.checksum_errors
    }
}

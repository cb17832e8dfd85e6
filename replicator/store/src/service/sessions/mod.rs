//! Sessions, their requests in progress, and seals (R3).
//!
//! ```text
//!  Open ──▶ refused (reply 0, closed)
//!   │
//!   ▼  Seal: promise, close all others        record durable, I/O of others done,
//!  open ─────────────────────────▶ sealing ─── lease of others over ───▶ sealed ──▶ Close
//!                                    │
//!                                    └── a later Seal closes it
//! ```
//!
//! A reader of snapshots has no part in all that: nothing that it reads ever changes.
//!
//! A replica has at most one sealed session: a seal closes every other one that is not of a higher
//! epoch, also an earlier connection of the same engine, so nothing of an old connection can land
//! after something of the new one.
//!
//! Every request begins and ends here and every reply leaves from here, so no kind of request can forget to hold up a
//! seal or to renew the [`lease`].

mod admission;
mod lease;

use std::collections::BTreeMap;

use types::plant::{Bug, planted};
use types::{ContentHash, EngineInstance, Epoch, Instant};
use wire::{Hello, Reply, Request, Role, SealInfo, WireError};

use self::admission::Phase;
use self::lease::{Holder, Lease};
use super::op::{Op, OpKind};
use crate::api::{Output, SessionId};
use crate::format::layout::ReplicaIndex;
use crate::format::record::Change;
use crate::pool::{Claim, Demand, Grant, Pool, RecordSeq, Waiter};
use crate::slab::{Key, Slab};

/// Who made a request that was admitted. Its replica exists and has not failed.
#[derive(Debug)]
pub(super) struct Caller {
    session: SessionId,
    seq: u64,
    pub(super) replica: ReplicaIndex,
    pub(super) epoch: Epoch,
    pub(super) instance: EngineInstance,
    role: Role,
}

/// A session that said an acceptable [`Hello`].
#[derive(Debug)]
struct Session {
    id: SessionId,
    replica: ReplicaIndex,
    engine: Holder,
    role: Role,
    phase: Phase,
    /// Requests not yet answered.
    ops: u32,
}

impl Session {
    fn holds_lease(&self) -> bool {
        self.role == Role::Engine && self.phase != Phase::Open
    }

    /// A reply, which renews the `lease` of its replica (R8).
    fn reply(&self, lease: &mut Lease, now: Instant, seq: u64, reply: Reply) -> Output {
        if self.holds_lease() {
            lease.renew(&self.engine, now);
        }
        Output::Reply { session: self.id, seq, reply }
    }
}

/// A request in progress.
#[derive(Debug)]
struct Pending {
    session: SessionId,
    seq: u64,
    role: Role,
    /// Whether it has submitted something to the disk that a seal waits for.
    submitted: bool,
    /// It has had to wait for slots.
    queued: bool,
    op: Op,
}

/// A seal that waits.
#[derive(Clone, Copy, Debug)]
struct SealWait {
    session: SessionId,
    seq: u64,
    record: RecordSeq,
}

/// What the sessions of a replica, open and closed, have going on.
#[derive(Debug, Default)]
struct Activity {
    /// Writes, discards and zeroings that came, counted.
    mutations: u64,
    /// Requests that a seal waits for.
    submitted: u32,
    lease: Lease,
    seal: Option<SealWait>,
}

#[derive(Debug, Default)]
pub(super) struct Sessions {
    open: BTreeMap<SessionId, Session>,
    pending: Slab<Pending>,
    replicas: BTreeMap<ReplicaIndex, Activity>,
}

/// Sessions.
impl Sessions {
    /// At the first step: the replies before the restart granted leases that may still run (R3).
    pub(super) fn start(&mut self, pool: &Pool) {
        for (index, replica) in pool.state().replicas() {
            let lease = Lease::inherited(replica.attrs(), pool.now());
            self.replicas.insert(index, Activity { lease, ..Activity::default() });
        }
    }

    pub(super) fn open(
        &mut self,
        pool: &Pool,
        id: SessionId,
        hello: &Hello,
        out: &mut Vec<Output>,
    ) {
        match admission::check_hello(pool, hello, self.open.len()) {
            Ok(replica) => {
                let Hello { epoch, instance, process, role, .. } = *hello;
                let engine = Holder { epoch, instance, process };
                let session = Session { id, replica, engine, role, phase: Phase::Open, ops: 0 };
                self.open.insert(id, session);
                self.replicas.entry(replica).or_default();
            }
            Err(error) => {
                out.push(Output::Reply { session: id, seq: 0, reply: Reply::Failed(error) });
                out.push(Output::CloseSession { session: id });
            }
        }
    }

    /// Whether a request may be served. If not it is refused, or ignored if its session is gone.
    pub(super) fn admit(
        &mut self,
        pool: &Pool,
        id: SessionId,
        seq: u64,
        request: &Request,
        out: &mut Vec<Output>,
    ) -> Option<Caller> {
        let Session { replica, ref engine, role, phase, ops, .. } = *self.open.get(&id)?;
        let error = if let Some(reason) = pool.failure(replica) {
            WireError::ReplicaFailed { reason }
        } else if let Some(reason) = admission::refusal(request, role, phase, ops) {
            invalid(reason)
        } else {
            let Holder { epoch, instance, .. } = *engine;
            return Some(Caller { session: id, seq, replica, epoch, instance, role });
        };
        self.send(pool.now(), id, seq, Reply::Failed(error), out);
        None
    }

    /// Answers a request at once.
    pub(super) fn reply(
        &mut self,
        pool: &Pool,
        caller: &Caller,
        reply: Reply,
        out: &mut Vec<Output>,
    ) {
        self.send(pool.now(), caller.session, caller.seq, reply, out);
    }

    fn send(&mut self, now: Instant, id: SessionId, seq: u64, reply: Reply, out: &mut Vec<Output>) {
        let Some(session) = self.open.get(&id) else { return };
        let replica = self.replicas.entry(session.replica).or_default();
        out.push(session.reply(&mut replica.lease, now, seq, reply));
    }

    /// Last request of a session. If its engine vouches for a replica that is marked in use, it becomes a request in
    /// progress, which [`Self::finish_close`] ends; otherwise all is over at once (R9, R20).
    pub(super) fn close(
        &mut self,
        pool: &Pool,
        caller: &Caller,
        clean: bool,
        out: &mut Vec<Output>,
    ) -> Result<Option<Key>, WireError> {
        let Some(session) = self.open.get_mut(&caller.session) else { return Ok(None) };
        let counts = clean && session.holds_lease();
        if counts && session.ops > 0 {
            return Err(invalid("a clean close while requests are in flight"));
        }
        if !counts || pool.state()[caller.replica].attrs().in_use.is_none() {
            self.reply(pool, caller, Reply::Done, out);
            self.leave(caller.session, out);
            return Ok(None);
        }
        session.phase = Phase::Closing;
        let key = self.begin(caller, OpKind::Close);
        self.submitted(key, 0);
        Ok(Some(key))
    }

    pub(super) fn finish_close(&mut self, pool: &mut Pool, key: Key, out: &mut Vec<Output>) {
        let Some(id) = self.pending.get(key).map(|pending| pending.session) else { return };
        self.finish(pool, key, Reply::Done, out);
        self.leave(id, out);
    }

    /// Ends a session at its own wish, which gives its lease back.
    fn leave(&mut self, id: SessionId, out: &mut Vec<Output>) {
        let Some(session) = self.open.get(&id) else { return };
        if let Some(replica) = self.replicas.get_mut(&session.replica) {
            replica.lease.give_back(&session.engine);
        }
        self.evict(id, out);
    }

    /// Ends a session from this side.
    fn evict(&mut self, id: SessionId, out: &mut Vec<Output>) {
        out.push(Output::CloseSession { session: id });
        self.forget(id);
    }

    fn evict_if(&mut self, chosen: impl Fn(&Session) -> bool, out: &mut Vec<Output>) {
        let sessions = self.open.values().filter(|session| chosen(session));
        for id in sessions.map(|session| session.id).collect::<Vec<_>>() {
            self.evict(id, out);
        }
    }

    /// Ends all sessions of a replica.
    pub(super) fn evict_all(&mut self, index: ReplicaIndex, out: &mut Vec<Output>) {
        self.evict_if(|session| session.replica == index, out);
    }

    /// The same for one that is deleted.
    pub(super) fn remove_replica(&mut self, index: ReplicaIndex, out: &mut Vec<Output>) {
        self.evict_all(index, out);
        self.replicas.remove(&index);
    }

    /// Forgets a session and its requests that submitted nothing yet. Its lease runs on.
    pub(super) fn forget(&mut self, id: SessionId) {
        let Some(session) = self.open.remove(&id) else { return };
        for key in self.keys(|pending| pending.session == id && !pending.submitted) {
            self.pending.remove(key);
        }
        if let Some(replica) = self.replicas.get_mut(&session.replica) {
            replica.seal = replica.seal.filter(|wait| wait.session != id);
        }
    }
}

/// Requests in progress. A key may outlive its request: then nothing happens.
impl Sessions {
    pub(super) fn begin(&mut self, caller: &Caller, kind: OpKind) -> Key {
        let Caller { session, seq, replica, role, .. } = *caller;
        if let Some(session) = self.open.get_mut(&session) {
            session.ops += 1;
        }
        if kind.mutates()
            && let Some(replica) = self.replicas.get_mut(&replica)
        {
            replica.mutations += 1;
        }
        let op = Op::new(replica, kind);
        self.pending.insert(Pending { session, seq, role, submitted: false, queued: false, op })
    }

    pub(super) fn op(&self, key: Key) -> Option<&Op> {
        self.pending.get(key).map(|pending| &pending.op)
    }

    pub(super) fn op_mut(&mut self, key: Key) -> Option<&mut Op> {
        self.pending.get_mut(key).map(|pending| &mut pending.op)
    }

    fn keys(&self, chosen: impl Fn(&Pending) -> bool) -> Vec<Key> {
        self.pending.iter().filter(|(_, pending)| chosen(pending)).map(|(key, _)| key).collect()
    }

    /// Whether a request is there and has submitted nothing yet.
    pub(super) fn is_waiting(&self, key: Key) -> bool {
        self.pending.get(key).is_some_and(|pending| !pending.submitted)
    }

    /// Whether a request is there, and so is its session.
    pub(super) fn is_awaited(&self, key: Key) -> bool {
        self.pending.get(key).is_some_and(|pending| self.open.contains_key(&pending.session))
    }

    /// Whether writes of the replica are under way or waiting.
    pub(super) fn is_being_written(&self, index: ReplicaIndex) -> bool {
        self.pending
            .iter()
            .any(|(_, Pending { op, .. })| op.replica() == index && op.kind().mutates())
    }

    /// How many writes, discards and zeroings of the replica have come.
    pub(super) fn mutations(&self, index: ReplicaIndex) -> u64 {
        self.replicas.get(&index).map_or(0, |replica| replica.mutations)
    }

    /// Whether a request may take so many slots now. If not, it waits for zeroed ones, or is refused because there
    /// are none left for it.
    pub(super) fn claim(
        &mut self,
        pool: &mut Pool,
        key: Key,
        slots: Demand,
        out: &mut Vec<Output>,
    ) -> bool {
        let Some(pending) = self.pending.get_mut(key) else { return false };
        let claim = Claim { op: key, replica: pending.op.replica(), slots, queued: pending.queued };
        match pool.claim(claim, out) {
            Grant::Now => return true,
            Grant::Queued => pending.queued = true,
            Grant::Refused => self.finish(pool, key, Reply::Failed(WireError::NoSpace), out),
        }
        false
    }

    /// A request has begun to take effect, with `ios` more disk operations: from here a seal waits for its end (R3).
    /// Not for one of a reader: no seal closes it, and it may always have something under way.
    pub(super) fn submitted(&mut self, key: Key, ios: u32) {
        let Some(pending) = self.pending.get_mut(key) else { return };
        pending.op.io_began(ios);
        if pending.submitted || pending.role == Role::Reader {
            return;
        }
        pending.submitted = true;
        if let Some(replica) = self.replicas.get_mut(&pending.op.replica()) {
            replica.submitted += 1;
        }
    }

    /// Ends a request: `reply`, or the error that it met on its way.
    pub(super) fn finish(
        &mut self,
        pool: &mut Pool,
        key: Key,
        reply: Reply,
        out: &mut Vec<Output>,
    ) {
        let Some(op) = self.op(key) else { return };
        // A failed replica acknowledges nothing any more, whatever its disk says of single writes.
        let failed = pool.state().replica(op.replica()).and_then(|state| state.attrs().failed);
        let reply = match (op.error(), failed) {
            (Some(error), _) => Reply::Failed(error.clone()),
            (None, Some(errno)) => Reply::Failed(WireError::Disk { errno }),
            (None, None) => reply,
        };
        self.end(pool, key, reply, out);
    }

    fn end(&mut self, pool: &mut Pool, key: Key, reply: Reply, out: &mut Vec<Output>) {
        let Some(pending) = self.pending.remove(key) else { return };
        let index = pending.op.replica();
        // A deleted replica has no sessions.
        let Some(replica) = self.replicas.get_mut(&index) else { return };
        if pending.submitted {
            replica.submitted -= 1;
            if pending.op.kind().mutates() {
                pool.write_finished(index);
            }
        }
        if let Some(session) = self.open.get_mut(&pending.session) {
            session.ops -= 1;
            out.push(session.reply(&mut replica.lease, pool.now(), pending.seq, reply));
        }
        if replica.seal.is_some() {
            self.try_seal(pool, index, out);
        }
    }

    /// Ends with `error` the requests of a replica that have submitted nothing.
    pub(super) fn abort_waiting(
        &mut self,
        pool: &mut Pool,
        index: ReplicaIndex,
        error: &WireError,
        out: &mut Vec<Output>,
    ) {
        for key in self.keys(|pending| pending.op.replica() == index && !pending.submitted) {
            self.end(pool, key, Reply::Failed(error.clone()), out);
        }
    }

    /// Ends all requests of a failed pool with `error`.
    pub(super) fn abort_all(&mut self, pool: &mut Pool, error: &WireError, out: &mut Vec<Output>) {
        for key in self.keys(|_| true) {
            self.end(pool, key, Reply::Failed(error.clone()), out);
        }
    }
}

/// Seals.
impl Sessions {
    pub(super) fn seal(&mut self, pool: &mut Pool, caller: &Caller, out: &mut Vec<Output>) {
        let Caller { session: id, seq, replica: index, epoch, instance, .. } = *caller;
        if self.open[&id].phase != Phase::Open {
            return self.reply(pool, caller, sealed(pool, index), out);
        }
        let state = pool.state()[index].attrs();
        // Another session may have sealed since the Hello.
        if let Err(error) = admission::check_epoch(state, epoch, instance) {
            self.reply(pool, caller, Reply::Failed(error), out);
            return self.evict(id, out);
        }
        let superseded = |session: &Session| {
            session.replica == index
                && session.id != id
                && session.role != Role::Reader
                && (session.engine.epoch <= epoch || planted(Bug::AcceptOlderEpoch))
                && !planted(Bug::SealKeepsSessions)
        };
        self.evict_if(superseded, out);
        let record = if (state.sealed, state.instance) == (epoch, instance) {
            // Perhaps promised a moment ago by a session that is gone: durable all the same.
            pool.journal().last()
        } else {
            let epoch =
                if planted(Bug::AcceptOlderEpoch) { epoch.max(state.sealed) } else { epoch };
            pool.commit(index, &Change::Seal { epoch, instance })
        };
        if let Some(replica) = self.replicas.get_mut(&index) {
            replica.seal = Some(SealWait { session: id, seq, record });
        }
        if pool.poll_durable(record, Waiter::Seal(index)) {
            self.try_seal(pool, index, out);
        }
    }

    /// Answers the seal that waits, if nothing is in its way any more (R3).
    pub(super) fn try_seal(&mut self, pool: &mut Pool, index: ReplicaIndex, out: &mut Vec<Output>) {
        let Some(replica) = self.replicas.get_mut(&index) else { return };
        let Some(wait) = replica.seal else { return };
        let busy = replica.submitted > 0 && !planted(Bug::SealBeforeIoEnds);
        // A failed pool forgets its requests, but not all of their I/O has ended.
        if pool.failed().is_some() || !pool.journal().is_durable(wait.record) || busy {
            return;
        }
        let Some(session) = self.open.get_mut(&wait.session) else {
            replica.seal = None;
            return;
        };
        if let Some(until) = replica.lease.blocks(&session.engine, pool.now()) {
            return out.push(Output::Timer(until));
        }
        replica.seal = None;
        session.phase = Phase::Sealed;
        // Not waited for: until it is on the disk, a restart only finds a lease of nobody knows whom.
        let process = session.engine.process;
        if session.role == Role::Engine && pool.state()[index].attrs().leased != Some(process) {
            let record = pool.commit(index, &Change::Leased { process });
            pool.hurry(record);
        }
        self.send(pool.now(), wait.session, wait.seq, sealed(pool, index), out);
    }

    /// Time has passed: leases may have run out.
    pub(super) fn try_seals(&mut self, pool: &mut Pool, out: &mut Vec<Output>) {
        let waiting = self.replicas.iter().filter(|(_, replica)| replica.seal.is_some());
        for index in waiting.map(|(index, _)| *index).collect::<Vec<_>>() {
            self.try_seal(pool, index, out);
        }
    }

    /// Answers the seal that waits with `error`.
    pub(super) fn abort_seal(
        &mut self,
        pool: &Pool,
        index: ReplicaIndex,
        error: WireError,
        out: &mut Vec<Output>,
    ) {
        if let Some(wait) = self.replicas.get_mut(&index).and_then(|replica| replica.seal.take()) {
            self.send(pool.now(), wait.session, wait.seq, Reply::Failed(error), out);
        }
    }
}

/// The answer to a seal.
fn sealed(pool: &Pool, index: ReplicaIndex) -> Reply {
    let state = pool.state()[index].attrs();
    Reply::Sealed(SealInfo {
        epoch: state.sealed,
        last_sealed: state.last_sealed,
        unbroken: state.in_use.is_none_or(|boot| boot == pool.boot()),
        clean: state.in_use.is_none(),
        size: state.size,
        boot: pool.boot(),
        dirty_map: true,
        hash: ContentHash::Highway,
    })
}

/// The error for a malformed request.
pub(super) fn invalid(reason: &str) -> WireError {
    WireError::Invalid { reason: reason.to_owned() }
}

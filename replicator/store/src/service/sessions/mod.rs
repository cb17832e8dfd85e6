//! Sessions, their requests in progress, and seals (R3).
//!
//! ```text
//!  Open ──▶ refused (reply 0, closed)
//!   │
//!   ▼  Seal: log it, close the others         record durable, their I/O done,
//!  open ─────────────────────────▶ sealing ─── their lease expired ────▶ sealed ──▶ Close
//!                                    │
//!                                    └── a later Seal closes it
//! ```
//!
//! Snapshot readers are exempt from all of this, because the data that they read is immutable.
//!
//! A replica has at most one sealed session. A seal closes every other session whose epoch is not
//! higher, including earlier connections of the same engine. A write from an old connection can
//! therefore never land after a write from the new one.
//!
//! Every request is registered and completed here, and every reply is sent from here. This
//! guarantees that each kind of request delays a seal and renews the [`lease`].

mod admission;
mod lease;
mod ownership;
mod repairs;

use core::time::Duration;
use std::collections::BTreeMap;
use std::ops::Range;

use types::plant::{Bug, planted};
use types::{EngineInstance, Epoch, Instant, LEASE};
use wire::{Hello, Reply, Request, Role, SealInfo, WireError};

use self::admission::Phase;
use self::lease::{Lease, LeaseOwner};
use self::ownership::OwnershipTransfers;
use self::repairs::Repairs;
use super::op::{Op, OpKind};
use crate::api::{Output, SessionId};
use crate::format::layout::ReplicaIndex;
use crate::format::record::Change;
use crate::pool::{Claim, Demand, Grant, Pool, RecordSeq, Waiter};
use crate::slab::{Key, Slab};

/// The origin of an admitted request. Its replica exists.
#[derive(Debug)]
pub(super) struct Caller {
    session: SessionId,
    seq: u64,
    pub(super) replica: ReplicaIndex,
    pub(super) epoch: Epoch,
    pub(super) instance: EngineInstance,
    role: Role,
}

/// A session whose [`Hello`] was accepted.
#[derive(Debug)]
struct Session {
    id: SessionId,
    replica: ReplicaIndex,
    engine: LeaseOwner,
    role: Role,
    phase: Phase,
    /// The length of the lease that each reply grants.
    lease: Duration,
    /// Requests not yet answered.
    ops: u32,
}

impl Session {
    fn holds_lease(&self) -> bool {
        self.role == Role::Engine && self.phase != Phase::Open
    }

    /// Builds a reply, and renews the replica's `lease` (R8).
    fn reply(&self, lease: &mut Lease, now: Instant, seq: u64, reply: Reply) -> Output {
        if self.holds_lease() {
            lease.renew(&self.engine, self.lease, now);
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
    /// The request has submitted disk I/O, so a seal must wait for it.
    submitted: bool,
    /// The request has had to wait for extents.
    queued: bool,
    op: Op,
}

/// A pending seal.
#[derive(Clone, Copy, Debug)]
struct SealWait {
    session: SessionId,
    seq: u64,
    record: RecordSeq,
}

/// The activity on a replica, from both open and closed sessions.
#[derive(Debug, Default)]
struct Activity {
    /// The number of writes, discards and zeroings received.
    mutations: u64,
    /// Requests that a seal waits for.
    submitted: u32,
    lease: Lease,
    seal: Option<SealWait>,
}

impl Activity {
    /// Notes that the disk I/O of a request, if it had any, has ended.
    fn end_io(&mut self, pool: &mut Pool, pending: &mut Pending) {
        if std::mem::take(&mut pending.submitted) {
            self.submitted -= 1;
            if pending.op.needs_sync() {
                pool.write_finished(pending.op.replica());
            }
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Sessions {
    open: BTreeMap<SessionId, Session>,
    pending: Slab<Pending>,
    replicas: BTreeMap<ReplicaIndex, Activity>,
    transfers: OwnershipTransfers,
    repairs: Repairs,
    refuses_new_epochs: bool,
}

/// Sessions.
impl Sessions {
    /// Called at the first step. Leases that were granted before the restart may still be running
    /// (R3).
    pub(super) fn start(&mut self, pool: &Pool) {
        for (index, replica) in pool.state().replicas() {
            let lease = Lease::inherited(replica.attrs(), pool.now());
            self.replicas.insert(index, Activity { lease, ..Activity::default() });
        }
    }

    pub(super) fn refuse_new_epochs(&mut self, refuse: bool) {
        self.refuses_new_epochs = refuse;
    }

    pub(super) fn open(
        &mut self,
        pool: &Pool,
        id: SessionId,
        hello: &Hello,
        out: &mut Vec<Output>,
    ) {
        match admission::check_hello(pool, hello, self.open.len()) {
            Ok(replica) if self.refuses_new_epochs && admission::is_new(pool, replica, hello) => {
                let reason = "the pool may be newer than the cluster's Raft log".to_owned();
                refuse(id, WireError::Refused { reason }, out);
            }
            Ok(replica) => {
                let Hello { epoch, instance, process, role, .. } = *hello;
                let engine = LeaseOwner { epoch, instance, process };
                let session =
                    Session { id, replica, engine, role, phase: Phase::Open, lease: LEASE, ops: 0 };
                self.open.insert(id, session);
                self.replicas.entry(replica).or_default();
            }
            Err(error) => refuse(id, error, out),
        }
    }

    /// Admits a request. If it returns `None`, the request was refused, or ignored because its
    /// session is gone.
    pub(super) fn admit(
        &mut self,
        pool: &Pool,
        id: SessionId,
        seq: u64,
        request: &Request,
        out: &mut Vec<Output>,
    ) -> Option<Caller> {
        let Session { replica, ref engine, role, phase, ops, .. } = *self.open.get(&id)?;
        if let Some(reason) = admission::refusal(request, role, phase, ops) {
            self.send(pool.now(), id, seq, Reply::Failed(invalid(reason)), out);
            return None;
        }
        let LeaseOwner { epoch, instance, .. } = *engine;
        Some(Caller { session: id, seq, replica, epoch, instance, role })
    }

    /// Sets the length of the leases that the caller's session gets from now on (R8).
    pub(super) fn set_lease(&mut self, caller: &Caller, length: Duration) {
        if let Some(session) = self.open.get_mut(&caller.session) {
            session.lease = length.min(LEASE);
        }
    }

    /// Replies to a request immediately.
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

    /// Handles a session's Close. A clean close of a replica that is marked in use becomes a
    /// pending request, which [`Self::finish_close`] completes. Any other close ends the session
    /// immediately (R9, R20).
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

    /// Ends a session at its own request, which releases its lease.
    fn leave(&mut self, id: SessionId, out: &mut Vec<Output>) {
        let Some(session) = self.open.get(&id) else { return };
        if let Some(replica) = self.replicas.get_mut(&session.replica) {
            replica.lease.release(&session.engine);
        }
        self.evict(id, out);
    }

    /// Closes a session from the store's side.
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

    /// Ends all sessions without answering their requests, as a power cut would (R13).
    pub(super) fn close_all(&mut self, out: &mut Vec<Output>) {
        self.evict_if(|_| true, out);
    }

    /// Ends all sessions of a replica.
    pub(super) fn evict_all(&mut self, index: ReplicaIndex, out: &mut Vec<Output>) {
        self.evict_if(|session| session.replica == index, out);
    }

    /// Ends all sessions of a deleted replica, and drops its state.
    pub(super) fn remove_replica(&mut self, index: ReplicaIndex, out: &mut Vec<Output>) {
        self.evict_all(index, out);
        self.replicas.remove(&index);
    }

    /// Drops a session and those of its requests that have not submitted I/O. Its lease keeps
    /// running.
    pub(super) fn forget(&mut self, id: SessionId) {
        let Some(session) = self.open.remove(&id) else { return };
        // The reads of a backup go on too, so that the damage that they find is reported.
        let is_idle = |pending: &Pending| !pending.submitted && pending.op.io() == 0;
        for key in self.keys(|pending| pending.session == id && is_idle(pending)) {
            self.pending.remove(key);
        }
        if let Some(replica) = self.replicas.get_mut(&session.replica) {
            replica.seal = replica.seal.filter(|wait| wait.session != id);
        }
    }
}

/// Requests in progress. A key may outlive its request, in which case these methods do nothing.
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

    /// Whether the request exists and has not submitted I/O yet.
    pub(super) fn is_waiting(&self, key: Key) -> bool {
        self.pending.get(key).is_some_and(|pending| !pending.submitted)
    }

    /// Whether both the request and its session still exist.
    pub(super) fn is_awaited(&self, key: Key) -> bool {
        self.pending.get(key).is_some_and(|pending| self.open.contains_key(&pending.session))
    }

    /// The replica's queued and running writes.
    pub(super) fn writes(&self, index: ReplicaIndex) -> Vec<Key> {
        self.keys(|Pending { op, .. }| op.replica() == index && op.kind().mutates())
    }

    /// The replica's running writes that have not asked to be durable.
    pub(super) fn cached_writes(&self, index: ReplicaIndex) -> Vec<Key> {
        self.keys(|Pending { op, .. }| {
            op.replica() == index && op.needs_sync() && !op.kind().is_durable_write()
        })
    }

    /// Whether any request has disk I/O in flight.
    pub(super) fn has_io(&self) -> bool {
        self.pending.iter().any(|(_, pending)| pending.submitted || pending.op.io() > 0)
    }

    /// Whether the replica has queued or running writes.
    pub(super) fn is_being_written(&self, index: ReplicaIndex) -> bool {
        self.pending
            .iter()
            .any(|(_, Pending { op, .. })| op.replica() == index && op.kind().mutates())
    }

    /// Returns whether the replica may be written as far as [`ownership`] transfers are concerned. If not,
    /// [`Self::unblocked_writes`] returns `write` later.
    pub(super) fn poll_ownership(
        &mut self,
        pool: &mut Pool,
        index: ReplicaIndex,
        write: Key,
    ) -> bool {
        if pool.take_inherited(index) {
            let family = |index| pool.state().replica(index).map(|replica| replica.family());
            let reads = self.keys(|Pending { op, .. }| {
                op.kind().uses_shared_extents() && family(op.replica()) == family(index)
            });
            self.transfers.begin(index, reads);
        }
        self.transfers.poll(index, write)
    }

    /// The requests of all replicas, even deleted ones, that may be reading or repairing a shared extent.
    pub(super) fn readers(&self) -> Vec<Key> {
        self.keys(|Pending { op, .. }| op.kind().uses_shared_extents())
    }

    /// Makes later writes to the block at `offset` wait for the request `repair`.
    pub(super) fn protect_repair(&mut self, repair: Key, index: ReplicaIndex, offset: u64) {
        self.repairs.begin(repair, index, offset);
    }

    /// Returns whether the byte ranges `parts` may be written as far as [`repairs`] are concerned. If not,
    /// [`Self::unblocked_writes`] returns `write` later.
    pub(super) fn poll_repairs(
        &mut self,
        index: ReplicaIndex,
        parts: &[Range<u64>],
        write: Key,
    ) -> bool {
        self.repairs.poll(index, parts, write)
    }

    #[inline]
    pub(super) fn unblocked_writes(&mut self) -> Vec<Key> {
        let is_pending = |key| self.pending.get(key).is_some();
        let mut writes = self.transfers.woken(is_pending);
        writes.extend(self.repairs.woken(is_pending));
        writes
    }

    /// The number of writes, discards and zeroings that the replica has received.
    pub(super) fn mutations(&self, index: ReplicaIndex) -> u64 {
        self.replicas.get(&index).map_or(0, |replica| replica.mutations)
    }

    /// Asks for these extents. A request that is queued is woken later, and one that is refused has
    /// been failed with `NoSpace`.
    pub(super) fn claim(
        &mut self,
        pool: &mut Pool,
        key: Key,
        extents: Demand,
        out: &mut Vec<Output>,
    ) -> Grant {
        let Some(pending) = self.pending.get_mut(key) else { return Grant::Refused };
        let claim =
            Claim { op: key, replica: pending.op.replica(), extents, queued: pending.queued };
        let grant = pool.claim(claim, out);
        match grant {
            Grant::Now => {}
            Grant::Queued => pending.queued = true,
            Grant::Refused => self.finish(pool, key, Reply::Failed(WireError::NoSpace), out),
        }
        grant
    }

    /// Notes that a request has started to take effect, with `ios` additional disk operations. From
    /// now on a seal waits for it (R3). Requests of snapshot readers are exempt: a seal does not
    /// close their sessions, so it could wait forever.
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

    /// Ends a write without answering it, and lets it go on as a flush that has just arrived.
    pub(super) fn continue_as_flush(&mut self, pool: &mut Pool, key: Key, out: &mut Vec<Output>) {
        let Some(pending) = self.pending.get_mut(key) else { return };
        let index = pending.op.replica();
        if let Some(replica) = self.replicas.get_mut(&index) {
            replica.end_io(pool, pending);
        }
        pending.op.become_flush();
        self.try_seal(pool, index, out);
    }

    /// Completes a request with `reply`, or with the error that it encountered.
    pub(super) fn finish(
        &mut self,
        pool: &mut Pool,
        key: Key,
        reply: Reply,
        out: &mut Vec<Output>,
    ) {
        let Some(mut pending) = self.pending.remove(key) else { return };
        let reply = pending.op.error().cloned().map_or(reply, Reply::Failed);
        let index = pending.op.replica();
        // A deleted replica has no sessions.
        let Some(replica) = self.replicas.get_mut(&index) else { return };
        replica.end_io(pool, &mut pending);
        if let Some(session) = self.open.get_mut(&pending.session) {
            session.ops -= 1;
            out.push(session.reply(&mut replica.lease, pool.now(), pending.seq, reply));
        }
        if replica.seal.is_some() {
            self.try_seal(pool, index, out);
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
            // A session that is now gone may have logged this seal just before. The record must
            // still become durable first.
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

    /// Acknowledges the pending seal, if all its conditions are met (R3).
    pub(super) fn try_seal(&mut self, pool: &mut Pool, index: ReplicaIndex, out: &mut Vec<Output>) {
        let Some(replica) = self.replicas.get_mut(&index) else { return };
        let Some(wait) = replica.seal else { return };
        let busy = replica.submitted > 0 && !planted(Bug::SealBeforeIoEnds);
        if !pool.journal().is_durable(wait.record) || busy {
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
        // The reply does not wait for this record. If a crash loses it, the restart assumes a lease
        // with an unknown owner, which is safe.
        let process = session.engine.process;
        if session.role == Role::Engine && pool.state()[index].attrs().leased != Some(process) {
            let record = pool.commit(index, &Change::Leased { process });
            pool.request_durable(record);
        }
        self.send(pool.now(), wait.session, wait.seq, sealed(pool, index), out);
    }

    /// Retries all pending seals, because leases may have expired.
    pub(super) fn try_seals(&mut self, pool: &mut Pool, out: &mut Vec<Output>) {
        let waiting = self.replicas.iter().filter(|(_, replica)| replica.seal.is_some());
        for index in waiting.map(|(index, _)| *index).collect::<Vec<_>>() {
            self.try_seal(pool, index, out);
        }
    }
}

/// Refuses to open a session.
pub(super) fn refuse(session: SessionId, error: WireError, out: &mut Vec<Output>) {
    out.push(Output::Reply { session, seq: 0, reply: Reply::Failed(error) });
    out.push(Output::CloseSession { session });
}

/// The reply to a seal.
fn sealed(pool: &Pool, index: ReplicaIndex) -> Reply {
    let state = pool.state()[index].attrs();
    Reply::Sealed(SealInfo {
        epoch: state.sealed,
        last_closed: state.last_closed,
        same_boot: state.in_use.is_none_or(|boot| boot == pool.boot()),
        clean: state.in_use.is_none(),
        write_back: state.isr.write_back,
        opening_mark: true,
        unverified: pool.unverified().regions(index, 0).next().is_some(),
        size: state.size,
        boot: pool.boot(),
    })
}

/// The error for a malformed request.
pub(super) fn invalid(reason: &str) -> WireError {
    WireError::Invalid { reason: reason.to_owned() }
}

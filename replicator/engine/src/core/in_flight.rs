//! The in-flight table. It holds each request from its creation until all replicas have answered
//! it.

use super::durability::DurableOn;
use super::mask::Mask;
use super::purpose::{Io, Kind, Purpose, Requester};
use core::mem::{replace, take};
use std::collections::BTreeMap;
use types::plant::{Bug, planted};
use types::{BLOCK, Era, Instant};
use wire::Request;

/// One request, and the state of its answers from each member.
#[derive(Debug)]
pub struct InFlightRequest {
    purpose: Purpose,
    request: Request,
    arrived: Instant,
    sent: Instant,
    last_sent: Instant,
    launched: bool,
    era: Option<Era>,
    waiting: Mask,
    extra: Mask,
    acked: Mask,
    nospace: Mask,
    avoid: Mask,
    durable_on: DurableOn,
    postponed: Mask,
    rolling_back: bool,
    completed: bool,
    pub notes: Notes,
}

/// The foreground's own data about a request. The core ignores it.
#[derive(Debug, Default)]
pub struct Notes {
    /// The original sub-block write, if the request is its read-modify-write of the whole block.
    pub part: Option<Box<Request>>,
    /// This read failed on all members, and a repair has already been attempted for it.
    pub repaired: bool,
    /// This read was deferred for a returning replica whose resync was not running.
    pub found_no_resync: bool,
    /// The bytes that this write adds to the resync targets' backlog.
    pub backlog: u64,
}

impl Notes {
    pub fn note_repair(&mut self) {
        self.repaired = true;
    }

    pub fn note_deferral(&mut self, is_resyncing: bool) {
        self.found_no_resync = !is_resyncing;
    }
}

impl InFlightRequest {
    pub fn purpose(&self) -> Purpose {
        self.purpose
    }

    /// The foreground operation, or `None` for an internal request.
    pub fn io(&self) -> Option<Io> {
        if let Purpose::Foreground(io) = self.purpose { Some(io) } else { None }
    }

    pub fn request(&self) -> &Request {
        &self.request
    }

    /// When the request entered the engine. The I/O timeout counts from here (R4).
    pub fn arrived(&self) -> Instant {
        self.arrived
    }

    /// When the request was first sent. Leases count from here (R8), because resending to one
    /// member must not extend the lease that another member's reply grants.
    pub(super) fn sent(&self) -> Instant {
        self.sent
    }

    /// When the request was last sent to any member. The timeout for stuck members counts from
    /// here.
    pub fn last_sent(&self) -> Instant {
        self.last_sent
    }

    /// The era of a mutation that has been launched.
    pub fn era(&self) -> Option<Era> {
        self.era
    }

    /// The members whose answer is still required.
    pub fn waiting(&self) -> Mask {
        self.waiting
    }

    /// The resync targets that have yet to answer. Their answers are only needed to release the
    /// range lock (R16).
    pub fn extra(&self) -> Mask {
        self.extra
    }

    /// The members that have completed this write.
    pub fn acked(&self) -> Mask {
        self.acked
    }

    /// The members that were out of space for this write.
    pub fn out_of_space(&self) -> Mask {
        self.nospace
    }

    /// Members that could not serve this read.
    pub fn avoided(&self) -> Mask {
        self.avoid
    }

    /// Whether the reply of `member` to this write says that it is durable there (R29).
    pub fn is_durable_on(&self, member: usize) -> bool {
        self.durable_on.members.has(member)
    }

    /// The members that this flush waits for, although it has not been sent to them.
    pub fn postponed(&self) -> Mask {
        self.postponed.common(self.waiting)
    }

    /// The request as `member` gets it.
    pub(super) fn request_for(&self, member: usize) -> Request {
        self.request.clone().with_durability(self.durable_on.of(member))
    }

    pub fn is_launched(&self) -> bool {
        self.launched
    }

    /// Whether the requester has been given the result.
    pub fn is_completed(&self) -> bool {
        self.completed
    }

    /// Whether this write was acknowledged before all members had it (R28).
    pub fn is_unreplicated(&self) -> bool {
        matches!(self.io(), Some(Io { requester: Requester::WriteBack(_), .. }))
    }

    /// Whether all required members have answered (R4).
    pub fn is_answered(&self) -> bool {
        self.launched && !self.rolling_back && self.waiting.is_empty()
    }

    /// Whether this is a sub-block write whose block has not been read yet.
    pub fn is_part(&self) -> bool {
        matches!(&self.request, Request::Write { data, .. } if (data.len() as u64) < BLOCK)
    }

    // ---- updates by the foreground -------------------------------------------------------------

    /// Records that `member` has completed this write or flush.
    pub fn done_by(&mut self, member: usize) {
        self.acked.add(member);
        self.stop_waiting_for(member);
        if planted(Bug::AckBeforePeer) {
            self.waiting = Mask::default();
        }
    }

    pub fn out_of_space_at(&mut self, member: usize) {
        self.nospace.add(member);
        self.waiting.remove(member);
    }

    pub fn complete(&mut self) {
        self.completed = true;
    }

    /// Stops waiting for any member until this read is launched again.
    pub fn recall(&mut self) {
        self.launched = false;
        self.waiting = Mask::default();
    }

    pub fn avoid(&mut self, member: usize) {
        self.avoid.add(member);
    }

    pub fn clear_avoided(&mut self) {
        self.avoid = Mask::default();
    }

    /// Replaces a sub-block write with a write of the `whole` block, and returns the original.
    pub fn widen(&mut self, whole: Request) -> Request {
        replace(&mut self.request, whole)
    }

    /// Starts a rollback, and returns whether one had already been started.
    pub fn roll_back(&mut self) -> bool {
        replace(&mut self.rolling_back, true)
    }

    /// Keeps the write after all. It then waits until the members that were out of space have left
    /// the ISR (R4).
    pub fn roll_forward(&mut self) {
        self.rolling_back = false;
        self.waiting = take(&mut self.nospace);
    }

    /// Stops using these out-of-space members as sources for the rollback.
    pub fn exclude_from_rollback(&mut self, members: Mask) {
        self.nospace = self.nospace.without(members);
    }

    // ---- updates by the core -------------------------------------------------------------------

    /// Marks the request as sent to the required members in `waiting` and the resync targets in
    /// `extra`.
    pub(super) fn launch(&mut self, now: Instant, waiting: Mask, extra: Mask) {
        self.launched = true;
        self.sent = now;
        self.last_sent = now;
        self.waiting = waiting;
        self.extra = extra;
    }

    pub(super) fn set_requester(&mut self, requester: Requester) {
        if let Purpose::Foreground(io) = &mut self.purpose {
            io.requester = requester;
        }
    }

    pub(super) fn set_durable_on(&mut self, durable_on: DurableOn) {
        self.durable_on = durable_on;
    }

    pub(super) fn postpone(&mut self, members: Mask) {
        self.postponed = members;
    }

    /// A write that is sent again goes over a new link, whose replica may not know durable writes.
    pub(super) fn mark_resent(&mut self, now: Instant, member: usize) {
        self.last_sent = now;
        self.durable_on.members.remove(member);
        self.postponed.remove(member);
    }

    pub(super) fn set_era(&mut self, current: Era) {
        self.era = Some(current);
        if let Request::Write { era, .. }
        | Request::Discard { era, .. }
        | Request::WriteZeroes { era, .. }
        | Request::MarkLost { era, .. } = &mut self.request
        {
            *era = current;
        }
    }

    pub(super) fn expects(&self, member: usize) -> bool {
        self.waiting.with(self.extra).has(member)
    }

    pub(super) fn remembers(&self, member: usize) -> bool {
        self.expects(member) || self.acked.with(self.nospace).with(self.avoid).has(member)
    }

    pub(super) fn stop_waiting_for(&mut self, member: usize) {
        self.waiting.remove(member);
        self.extra.remove(member);
    }

    /// Handles a closed link. A required member's answer to a write or flush is still needed until
    /// that member has left the ISR (R4); if it reconnects first, the request is resent.
    pub(super) fn link_closed(&mut self, member: usize) {
        self.extra.remove(member);
        if self.io().is_none_or(|io| io.kind == Kind::Read) || planted(Bug::ShrinkAfterAck) {
            self.waiting.remove(member);
        }
    }

    /// Revokes `member`'s answer to a write that is not yet completed, because the reboot may have
    /// lost it. The write then waits until the member has left the ISR (R4).
    pub(super) fn host_rebooted(&mut self, member: usize) {
        if self.era.is_some() && !self.completed && !self.rolling_back && self.acked.has(member) {
            self.acked.remove(member);
            self.waiting.add(member);
        }
    }

    /// Stops waiting for `member`, or for free space in its pool. Returns whether the request was
    /// waiting for either.
    pub(super) fn forget(&mut self, member: usize) -> bool {
        // A rollback in progress deals with out-of-space members itself.
        let full = self.nospace.has(member) && !self.rolling_back;
        let concerned = self.launched && (self.expects(member) || full);
        if concerned {
            self.stop_waiting_for(member);
            if full {
                self.nospace.remove(member);
            }
        }
        concerned
    }

    pub(super) fn into_request(self) -> Request {
        self.request
    }
}

/// The in-flight requests by sequence number. It is a tree rather than a ring, because one request
/// ([`Purpose::EraClose`]) may take minutes while millions of others come and go.
#[derive(Default)]
pub(super) struct InFlightTable {
    /// The last sequence number assigned. The first one is 1.
    last: u64,
    open: BTreeMap<u64, InFlightRequest>,
}

impl InFlightTable {
    #[inline]
    pub fn insert(
        &mut self,
        now: Instant,
        arrived: Instant,
        purpose: Purpose,
        request: Request,
    ) -> u64 {
        self.last += 1;
        let req = InFlightRequest {
            purpose,
            request,
            arrived,
            sent: now,
            last_sent: now,
            launched: false,
            era: None,
            waiting: Mask::default(),
            extra: Mask::default(),
            acked: Mask::default(),
            nospace: Mask::default(),
            avoid: Mask::default(),
            durable_on: DurableOn::NONE,
            postponed: Mask::default(),
            rolling_back: false,
            completed: false,
            notes: Notes::default(),
        };
        self.open.insert(self.last, req);
        self.last
    }

    pub fn get(&self, seq: u64) -> Option<&InFlightRequest> {
        self.open.get(&seq)
    }

    #[inline]
    pub fn get_mut(&mut self, seq: u64) -> Option<&mut InFlightRequest> {
        self.open.get_mut(&seq)
    }

    #[inline]
    pub fn remove(&mut self, seq: u64) -> Option<InFlightRequest> {
        self.open.remove(&seq)
    }

    pub fn next(&self) -> u64 {
        self.last + 1
    }

    pub fn iter(&self) -> impl Iterator<Item = (u64, &InFlightRequest)> {
        self.open.iter().map(|(seq, req)| (*seq, req))
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = (u64, &mut InFlightRequest)> {
        self.open.iter_mut().map(|(seq, req)| (*seq, req))
    }
}

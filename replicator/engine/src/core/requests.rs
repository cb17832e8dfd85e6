//! Sends requests. This decides which members receive a request, whose answers are required, and
//! which era a write belongs to.

use super::durability::FlushPlan;
use super::era::EraRequest;
use super::event::{Answer, Outcome};
use super::in_flight::InFlightRequest;
use super::mask::Mask;
use super::member::Member;
use super::purpose::{Io, Kind, LockOwner, Purpose};
use super::state::{Core, Outputs};
use crate::api::Output;
use types::{Era, EraStamp, Instant};
use wire::Request;

impl Core {
    /// All in-flight requests with their sequence numbers, oldest first.
    pub fn in_flight(&self) -> impl Iterator<Item = (u64, &InFlightRequest)> {
        self.in_flight.iter()
    }

    #[inline]
    pub fn in_flight_mut(&mut self, seq: u64) -> Option<&mut InFlightRequest> {
        self.in_flight.get_mut(seq)
    }

    /// The sequence number that the next request will get.
    pub fn next_seq(&self) -> u64 {
        self.in_flight.next()
    }

    /// The owners of the range locks that overlap the bytes `start..end`.
    pub fn owners(&self, start: u64, end: u64) -> impl Iterator<Item = LockOwner> {
        self.ranges.owners(start, end)
    }

    /// Sends an internal request. Each member's outcome is delivered as an [`Answer`].
    pub fn send_to_all(&mut self, members: Mask, purpose: Purpose, request: Request) {
        let seq = self.in_flight.insert(self.now(), self.now(), purpose, request);
        self.launch(seq, members);
    }

    /// Like [`Self::send_to_all`], for one member.
    pub fn send_to(&mut self, member: usize, purpose: Purpose, request: Request) {
        self.send_to_all(Mask::one(member), purpose, request);
    }

    /// Adds a foreground request to the in-flight table without sending it, and returns its
    /// sequence number.
    #[inline]
    pub fn open(&mut self, io: Io, request: Request, arrived: Instant) -> u64 {
        self.in_flight.insert(self.now(), arrived, Purpose::Foreground(io), request)
    }

    pub fn launch_read(&mut self, seq: u64, source: usize) {
        self.launch(seq, Mask::one(source));
    }

    /// Assigns the current era (R17) to a mutation that holds its range lock (R16), and sends it.
    /// It goes to all required members, and to each resync target unless it is deferred there. For
    /// a sub-block write, this does nothing and returns false (R23).
    #[must_use]
    pub fn launch_write(&mut self, seq: u64) -> bool {
        let now = self.now();
        let waiting = self.which(Member::is_required);
        let mut extra = self.which(Member::receives);
        let Some(req) = self.in_flight.get(seq).filter(|req| !req.is_part()) else { return false };
        let is_write = matches!(req.request(), Request::Write { .. });
        let fua = matches!(req.io(), Some(Io { kind: Kind::Mutation { fua: true, .. }, .. }));
        let durable_on = self.plan_write(is_write, fua);
        let Some(req) = self.in_flight.get_mut(seq) else { return false };
        req.set_durable_on(durable_on);
        for target in extra.iter() {
            if self.members[target].deferred.defers(req.request()) {
                extra.remove(target);
            }
        }
        req.set_era(self.eras.launched());
        req.launch(now, waiting, extra);
        self.unreplicated.launched(req.request());
        send(seq, req, waiting.with(extra), &mut self.members, &mut self.out);
        true
    }

    /// Starts the flush `io` as planned (R29), and returns its sequence number.
    pub fn launch_flush(&mut self, io: Io, arrived: Instant, plan: FlushPlan) -> u64 {
        let now = self.now();
        let request =
            if self.has_unreplicated_writes() { Request::OrderedFlush } else { Request::Flush };
        let seq = self.open(io, request, arrived);
        if let Some(req) = self.in_flight.get_mut(seq) {
            req.launch(now, plan.send.with(plan.postpone), Mask::default());
            req.postpone(plan.postpone);
            send(seq, req, plan.send, &mut self.members, &mut self.out);
        }
        seq
    }

    pub(super) fn launch(&mut self, seq: u64, to: Mask) {
        let now = self.now();
        let Some(req) = self.in_flight.get_mut(seq) else { return };
        req.launch(now, to, Mask::default());
        send(seq, req, to, &mut self.members, &mut self.out);
    }

    /// Sends request `seq` to `member` again. No reply to the earlier copy may be outstanding.
    pub fn resend(&mut self, seq: u64, member: usize) {
        let now = self.now();
        let Some(req) = self.in_flight.get_mut(seq) else { return };
        req.mark_resent(now, member);
        send(seq, req, Mask::one(member), &mut self.members, &mut self.out);
    }

    /// Builds the answer of `member` to an internal request, and removes the request if that answer
    /// is the last.
    pub(super) fn conclude(&mut self, seq: u64, member: usize, outcome: Outcome) -> Answer {
        let last = self.in_flight_mut(seq).is_some_and(|req| req.waiting().is_empty());
        let request =
            if last { self.in_flight.remove(seq).map(InFlightRequest::into_request) } else { None };
        Answer { member, last, request, outcome }
    }

    // ---- eras --------------------------------------------------------------------------------

    pub fn era(&self) -> Era {
        self.eras.current()
    }

    /// A stamp that is lower than that of every future write (R17).
    pub fn previous_stamp(&self) -> EraStamp {
        EraStamp { epoch: self.config().epoch, era: self.eras.previous() }
    }

    /// Records that a mutation of `era` has finished on all replicas (R18).
    #[inline]
    pub(super) fn leave_era(&mut self, era: Era) {
        let next = self.eras.finished(era, &self.members);
        self.continue_era_close(next);
    }

    /// Ensures that the era is closed even without a write, because that stores the members' checksums.
    pub fn checksums_changed(&mut self) {
        self.eras.mark_dirty();
    }

    pub fn is_closing_era(&self) -> bool {
        self.eras.is_closing()
    }

    pub fn close_era_if_due(&mut self) {
        if self.eras.is_due(self.now()) {
            self.close_era();
        }
    }

    /// Starts closing the current era. Does nothing if a close is in progress, if there is nothing
    /// to close, or if a required member is unhealthy or still joining.
    pub fn close_era(&mut self) {
        let next = self.eras.begin_close(&self.members);
        self.continue_era_close(next);
    }

    pub fn abort_era_close(&mut self) {
        self.eras.restart(self.now());
    }

    pub fn era_flushed(&mut self, answer: &Answer) {
        let next = self.eras.flushed(answer, &self.members);
        self.continue_era_close(next);
    }

    pub fn era_closed(&mut self, answer: &Answer) {
        let stamp = self.previous_stamp();
        if answer.succeeded()
            && let Some(info) = &mut self.members[answer.member].info
        {
            info.last_closed = info.last_closed.max(stamp);
        }
        self.eras.closed(answer, self.now());
    }

    fn continue_era_close(&mut self, next: Option<EraRequest>) {
        if let Some(EraRequest { purpose, request, to }) = next {
            self.count_era_step(purpose);
            self.send_to_all(to, purpose, request);
        }
    }
}

/// Sends a request on the links that are up; only a seal and its reads may be sent earlier. The
/// other members get it when they are admitted.
fn send(seq: u64, req: &InFlightRequest, to: Mask, members: &mut [Member], out: &mut Outputs) {
    let early = req.purpose().precedes_admission();
    for index in to.iter() {
        if let Some(member) = members.get_mut(index)
            && let Some(link) = member.link_id()
            && (early || member.is_up())
        {
            member.recent.sent(req.request());
            out.emit(Output::Send {
                link,
                seq,
                request: req.request_for(index),
                background: req.purpose().is_background(),
            });
        }
    }
}

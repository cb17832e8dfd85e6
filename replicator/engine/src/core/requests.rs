//! Sending: who gets a request, whose answer is needed, and which era a write belongs to.

use super::era::Next;
use super::event::{Answer, Outcome};
use super::flight::Flight;
use super::mask::Mask;
use super::member::Member;
use super::purpose::{Asker, Holder, Io, Kind, Purpose};
use super::state::{Core, Outputs};
use crate::api::Output;
use types::{Era, Instant, Tag};
use wire::Request;

impl Core {
    /// All flights with their numbers, oldest first.
    pub fn flights(&self) -> impl Iterator<Item = (u64, &Flight)> {
        self.flights.iter()
    }

    #[inline]
    pub fn flight(&mut self, seq: u64) -> Option<&mut Flight> {
        self.flights.get_mut(seq)
    }

    /// The number that the next flight will get.
    pub fn next_seq(&self) -> u64 {
        self.flights.next()
    }

    /// Who holds something of the bytes `start..end`.
    pub fn holders(&self, start: u64, end: u64) -> impl Iterator<Item = Holder> {
        self.ranges.holders(start, end)
    }

    /// Sends a request of the engine's own; what becomes of it at each member is an [`Answer`].
    pub fn ask_all(&mut self, members: Mask, purpose: Purpose, request: Request) {
        let seq = self.flights.insert(self.now(), self.now(), purpose, request);
        self.launch(seq, members);
    }

    /// Likewise, to one member.
    pub fn ask(&mut self, member: usize, purpose: Purpose, request: Request) {
        self.ask_all(Mask::one(member), purpose, request);
    }

    /// Makes a flight of a request of the foreground, without sending it; returns its number.
    #[inline]
    pub fn open(&mut self, io: Io, request: Request, arrived: Instant) -> u64 {
        self.flights.insert(self.now(), arrived, Purpose::Foreground(io), request)
    }

    pub fn launch_read(&mut self, seq: u64, source: usize) {
        self.launch(seq, Mask::one(source));
    }

    /// Sends a mutation that has its range (R16) to all that count, and all that receive unless it is left to their resync.
    /// From here on it belongs to the current era (R17). Returns false, and does nothing, unless it is of whole blocks (R23).
    #[must_use]
    pub fn launch_write(&mut self, seq: u64) -> bool {
        let (now, waiting, mut extra) =
            (self.now(), self.which(Member::counts), self.which(Member::receives));
        let Some(flight) = self.flights.get_mut(seq).filter(|flight| !flight.is_part()) else {
            return false;
        };
        for target in extra.iter() {
            if self.members[target].deferred.defers(flight.request()) {
                extra.remove(target);
            }
        }
        flight.tag(self.eras.launched());
        flight.launch(now, waiting, extra);
        send(seq, flight, &self.members, &mut self.out);
        true
    }

    /// Has all that count sync what is completed by now (R29).
    pub fn launch_flush(&mut self, asker: Asker, arrived: Instant) {
        let kind = Kind::Flush { covers: self.completed_writes() };
        let seq = self.open(Io { asker, kind }, Request::Flush, arrived);
        self.launch(seq, self.which(Member::counts));
    }

    fn launch(&mut self, seq: u64, to: Mask) {
        let now = self.now();
        let Some(flight) = self.flights.get_mut(seq) else { return };
        flight.launch(now, to, Mask::default());
        send(seq, flight, &self.members, &mut self.out);
    }

    /// `member` is waited for no more by a request of the engine's own, which ends with its last answer.
    pub(super) fn conclude(&mut self, seq: u64, member: usize, outcome: Outcome) -> Answer {
        let last = self.flight(seq).is_some_and(|flight| flight.waiting().is_empty());
        let request = if last { self.flights.remove(seq).map(Flight::into_request) } else { None };
        Answer { member, last, request, outcome }
    }

    // ---- eras --------------------------------------------------------------------------------

    pub fn era(&self) -> Era {
        self.eras.current()
    }

    /// Whatever is written from now on has a later tag than this (R17).
    pub fn previous_tag(&self) -> Tag {
        Tag { epoch: self.config().epoch, era: self.eras.previous() }
    }

    /// The era for a write, which is not sealed before [`Self::leave_era`] (R18).
    pub fn enter_era(&mut self) -> Era {
        self.eras.launched()
    }

    #[inline]
    pub fn leave_era(&mut self, era: Era) {
        let next = self.eras.finished(era, &self.members);
        self.go_on_sealing(next);
    }

    pub fn is_sealing_era(&self) -> bool {
        self.eras.is_sealing()
    }

    pub fn seal_era_if_due(&mut self) {
        if self.eras.is_due(self.now()) {
            self.seal_era();
        }
    }

    /// Begins to seal the current era, unless that is under way, there is nothing to seal, or not
    /// every member is in order.
    pub fn seal_era(&mut self) {
        let next = self.eras.begin_seal(&self.members);
        self.go_on_sealing(next);
    }

    pub fn give_up_sealing_era(&mut self) {
        self.eras.restart(self.now());
    }

    pub fn era_flushed(&mut self, answer: &Answer) {
        let next = self.eras.flushed(answer, &self.members);
        self.go_on_sealing(next);
    }

    pub fn era_sealed(&mut self, answer: &Answer) {
        let tag = self.previous_tag();
        if answer.succeeded()
            && let Some(info) = &mut self.members[answer.member].info
        {
            info.last_sealed = info.last_sealed.max(tag);
        }
        self.eras.sealed(answer, self.now());
    }

    fn go_on_sealing(&mut self, next: Next) {
        if let Some((purpose, request, to)) = next {
            self.ask_all(to, purpose, request);
        }
    }
}

/// Only a seal may go out before the link is up; the rest is sent when it is.
fn send(seq: u64, flight: &Flight, members: &[Member], out: &mut Outputs) {
    let early = matches!(flight.purpose(), Purpose::Seal);
    for index in flight.waiting().with(flight.extra()).iter() {
        let member = members.get(index).filter(|member| early || member.is_up());
        if let Some(link) = member.and_then(Member::link_id) {
            out.emit(Output::Send { link, seq, request: flight.request().clone() });
        }
    }
}

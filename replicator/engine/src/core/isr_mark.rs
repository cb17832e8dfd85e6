//! Keeps the ISR mark on the replicas current, so that their pools can prove which replica is the
//! newest if the Raft state is lost (R30).
//!
//! The mark lists the in-sync members and those that are ready to join. When that set changes, it
//! gets a new number and is sent to the listed members. Four things wait until it is durable:
//!
//! - The acknowledgement of a flush, and that of a write if a member has left. A replica that misses
//!   an acknowledged write is therefore missing from the marks of all replicas that have it.
//! - The proposal of a `Grow`. A replica can therefore continue alone only if the marks that it
//!   leaves behind list it.
//! - The first write of a resync, whose target gets a mark that does not list it.
//! - The early acknowledgement of a write, which the mark announces (see `write_back.rs`).

use super::event::Answer;
use super::mask::Mask;
use super::member::Member;
use super::purpose::{Io, Purpose};
use super::state::Core;
use types::{Instant, IsrMark};
use wire::Request;

impl Core {
    /// Starts a new mark if the set of members has changed, and returns the listed members on which
    /// the current mark is not durable yet.
    pub fn unmarked(&mut self) -> Mask {
        let listed = self.which(Member::may_be_in_sync);
        self.marks.list(listed, self.may_members_lag())
    }

    /// Whether the stored mark of a member may still list one that has left.
    pub fn is_departure_unmarked(&mut self) -> bool {
        !self.unmarked().is_empty() && self.marks.drops_member()
    }

    /// The request that stores the current mark.
    pub fn isr_mark(&mut self) -> Request {
        self.unmarked();
        let replicas = self.marks.listed().iter().map(|index| self.member(index).spec.replica);
        let mark = IsrMark::new(self.config().epoch, self.marks.number(), replicas);
        Request::MarkIsr(mark.with_write_back(self.may_members_lag()))
    }

    /// Sends the current mark to the connected members that neither have it nor are about to.
    pub fn send_isr_mark(&mut self) {
        let due = self.unmarked().common(self.which(Member::is_up));
        for member in self.marks.start_sending(due).iter() {
            let request = self.isr_mark();
            self.send_to(member, Purpose::IsrMark { number: self.marks.number() }, request);
        }
    }

    pub fn isr_mark_answered(&mut self, number: u32, answer: &Answer) {
        self.marks.answered(number, answer.member, answer.succeeded());
    }

    /// Returns false if the flush `io`, which all required members have completed, may be
    /// acknowledged. Otherwise continues it as a request for the mark, which is resent and times
    /// out like the flush itself, and after which the caller asks again.
    #[must_use]
    pub fn flush_waits_for_mark(&mut self, io: Io, arrived: Instant) -> bool {
        let unmarked = self.unmarked();
        if unmarked.is_empty() {
            return false;
        }
        self.send_isr_mark();
        let request = self.isr_mark();
        let seq = self.open(io, request, arrived);
        self.launch(seq, unmarked);
        true
    }
}

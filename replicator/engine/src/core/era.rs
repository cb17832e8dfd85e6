//! Closes eras (R18), which limits how much a replica has to resync after an outage.
//!
//! About every 30 s the engine starts a new era for new writes, waits for the writes of the old one
//! to finish, flushes all ISR members, and then tells them that the old era is closed.
//!
//! A resync never looks at writes of a closed era (R19). Every replica that could be the source of
//! a later attach must therefore have the era on its disk before any replica is told. That includes
//! a member that is unreachable but still in the committed ISR, and one whose `Grow` is undecided.
//! If one of them is disconnected before its flush, the close is aborted, and is retried once all
//! required members are healthy again.

use super::event::Answer;
use super::mask::Mask;
use super::member::Member;
use super::purpose::Purpose;
use core::time::Duration;
use types::plant::{Bug, planted};
use types::{ERA, Era, Instant};
use wire::Request;

/// The timeout for requests that a replica answers only after writing out the checksums of all
/// recent writes.
pub const WRITE_OUT_TIMEOUT: Duration = Duration::from_secs(60);

/// The next request that closing an era needs.
pub(super) struct EraRequest {
    pub purpose: Purpose,
    pub request: Request,
    pub to: Mask,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Step {
    #[default]
    Idle,
    /// New writes use the next era, while older ones finish.
    Draining,
    Flushing,
    Closing,
}

/// The current era, and the progress of closing the previous one. Only members that were in the ISR
/// throughout are told about the close, because others may lack some of the era's writes.
#[derive(Debug, Default)]
pub(super) struct Eras {
    step: Step,
    since: Instant,
    /// The era before the current one.
    closing: Era,
    members: Mask,
    /// Whether an ISR member failed to flush.
    unsynced: bool,
    /// The number of mutations in flight in the current era, and in the one being closed.
    current: u64,
    old: u64,
    dirty: bool,
}

impl Eras {
    pub fn current(&self) -> Era {
        self.closing.next()
    }

    pub fn previous(&self) -> Era {
        self.closing
    }

    pub fn is_closing(&self) -> bool {
        self.step != Step::Idle
    }

    pub fn is_due(&self, now: Instant) -> bool {
        now.since(self.since) >= ERA
    }

    /// Registers a mutation and returns its era, which stays open until [`Self::finished`] is
    /// called.
    pub fn launched(&mut self) -> Era {
        self.current += 1;
        self.dirty = true;
        self.current()
    }

    /// Records that a mutation of `era` has finished on all replicas.
    #[inline]
    pub fn finished(&mut self, era: Era, members: &[Member]) -> Option<EraRequest> {
        if era == self.current() {
            self.current -= 1;
            return None;
        }
        self.old -= 1;
        self.flush_if_drained(members)
    }

    /// Ensures that the current era is closed even if nothing is written in it.
    pub fn mark_dirty(&mut self) {
        self.dirty = true;
    }

    /// Restarts the current era's timer, and aborts any close in progress.
    pub fn restart(&mut self, now: Instant) {
        self.step = Step::Idle;
        self.since = now;
    }

    pub fn begin_close(&mut self, members: &[Member]) -> Option<EraRequest> {
        if self.is_closing() || !self.dirty {
            return None;
        }
        *self = Self {
            step: Step::Draining,
            since: self.since,
            closing: self.current(),
            members: members_to_sync(members)?,
            unsynced: false,
            current: 0,
            old: self.current,
            dirty: false,
        };
        self.flush_if_drained(members)
    }

    /// Handles a member's answer to the flush. A member that failed to flush is not told about the
    /// close, and if it is still in the ISR, the close is aborted.
    pub fn flushed(&mut self, answer: &Answer, members: &[Member]) -> Option<EraRequest> {
        if !answer.succeeded() {
            self.members.remove(answer.member);
            self.unsynced |= members[answer.member].in_sync() && !planted(Bug::CloseEraAlone);
        }
        if !answer.last || self.step != Step::Flushing {
            return None;
        }
        if self.unsynced {
            return self.abort();
        }
        self.step = Step::Closing;
        let to = self.members.common(Mask::of(members, |m| m.in_sync() && m.is_up()));
        self.send(Purpose::EraClose, Request::CloseEra { era: self.closing }, to)
    }

    pub fn closed(&mut self, answer: &Answer, now: Instant) {
        if !answer.succeeded() {
            self.members.remove(answer.member);
        }
        if answer.last && self.step == Step::Closing {
            self.restart(now);
        }
    }

    fn flush_if_drained(&mut self, members: &[Member]) -> Option<EraRequest> {
        if self.step != Step::Draining || self.old != 0 {
            return None;
        }
        // A member that becomes required after this point flushes the drained writes before it
        // joins.
        match members_to_sync(members) {
            Some(to) if to == self.members || planted(Bug::CloseEraAlone) => {
                self.step = Step::Flushing;
                self.send(Purpose::EraFlush, Request::Flush, to)
            }
            _ => self.abort(),
        }
    }

    fn send(&mut self, purpose: Purpose, request: Request, to: Mask) -> Option<EraRequest> {
        self.members = to;
        if to.is_empty() { self.abort() } else { Some(EraRequest { purpose, request, to }) }
    }

    /// Aborts the close in progress, leaving another one due.
    fn abort(&mut self) -> Option<EraRequest> {
        self.step = Step::Idle;
        self.dirty = true;
        None
    }
}

/// The in-sync members, or `None` if any required member is unhealthy or still joining.
fn members_to_sync(members: &[Member]) -> Option<Mask> {
    let sources = Mask::of(members, Member::is_source);
    (sources == Mask::of(members, Member::is_required) || planted(Bug::CloseEraAlone))
        .then_some(sources)
}

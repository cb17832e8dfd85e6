//! What a part sees of the engine, and those verbs of the core that concern others.
//!
//! An event is dealt with before [`Bus::raise`] returns, perhaps by the very part that raised it. So no borrow lives
//! across a verb of this file, and what was looked up before one is looked up again behind it: it may be gone.

use super::event::{Event, Outcome};
use super::member::Standing;
use super::purpose::{Asker, Holder, Io, Kind, Purpose};
use super::state::{Core, Phase};
use crate::api::{IsrView, LinkId, Output};
use core::mem::take;
use core::ops::DerefMut;
use core::time::Duration;
use types::plant::{Bug, planted};
use types::{BlockResult, Epoch, IoError};
use wire::{Reply, WireError};

/// The core, the bus, and the state of one part: all that this part can reach.
pub trait Context<Part>: Bus {
    fn split(&mut self) -> (&mut Part, &mut Core);

    fn own(&mut self) -> &mut Part {
        self.split().0
    }
}

/// The core, and somebody who hears events.
pub trait Bus: DerefMut<Target = Core> + Sized {
    fn raise(&mut self, event: Event);

    // ---- ranges (R16) ------------------------------------------------------------------------

    /// Asks for the bytes `start..end`: [`Event::Granted`] comes now, or when those before are done.
    #[inline]
    fn lock(&mut self, start: u64, end: u64, holder: Holder) {
        let skipped = planted(Bug::NoIntervalLock)
            || planted(Bug::CopyWithoutLock) && matches!(holder, Holder::Job(_));
        if skipped || self.ranges.lock(start, end, holder) {
            self.raise(Event::Granted(holder));
        }
    }

    /// Releases a range and starts whoever waited for it.
    fn unlock(&mut self, start: u64, holder: Holder) {
        let mut ready = Vec::new();
        self.ranges.unlock(start, holder, &mut ready);
        for next in ready {
            self.raise(Event::Granted(next));
        }
    }

    /// Likewise for one that may still wait, or have been given its range a moment ago and not have heard of it.
    fn withdraw(&mut self, start: u64, holder: Holder) {
        let mut ready = Vec::new();
        self.ranges.withdraw(start, holder, &mut ready);
        for next in ready {
            self.raise(Event::Granted(next));
        }
    }

    // ---- requests ----------------------------------------------------------------------------

    /// Takes a reply to whoever asked.
    #[inline]
    fn receive(&mut self, link: LinkId, seq: u64, reply: Reply) {
        let Some(member) = self.member_of(link) else { return };
        match (self.hear(member, seq, &reply), &reply) {
            // About the session, not about a request.
            (None, Reply::Failed(error)) if seq == 0 => return self.member_error(member, error),
            (None, _) => return,
            (_, Reply::Failed(WireError::Fenced { sealed })) => return fenced(self, *sealed),
            (Some(Purpose::Foreground(io)), _) => {
                self.raise(Event::Replied { seq, io, member, reply })
            }
            (Some(purpose), _) => answered(self, seq, purpose, member, reply),
        }
        self.raise(Event::Heard);
    }

    #[inline]
    fn complete(&mut self, asker: Asker, result: BlockResult) {
        self.raise(Event::Completed(asker, result));
    }

    /// Forgets a flight of the foreground, and gives back its era and its range.
    fn retire(&mut self, seq: u64) {
        let Some(flight) = self.flights.remove(seq) else { return };
        if let Some(era) = flight.era() {
            self.leave_era(era);
        }
        if let Some(Io { kind: Kind::Mutation { start, .. }, .. }) = flight.io() {
            self.unlock(start, Holder::Write(seq));
        }
    }

    // ---- members -----------------------------------------------------------------------------

    /// The link is gone or must go: everything that was asked there is asked again, or given up. `why` is for
    /// people.
    fn lose_link(&mut self, member: usize, why: &'static str) {
        self.link_failed(member, why);
        self.raise(Event::TargetLost(member));
        self.raise(Event::SourceLost(member));
        let asked = self.flights().filter(|(_, f)| f.is_launched() && f.expects(member));
        for seq in asked.map(|(seq, _)| seq).collect::<Vec<_>>() {
            let Some(flight) = self.flight(seq) else { continue };
            flight.link_lost(member);
            let purpose = flight.purpose();
            unanswered(self, seq, purpose, member);
        }
        self.raise(Event::MembersChanged);
    }

    /// A replica answered with an error that concerns more than the request.
    fn member_error(&mut self, member: usize, error: &WireError) {
        match error {
            WireError::Fenced { sealed } => fenced(self, *sealed),
            WireError::ReplicaFailed { .. } | WireError::Disk { .. } => {
                self.set_broken(member, error.to_string());
                self.lose_link(member, "it failed");
            }
            WireError::NoSpace
            | WireError::NoSnapshot
            | WireError::Checksum { .. }
            | WireError::Invalid { .. }
            | WireError::Refused { .. } => self.lose_link(member, "it refused a request"),
        }
    }

    /// This member's content is not what it should be: if it is in the ISR it must leave.
    fn expel(&mut self, member: usize) {
        self.set_unfit(member);
        if self.member(member).link_id().is_some() {
            self.lose_link(member, "a write could not be taken back there");
        }
    }

    /// Nobody waits for this member's answers any more. Only for one on which no acknowledgement depends (R4).
    fn forget(&mut self, member: usize) {
        let flights = self.flights.iter_mut();
        let concerned = flights.filter_map(|(seq, f)| f.forget(member).then(|| (seq, f.purpose())));
        for (seq, purpose) in concerned.collect::<Vec<_>>() {
            unanswered(self, seq, purpose, member);
        }
    }

    /// The committed ISR, learned from Raft: only this lets a write go on without one that was in sync (R4).
    fn adopt(&mut self, view: &IsrView) {
        self.settle(view.version);
        let mut left = Vec::new();
        for index in 0..self.members().len() {
            let member = self.member(index);
            match (member.standing, view.isr.contains(&member.spec.replica)) {
                (Standing::InSync, true) => {}
                (Standing::Joining(_), true) => self.joined(index),
                (Standing::InSync, false) => {
                    self.set_out(index);
                    left.push(index);
                }
                (_, true) => {
                    self.raise(Event::TargetLost(index));
                    self.joined_unfit(index);
                }
                // A grow that was refused, of a target that is still complete: tried again. One
                // that was lost meanwhile starts over.
                (Standing::Joining(_), false) if !member.is_up() => {
                    self.raise(Event::TargetLost(index))
                }
                (_, false) => {}
            }
        }
        for index in left {
            // A new link, so that its next seal tells where its resync starts.
            self.drop_link(index);
            self.raise(Event::SourceLost(index));
            self.forget(index);
        }
        self.raise(Event::IsrAdopted);
    }

    // ---- the end -----------------------------------------------------------------------------

    /// Ends everything: all requests get `error`, now and from here on (R4).
    fn fail(&mut self, error: IoError, reason: &str) {
        if matches!(self.phase(), Phase::Failed { .. } | Phase::Stopped) {
            return;
        }
        let stopping = matches!(self.phase(), Phase::Stopping(_));
        end(self, Phase::Failed { reason: reason.to_owned(), error }, error);
        self.emit(Output::Failed { reason: reason.to_owned() });
        if stopping {
            self.emit(Output::Stopped { clean: false });
        }
    }

    /// Raft has ended the epoch.
    fn supersede(&mut self) {
        self.fail(IoError::Fenced, "superseded by a later epoch");
    }

    /// Ends everything as the last step of a stop.
    fn shut_down(&mut self, clean: bool) {
        end(self, Phase::Stopped, IoError::Io);
        self.emit(Output::Stopped { clean });
    }
}

/// `member` replied to a request of the engine's own.
fn answered(bus: &mut impl Bus, seq: u64, purpose: Purpose, member: usize, reply: Reply) {
    let now = bus.now();
    let Some(flight) = bus.flight(seq) else { return };
    flight.excuse(member);
    let (took, reading) = (now.since(flight.asked()), flight.request().is_read());
    if let Purpose::Job(_) = purpose {
        bus.raise(Event::JobStepTook(took));
    }
    let mild = |error: &WireError| match error {
        // A sector that cannot be read costs a resync or a comparison, not the replica: it may be
        // the only one (R13 speaks of writes and syncs).
        WireError::Disk { .. } => reading,
        WireError::ReplicaFailed { .. } | WireError::Fenced { .. } => false,
        // A copy without room or quiet for a snapshot is as good a copy as before.
        _ => matches!(purpose, Purpose::Job(_) | Purpose::Snapshot { .. }),
    };
    let (grave, outcome) = match reply {
        Reply::Failed(error) => ((!mild(&error)).then(|| error.clone()), Outcome::Refused(error)),
        reply => (None, Outcome::Replied(reply)),
    };
    let answer = bus.conclude(seq, member, outcome);
    bus.raise(Event::Answered(purpose, answer));
    if let Some(error) = grave {
        bus.member_error(member, &error);
    }
}

fn unanswered(bus: &mut impl Bus, seq: u64, purpose: Purpose, member: usize) {
    if let Purpose::Foreground(io) = purpose {
        return bus.raise(Event::Unanswered { seq, io, member });
    }
    let answer = bus.conclude(seq, member, Outcome::Lost);
    bus.raise(Event::Answered(purpose, answer));
}

fn fenced(bus: &mut impl Bus, sealed: Epoch) {
    bus.fail(IoError::Fenced, &format!("superseded: a replica sealed epoch {sealed}"));
}

/// Nothing is under way afterwards: requests got `error`, links are closed.
fn end(bus: &mut impl Bus, phase: Phase, error: IoError) {
    bus.enter(phase);
    for (_, flight) in take(&mut bus.flights).iter() {
        if let Some(io) = flight.io().filter(|_| !flight.is_completed()) {
            bus.complete(io.asker, Err(error));
        }
    }
    bus.raise(Event::Ending(error));
    for member in 0..bus.members().len() {
        bus.cut_off(member, Duration::ZERO);
    }
    take(&mut bus.ranges);
    let version = bus.isr_version();
    bus.settle(version);
    bus.raise(Event::Ended);
}

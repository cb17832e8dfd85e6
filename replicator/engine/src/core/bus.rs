//! The interface between the parts and the core, and the core operations that raise events.
//!
//! An event is fully handled before [`Bus::raise`] returns, possibly by the very part that raised
//! it. No borrow can therefore be held across a method of [`Bus`], and anything looked up before
//! such a call must be looked up again afterwards, because it may be gone.

use super::event::{Event, Outcome};
use super::member::MemberState;
use super::purpose::{Io, Kind, LockOwner, Purpose, Requester};
use super::state::{Core, Phase};
use crate::api::{IsrView, LinkId, Output};
use core::mem::take;
use core::ops::DerefMut;
use core::time::Duration;
use types::plant::{Bug, planted};
use types::{BlockResult, Epoch, IoError, REGION};
use wire::{Reply, Request, WireError};

/// Everything that one part can access: its own state, the core and the bus.
pub trait Context<Part>: Bus {
    fn split(&mut self) -> (&mut Part, &mut Core);

    fn own(&mut self) -> &mut Part {
        self.split().0
    }
}

/// The core, together with a receiver for its events.
pub trait Bus: DerefMut<Target = Core> + Sized {
    fn raise(&mut self, event: Event);

    // ---- ranges (R16) ------------------------------------------------------------------------

    /// Requests the lock on the bytes `start..end`. [`Event::Granted`] is raised at once, or when
    /// all earlier overlapping owners are done.
    #[inline]
    fn lock(&mut self, start: u64, end: u64, owner: LockOwner) {
        let skipped = planted(Bug::NoIntervalLock)
            || planted(Bug::CopyWithoutLock) && matches!(owner, LockOwner::Job(_));
        if skipped || self.ranges.lock(start, end, owner) {
            self.raise(Event::Granted(owner));
        }
    }

    /// Releases a range and starts the waiters that this unblocks.
    fn unlock(&mut self, start: u64, owner: LockOwner) {
        let mut ready = Vec::new();
        self.ranges.unlock(start, owner, &mut ready);
        for next in ready {
            self.raise(Event::Granted(next));
        }
    }

    /// Like [`Self::unlock`], for an owner that may still be waiting, or whose grant has not been
    /// delivered yet.
    fn withdraw(&mut self, start: u64, owner: LockOwner) {
        let mut ready = Vec::new();
        self.ranges.withdraw(start, owner, &mut ready);
        for next in ready {
            self.raise(Event::Granted(next));
        }
    }

    // ---- requests ----------------------------------------------------------------------------

    /// Routes a reply to the part that sent the request.
    #[inline]
    fn receive(&mut self, link: LinkId, seq: u64, reply: Reply) {
        let Some(member) = self.member_of(link) else { return };
        match (self.record_reply(member, seq, &reply), &reply) {
            // Sequence number 0 reports an error of the session rather than of a request.
            (None, Reply::Failed(error)) if seq == 0 => return self.member_error(member, error),
            (None, _) => return,
            (_, Reply::Failed(WireError::Fenced { sealed })) => return fenced(self, *sealed),
            (Some(Purpose::Foreground(io)), _) => {
                self.raise(Event::Replied { seq, io, member, reply })
            }
            (Some(purpose), &Reply::Pong { suspect: Some(region), .. }) => {
                answered(self, seq, purpose, member, reply);
                // A check leaves out the other members, which repeat the report once they have joined.
                if self.member(member).is_source() {
                    let start = u64::from(region) * REGION;
                    self.raise(Event::Damaged(start..start + REGION));
                }
            }
            (Some(purpose), _) => answered(self, seq, purpose, member, reply),
        }
        self.raise(Event::ReplyHandled);
    }

    #[inline]
    fn complete(&mut self, requester: Requester, result: BlockResult) {
        self.raise(Event::Completed(requester, result));
    }

    /// Removes a foreground request from the in-flight table, and releases its era and its range
    /// lock.
    fn finish(&mut self, seq: u64) {
        let Some(req) = self.in_flight.remove(seq) else { return };
        if let Some(era) = req.era() {
            self.unreplicated.finished(req.request());
            self.leave_era(era);
        }
        if let Some(Io { kind: Kind::Mutation { start, .. }, .. }) = req.io() {
            self.unlock(start, LockOwner::Write(seq));
        }
    }

    // ---- members -----------------------------------------------------------------------------

    /// Closes a member's link after a failure. Each request that was pending there is retried or
    /// aborted. `why` is shown to operators.
    fn fail_link(&mut self, member: usize, why: &'static str) {
        self.record_link_failure(member, why);
        self.raise(Event::TargetUnavailable(member));
        self.raise(Event::SourceUnavailable(member));
        let asked = self.in_flight().filter(|(_, f)| f.is_launched() && f.expects(member));
        for seq in asked.map(|(seq, _)| seq).collect::<Vec<_>>() {
            let Some(req) = self.in_flight_mut(seq) else { continue };
            req.link_closed(member);
            let purpose = req.purpose();
            unanswered(self, seq, purpose, member);
        }
        self.raise(Event::MembersChanged);
    }

    /// Handles an error that affects the whole replica or session, not just one request.
    fn member_error(&mut self, member: usize, error: &WireError) {
        match error {
            WireError::Fenced { sealed } => fenced(self, *sealed),
            WireError::ReplicaFailed { .. } => {
                self.set_broken(member, error.to_string(), false);
                self.fail_link(member, "the replica failed");
            }
            WireError::NoSpace
            | WireError::Disk { .. }
            | WireError::NoSnapshot
            | WireError::Checksum { .. }
            | WireError::Invalid { .. }
            | WireError::Refused { .. } => self.fail_link(member, "the replica refused a request"),
        }
    }

    /// Marks a member whose data is wrong as stale, so that it has to leave the ISR and resync.
    fn expel(&mut self, member: usize) {
        self.set_stale(member);
        if self.member(member).link_id().is_some() {
            self.fail_link(member, "a write could not be rolled back on the replica");
        }
    }

    /// Stops waiting for this member's answers. Only allowed if no acknowledgement depends on it
    /// (R4).
    fn forget(&mut self, member: usize) {
        let mut concerned = Vec::new();
        for (seq, req) in self.in_flight.iter_mut() {
            if req.forget(member) {
                concerned.push((seq, req.purpose()));
            }
        }
        for (seq, purpose) in concerned {
            unanswered(self, seq, purpose, member);
        }
    }

    /// Adopts the ISR that Raft has committed. This is the only way for a write to stop waiting for
    /// an in-sync member (R4).
    fn adopt(&mut self, view: &IsrView) {
        self.clear_proposal(view.version);
        let mut left = Vec::new();
        for index in 0..self.members().len() {
            let member = self.member(index);
            match (member.state, view.isr.contains(&member.spec.replica)) {
                (MemberState::InSync, true) => {}
                (MemberState::Joining(_), true) => self.joined(index),
                (MemberState::InSync, false) => {
                    self.set_out(index);
                    left.push(index);
                }
                // Raft lists a member that the engine has not been waiting for, so it may lack writes.
                (_, true) => {
                    self.raise(Event::TargetUnavailable(index));
                    self.joined_stale(index);
                }
                // A joining member that was not added stays ready for another attempt, unless it
                // has been disconnected in the meantime. Then its resync starts over.
                (MemberState::Joining(_), false) if !member.is_up() => {
                    self.raise(Event::TargetUnavailable(index))
                }
                (_, false) => {}
            }
        }
        for index in left {
            // Force a new link, because the reply to its seal tells where the resync must start.
            self.drop_link(index);
            self.raise(Event::SourceUnavailable(index));
            self.forget(index);
        }
        self.raise(Event::IsrAdopted);
    }

    // ---- shutdown ----------------------------------------------------------------------------

    /// Fails the engine permanently. All pending and future requests get `error` (R4).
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

    /// Fails the engine because Raft has granted a newer epoch.
    fn supersede(&mut self) {
        self.fail(IoError::Fenced, "superseded by a later epoch");
    }

    /// The last step of a stop.
    fn shut_down(&mut self, clean: bool) {
        end(self, Phase::Stopped, IoError::Io);
        self.emit(Output::Stopped { clean });
    }
}

/// Handles a reply from `member` to an internal request, that is, one not from the foreground.
fn answered(bus: &mut impl Bus, seq: u64, purpose: Purpose, member: usize, reply: Reply) {
    let Some(req) = bus.in_flight_mut(seq) else { return };
    req.stop_waiting_for(member);
    let fatal = match &reply {
        Reply::Failed(error) if !is_tolerable(error, purpose, req.request()) => Some(error.clone()),
        _ => None,
    };
    let outcome = match reply {
        Reply::Failed(error) => Outcome::Refused(error),
        reply => Outcome::Replied(reply),
    };
    let answer = bus.conclude(seq, member, outcome);
    bus.raise(Event::Answered(purpose, answer));
    if let Some(error) = fatal {
        bus.member_error(member, &error);
    }
}

/// Whether a member that has refused an internal request with `error` may keep its link.
fn is_tolerable(error: &WireError, purpose: Purpose, request: &Request) -> bool {
    match error {
        // An unreadable sector aborts the resync or comparison but does not fail the replica, which
        // may be the only one. R13 applies only to writes and syncs.
        WireError::Disk { .. } => request.is_read(),
        WireError::ReplicaFailed { .. } | WireError::Fenced { .. } => false,
        // A snapshot may be deleted while a resync lists its differences.
        WireError::NoSnapshot if request.is_read() => true,
        // A replica that refuses a job or a snapshot, for example for lack of space, is still in
        // sync.
        _ => matches!(
            purpose,
            Purpose::Job(_) | Purpose::Snapshot { .. } | Purpose::ReadBack(_) | Purpose::CatchUp
        ),
    }
}

fn unanswered(bus: &mut impl Bus, seq: u64, purpose: Purpose, member: usize) {
    if let Purpose::Foreground(io) = purpose {
        return bus.raise(Event::Unanswered { seq, io, member });
    }
    let answer = bus.conclude(seq, member, Outcome::Disconnected);
    bus.raise(Event::Answered(purpose, answer));
}

fn fenced(bus: &mut impl Bus, sealed: Epoch) {
    bus.fail(IoError::Fenced, &format!("superseded: a replica sealed epoch {sealed}"));
}

/// Enters the final `phase`: completes all requests with `error` and closes all links.
fn end(bus: &mut impl Bus, phase: Phase, error: IoError) {
    bus.enter(phase);
    bus.fail_older_images();
    for (_, req) in take(&mut bus.in_flight).iter() {
        if let Some(io) = req.io()
            && !req.is_completed()
        {
            bus.complete(io.requester, Err(error));
        }
    }
    bus.raise(Event::Ending(error));
    for member in 0..bus.members().len() {
        bus.cut_off(member, Duration::ZERO);
    }
    take(&mut bus.ranges);
    let version = bus.isr_version();
    bus.clear_proposal(version);
    bus.raise(Event::Ended);
}

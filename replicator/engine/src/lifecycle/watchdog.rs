//! Enforces the time limit on I/O (R4).
//!
//! The watchdog escalates as a request ages. It first aborts background jobs and disconnects resync
//! targets that are in the way, then disconnects members that answer pings but not this request, so
//! that the ISR can shrink. If the request still has not completed after [`IO_TIMEOUT`], the engine
//! fails.

use crate::core::{
    Bus, Core, Event, InFlightRequest, Io, Job, Kind, LockOwner, Mask, Member, Purpose, Requester,
    ResyncStep, StopStep, WRITE_BACK_TIMEOUT,
};
use core::time::Duration;
use types::{IO_TIMEOUT, Instant, IoError};

/// A member that is responsive but leaves one request unanswered for this long, usually because of
/// a stuck disk, is disconnected.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(6000);

/// A step of a job or a write to a resync target is aborted after this long, because writes may be
/// waiting for its range.
const JOB_STEP_TIMEOUT: Duration = Duration::from_millis(1500);

/// Once a write has waited this long for its range lock, the job that holds the lock is aborted. A
/// repair gets until [`REQUEST_TIMEOUT`].
const LOCK_WAIT_TIMEOUT: Duration = Duration::from_secs(3);
/// Once an I/O is this old, including time spent queued, the members that it still waits for are
/// disconnected. That leaves the rest of [`IO_TIMEOUT`] for Raft to shrink the ISR.
const EVICT_AFTER: Duration = Duration::from_secs(8);

/// Everything that has timed out in one tick.
#[derive(Default)]
#[must_use]
pub struct Overdue {
    /// Reads that fail without failing the engine.
    reads: Vec<(u64, Requester)>,
    /// Whether an I/O timeout fails the engine.
    fatal: bool,
    jobs: Vec<Job>,
    members: Mask,
}

impl Overdue {
    /// Checks all in-flight requests. `may_yield` tells whether a repair can be aborted, or returns
    /// `None` if it has ended.
    pub fn find(core: &Core, may_yield: impl Fn(u64) -> Option<bool>) -> Self {
        let mut overdue = Self::default();
        for (seq, req) in core.in_flight() {
            let age = core.waited(req.arrived());
            if age >= JOB_STEP_TIMEOUT {
                overdue.blame_background(core, req, age, &may_yield);
            }
            if age >= REQUEST_TIMEOUT {
                overdue.blame_members(core, req, age);
            }
            if age >= IO_TIMEOUT {
                overdue.time_out(core, seq, req);
            }
        }
        overdue
    }

    pub fn abort(self, bus: &mut impl Bus) {
        for (seq, requester) in self.reads {
            bus.finish(seq);
            bus.complete(requester, Err(IoError::Io));
        }
        if self.fatal {
            let reason = format!(
                "an I/O timed out after {} s: the in-sync replicas could not be reached \
                 and the ISR could not be changed",
                IO_TIMEOUT.as_secs()
            );
            return bus.fail(IoError::Io, &reason);
        }
        for job in self.jobs {
            bus.raise(Event::JobOverdue(job, JOB_STEP_TIMEOUT));
        }
        for index in self.members.iter() {
            if bus.member(index).is_up() {
                bus.fail_link(index, "a request to the replica timed out");
            }
        }
    }

    /// Finds the jobs and resync targets that are delaying `req`.
    fn blame_background(
        &mut self,
        core: &Core,
        req: &InFlightRequest,
        age: Duration,
        may_yield: impl Fn(u64) -> Option<bool>,
    ) {
        if core.waited(req.last_sent()) >= JOB_STEP_TIMEOUT {
            match req.purpose() {
                // A repair works on required members, which get the longer timeout.
                Purpose::Job(Job::Repair(id)) if may_yield(id).is_some() => {}
                Purpose::Job(job) => self.jobs.push(job),
                _ if req.is_rolling_back() => {}
                _ => self.members = self.members.with(req.extra()),
            }
        }
        if let Some(Io { kind: Kind::Mutation { start, end, .. }, .. }) = req.io()
            && !req.is_launched()
            && age >= LOCK_WAIT_TIMEOUT
        {
            // A job can hold its range for many steps without any one of them timing out.
            self.jobs.extend(core.owners(start, end).filter_map(|owner| match owner {
                LockOwner::Job(Job::Repair(id))
                    if age < REQUEST_TIMEOUT || may_yield(id) != Some(true) =>
                {
                    None
                }
                LockOwner::Job(job) => Some(job),
                LockOwner::Write(_) => None,
            }));
        }
    }

    fn blame_members(&mut self, core: &Core, req: &InFlightRequest, age: Duration) {
        if !req.is_launched() {
            if req.io().is_some_and(|io| io.kind == Kind::Read) {
                // The read is parked because some lease is never renewed in time. A new link has no
                // lease yet and is not at fault.
                let late = core.leaseless().common(core.which(|m| m.lease > Instant(0)));
                self.members = self.members.with(late);
            }
            return;
        }
        let timeout = match req.purpose() {
            // The link has its own timeout for the seal.
            Purpose::Seal => return,
            // This waits for checksum write-back, including that of other volumes, and no I/O
            // depends on it.
            Purpose::EraClose => return,
            Purpose::Stop(StopStep::ClosingEra)
            | Purpose::Resync { step: ResyncStep::Take, .. }
            | Purpose::Snapshot { .. } => WRITE_BACK_TIMEOUT,
            _ => REQUEST_TIMEOUT,
        };
        let others = !core.which(Member::in_sync).without(req.waiting()).is_empty();
        // Keep waiting for a read that no other member could serve. A disk can take long to report
        // a bad sector.
        let only = req.request().is_read() && !others;
        let late = age >= EVICT_AFTER && req.io().is_some() && others;
        if late || core.waited(req.last_sent()) >= timeout && !only {
            self.members = self.members.with(req.waiting()).with(req.extra());
        }
    }

    fn time_out(&mut self, core: &Core, seq: u64, req: &InFlightRequest) {
        let Some(io) = req.io().filter(|_| !req.is_completed()) else { return };
        let reads_block = |other: &InFlightRequest| {
            other.io().is_some_and(|io| io.requester == Requester::Partial(seq))
        };
        match io.kind {
            // All members are alive and only this reply is missing, probably because of a bad
            // sector on a slow disk.
            Kind::Read if req.is_launched() && core.leases_held() => {
                self.reads.push((seq, io.requester))
            }
            // The read of its block is equally old, and is judged on its own.
            _ if req.is_part() && core.in_flight().any(|(_, other)| reads_block(other)) => {}
            _ => self.fatal = true,
        }
    }
}

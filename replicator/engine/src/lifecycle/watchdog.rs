//! Decides what to do about requests that take long (R4).
//!
//! A request's age alone blames nobody, because queues are long on slow links and disks. A member is
//! disconnected, so that the ISR can shrink, only if its disk makes no progress while the disk of
//! another member does. Otherwise the I/O waits, as on a stalled local disk, and the engine fails
//! only at the volume's I/O timeout. Background work has less time if a write is waiting for its range lock.
//!
//! A disk that retries a bad sector is stalled too. Reads and background work wait for its answer, because
//! the sector can be repaired only while the member is in sync, and a new link would meet it again.

use crate::api::{Output, Pause};
use crate::core::{
    Bus, Core, Event, HUNG_DISK, InFlightRequest, Io, Job, Kind, LockOwner, Mask, Member, Purpose,
    Requester,
};
use core::time::Duration;
use types::{Instant, IoError, NodeId};

/// I/O counts as paused after this long. Dropping a dead member takes less.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(5);
/// A volume with a launched I/O of this age is slow regardless of its background jobs.
const CONGESTED: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Watchdog {
    /// The last time at which no member was working. Nobody is blamed for the time before it,
    /// because disks that stalled together do not recover at the same instant.
    general_stall: Instant,
    paused: bool,
}

/// Everything that has timed out in one tick.
#[derive(Default)]
#[must_use]
pub struct Overdue {
    /// Reads that fail without failing the engine.
    reads: Vec<OverdueRead>,
    /// Whether an I/O timeout fails the engine.
    fatal: bool,
    jobs: Vec<Job>,
    members: Mask,
}

struct OverdueRead {
    seq: u64,
    requester: Requester,
}

impl Watchdog {
    /// Notes which disks are working, and reports the start of a pause.
    pub fn tick(&mut self, core: &mut Core) {
        if core.which(Member::is_working).is_empty() {
            self.general_stall = core.now();
        } else if core.is_active() {
            probe_idle_disks(core);
        }
        let was_paused = core::mem::replace(&mut self.paused, pause(core).is_some());
        if self.paused && !was_paused {
            core.emit(Output::Paused);
        }
    }

    /// Checks all in-flight requests.
    pub fn overdue(&self, core: &Core) -> Overdue {
        let mut overdue = Overdue::default();
        let congested = waiting_io(core)
            .any(|req| req.is_launched() && core.waited(req.last_sent()) >= CONGESTED);
        for (seq, req) in core.in_flight() {
            if req.is_launched() {
                overdue.blame_background(core, req);
                overdue.members = overdue.members.with(self.at_fault(core, req));
            } else if req.io().is_some_and(|io| io.kind == Kind::Read) {
                overdue.blame_late_leases(core, req);
            } else if !congested {
                overdue.blame_lock_owners(core, req);
            }
            if core.waited(req.arrived()) >= core.io_timeout() {
                overdue.time_out(core, seq, req);
            }
        }
        overdue
    }

    /// The required members that `req` should stop waiting for.
    fn at_fault(&self, core: &Core, req: &InFlightRequest) -> Mask {
        // The link has its own timeouts for the first two, and no I/O depends on the others.
        if matches!(
            req.purpose(),
            Purpose::Seal | Purpose::Ping | Purpose::EraClose | Purpose::PrepareSnapshot { .. }
        ) {
            return Mask::default();
        }
        // A member that is merely slow is dropped if the volume would fail otherwise. The last fifth
        // of the timeout is left for Raft.
        let last_chance =
            req.io().is_some() && core.waited(req.arrived()) >= core.io_timeout() / 5 * 4;
        if last_chance && !core.which(Member::is_working).without(req.waiting()).is_empty() {
            return req.waiting().with(req.extra());
        }
        let since = req.last_sent().max(self.general_stall);
        let timeout = core.config().timeouts.disk;
        let timeout = if outwaits_bad_sector(req) { timeout.max(HUNG_DISK) } else { timeout };
        req.waiting().common(stalled_for(core, timeout, since))
    }
}

/// Whether `req` may wait until a disk has reported a bad sector, because no write or flush depends on it.
fn outwaits_bad_sector(req: &InFlightRequest) -> bool {
    match req.purpose() {
        // A read is still waiting for a stalled disk only if no other member can answer it.
        Purpose::Foreground(io) => io.kind == Kind::Read,
        Purpose::Job(_) | Purpose::Resync { .. } | Purpose::EraFlush => true,
        _ => false,
    }
}

/// Why I/O is paused, if it is.
pub fn pause(core: &Core) -> Option<Pause> {
    let unreachable = core.which(|m| m.is_required() && !m.is_up());
    let stalled = core.which(|m| m.is_required() && m.is_stalled());
    if unreachable.with(stalled).is_empty() {
        return None;
    }
    let waited = waiting_io(core).map(|req| core.waited(req.arrived())).max()?;
    let older = core.which(|m| m.older_image.is_some());
    (waited >= PAUSE_THRESHOLD).then(|| Pause {
        waited,
        unreachable: nodes(core, unreachable.without(older)),
        older: nodes(core, older),
        stalled: nodes(core, stalled),
    })
}

fn nodes(core: &Core, members: Mask) -> Vec<NodeId> {
    members.iter().map(|index| core.member(index).spec.node).collect()
}

/// The foreground requests whose requesters have no result yet.
fn waiting_io(core: &Core) -> impl Iterator<Item = &InFlightRequest> {
    core.in_flight().map(|(_, req)| req).filter(|req| req.io().is_some() && !req.is_completed())
}

/// The members whose disks have been stalled for `time`, not counting the time before `since`.
fn stalled_for(core: &Core, time: Duration, since: Instant) -> Mask {
    core.which(|m| {
        m.is_up() && m.stalled_since.is_some_and(|at| core.waited(at.max(since)) >= time)
    })
}

/// While a request waits for a stalled disk, keeps the other disks busy. An idle disk may have
/// stalled too, unnoticed.
fn probe_idle_disks(core: &mut Core) {
    let stalled = core.which(|m| m.in_sync() && m.is_stalled());
    if stalled.is_empty() {
        return;
    }
    let requests = core.in_flight().filter(|(_, req)| !matches!(req.purpose(), Purpose::Ping));
    let busy = requests.fold(Mask::default(), |busy, (_, req)| busy.with(req.waiting()));
    let idle = core.which(Member::is_working).without(busy);
    if !busy.common(stalled).is_empty() && !idle.is_empty() {
        let request = core.isr_mark();
        core.send_to_all(idle, Purpose::DiskProbe, request);
    }
}

/// Whether a write is waiting for the range lock of `job`.
fn delays_a_write(core: &Core, job: Job) -> bool {
    waiting_io(core).any(|req| match req.io() {
        Some(Io { kind: Kind::Mutation { start, end, .. }, .. }) if !req.is_launched() => {
            core.owners(start, end).any(|owner| owner == LockOwner::Job(job))
        }
        _ => false,
    })
}

/// Whether the read of the block that the sub-block write `seq` changes is in flight.
fn is_reading_block_for(core: &Core, seq: u64) -> bool {
    let requester = Requester::Partial(seq);
    core.in_flight().any(|(_, req)| req.io().is_some_and(|io| io.requester == requester))
}

/// How long a job or a resync target may wait for a stalled disk.
fn background_timeout(core: &Core) -> Duration {
    core.config().timeouts.disk / 3
}

impl Overdue {
    pub fn abort(self, bus: &mut impl Bus) {
        for OverdueRead { seq, requester } in self.reads {
            bus.finish(seq);
            bus.complete(requester, Err(IoError::Io));
        }
        if self.fatal {
            let reason = format!(
                "an I/O timed out after {} s (io_timeout_seconds): the in-sync replicas did not \
                 complete it, and the ISR could not be changed",
                bus.io_timeout().as_secs()
            );
            return bus.fail(IoError::Io, &reason);
        }
        for job in self.jobs {
            bus.raise(Event::JobOverdue(job));
        }
        for index in self.members.iter() {
            if bus.member(index).is_stalled() {
                bus.fail_link(index, "the replica's disk has stalled");
            } else if bus.member(index).is_up() {
                bus.fail_link(index, "a request to the replica timed out");
            }
        }
    }

    /// Finds the job or the resync targets that keep a range locked while their disk has stalled. A job that
    /// delays no write gets the time that a disk may need to report a bad sector.
    fn blame_background(&mut self, core: &Core, req: &InFlightRequest) {
        let stalled = stalled_for(core, background_timeout(core), req.last_sent());
        match req.purpose() {
            Purpose::Job(job) if !req.waiting().common(stalled).is_empty() => {
                let hung = stalled_for(core, HUNG_DISK, req.last_sent());
                if !req.waiting().common(hung).is_empty() || delays_a_write(core, job) {
                    self.jobs.push(job);
                }
            }
            _ => self.members = self.members.with(req.extra().common(stalled)),
        }
    }

    /// Finds the jobs whose range lock the write `req` has waited for too long. A job can hold its
    /// range for many slow steps without any disk stalling.
    fn blame_lock_owners(&mut self, core: &Core, req: &InFlightRequest) {
        let Some(Io { kind: Kind::Mutation { start, end, .. }, .. }) = req.io() else { return };
        let age = core.waited(req.arrived());
        let timeout = core.config().timeouts.disk;
        if age < timeout / 2 {
            return;
        }
        self.jobs.extend(core.owners(start, end).filter_map(|owner| match owner {
            LockOwner::Job(job) => Some(job),
            LockOwner::Write(_) => None,
        }));
    }

    /// Finds the members that keep the read `req` parked, because each lease that they grant has
    /// expired by the time it arrives.
    fn blame_late_leases(&mut self, core: &Core, req: &InFlightRequest) {
        let timeout = core.config().timeouts.disk;
        if core.waited(req.arrived()) >= timeout {
            let late =
                core.which(|m| m.late_since.is_some_and(|at| core.waited(at) >= timeout / 2));
            self.members = self.members.with(core.leaseless().common(late));
        }
    }

    /// Handles a request that has reached the I/O timeout.
    fn time_out(&mut self, core: &Core, seq: u64, req: &InFlightRequest) {
        let Some(io) = req.io() else { return };
        if req.is_completed() {
            return;
        }
        match io.kind {
            // All members are alive and only this reply is missing, probably because of a bad
            // sector on a slow disk.
            Kind::Read if req.is_launched() && core.leases_held() => {
                self.reads.push(OverdueRead { seq, requester: io.requester })
            }
            // The read of its block is equally old, and is judged on its own.
            _ if req.is_part() && is_reading_block_for(core, seq) => {}
            _ => self.fatal = true,
        }
    }
}

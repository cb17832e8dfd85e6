//! The engine's entry points and its routing table.
//!
//! This is the only file that knows all parts of the engine. [`Engine::step`] passes each input to
//! the part that handles it. When something concerns other parts, the core or a part raises an
//! [`Event`], and `Parts::raise` passes it on. Events are not queued: each is an ordinary function
//! call that finishes before the code that raised it continues.
//!
//! The whole control flow between parts can therefore be read in this file, and the order of
//! outputs is deterministic. The drawback is re-entrancy: a part that raises an event may be called
//! again before `raise` returns, and must then look up its state afresh (see `core/bus.rs`).

use crate::api::{EngineConfig, Input, MemberRole, MemberStatus, Output, Status};
use crate::core::{
    Answer, Bus, Context, Core, Event, Job, LockOwner, MemberState, Phase, Purpose, Requester,
};
use crate::foreground::{self, Foreground};
use crate::jobs::check::{self, Checks};
use crate::jobs::resync::{self, Resyncs};
use crate::jobs::snapshot::{self, Snapshotter};
use crate::jobs::sync_points::SyncPoints;
use crate::lifecycle::attach::{self, Attach};
use crate::lifecycle::stop::{self, Stop};
use crate::lifecycle::watchdog::{self, Watchdog};
use crate::membership::isr::{self, Proposer};
use crate::membership::{links, replica_set};
use core::ops::{Deref, DerefMut};
use core::time::Duration;
use types::{Instant, IoError, REGION};

/// Replicates one volume under one epoch. The [crate documentation](crate) explains the protocol.
///
/// The caller owns all I/O. It passes events to [`Engine::step`], carries out the outputs, feeds
/// their results back as further inputs, and sends [`Input::Tick`] at the time given by
/// [`Engine::next_timer`].
///
/// # Example
///
/// This attaches a volume with two replicas and writes one block. The example itself plays the
/// replicas and Raft.
///
/// ```
/// use engine::{Engine, EngineConfig, Input, IsrView, MemberSpec, Output};
/// use types::{BlockOp, Buf, Epoch, Instant, IoId, IsrVersion, NodeId, ReplicaId};
/// use wire::{Reply, Request, SealInfo};
///
/// let epoch = Epoch(1);
/// let size = 1 << 30;
/// let member = |node: u8| MemberSpec {
///     replica: ReplicaId::from_bytes([node; 16]),
///     incarnation: Default::default(),
///     sealed: Epoch(0),
///     node: NodeId(node.into()),
///     pool: types::PoolId::default(),
///     address: Some(([10, 0, 0, node], 7421).into()),
///     in_isr: true,
///     is_new: false,
///     node_down: false,
///     seed: None,
/// };
/// let mut engine = Engine::new(EngineConfig {
///     cluster: Default::default(),
///     volume: Default::default(),
///     size,
///     epoch,
///     instance: Default::default(),
///     process: Default::default(),
///     snapshots_only: false,
///     resumed: false,
///     unreplicated: None,
///     isr_version: IsrVersion(1),
///     members: vec![member(1), member(2)],
///     timeouts: types::Timeouts::DEFAULT,
/// });
/// let mut step = |input| {
///     let mut outputs = Vec::new();
///     engine.step(Instant(1), input, &mut outputs);
///     outputs
/// };
///
/// // Attach: the engine connects to both replicas, seals them, and has Raft commit the ISR.
/// let sealed = SealInfo {
///     epoch,
///     size,
///     clean: true,
///     same_boot: true,
///     write_back: false,
///     opening_mark: true,
///     unverified: false,
///     boot: Default::default(),
///     last_closed: Default::default(),
/// };
/// let mut outputs = step(Input::Start);
/// while let Some(output) = outputs.pop() {
///     outputs.extend(step(match output {
///         Output::Connect { link, .. } => Input::Connected { link },
///         Output::Send { link, seq, request: Request::Seal, .. } => {
///             Input::Reply { link, seq, reply: Reply::Sealed(sealed) }
///         }
///         Output::Send { link, seq, request: Request::Ping { .. } | Request::MarkIsr(_), .. } => {
///             Input::Reply { link, seq, reply: Reply::Done }
///         }
///         Output::Activate { isr } => Input::Activated(IsrView {
///             version: IsrVersion(2),
///             isr: isr.iter().map(|member| member.replica).collect(),
///         }),
///         other => panic!("unexpected {other:?}"),
///     }));
/// }
///
/// // A write is sent to both replicas...
/// let op = BlockOp::Write { offset: 0, data: Buf::copy_of(&[7; 4096]), fua: false };
/// let outputs = step(Input::Io { id: IoId(1), op });
/// let [Output::Send { link: first, seq, .. }, Output::Send { link: second, .. }] = outputs[..]
/// else {
///     panic!("unexpected {outputs:?}");
/// };
///
/// // ...and completes only when both have answered.
/// assert_eq!(step(Input::Reply { link: first, seq, reply: Reply::Done }), []);
/// assert_eq!(
///     step(Input::Reply { link: second, seq, reply: Reply::Done }),
///     [Output::Complete { id: IoId(1), result: Ok(None) }]
/// );
/// ```
pub struct Engine {
    parts: Parts,
}

impl Engine {
    /// Creates an engine for an epoch that Raft has granted. It does nothing before
    /// [`Input::Start`].
    #[must_use]
    pub fn new(config: EngineConfig) -> Self {
        Self { parts: Parts::around(Core::new(config)) }
    }

    /// Enables the background scrub, with one pass over the volume per `period`.
    #[must_use]
    pub fn scrubbing(mut self, period: Duration) -> Self {
        self.parts.checks.scrub.once_in(period);
        self
    }

    /// Handles one input and appends the resulting actions to `out`. `now` must never decrease.
    pub fn step(&mut self, now: Instant, input: Input, out: &mut Vec<Output>) {
        let cx = &mut self.parts;
        cx.core.swap_outputs(out);
        if cx.core.advance_to(now) {
            cx.stalled();
        }
        match input {
            Input::Io { id, op } => foreground::submit(cx, Requester::Frontend(id), op),

            Input::Connected { link } => cx.core.connected(link),
            Input::Disconnected { link } => links::disconnected(cx, link),
            Input::Reply { link, seq, reply } => cx.receive(link, seq, reply),

            Input::IsrAnswer { ticket, answer } => isr::answered(cx, ticket, answer),
            Input::Members(specs) => replica_set::update(cx, specs),
            Input::Resize(size) => cx.core.expand(size),
            Input::IoTimeout(timeout) => cx.core.set_io_timeout(timeout),
            Input::LeaseLength(length) => cx.core.set_lease_length(length),
            Input::WriteBack(allowed) => cx.core.set_write_back(allowed),
            Input::ResyncWindow(window) => {
                cx.resyncs.set_window(window);
                cx.foreground.resync_window = window;
            }

            Input::Compare { ticket, bytes } => check::on_demand(cx, ticket, &bytes),
            Input::Recheck(region) => {
                let start = u64::from(region) * REGION;
                check::suspect(cx, &(start..start + REGION));
            }
            Input::Lost { id, offset, action } => {
                cx.resyncs.end_backoff();
                foreground::submit_lost(cx, Requester::Frontend(id), offset, action)
            }
            Input::Snapshot { ticket, snapshot, grouped } => {
                snapshot::take(cx, ticket, snapshot, grouped)
            }
            Input::PassBarrier { snapshot, barrier } => cx.snapshotter.pass(snapshot, barrier),
            Input::AbortSnapshot { snapshot, reason } => {
                if cx.snapshotter.is_taking(snapshot) {
                    snapshot::abort(cx, &reason);
                }
            }
            Input::Revert { ticket, snapshot } => snapshot::revert(cx, ticket, snapshot),

            Input::Start => attach::start(cx),
            Input::Activated(view) => attach::activated(cx, &view),
            Input::Tick => cx.tick(),
            Input::Fenced => {
                cx.fail(IoError::Fenced, "superseded by a later epoch, or force-detached")
            }
            Input::Stop => stop::begin(cx),
        }
        if cx.snapshotter.is_busy() {
            snapshot::advance(cx);
        }
        cx.core.swap_outputs(out);
    }

    /// When the next [`Input::Tick`] is due, or `None` if the engine is not running.
    #[must_use]
    pub fn next_timer(&self) -> Option<Instant> {
        let Parts { core, snapshotter, foreground, ticked, .. } = &self.parts;
        let period_ms = match core.phase() {
            Phase::New | Phase::Failed { .. } | Phase::Stopped => return None,
            Phase::Attaching | Phase::Stopping(_) => 20,
            Phase::Activating => 200,
            Phase::Active if snapshotter.is_busy() => 20,
            Phase::Active if core.proposal().is_some() || foreground.has_parked_reads() => 50,
            Phase::Active if self.parts.proposer.is_waiting() => 50,
            Phase::Active => 250,
        };
        // Count from the last tick rather than the last input, so that a busy volume gets ticks
        // too.
        Some(ticked.after(Duration::from_millis(period_ms)))
    }

    /// Whether the engine is serving I/O.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.parts.core.is_active()
    }

    /// Whether a flush, of the user or at the end of an era, has covered all acknowledged writes.
    #[must_use]
    pub fn is_flushed(&self) -> bool {
        self.parts.core.is_active() && self.parts.core.is_flushed()
    }

    /// Whether any acknowledged write has yet to reach an in-sync replica (R28).
    #[must_use]
    pub fn has_unreplicated_writes(&self) -> bool {
        self.parts.core.has_unreplicated_writes()
    }

    /// The current state and counters.
    #[must_use]
    pub fn status(&self) -> Status {
        let Parts { core, foreground, checks, .. } = &self.parts;
        let failed = match core.phase() {
            Phase::Failed { reason, .. } => Some(reason.clone()),
            _ => None,
        };
        let completed = foreground.completed();
        Status {
            epoch: core.config().epoch,
            size: core.config().size,
            active: core.is_active(),
            failed,
            members: (0..core.members().len()).map(|index| self.member_status(index)).collect(),
            reads: completed.reads,
            writes: completed.writes,
            flushes: completed.flushes,
            repaired: checks.repaired(),
            unrepairable: checks.lost(),
            scrub: checks.scrub.status(),
            compared: checks.progress(),
            waiting: foreground.waiting_for_space(),
            pause: watchdog::pause(core),
            io_timeout: core.io_timeout(),
        }
    }

    fn member_status(&self, index: usize) -> MemberStatus {
        let Parts { core, resyncs, .. } = &self.parts;
        let member = core.member(index);
        MemberStatus {
            replica: member.spec.replica,
            node: member.spec.node,
            role: match member.state {
                MemberState::InSync => MemberRole::InSync,
                MemberState::Syncing(_) | MemberState::Joining(_) => MemberRole::Resyncing,
                MemberState::OutOfSync => MemberRole::OutOfSync,
                MemberState::Failed => MemberRole::Failed,
            },
            progress: resyncs.progress(index),
            disconnect_reason: member.disconnect_reason,
            last_error: resyncs.last_error(index).to_owned(),
        }
    }
}

/// Declares [`Parts`], and implements [`Context`] on it for each part.
macro_rules! parts {
    ($($name:ident: $Part:ty,)*) => {
        struct Parts {
            core: Core,
            /// When [`Input::Tick`] was last handled.
            ticked: Instant,
            $($name: $Part,)*
        }

        impl Parts {
            fn around(core: Core) -> Self {
                Self { core, ticked: Instant(0), $($name: Default::default(),)* }
            }
        }

        $(impl Context<$Part> for Parts {
            fn split(&mut self) -> (&mut $Part, &mut Core) {
                (&mut self.$name, &mut self.core)
            }
        })*
    };
}

parts! {
    attach: Attach,
    stop: Stop,
    watchdog: Watchdog,
    foreground: Foreground,
    proposer: Proposer,
    resyncs: Resyncs,
    sync_points: SyncPoints,
    checks: Checks,
    snapshotter: Snapshotter,
}

impl Bus for Parts {
    // Each caller passes a constant variant, so inlining reduces this match to a direct call.
    #[inline(always)]
    fn raise(&mut self, event: Event) {
        let core = &mut self.core;
        match event {
            Event::Replied { seq, io, member, reply } => {
                foreground::replied(self, seq, io, member, reply)
            }
            Event::Unanswered { seq, io, member } => foreground::unanswered(self, seq, io, member),
            Event::Answered(purpose, answer) => self.deliver(purpose, answer),
            Event::ReplyHandled => {
                foreground::unpark(self);
                if self.proposer.is_probing() {
                    isr::propose_if_needed(self);
                }
            }
            Event::Granted(owner) => match owner {
                LockOwner::Write(seq) => foreground::range_granted(self, seq),
                LockOwner::Job(Job::Copy(id)) => self.resyncs.range_granted(core, id),
                LockOwner::Job(Job::Scan(id) | Job::Repair(id)) => check::range_granted(self, id),
            },
            Event::Completed(requester, result) => match requester {
                Requester::Frontend(id) => core.emit(Output::Complete { id, result }),
                Requester::Split(number) => foreground::fragment_completed(self, number, result),
                Requester::Partial(seq) => foreground::block_read(self, seq, result),
                // Such a write fails only with the engine, and so does the next flush.
                Requester::WriteBack(_) => {}
            },
            Event::WriteFinished => resync::poll(self),

            Event::MemberAdded(member) => self.resyncs.member_added(member),
            Event::MemberSealed if core.is_attaching() => attach::check_sealed(self),
            Event::MemberSealed => self.resyncs.start(core),
            Event::MembersChanged if core.is_attaching() => attach::advance(self),
            Event::MembersChanged => isr::propose_if_needed(self),
            Event::IsrAdopted => {
                check::isr_changed(self);
                foreground::unpark(self);
            }

            Event::ReconcileRequested { target, source } => resync::reconcile(self, target, source),
            Event::ReconcileCancelled(target) => resync::cancel(self, target),
            Event::TargetUnavailable(member) => {
                let reason = match core.member(member) {
                    member if member.is_up() => "the replica has missed a write",
                    member => member.disconnect_reason,
                };
                resync::abandon(self, member, reason);
            }
            Event::SourceUnavailable(member) => resync::abandon_from(self, member),
            Event::TargetReady if core.is_attaching() => attach::check_reconciled(self),
            Event::TargetReady => isr::propose_if_needed(self),
            Event::ResyncEnded => attach::check_reconciled(self),

            Event::JobOverdue(job) => match job {
                Job::Copy(id) => resync::copy_failed(self, id),
                Job::Scan(id) | Job::Repair(id) => check::postpone(self, id),
            },

            Event::Damaged(bytes) => check::suspect(self, &bytes),
            Event::Unreadable { bytes, seq } => check::unreadable(self, &bytes, seq),
            Event::RepairEnded(seq) => foreground::retry_read(self, seq),

            Event::SnapshotBegins(before) => resync::rewind_for_snapshot(self, before),
            Event::RevertBegins => {
                resync::restart_for_revert(self);
                check::abort_all(self);
            }
            Event::SnapshotEnded => {
                foreground::release(self);
                self.resyncs.start(&mut self.core);
            }

            Event::Activated => self.checks.scrub.start(core),
            Event::StopBegins => check::abort_all(self),
            Event::Draining => foreground::fail_waiting_writes(self, IoError::NoSpace),
            Event::Ending(error) => {
                foreground::abandon(self, error);
                snapshot::abort(self, "the engine has stopped");
            }
            Event::Ended => {
                self.foreground.forget_parked_reads();
                self.resyncs.engine_ended();
                self.checks.engine_ended(core);
            }
        }
    }
}

impl Parts {
    fn deliver(&mut self, purpose: Purpose, answer: Answer) {
        match purpose {
            Purpose::Foreground(_) | Purpose::Ping | Purpose::DiskProbe => {}
            Purpose::Seal => links::seal_answered(self, answer),
            Purpose::ReadBack(expected) => links::read_back_answered(self, expected, &answer),
            Purpose::CatchUp => attach::catch_up_answered(self, answer),
            Purpose::IsrMark { number } => {
                self.core.isr_mark_answered(number, &answer);
                if answer.succeeded() {
                    isr::propose_if_needed(self);
                }
            }
            Purpose::EraFlush => self.core.era_flushed(&answer),
            Purpose::EraClose => self.core.era_closed(&answer),
            Purpose::SyncPoint => self.sync_points.answered(&self.core, &answer),
            Purpose::RollbackRead { write } => foreground::old_content_read(self, write, answer),
            Purpose::RollbackWrite { write } => {
                foreground::old_content_written(self, write, answer)
            }
            Purpose::Resync { target, step } => resync::answered(self, target, step, answer),
            Purpose::Job(Job::Copy(id)) => resync::copy_answered(self, id, answer),
            Purpose::Job(Job::Scan(id) | Job::Repair(id)) => check::answered(self, id, answer),
            Purpose::Unverified => check::listed(self, answer),
            Purpose::Snapshot { ticket } => snapshot::answered(self, ticket, answer),
            Purpose::PrepareSnapshot { ticket } => snapshot::prepared(self, ticket, &answer),
            Purpose::Stop(step) => stop::answered(self, step, answer),
        }
    }

    fn tick(&mut self) {
        self.ticked = self.core.now();
        if !self.core.is_running() {
            return;
        }
        for member in 0..self.core.members().len() {
            let reads_wait = self.foreground.has_parked_reads();
            links::keepalive(self, member, reads_wait);
        }
        foreground::avoid_stalled_disks(self);
        foreground::retry_deferred_reads(self);
        self.watchdog.tick(&mut self.core);
        self.watchdog.overdue(&self.core).abort(self);
        match self.core.phase() {
            Phase::Attaching => attach::advance(self),
            Phase::Active => {
                self.resyncs.start(&mut self.core);
                isr::propose_if_needed(self);
                self.core.close_era_if_due();
                self.sync_points.tick(&mut self.core);
                check::tick(self);
                foreground::retry_waiting_writes(self);
                foreground::unpark(self);
            }
            Phase::Stopping(_) => {
                isr::propose_if_needed(self);
                stop::advance(self);
            }
            Phase::New | Phase::Activating | Phase::Failed { .. } | Phase::Stopped => {}
        }
    }

    /// The process has just resumed after a stall.
    fn stalled(&mut self) {
        self.core.reset_silence_timers();
        self.attach.stalled(self.core.now());
        self.proposer.stalled();
    }
}

impl Deref for Parts {
    type Target = Core;

    fn deref(&self) -> &Core {
        &self.core
    }
}

impl DerefMut for Parts {
    fn deref_mut(&mut self) -> &mut Core {
        &mut self.core
    }
}

/// Lets tests wait for a particular internal state.
#[cfg(test)]
impl Engine {
    pub(crate) fn core(&self) -> &Core {
        &self.parts.core
    }

    pub(crate) fn attach(&self) -> &Attach {
        &self.parts.attach
    }

    pub(crate) fn proposer(&self) -> &Proposer {
        &self.parts.proposer
    }

    pub(crate) fn resyncs(&self) -> &Resyncs {
        &self.parts.resyncs
    }
}

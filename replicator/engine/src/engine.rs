//! The one place that knows all parts: which input, event and answer goes to whom, and in which order.

use crate::api::{EngineConfig, Input, MemberStatus, Output, Status};
use crate::core::{
    Answer, Asker, Awaited, Bus, Context, Core, Event, Holder, Job, Member, Phase, Purpose,
    Standing,
};
use crate::foreground::{self, Foreground};
use crate::jobs::compare::{self, Comparer};
use crate::jobs::fill::{self, Filler};
use crate::jobs::repair::{self, Repairs};
use crate::jobs::resync::{self, Resyncs};
use crate::jobs::snapshot::{self, Snapshotter};
use crate::jobs::sync_points::SyncPoints;
use crate::lifecycle::attach::{self, Attach};
use crate::lifecycle::stop::{self, Stop};
use crate::lifecycle::watchdog::Overdue;
use crate::membership::isr::{self, Proposer};
use crate::membership::{links, roster};
use core::ops::{Deref, DerefMut};
use core::time::Duration;
use types::{Instant, IoError};

/// The attach side of one volume under one epoch. See the crate's text.
pub struct Engine {
    parts: Parts,
}

impl Engine {
    /// An engine for an epoch that Raft has granted. Nothing happens before [`Input::Start`].
    #[must_use]
    pub fn new(config: EngineConfig) -> Self {
        Self { parts: Parts::around(Core::new(config)) }
    }

    /// Scrubs the volume once in `period` while it is attached.
    #[must_use]
    pub fn scrubbing(mut self, period: Duration) -> Self {
        self.parts.comparer.scrub.once_in(period);
        self
    }

    /// Handles one event at time `now` and appends what must be done. `now` never goes back.
    pub fn step(&mut self, now: Instant, input: Input, out: &mut Vec<Output>) {
        let cx = &mut self.parts;
        cx.core.swap_outputs(out);
        if cx.core.advance_to(now) {
            cx.stalled();
        }
        match input {
            Input::Io { id, op } => foreground::submit(cx, Asker::Frontend(id), op),

            Input::Connected { link } if cx.filler.owns(link) => cx.filler.connected(&mut cx.core),
            Input::Disconnected { link } if cx.filler.owns(link) => {
                cx.filler.link_lost(&mut cx.core)
            }
            Input::Reply { link, seq, reply } if cx.filler.owns(link) => {
                fill::replied(cx, seq, reply)
            }
            Input::Connected { link } => cx.core.connected(link),
            Input::Disconnected { link } => links::disconnected(cx, link),
            Input::Reply { link, seq, reply } => cx.receive(link, seq, reply),

            Input::IsrAnswer { ticket, answer } => isr::answered(cx, ticket, answer),
            Input::Members(specs) => roster::update(cx, specs),
            Input::Resize(size) => cx.core.expand(size),

            Input::Compare { ticket } => compare::by_hand(cx, ticket),
            Input::Snapshot { ticket, snapshot } => snapshot::take(cx, ticket, snapshot),
            Input::Fill { ticket, source } => cx.filler.start(&mut cx.core, ticket, source),

            Input::Start => attach::start(cx),
            Input::Activated(view) => attach::activated(cx, &view),
            Input::Tick => cx.tick(),
            Input::Fenced => cx.supersede(),
            Input::Stop => stop::begin(cx),
        }
        if cx.snapshotter.is_busy() {
            snapshot::advance(cx);
        }
        cx.core.swap_outputs(out);
    }

    /// When [`Input::Tick`] is due next, if ever.
    #[must_use]
    pub fn next_timer(&self) -> Option<Instant> {
        let Parts { core, snapshotter, foreground, resyncs, ticked, .. } = &self.parts;
        let period = match core.phase() {
            Phase::New | Phase::Failed { .. } | Phase::Stopped => return None,
            Phase::Attaching | Phase::Stopping(_) => 20,
            Phase::Activating => 200,
            Phase::Active if snapshotter.is_busy() => 20,
            Phase::Active if resyncs.is_paused() => resync::PAUSE.as_millis() as u64,
            Phase::Active if core.proposal().is_some() || foreground.has_parked_reads() => 50,
            Phase::Active => 250,
        };
        // From the last tick, not from the last event: a busy volume must have its ticks too.
        Some(ticked.after(Duration::from_millis(period)))
    }

    /// Whether requests are served.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.parts.core.is_active()
    }

    /// What it is doing.
    #[must_use]
    pub fn status(&self) -> Status {
        let Parts { core, foreground, resyncs, repairs, comparer, filler, .. } = &self.parts;
        let failed = match core.phase() {
            Phase::Failed { reason, .. } => Some(reason.clone()),
            _ => None,
        };
        let member = |(index, member): (usize, &Member)| MemberStatus {
            replica: member.spec.replica,
            node: member.spec.node,
            role: match member.standing {
                Standing::InSync => "member",
                Standing::Syncing(_) | Standing::Joining(_) => "resyncing",
                Standing::Away => "away",
                Standing::Failed => "failed",
            },
            progress: resyncs.progress(index),
            link_lost: member.link_lost,
        };
        let (reads, writes, flushes) = foreground.done();
        let (repaired, unrepairable) = repairs.blocks();
        Status {
            epoch: core.config().epoch,
            size: core.config().size,
            active: core.is_active(),
            failed,
            members: core.members().iter().enumerate().map(member).collect(),
            reads,
            writes,
            flushes,
            repaired,
            unrepairable,
            scrub: comparer.scrub.status(),
            compared: comparer.progress(),
            filled: filler.progress(),
            waiting: foreground.waiting_for_room(),
        }
    }
}

/// Declares [`Parts`], and makes it the [`Context`] of each.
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
    foreground: Foreground,
    proposer: Proposer,
    resyncs: Resyncs,
    sync_points: SyncPoints,
    repairs: Repairs,
    comparer: Comparer,
    snapshotter: Snapshotter,
    filler: Filler,
}

impl Bus for Parts {
    // Every caller names its event, so that only one arm is left of this: a plain call.
    #[inline(always)]
    fn raise(&mut self, event: Event) {
        let core = &mut self.core;
        match event {
            Event::Replied { seq, io, member, reply } => {
                foreground::replied(self, seq, io, member, reply)
            }
            Event::Unanswered { seq, io, member } => foreground::unanswered(self, seq, io, member),
            Event::Answered(purpose, answer) => self.deliver(purpose, answer),
            Event::Heard => {
                foreground::unpark(self);
                if self.proposer.is_asking() {
                    isr::propose_if_needed(self);
                }
            }
            Event::Granted(holder) => match holder {
                Holder::Write(seq) => foreground::range_granted(self, seq),
                Holder::Job(Job::Copy(id)) => self.resyncs.range_granted(core, id),
                Holder::Job(Job::Compare(id)) => self.comparer.range_granted(core, id),
                Holder::Job(Job::Repair(id)) => repair::range_granted(self, id),
            },
            Event::Completed(asker, result) => match asker {
                Asker::Frontend(id) => core.emit(Output::Complete { id, result }),
                Asker::Fill(number) => self.filler.written(core, number, result),
                Asker::Split(number) => foreground::piece_completed(self, number, result),
                Asker::Partial(seq) => foreground::block_read(self, seq, result),
            },
            Event::WriteTook(time) => self.resyncs.pace.sample(time),
            Event::WriteRetired => resync::poll(self),

            Event::MemberAdded(member) => self.resyncs.member_added(member),
            Event::MemberSealed if core.is_attaching() => attach::check_sealed(self),
            Event::MemberSealed => self.resyncs.start(core),
            Event::MembersChanged if core.is_attaching() => attach::advance(self),
            Event::MembersChanged => isr::propose_if_needed(self),
            Event::IsrAdopted => foreground::unpark(self),

            Event::ReconcileWanted { target, source } => resync::reconcile(self, target, source),
            Event::ReconcileCancelled(target) => resync::cancel(self, target),
            Event::TargetLost(member) => resync::abandon(self, member),
            Event::SourceLost(member) => resync::abandon_from(self, member),
            Event::TargetReady if core.is_attaching() => attach::check_reconciled(self),
            Event::TargetReady => isr::propose_if_needed(self),
            Event::ResyncEnded => attach::check_reconciled(self),

            Event::JobStepTook(time) => self.resyncs.pace.step(time),
            Event::JobOverdue(job, time) => {
                self.resyncs.pace.step(time);
                match job {
                    Job::Copy(id) => resync::copy_failed(self, id),
                    Job::Compare(id) => compare::region_failed(self, id),
                    Job::Repair(id) => repair::abandon(self, id),
                }
            }
            Event::Unreadable { member, offset, len, awaited } => {
                repair::begin(self, member, offset, len, awaited)
            }
            Event::RepairCutShort(awaited) => compare::repair_cut_short(self, awaited),
            Event::RepairEnded { awaited, repaired, unrepairable } => match awaited {
                Awaited::Nobody => {}
                Awaited::Read(seq) => foreground::retry_read(self, seq),
                Awaited::Scan(_) => compare::repair_ended(self, awaited, repaired, unrepairable),
            },
            Event::ChunkFetched(asker, op) => {
                self.stop.be_patient();
                foreground::submit(self, asker, op);
            }

            Event::SnapshotBegins => resync::make_way_for_snapshot(self),
            Event::SnapshotTaken(snapshot, before) => self.resyncs.snapshot_taken(snapshot, before),
            Event::SnapshotEnded => {
                foreground::release(self);
                self.resyncs.start(&mut self.core);
            }

            Event::Activated => self.comparer.scrub.start(core),
            Event::StopBegins => {
                compare::abandon(self);
                self.filler.end(&mut self.core, Err("the volume is being detached".to_owned()));
            }
            Event::Draining => foreground::give_up_room(self, IoError::NoSpace),
            Event::Ending(error) => {
                foreground::abandon(self, error);
                snapshot::abort(self, "the engine ended");
                self.filler.end(&mut self.core, Err("the engine ended".to_owned()));
            }
            Event::Ended => {
                self.foreground.forget_parked_reads();
                self.resyncs.engine_ended();
                self.repairs.engine_ended();
                self.comparer.engine_ended(core);
            }
        }
    }
}

impl Parts {
    fn deliver(&mut self, purpose: Purpose, answer: Answer) {
        match purpose {
            Purpose::Foreground(_) | Purpose::Ping => {}
            Purpose::Seal => links::seal_answered(self, answer),
            Purpose::EraFlush => self.core.era_flushed(&answer),
            Purpose::EraSeal => self.core.era_sealed(&answer),
            Purpose::SyncPoint => self.sync_points.answered(&self.core, &answer),
            Purpose::RollbackRead { write } => foreground::old_content_read(self, write, answer),
            Purpose::RollbackWrite { write } => {
                foreground::old_content_written(self, write, answer)
            }
            Purpose::Resync { target, step } => resync::answered(self, target, step, answer),
            Purpose::Job(Job::Copy(id)) => resync::copy_answered(self, id, answer),
            Purpose::Job(Job::Compare(id)) => compare::answered(self, id, answer),
            Purpose::Job(Job::Repair(id)) => repair::answered(self, id, answer),
            Purpose::Snapshot { ticket } => snapshot::answered(self, ticket, answer),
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
            links::tend(self, member, reads_wait);
        }
        Overdue::find(&self.core, |id| self.repairs.may_yield(&self.core, id)).give_up(self);
        match self.core.phase() {
            Phase::Attaching => attach::advance(self),
            Phase::Active => {
                resync::tick(self);
                isr::propose_if_needed(self);
                self.core.seal_era_if_due();
                self.sync_points.tick(&mut self.core);
                compare::scrub_if_due(self);
                self.filler.tick(&mut self.core);
                foreground::retry_for_room(self);
                foreground::unpark(self);
            }
            Phase::Stopping(_) => {
                isr::propose_if_needed(self);
                stop::advance(self);
            }
            Phase::New | Phase::Activating | Phase::Failed { .. } | Phase::Stopped => {}
        }
    }

    /// The process has stood still until now.
    fn stalled(&mut self) {
        self.core.forgive_silence();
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

/// For tests that wait for a certain moment.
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

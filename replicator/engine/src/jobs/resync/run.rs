//! One resync of one target, for as long as the target is `Syncing`. The target first gets the
//! snapshots that it is missing, oldest first (R26), and then the live volume (the head).
//!
//! ```text
//!        ┌────────────────────────── next snapshot ───────────────────────┐
//!        ▼                                                                │
//! ListingSnapshots ──▶ Announcing ──▶ Listing ──▶ Copying ──▶ Taking ─────┘
//!        │ none is missing
//!        └──▶ Draining ──▶ Listing ──▶ Copying (the head)
//! ```
//!
//! To transfer a snapshot, the resync makes the target's head equal to the snapshot and then has
//! the target take a snapshot itself. Data that snapshots share on the source is thus shared on the
//! target too. The target's head may go back in time meanwhile. The target is never read, and the regions
//! get write-intent records like for any other write. The sources are told, because they must then not
//! take the target's blocks for current ones (R37).
//!
//! Each pass leaves a [`Baseline`] for the next, so that a large volume is looked at only once, however
//! many snapshots it has. That includes a pass whose snapshot is deleted under it, and one of the head that
//! a new snapshot interrupts.

use super::copy::Region;
use super::listing::{Base, Listed, Listing, Pass, Plan};
use super::queue::Queue;
use super::rounds::Rounds;
use super::what_to_copy::{self, Baseline, Span, contains};
use crate::api::ResyncWindow;
use crate::core::{Answer, Core, Lacks, Member, Outcome, Purpose, ResyncStep};
use core::ops::Range;
use std::collections::BTreeSet;
use types::plant::{Bug, planted};
use types::{EraStamp, REGION, SnapshotId};
use wire::{Reply, Request, StoredSnapshot};

/// No step begins while more `MarkIntent` requests are unanswered. Regions with nothing to copy would
/// otherwise all be marked at once.
const MAX_MARKING: u32 = 128;

pub(super) struct Run {
    pass: Pass,
    stage: Stage,
    baseline: Baseline,
    /// The plan of the current pass, once it has been listed.
    plan: Plan,
    /// The number of regions that the previous pass did not reach.
    carried_over: usize,
    /// The last snapshot that this run has transferred. Unlike one that the target already had, it is
    /// certain to be the same on both sides.
    transferred: Option<SnapshotId>,
    rounds: Rounds,
    /// The offset of a block that the target keeps although it may be outdated. The pass goes on, because
    /// the target may supply other blocks, but it cannot succeed.
    withheld: Option<u64>,
}

enum Stage {
    /// The target is recording that it is not in sync (R30).
    Marking,
    /// A snapshot has interrupted the copying of the head. The steps and the mutations below this sequence
    /// number, which the target may have received, are ending.
    Rewinding {
        active: u32,
        marking: u32,
        watermark: u64,
    },
    /// A snapshot is being taken. The snapshots are listed once it is done.
    Waiting,
    /// Waiting for the snapshot lists of both sides.
    ListingSnapshots {
        of_source: Option<Vec<StoredSnapshot>>,
        of_target: Option<Vec<StoredSnapshot>>,
    },
    /// This many in-sync members have yet to confirm that they know of the transfer.
    Announcing {
        unanswered: u32,
    },
    /// The target is taking a snapshot of its current contents.
    Taking,
    /// Waiting for the mutations below this sequence number, which were launched without the
    /// target.
    Draining {
        watermark: u64,
    },
    Listing(Box<Listing>),
    Copying {
        queue: Queue,
        /// The number of steps in progress.
        active: u32,
        /// The number of unanswered `MarkIntent` requests.
        marking: u32,
        /// Regions that had not been copied when the source deleted the snapshot. They are carried
        /// over to the next snapshot or the head.
        dropped: BTreeSet<u32>,
    },
}

/// What to do after an answer.
#[must_use]
pub(super) enum Next {
    Wait,
    /// The target now receives new writes, and older ones must drain.
    Drain,
    /// Continue copying; this many bytes have been added to the total.
    Copy(u64),
    /// Abort the resync, for this human-readable reason.
    Abandon(String),
}

/// The next action in the copying stage.
#[must_use]
pub(super) enum Work {
    Nothing,
    /// This many bytes are identical already.
    Skip(u64),
    /// Copy this region. Includes the ranges that may differ, if they are known.
    Copy(Region, Option<Vec<Span>>),
    /// The target has all data and can join.
    Join,
    /// The resync must end, because the target may have the last intact copy of the block at this offset.
    Withheld(u64),
}

impl Run {
    pub fn new(number: u64, target: usize, source: usize) -> Self {
        Self {
            pass: Pass { run: number, target, source, missing: None, base: Base::Unknown },
            stage: Stage::Waiting,
            baseline: Baseline::default(),
            plan: Plan::default(),
            carried_over: 0,
            transferred: None,
            rounds: Rounds::default(),
            withheld: None,
        }
    }

    pub fn source(&self) -> usize {
        self.pass.source
    }

    pub fn is_waiting(&self) -> bool {
        matches!(self.stage, Stage::Waiting)
    }

    #[cfg(test)]
    pub fn is_listing(&self) -> bool {
        matches!(self.stage, Stage::Listing(_))
    }

    /// Whether this run will list the snapshots again, and so would notice one that is taken now.
    pub fn is_behind(&self) -> bool {
        matches!(self.stage, Stage::Marking | Stage::Rewinding { .. } | Stage::Waiting)
            || self.pass.missing.is_some()
    }

    /// Starts the resync of a target outside the ISR.
    pub fn start(&mut self, core: &mut Core) {
        core.set_syncing(self.pass.target, Lacks::Snapshots);
        core.set_outrun(self.pass.target, false);
        self.stage = Stage::Marking;
        let mark = core.isr_mark();
        self.send_to(core, self.pass.target, ResyncStep::MarkIsr, mark);
    }

    /// Requests the snapshot lists of the source and the target, unless a snapshot is being taken.
    pub fn list_snapshots(&mut self, core: &mut Core) {
        core.set_syncing(self.pass.target, Lacks::Snapshots);
        self.pass.missing = None;
        if core.holds_writes() {
            self.stage = Stage::Waiting;
            return;
        }
        self.stage = Stage::ListingSnapshots { of_source: None, of_target: None };
        for member in [self.pass.source, self.pass.target] {
            self.send_to(
                core,
                member,
                ResyncStep::Snapshots { run: self.pass.run },
                Request::Snapshots,
            );
        }
    }

    /// Leaves the head for a snapshot that is about to be taken, after which all writes have a higher stamp
    /// than `before`. `number` must be new, and `in_progress` are the regions of the running steps.
    pub fn rewind(
        &mut self,
        core: &mut Core,
        number: u64,
        before: EraStamp,
        in_progress: BTreeSet<u32>,
    ) {
        let mut steps = 0;
        let mut marks = 0;
        if let Stage::Copying { queue, active, marking, .. } = &mut self.stage {
            // The target has received every write to the other regions.
            let mut left = in_progress;
            left.extend(queue.abort());
            self.carried_over = left.len();
            self.baseline = Baseline { equal: Some(before), left };
            steps = *active;
            marks = *marking;
        }
        self.pass.run = number;
        self.stage = Stage::Rewinding { active: steps, marking: marks, watermark: core.next_seq() };
        core.set_syncing(self.pass.target, Lacks::Snapshots);
    }

    /// Starts on the head once the target has all snapshots. From now on it receives new writes.
    pub fn turn_to_head(&mut self, core: &mut Core) {
        let lacks = if self.baseline.equal.is_some() { Lacks::LatestWrites } else { Lacks::Writes };
        core.set_syncing(self.pass.target, lacks);
        self.stage = Stage::Draining { watermark: core.next_seq() };
    }

    /// Starts listing once the mutations that the stage waits for have finished.
    pub fn list_if_drained(&mut self, core: &mut Core) {
        match self.stage {
            Stage::Draining { watermark } if is_drained(core, watermark) => self.list(core),
            Stage::Rewinding { active: 0, marking: 0, watermark }
                if is_drained(core, watermark) =>
            {
                self.list_snapshots(core);
            }
            _ => {}
        }
    }

    pub fn answered(&mut self, core: &mut Core, step: ResyncStep, answer: Answer) -> Next {
        // The source may still answer a run that was aborted or rewound.
        if let ResyncStep::Snapshots { run } | ResyncStep::List { run } = step
            && run != self.pass.run
        {
            return Next::Wait;
        }
        if let ResyncStep::List { .. } = step {
            return self.page_listed(core, answer);
        }
        let reply = match answer.outcome {
            Outcome::Replied(reply) => reply,
            Outcome::Refused(error) => return Next::Abandon(error.to_string()),
            Outcome::Disconnected => return Next::Abandon("a replica was disconnected".into()),
        };
        match (answer.request, reply) {
            (Some(Request::MarkIsr(_)), Reply::Done) => {
                self.list_snapshots(core);
                Next::Wait
            }
            (Some(Request::AnnounceTransfer { .. }), Reply::Done) => {
                match &mut self.stage {
                    Stage::Announcing { unanswered: 1 } => self.list(core),
                    Stage::Announcing { unanswered } => *unanswered -= 1,
                    _ => {}
                }
                Next::Wait
            }
            (Some(Request::Snapshots), Reply::Snapshots(held)) => {
                self.snapshots_listed(core, answer.member, held)
            }
            (Some(Request::Snapshot { snapshot, .. }), _) => {
                if let Stage::Taking = self.stage {
                    self.transferred = Some(snapshot);
                    self.end_pass(core, BTreeSet::new());
                }
                Next::Wait
            }
            (Some(Request::MarkIntent { .. }), Reply::Done) => {
                if let Stage::Copying { marking, .. } | Stage::Rewinding { marking, .. } =
                    &mut self.stage
                {
                    *marking -= 1;
                }
                Next::Copy(0)
            }
            _ => Next::Abandon("a reply did not match its request".into()),
        }
    }

    /// Starts another step if `window` allows it, or ends the copying stage
    /// when it is complete.
    pub fn next_work(&mut self, core: &mut Core, window: ResyncWindow) -> Work {
        let Stage::Copying { queue, active, marking, dropped } = &mut self.stage else {
            self.list_if_drained(core);
            return Work::Nothing;
        };
        let target = self.pass.target;
        let source = self.pass.source;
        let may_begin = u64::from(*active) < window.steps() && *marking <= MAX_MARKING;
        // Regions that turn out to be equal need a write-intent record too. The source has written
        // them since some third replica left, and the target may later be that replica's source
        // (docs/internals/decisions/resync.md).
        for bytes in &queue.mark_ahead() {
            mark_intent(core, target, bytes, marking);
        }
        if may_begin && let Some(rest) = queue.next() {
            let region = (rest.start / REGION) as u32;
            let deferred = core.reach(target, region);
            if deferred != 0 {
                self.plan.add_deferred(region, deferred);
                // The deferred writes may belong to a later era than the region was marked with.
                mark_intent(core, target, &rest, marking);
            }
            let step = self.plan.step(&rest, window.step());
            let len = step.len;
            queue.take(len);
            if step.has_nothing_to_copy() {
                return Work::Skip(len);
            }
            *active += 1;
            let snapshot = self.pass.missing.map(|held| held.snapshot);
            let region = Region { target, source, snapshot, offset: rest.start, len };
            return Work::Copy(region, step.known);
        }
        if *active + *marking > 0 || queue.next().is_some() {
            return Work::Nothing;
        }
        let dropped = core::mem::take(dropped);
        self.copying_ended(core, dropped)
    }

    /// Ends the copying stage. `dropped` is empty unless the source has deleted the snapshot.
    fn copying_ended(&mut self, core: &mut Core, dropped: BTreeSet<u32>) -> Work {
        if let Some(offset) = self.withheld {
            return Work::Withheld(offset);
        }
        let Some(StoredSnapshot { snapshot, size }) = self.pass.missing else { return Work::Join };
        if dropped.is_empty() {
            self.stage = Stage::Taking;
            self.send_to(
                core,
                self.pass.target,
                ResyncStep::Take,
                Request::Snapshot { snapshot, size },
            );
        } else {
            self.end_pass(core, dropped);
        }
        Work::Nothing
    }

    /// `withheld` is as for [`Work::Withheld`].
    pub fn region_copied(&mut self, withheld: Option<u64>) {
        self.withheld = self.withheld.or(withheld);
        if let Stage::Copying { active, .. } | Stage::Rewinding { active, .. } = &mut self.stage {
            *active -= 1;
        }
    }

    /// Handles the source's reply, for the region at `offset`, that the snapshot has been deleted.
    pub fn snapshot_gone(&mut self, offset: u64) {
        if let Stage::Copying { queue, active, dropped, .. } = &mut self.stage {
            dropped.extend(queue.abort());
            dropped.insert((offset / REGION) as u32);
            *active -= 1;
        }
    }

    fn snapshots_listed(&mut self, core: &mut Core, by: usize, held: Vec<StoredSnapshot>) -> Next {
        let Stage::ListingSnapshots { of_source, of_target } = &mut self.stage else {
            return Next::Wait;
        };
        if by == self.pass.target {
            *of_target = Some(held);
        } else {
            *of_source = Some(held);
        }
        let Some(of_source) = of_source else { return Next::Wait };
        let Some(of_target) = of_target else { return Next::Wait };
        self.pass.missing = what_to_copy::snapshot(of_source, of_target);
        let transferred =
            self.transferred.filter(|id| contains(of_source, *id) && contains(of_target, *id));
        let seed = core.member(self.pass.target).spec.seed;
        let base = transferred.or(seed);
        self.pass.base = base.map_or(Base::Empty, Base::Snapshot);
        if let Some(missing) = self.pass.missing {
            let all = of_source.iter().map(|held| held.snapshot);
            self.rounds.transfer_begins(missing.snapshot, all, self.carried_over);
            core.set_outrun(self.pass.target, self.rounds.is_outrun());
            return self.announce_transfer(core, missing.snapshot);
        }
        self.turn_to_head(core);
        Next::Drain
    }

    /// Tells every member that may be a source later on, before the target's blocks may go back in time.
    fn announce_transfer(&mut self, core: &mut Core, snapshot: SnapshotId) -> Next {
        let spec = &core.member(self.pass.target).spec;
        let target = spec.replica;
        let told = core.which(|m| m.is_required() && m.info.is_none_or(|info| info.opening_mark));
        if spec.is_new || told.is_empty() {
            self.list(core);
            return Next::Wait;
        }
        if !told.without(core.which(Member::is_up)).is_empty() {
            return Next::Abandon("an in-sync replica is disconnected".into());
        }
        self.stage = Stage::Announcing { unanswered: told.len() };
        for member in told.iter() {
            let step = ResyncStep::Snapshots { run: self.pass.run };
            self.send_to(core, member, step, Request::AnnounceTransfer { snapshot, target });
        }
        Next::Wait
    }

    fn list(&mut self, core: &mut Core) {
        self.stage = Stage::Listing(Box::new(Listing::begin(core, self.pass, &self.baseline)));
    }

    /// Starts copying once all lists are complete.
    fn page_listed(&mut self, core: &mut Core, answer: Answer) -> Next {
        let Stage::Listing(listing) = &mut self.stage else { return Next::Wait };
        self.plan = match listing.answered(core, answer, &self.baseline) {
            Listed::All(plan) => *plan,
            Listed::NotYet => return Next::Wait,
            Listed::SnapshotGone => {
                self.list_snapshots(core);
                return Next::Wait;
            }
            Listed::Failed(reason) => return Next::Abandon(reason),
        };
        let size = self.pass.size(core);
        let regions: Vec<u32> = core::mem::take(&mut self.plan.regions).into_iter().rev().collect();
        // While a snapshot is transferred, the target receives no writes that could be deferred.
        if self.pass.missing.is_none() {
            core.defer(self.pass.target, regions.clone(), size);
        }
        let queue = Queue::new(regions, size);
        let bytes = queue.bytes();
        self.stage = Stage::Copying { queue, active: 0, marking: 0, dropped: BTreeSet::new() };
        Next::Copy(bytes)
    }

    /// Turns to the next snapshot or the head. The target equals this pass's snapshot, except in the
    /// regions that were `not_reached`.
    fn end_pass(&mut self, core: &mut Core, not_reached: BTreeSet<u32>) {
        self.carried_over = not_reached.len();
        self.baseline = core::mem::take(&mut self.plan).afterwards;
        self.baseline.left.extend(not_reached);
        self.list_snapshots(core);
    }

    fn send_to(&self, core: &mut Core, member: usize, step: ResyncStep, request: Request) {
        core.send_to(member, Purpose::Resync { target: self.pass.target, step }, request);
    }
}

/// Whether all mutations below the sequence number `watermark` that were launched have finished.
fn is_drained(core: &Core, watermark: u64) -> bool {
    let mut earlier = core.in_flight().take_while(|(seq, _)| *seq < watermark);
    earlier.all(|(_, req)| req.era().is_none())
}

/// Sets the target's write-intent records for these bytes (R17), and counts the request in `marking`.
fn mark_intent(core: &mut Core, target: usize, bytes: &Range<u64>, marking: &mut u32) {
    if planted(Bug::EqualWithoutIntent) {
        return;
    }
    *marking += 1;
    let offset = bytes.start;
    let len = bytes.end - bytes.start;
    let purpose = Purpose::Resync { target, step: ResyncStep::MarkIntent };
    core.send_to(target, purpose, Request::MarkIntent { offset, len, era: core.era() });
}

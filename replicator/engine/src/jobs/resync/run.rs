//! One resync of one target, for as long as the target is `Syncing`. The target first gets the
//! snapshots that it is missing, oldest first (R26), and then the live volume (the head).
//!
//! ```text
//!        ┌───────────────── next snapshot ─────────────────┐
//!        ▼                                                 │
//! ListingSnapshots ──▶ Listing ──▶ Copying ──▶ Taking ─────┘
//!        │ none is missing
//!        └──▶ Draining ──▶ Listing ──▶ Copying (the head)
//! ```
//!
//! To transfer a snapshot, the resync makes the target's head equal to the snapshot and then has
//! the target take a snapshot itself. Data that snapshots share on the source is thus shared on the
//! target too. The target's head may go back in time meanwhile. That is harmless, because the
//! target is never read, and the regions get write-intent records like for any other write.
//!
//! The regions to compare are the same as for the head (R19), because a missing snapshot was taken
//! after the target left the ISR, and so after its last closed era. Once the target has a snapshot
//! that this engine took, only regions written after that snapshot can differ. A large volume is
//! therefore compared only once, however often snapshots are taken during the resync. That includes a
//! snapshot that interrupts the head, even one that fails: the regions that were copied are not compared again.

use super::copy::Region;
use super::dirty::{Dirty, Side};
use super::queue::Queue;
use super::rounds::Rounds;
use super::what_to_copy::{self, Baseline, is_within};
use crate::api::ResyncWindow;
use crate::core::{Answer, Core, Lacks, Outcome, Purpose, ResyncStep};
use core::ops::Range;
use std::collections::{BTreeSet, VecDeque};
use types::plant::{Bug, planted};
use types::{EraStamp, REGION, SnapshotId};
use wire::{Reply, Request, StoredSnapshot};

/// The most recent snapshots that this engine took, each with a stamp that is lower than that of
/// every later write.
pub(super) type Taken = VecDeque<(SnapshotId, EraStamp)>;

pub(super) struct Run {
    /// Distinguishes this run from an aborted one, whose source may still reply.
    number: u64,
    target: usize,
    source: usize,
    stage: Stage,
    /// The snapshot being transferred, or `None` for the head.
    missing: Option<StoredSnapshot>,
    baseline: Baseline,
    /// The dirty bitmaps of the head; empty while a snapshot is being transferred.
    dirty: Dirty,
    rounds: Rounds,
}

enum Stage {
    /// The target is recording that it is not in sync (R30).
    Marking,
    /// A snapshot has interrupted the copying of the head. The steps and the mutations below this sequence
    /// number, which the target may have received, are ending.
    Rewinding { active: u32, marking: u32, watermark: u64 },
    /// A snapshot is being taken. The snapshots are listed once it is done.
    Waiting,
    /// Waiting for the snapshot lists of both sides.
    ListingSnapshots {
        of_source: Option<Vec<StoredSnapshot>>,
        of_target: Option<Vec<StoredSnapshot>>,
    },
    /// The target is taking a snapshot of its current contents.
    Taking,
    /// Waiting for the mutations below this sequence number, which were launched without the
    /// target.
    Draining { watermark: u64 },
    /// This many region lists are still being read, page by page.
    Listing { lists: u8, set: BTreeSet<u32> },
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
    /// For this human-readable reason.
    Abandon(String),
}

/// The next action in the copying stage.
#[must_use]
pub(super) enum Work {
    Nothing,
    /// Copy this region. Includes the ranges that may differ, if they are known.
    Copy(Region, Option<Vec<(u64, u64)>>),
    /// The target has all data and can join.
    Join,
}

impl Run {
    pub fn new(number: u64, target: usize, source: usize) -> Self {
        Self {
            number,
            target,
            source,
            stage: Stage::Waiting,
            missing: None,
            baseline: Baseline::default(),
            dirty: Dirty::default(),
            rounds: Rounds::default(),
        }
    }

    pub fn source(&self) -> usize {
        self.source
    }

    pub fn is_waiting(&self) -> bool {
        matches!(self.stage, Stage::Waiting)
    }

    #[cfg(test)]
    pub fn is_listing(&self) -> bool {
        matches!(self.stage, Stage::Listing { .. })
    }

    /// Whether this run will list the snapshots again, and so would notice one that is taken now.
    pub fn is_behind(&self) -> bool {
        matches!(self.stage, Stage::Marking | Stage::Rewinding { .. } | Stage::Waiting)
            || self.missing.is_some()
    }

    /// Starts the resync of a target outside the ISR.
    pub fn start(&mut self, core: &mut Core) {
        core.set_syncing(self.target, Lacks::Snapshots);
        core.set_outrun(self.target, false);
        self.stage = Stage::Marking;
        let mark = core.isr_mark();
        self.send_to(core, self.target, ResyncStep::MarkIsr, mark);
    }

    /// Requests the snapshot lists of the source and the target, unless a snapshot is being taken.
    pub fn list_snapshots(&mut self, core: &mut Core) {
        core.set_syncing(self.target, Lacks::Snapshots);
        self.missing = None;
        if core.holds_writes() {
            self.stage = Stage::Waiting;
            return;
        }
        self.stage = Stage::ListingSnapshots { of_source: None, of_target: None };
        for member in [self.source, self.target] {
            self.send_to(
                core,
                member,
                ResyncStep::Snapshots { run: self.number },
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
            self.baseline = Baseline { equal: Some(before), left };
            steps = *active;
            marks = *marking;
        }
        self.number = number;
        self.dirty = Dirty::default();
        self.stage = Stage::Rewinding { active: steps, marking: marks, watermark: core.next_seq() };
        core.set_syncing(self.target, Lacks::Snapshots);
    }

    /// Starts on the head once the target has all snapshots. From now on it receives new writes.
    pub fn turn_to_head(&mut self, core: &mut Core) {
        let lacks = if self.baseline.equal.is_some() { Lacks::LatestWrites } else { Lacks::Writes };
        core.set_syncing(self.target, lacks);
        self.stage = Stage::Draining { watermark: core.next_seq() };
    }

    /// Starts listing once the mutations that the stage waits for have finished.
    pub fn list_if_drained(&mut self, core: &mut Core) {
        let is_drained = |watermark: u64| {
            let mut earlier = core.in_flight().take_while(|(seq, _)| *seq < watermark);
            earlier.all(|(_, req)| req.era().is_none())
        };
        match self.stage {
            Stage::Draining { watermark } if is_drained(watermark) => self.list(core),
            Stage::Rewinding { active: 0, marking: 0, watermark } if is_drained(watermark) => {
                self.list_snapshots(core);
            }
            _ => {}
        }
    }

    pub fn answered(
        &mut self,
        core: &mut Core,
        step: ResyncStep,
        answer: Answer,
        taken: &Taken,
    ) -> Next {
        if let ResyncStep::Snapshots { run } | ResyncStep::List { run } = step
            && run != self.number
        {
            return Next::Wait;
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
            (Some(Request::Snapshots), Reply::Snapshots(held)) => {
                self.snapshots_listed(core, answer.member, held)
            }
            (Some(Request::Intents { above, first }), Reply::Regions { regions, next }) => {
                let Stage::Listing { set, .. } = &mut self.stage else { return Next::Wait };
                if !(planted(Bug::SourceIntentsOnly) && answer.member == self.target) {
                    set.extend(regions.into_iter().filter(|at| is_within(*at, core.config().size)));
                }
                let page = |first| Request::Intents { above, first };
                self.page_listed(core, answer.member, (first, next), page)
            }
            (Some(Request::Dirty { first }), Reply::Dirty { since, regions, next }) => {
                let side = if answer.member == self.target { Side::Target } else { Side::Source };
                self.dirty.add(side, since, regions);
                self.page_listed(core, answer.member, (first, next), |first| Request::Dirty {
                    first,
                })
            }
            (Some(Request::Snapshot { .. }), _) => {
                if let Stage::Taking = self.stage {
                    self.baseline = Baseline { equal: self.stamp(taken), left: BTreeSet::new() };
                    self.list_snapshots(core);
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
    pub fn next_work(&mut self, core: &mut Core, window: ResyncWindow, taken: &Taken) -> Work {
        let Stage::Copying { queue, active, marking, dropped } = &mut self.stage else {
            self.list_if_drained(core);
            return Work::Nothing;
        };
        let (target, source) = (self.target, self.source);
        // Regions that turn out to be equal need a write-intent record too. The source has written
        // them since some third replica left, and the target may later be that replica's source
        // (docs/decisions/0007-resync-by-write-intent.md).
        let mut mark = |core: &mut Core, run: &Range<u64>| {
            if !planted(Bug::EqualWithoutIntent) {
                *marking += 1;
                let (offset, len) = (run.start, run.end - run.start);
                let purpose = Purpose::Resync { target, step: ResyncStep::MarkIntent };
                core.send_to(target, purpose, Request::MarkIntent { offset, len, era: core.era() });
            }
        };
        queue.mark_ahead().iter().for_each(|run| mark(core, run));
        if u64::from(*active) < window.steps()
            && let Some(rest) = queue.next()
        {
            let region = (rest.start / REGION) as u32;
            let deferred = core.reach(target, region);
            if deferred != 0 {
                self.dirty.add_deferred(region, deferred);
                // The deferred writes may belong to a later era than the region was marked with.
                mark(core, &rest);
            }
            let (len, known) = self.dirty.step(&rest, window.step());
            queue.take(len);
            *active += 1;
            let snapshot = self.missing.map(|held| held.snapshot);
            return Work::Copy(Region { target, source, snapshot, offset: rest.start, len }, known);
        }
        if *active + *marking > 0 || queue.next().is_some() {
            return Work::Nothing;
        }
        let Some(StoredSnapshot { snapshot, size }) = self.missing else { return Work::Join };
        let left = core::mem::take(dropped);
        if left.is_empty() {
            self.stage = Stage::Taking;
            self.send_to(core, self.target, ResyncStep::Take, Request::Snapshot { snapshot, size });
        } else {
            // Do not compare the copied regions again. Apart from `left`, the target equals the
            // deleted snapshot.
            if let Some(stamp) = self.stamp(taken) {
                self.baseline = Baseline { equal: Some(stamp), left };
            }
            self.list_snapshots(core);
        }
        Work::Nothing
    }

    pub fn region_copied(&mut self) {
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
        if by == self.target {
            *of_target = Some(held);
        } else {
            *of_source = Some(held);
        }
        let (Some(of_source), Some(of_target)) = (of_source, of_target) else { return Next::Wait };
        self.missing = what_to_copy::snapshot(of_source, of_target);
        if let Some(missing) = self.missing {
            let all = of_source.iter().map(|held| held.snapshot);
            self.rounds.transfer_begins(missing.snapshot, all, self.baseline.left.len());
            core.set_outrun(self.target, self.rounds.is_outrun());
            self.list(core);
            return Next::Wait;
        }
        self.turn_to_head(core);
        Next::Drain
    }

    fn list(&mut self, core: &mut Core) {
        let Some((above, members)) = self.baseline.intents(core, self.source, self.target) else {
            return;
        };
        let intents =
            members.into_iter().map(|member| (member, Request::Intents { above, first: 0 }));
        let maps = [self.source, self.target]
            .into_iter()
            .filter(|member| self.missing.is_none() && core.member(*member).has_sealed())
            .map(|member| (member, Request::Dirty { first: 0 }));
        let lists: Vec<_> = intents.chain(maps).collect();
        self.stage = Stage::Listing { lists: lists.len() as u8, set: BTreeSet::new() };
        for (member, request) in lists {
            self.send_to(core, member, ResyncStep::List { run: self.number }, request);
        }
    }

    /// Requests the next page of a list, or starts copying once all lists are complete. The page
    /// just received began at region `first`, and `page` builds the request for `next`.
    fn page_listed(
        &mut self,
        core: &mut Core,
        by: usize,
        (first, next): (u32, Option<u32>),
        page: impl Fn(u32) -> Request,
    ) -> Next {
        let size = self.size(core);
        let Stage::Listing { lists, set } = &mut self.stage else { return Next::Wait };
        match next {
            Some(next) if next <= first => {
                return Next::Abandon("a list of regions does not end".into());
            }
            Some(next) => {
                self.send_to(core, by, ResyncStep::List { run: self.number }, page(next));
                return Next::Wait;
            }
            None => *lists -= 1,
        }
        if *lists > 0 {
            return Next::Wait;
        }
        let mut regions = self.baseline.regions(set, size);
        regions.retain(|region| self.dirty.may_differ(*region));
        if self.missing.is_none() {
            if core.config().snapshots_only {
                regions.clear();
            }
            core.defer(self.target, regions.clone(), size);
        }
        let queue = Queue::new(regions, size);
        let bytes = queue.bytes();
        self.stage = Stage::Copying { queue, active: 0, marking: 0, dropped: BTreeSet::new() };
        Next::Copy(bytes)
    }

    /// The size in bytes of the snapshot or head being transferred.
    fn size(&self, core: &Core) -> u64 {
        self.missing.map_or(core.config().size, |held| held.size)
    }

    /// The stamp of the snapshot being transferred, if this engine took it.
    fn stamp(&self, taken: &Taken) -> Option<EraStamp> {
        let missing = self.missing?.snapshot;
        taken.iter().find(|(id, _)| *id == missing).map(|(_, before)| *before)
    }

    fn send_to(&self, core: &mut Core, member: usize, step: ResyncStep, request: Request) {
        core.send_to(member, Purpose::Resync { target: self.target, step }, request);
    }
}

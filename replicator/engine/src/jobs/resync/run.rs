//! One resync of one target, while that is `Syncing`. It is given the snapshots that it lacks (R26), oldest first,
//! before it gets new writes.
//!
//! ```text
//!    ┌────────────────────────── the next one ─────────────────────────┐
//!    ▼                                                                  │
//! Asking ──▶ Listing ─▶ Copying ─▶ Taking (the target makes it its own) ┘
//!    │       (tags)    (regions of the snapshot)
//!    └ nothing is missing ─▶ Draining, and on to the head
//! ```
//!
//! The target is brought to what the snapshot holds, and makes a snapshot of that: so what snapshots
//! have in common is shared there too. Its contents go back and forth meanwhile, but it counts for
//! nothing, and regions that are written in this are tagged like any others. The set of regions is that of
//! R19: a snapshot that the target lacks was taken after it had left the ISR, and so after its last seal. Once the
//! target has a snapshot of this epoch, only what was written after that one can differ: however often
//! snapshots are taken meanwhile, a large volume is compared once.

use super::copy::Region;
use super::dirty::{Dirty, Side};
use super::queue::Queue;
use super::what_to_copy::{self, Baseline, is_within};
use crate::core::{Answer, Core, Lacks, Outcome, Purpose, ResyncStep};
use core::ops::Range;
use std::collections::{BTreeSet, VecDeque};
use types::plant::{Bug, planted};
use types::{REGION, SnapshotId, Tag};
use wire::{HeldSnapshot, Reply, Request};

/// The last snapshots that this engine took: whatever was written after one has a later tag than this.
pub(super) type Taken = VecDeque<(SnapshotId, Tag)>;

pub(super) struct Run {
    /// Tells it from an earlier one, whose source may still answer.
    number: u64,
    target: usize,
    source: usize,
    stage: Stage,
    /// The snapshot that is being brought; none when it is the head.
    missing: Option<HeldSnapshot>,
    baseline: Baseline,
    /// Of the head; empty while a snapshot is brought.
    dirty: Dirty,
}

enum Stage {
    /// For the end of a snapshot that is being taken, to ask which ones the target lacks.
    Waiting,
    /// Which snapshots have source and target?
    Asking { of_source: Option<Vec<HeldSnapshot>>, of_target: Option<Vec<HeldSnapshot>> },
    /// The target makes a snapshot of what it holds.
    Taking,
    /// Mutations below this number were launched without the target.
    Draining { watermark: u64 },
    /// So many lists are read, page by page.
    Listing { lists: u8, set: BTreeSet<u32> },
    Copying {
        queue: Queue,
        /// Steps that are in work.
        active: u32,
        /// Requests to tag regions that are not answered.
        marking: u32,
        /// Regions that were still to be brought when the source had that snapshot no longer: the next one is given
        /// instead.
        dropped: BTreeSet<u32>,
    },
}

/// What follows an answer.
#[must_use]
pub(super) enum Next {
    Wait,
    /// The target gets new writes, and older ones have to finish.
    Drain,
    /// Regions of so many more bytes are to be taken up.
    Copy(u64),
    Abandon,
}

/// What can be done while regions are copied.
#[must_use]
pub(super) enum Work {
    Nothing,
    /// With what may differ in it, if that is known.
    Copy(Region, Option<Vec<(u64, u64)>>),
    /// The target has everything.
    Join,
}

impl Run {
    pub fn new(number: u64, target: usize, source: usize) -> Self {
        let (stage, baseline) = (Stage::Waiting, Baseline::default());
        Self { number, target, source, stage, missing: None, baseline, dirty: Dirty::default() }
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

    /// Whether a snapshot that is taken now will be noticed: the target will be asked again what it lacks.
    pub fn is_behind(&self) -> bool {
        self.is_waiting() || self.missing.is_some()
    }

    /// Asks which snapshots source and target have, unless one is just being made.
    pub fn ask_for_snapshots(&mut self, core: &mut Core) {
        core.set_syncing(self.target, Lacks::Snapshots);
        self.missing = None;
        if core.holds_writes() {
            self.stage = Stage::Waiting;
            return;
        }
        self.stage = Stage::Asking { of_source: None, of_target: None };
        for member in [self.source, self.target] {
            self.ask(core, member, ResyncStep::Snapshots { run: self.number }, Request::Snapshots);
        }
    }

    /// The target has all snapshots: from here on it gets new writes.
    pub fn turn_to_head(&mut self, core: &mut Core) {
        let lacks = if self.baseline.equal.is_some() { Lacks::LatestWrites } else { Lacks::Writes };
        core.set_syncing(self.target, lacks);
        self.stage = Stage::Draining { watermark: core.next_seq() };
    }

    /// Goes on if every mutation that was launched without the target is done.
    pub fn list_if_drained(&mut self, core: &mut Core) -> Next {
        let Stage::Draining { watermark } = self.stage else { return Next::Wait };
        let drained = core
            .flights()
            .take_while(|(seq, _)| *seq < watermark)
            .all(|(_, flight)| flight.era().is_none());
        if !drained {
            return Next::Wait;
        }
        self.list(core);
        Next::Wait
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
        let Outcome::Replied(reply) = answer.outcome else { return Next::Abandon };
        match (answer.request, reply) {
            (Some(Request::Snapshots), Reply::Snapshots(held)) => {
                self.snapshots_listed(core, answer.member, held)
            }
            (Some(Request::Tags { above, first }), Reply::Regions { regions, next }) => {
                let Stage::Listing { set, .. } = &mut self.stage else { return Next::Wait };
                if !(planted(Bug::SourceTagsOnly) && answer.member == self.target) {
                    set.extend(regions.into_iter().filter(|at| is_within(*at, core.config().size)));
                }
                let page = |first| Request::Tags { above, first };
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
                    self.baseline = Baseline { equal: self.tag(taken), left: BTreeSet::new() };
                    self.ask_for_snapshots(core);
                }
                Next::Wait
            }
            (Some(Request::Mark { .. }), Reply::Done) => {
                let Stage::Copying { marking, .. } = &mut self.stage else { return Next::Wait };
                *marking -= 1;
                Next::Copy(0)
            }
            _ => Next::Abandon,
        }
    }

    /// Takes up another step if fewer than `window` bytes are in work, or ends the copying.
    pub fn take_up(&mut self, core: &mut Core, window: u64, taken: &Taken) -> Work {
        let Stage::Copying { queue, active, marking, dropped } = &mut self.stage else {
            return Work::Nothing;
        };
        let (target, source) = (self.target, self.source);
        // What is equal needs the tag, too: the source has written it since somebody left, who may return (decision 7).
        let mut mark = |core: &mut Core, run: &Range<u64>| {
            if !planted(Bug::EqualUntagged) {
                *marking += 1;
                let (offset, len) = (run.start, run.end - run.start);
                let purpose = Purpose::Resync { target, step: ResyncStep::Mark };
                core.ask(target, purpose, Request::Mark { offset, len, era: core.era() });
            }
        };
        queue.tag_ahead().iter().for_each(|run| mark(core, run));
        if u64::from(*active) < window.div_ceil(REGION)
            && let Some(rest) = queue.next()
        {
            let region = (rest.start / REGION) as u32;
            let deferred = core.reach(target, region);
            if deferred != 0 {
                self.dirty.add_deferred(region, deferred);
                // Perhaps in a later era than it was tagged with.
                mark(core, &rest);
            }
            let (len, known) = self.dirty.step(&rest, window.min(REGION));
            queue.take(len);
            *active += 1;
            let snapshot = self.missing.map(|held| held.snapshot);
            return Work::Copy(Region { target, source, snapshot, offset: rest.start, len }, known);
        }
        if *active + *marking > 0 || queue.next().is_some() {
            return Work::Nothing;
        }
        let Some(HeldSnapshot { snapshot, size }) = self.missing else { return Work::Join };
        let left = core::mem::take(dropped);
        if left.is_empty() {
            self.stage = Stage::Taking;
            self.ask(core, self.target, ResyncStep::Take, Request::Snapshot { snapshot, size });
        } else {
            // What was brought is not compared again: but for the rest the target is as that snapshot was.
            if let Some(tag) = self.tag(taken) {
                self.baseline = Baseline { equal: Some(tag), left };
            }
            self.ask_for_snapshots(core);
        }
        Work::Nothing
    }

    pub fn region_copied(&mut self) {
        if let Stage::Copying { active, .. } = &mut self.stage {
            *active -= 1;
        }
    }

    /// The source has dropped the snapshot that is being brought, and answers so for the region at `offset`.
    pub fn snapshot_gone(&mut self, offset: u64) {
        if let Stage::Copying { queue, active, dropped, .. } = &mut self.stage {
            dropped.extend(queue.give_up());
            dropped.insert((offset / REGION) as u32);
            *active -= 1;
        }
    }

    fn snapshots_listed(&mut self, core: &mut Core, by: usize, held: Vec<HeldSnapshot>) -> Next {
        let Stage::Asking { of_source, of_target } = &mut self.stage else { return Next::Wait };
        if by == self.target {
            *of_target = Some(held);
        } else {
            *of_source = Some(held);
        }
        let (Some(of_source), Some(of_target)) = (of_source, of_target) else { return Next::Wait };
        self.missing = what_to_copy::snapshot(of_source, of_target);
        if self.missing.is_some() {
            self.list(core);
            return Next::Wait;
        }
        self.turn_to_head(core);
        Next::Drain
    }

    fn list(&mut self, core: &mut Core) {
        let Some((above, members)) = self.baseline.tags(core, self.source, self.target) else {
            return;
        };
        let tags = members.into_iter().map(|member| (member, Request::Tags { above, first: 0 }));
        let maps = [self.source, self.target]
            .into_iter()
            .filter(|member| self.missing.is_none() && core.member(*member).has_dirty_map())
            .map(|member| (member, Request::Dirty { first: 0 }));
        let lists: Vec<_> = tags.chain(maps).collect();
        self.stage = Stage::Listing { lists: lists.len() as u8, set: BTreeSet::new() };
        for (member, request) in lists {
            self.ask(core, member, ResyncStep::List { run: self.number }, request);
        }
    }

    /// The page of a list that began at region `first` is taken; `page` asks for the one that begins at `next`.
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
            Some(next) if next <= first => return Next::Abandon,
            Some(next) => {
                self.ask(core, by, ResyncStep::List { run: self.number }, page(next));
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
            core.defer(self.target, regions.clone(), size);
        }
        let queue = Queue::new(regions, size);
        let bytes = queue.bytes();
        self.stage = Stage::Copying { queue, active: 0, marking: 0, dropped: BTreeSet::new() };
        Next::Copy(bytes)
    }

    /// Of what is being brought, in bytes.
    fn size(&self, core: &Core) -> u64 {
        self.missing.map_or(core.config().size, |held| held.size)
    }

    /// The last tag of what the snapshot that is being brought holds, if it is among those `taken` by this engine.
    fn tag(&self, taken: &Taken) -> Option<Tag> {
        let missing = self.missing?.snapshot;
        taken.iter().find(|(id, _)| *id == missing).map(|(_, before)| *before)
    }

    fn ask(&self, core: &mut Core, member: usize, step: ResyncStep, request: Request) {
        core.ask(member, Purpose::Resync { target: self.target, step }, request);
    }
}

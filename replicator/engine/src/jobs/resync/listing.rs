//! Asks the source and the target what one pass of a resync has to copy. A *pass* transfers one snapshot,
//! or the head. Each list is read page by page, and only when the one before is complete:
//!
//! 1. For a snapshot, the regions in which the source's head differs from it.
//! 2. The regions in which the two heads may differ: write-intent records and dirty bitmaps (R19).
//! 3. For all these regions, the [`Differences`] of both sides.
//!
//! Outside the first two lists, the target therefore equals the snapshot. In the opposite order, a discard
//! between them could hide a region from both.

use super::differences::{Differences, RegionChunks};
use super::dirty::{Dirty, Side};
use super::what_to_copy::{self, Baseline, CopyStep, IntentQuery, is_within};
use crate::core::{Answer, Core, Outcome, Purpose, ResyncStep};
use core::ops::Range;
use std::collections::BTreeSet;
use types::plant::{Bug, planted};
use types::{REGION, SnapshotId};
use wire::{Reply, Request, StoredSnapshot, WireError};

/// One pass of a resync.
#[derive(Clone, Copy)]
pub(super) struct Pass {
    /// Distinguishes the run from an aborted one, whose source may still reply.
    pub run: u64,
    pub target: usize,
    pub source: usize,
    /// The snapshot to transfer, or `None` for the head.
    pub missing: Option<StoredSnapshot>,
    pub base: Base,
}

impl Pass {
    /// The size in bytes of what is transferred.
    pub fn size(&self, core: &Core) -> u64 {
        self.missing.map_or(core.config().size, |held| held.size)
    }
}

/// What both sides' [`Differences`] refer to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Base {
    /// The snapshots were not listed, so there is nothing to refer to.
    Unknown,
    Empty,
    Snapshot(SnapshotId),
}

/// The result of a listing.
#[derive(Default)]
pub(super) struct Plan {
    /// The regions that may differ.
    pub regions: BTreeSet<u32>,
    /// Empty while a snapshot is being transferred.
    pub dirty: Dirty,
    /// `None` if they are not needed, or if a side could not list them.
    pub differences: Option<Differences>,
    /// What is known once the target equals the snapshot.
    pub afterwards: Baseline,
}

impl Plan {
    /// Adds chunks that were written on the source but deferred for the target.
    pub fn add_deferred(&mut self, region: u32, chunks: u64) {
        self.dirty.add_deferred(region, chunks);
        if let Some(differences) = &mut self.differences {
            differences.add_deferred(region, chunks);
        }
    }

    /// Adds regions in which the source's head differs from the snapshot. The target may have their later
    /// contents now, and will lack those after the transfer, so both this pass and the next look at them.
    fn add_later_changes(&mut self, page: impl Iterator<Item = RegionChunks>, volume_size: u64) {
        for RegionChunks { region, .. } in page {
            if is_within(region, volume_size) {
                self.regions.insert(region);
                self.afterwards.left.insert(region);
            }
        }
    }

    /// Adds one side's differences from the base, for the regions that were selected.
    fn add_differences(&mut self, side: Side, page: impl Iterator<Item = RegionChunks>) {
        if let Some(differences) = &mut self.differences {
            differences.add(side, page.filter(|entry| self.regions.contains(&entry.region)));
        }
    }

    /// Like [`Dirty::step`], but there may be nothing to copy.
    pub fn step(&self, rest: &Range<u64>, most: u64) -> CopyStep {
        let region = (rest.start / REGION) as u32;
        match self.differences.as_ref().and_then(|differences| differences.missing(region)) {
            Some(chunks) => what_to_copy::step(chunks, rest, most),
            None => self.dirty.step(rest, most),
        }
    }
}

/// What an answer means for the listing.
#[must_use]
pub(super) enum Listed {
    NotYet,
    All(Box<Plan>),
    /// The source has deleted the snapshot.
    SnapshotGone,
    /// The listing has failed, for this human-readable reason.
    Failed(String),
}

/// Which of the three lists in the module documentation is being read.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    LaterChanges,
    Intents,
    Differences,
}

pub(super) struct Listing {
    pass: Pass,
    step: Step,
    /// The number of lists that are still being read.
    lists: u8,
    plan: Plan,
}

impl Listing {
    pub fn begin(core: &mut Core, pass: Pass, baseline: &Baseline) -> Self {
        let plan = Plan { regions: baseline.left.clone(), ..Plan::default() };
        let mut listing = Self { pass, step: Step::LaterChanges, lists: 0, plan };
        let source = core.member(pass.source);
        match pass.missing {
            Some(StoredSnapshot { snapshot, .. }) => {
                // A write that the list does not reflect belongs to an era that is still open.
                listing.plan.afterwards.equal = source.last_closed();
                let request =
                    Request::Differences { snapshot: None, base: Some(snapshot), first: 0 };
                listing.request(core, pass.source, request);
            }
            None => listing.list_intents(core, baseline),
        }
        listing
    }

    pub fn answered(&mut self, core: &mut Core, answer: Answer, baseline: &Baseline) -> Listed {
        let Answer { member, request, outcome, .. } = answer;
        self.lists -= 1;
        match outcome {
            Outcome::Replied(reply) => match self.add_page(core, member, request, reply) {
                Ok(Some(next_page)) => self.request(core, member, next_page),
                Ok(None) => {}
                Err(reason) => return Listed::Failed(reason.into()),
            },
            Outcome::Refused(WireError::NoSnapshot) if self.step == Step::LaterChanges => {
                return Listed::SnapshotGone;
            }
            // The regions can still be compared by hashes.
            Outcome::Refused(WireError::NoSnapshot) if self.step == Step::Differences => {
                self.plan.differences = None;
            }
            Outcome::Refused(error) => return Listed::Failed(error.to_string()),
            Outcome::Disconnected => return Listed::Failed("a replica was disconnected".into()),
        }

        if self.lists == 0 {
            match self.step {
                Step::LaterChanges => self.list_intents(core, baseline),
                Step::Intents => {
                    self.select_regions(core);
                    self.list_differences(core);
                }
                Step::Differences => {}
            }
        }
        if self.lists > 0 {
            return Listed::NotYet;
        }
        Listed::All(Box::new(core::mem::take(&mut self.plan)))
    }

    /// Returns the request for the next page, if there is one.
    fn add_page(
        &mut self,
        core: &Core,
        member: usize,
        request: Option<Request>,
        reply: Reply,
    ) -> Result<Option<Request>, &'static str> {
        let side = if member == self.pass.target { Side::Target } else { Side::Source };
        let size = core.config().size;
        let plan = &mut self.plan;
        match (request, reply) {
            (Some(Request::Intents { above, first }), Reply::Regions { regions, next }) => {
                if !(planted(Bug::SourceIntentsOnly) && side == Side::Target) {
                    plan.regions
                        .extend(regions.into_iter().filter(|region| is_within(*region, size)));
                }
                Ok(after(first, next)?.map(|first| Request::Intents { above, first }))
            }
            (Some(Request::Dirty { first }), Reply::Dirty { since, regions, next }) => {
                plan.dirty.add(side, since, regions);
                Ok(after(first, next)?.map(|first| Request::Dirty { first }))
            }
            (
                Some(Request::Differences { snapshot, base, first }),
                Reply::Dirty { regions, next, .. },
            ) => {
                let mut next = after(first, next)?;
                let page =
                    regions.into_iter().map(|(region, chunks)| RegionChunks { region, chunks });
                if self.step == Step::LaterChanges {
                    plan.add_later_changes(page, size);
                } else {
                    plan.add_differences(side, page);
                    // Only the selected regions matter, so the next page starts at one of them.
                    next = next.and_then(|next| plan.regions.range(next..).next().copied());
                }
                Ok(next.map(|first| Request::Differences { snapshot, base, first }))
            }
            _ => Err("a reply did not match its request"),
        }
    }

    fn list_intents(&mut self, core: &mut Core, baseline: &Baseline) {
        let Pass { source, target, missing, .. } = self.pass;
        self.step = Step::Intents;
        let IntentQuery { above, members } = baseline.intents(core, source, target);
        for member in members {
            self.request(core, member, Request::Intents { above, first: 0 });
        }
        if missing.is_none() {
            for member in [source, target] {
                self.request(core, member, Request::Dirty { first: 0 });
            }
        }
    }

    /// Reduces the listed regions to those that this pass has to look at.
    fn select_regions(&mut self, core: &Core) {
        let size = self.pass.size(core);
        let Plan { regions, dirty, afterwards, .. } = &mut self.plan;
        if self.pass.missing.is_some() {
            // What lies beyond the end of the snapshot is left to a later pass.
            afterwards.left.extend(regions.range((size / REGION) as u32..));
        } else if core.config().snapshots_only {
            regions.clear();
        }
        regions.retain(|region| is_within(*region, size) && dirty.may_differ(*region));
        if planted(Bug::JoinBeforeCopied) {
            regions.clear();
        }
    }

    fn list_differences(&mut self, core: &mut Core) {
        let Pass { source, target, missing, base, .. } = self.pass;
        let base = match base {
            Base::Unknown => return,
            Base::Empty => None,
            Base::Snapshot(snapshot) => Some(snapshot),
        };
        let Some(&first) = self.plan.regions.first() else { return };
        // Complete dirty bitmaps are more precise.
        if self.plan.dirty.is_complete() {
            return;
        }
        self.step = Step::Differences;
        self.plan.differences = Some(Differences::default());
        let snapshot = missing.map(|held| held.snapshot);
        self.request(core, source, Request::Differences { snapshot, base, first });
        self.request(core, target, Request::Differences { snapshot: None, base, first });
    }

    fn request(&mut self, core: &mut Core, member: usize, request: Request) {
        self.lists += 1;
        let step = ResyncStep::List { run: self.pass.run };
        core.send_to(member, Purpose::Resync { target: self.pass.target, step }, request);
    }
}

/// Checks that the page which began at region `first` has made progress.
fn after(first: u32, next: Option<u32>) -> Result<Option<u32>, &'static str> {
    match next {
        Some(next) if next <= first => Err("a list of regions does not end"),
        _ => Ok(next),
    }
}

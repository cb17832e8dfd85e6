//! Manages all resyncs: chooses targets and sources, keeps the window full, and lets a finished
//! target join the ISR (R5) or aborts its resync.

use super::copy::{Copied, Region, RegionCopy};
use super::run::{Next, Run, Work};
use super::what_to_copy::Span;
use crate::api::{Output, Progress, ResyncWindow};
use crate::core::{
    Answer, Context, Core, Event, Job, Join, LockOwner, MAX_MEMBERS, Member, MemberState, Purpose,
    ResyncStep,
};
use core::time::Duration;
use std::collections::BTreeMap;
use types::plant::{Bug, planted};
use types::{EraStamp, Instant, REGION};
use wire::Request;

/// The delay after a failed resync. It doubles with each further failure, up to eight times this
/// value.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);

/// The delay after a resync that has withheld a block. Only a write to that block or an administrator can
/// change the outcome.
const WITHHELD_BACKOFF: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct Resyncs {
    /// Indexed by member.
    targets: [Target; MAX_MEMBERS],
    last_run: u64,
    region_copies: BTreeMap<u64, RegionCopy>,
    last_copy: u64,
    window: ResyncWindow,
}

#[derive(Default)]
struct Target {
    /// Present exactly while the member is [`MemberState::Syncing`].
    run: Option<Box<Run>>,
    progress: Progress,
    /// The number of aborted resyncs since the last successful one.
    failures: u32,
    /// The earliest time for the next attempt.
    retry: Instant,
    /// Why the last of those `failures` happened.
    last_error: String,
}

impl Resyncs {
    /// The progress of the member's current or most recent resync.
    pub fn progress(&self, member: usize) -> Progress {
        self.targets[member].progress
    }

    /// Why the member's most recent resync was aborted, or "".
    pub fn last_error(&self, member: usize) -> &str {
        &self.targets[member].last_error
    }

    #[cfg(test)]
    pub fn is_listing(&self, member: usize) -> bool {
        self.targets[member].run.as_ref().is_some_and(|run| run.is_listing())
    }

    /// Takes effect when the next step ends.
    pub fn set_window(&mut self, window: ResyncWindow) {
        self.window = window;
    }

    /// Starts a resync for every out-of-sync member that is ready for one. Does nothing while a
    /// snapshot is being taken, because the resync would miss it.
    pub fn start(&mut self, core: &mut Core) {
        if !core.is_active() || core.holds_writes() {
            return;
        }
        for index in 0..core.members().len() {
            let member = core.member(index);
            let target = &mut self.targets[index];
            if needs_resync(member) && target.retry <= core.now() {
                let Some(source) = source_after(core, target.failures) else { return };
                self.new_run(index, source).start(core);
            } else if let Some(run) = target.run.as_mut().filter(|run| run.is_waiting()) {
                run.list_snapshots(core);
            }
        }
    }

    /// Lets failed resyncs start again at the next tick, because a block that was withheld may be needed
    /// no longer.
    pub fn end_backoff(&mut self) {
        for target in &mut self.targets {
            target.retry = Instant::default();
        }
    }

    pub fn range_granted(&mut self, core: &mut Core, id: u64) {
        if let Some(copy) = self.region_copies.get_mut(&id) {
            copy.begin(core);
        }
    }

    /// Resets the state at an index that a new member has taken over.
    pub fn member_added(&mut self, member: usize) {
        self.targets[member] = Target::default();
    }

    pub fn engine_ended(&mut self) {
        self.region_copies.clear();
    }

    fn new_run(&mut self, target: usize, source: usize) -> &mut Run {
        self.last_run += 1;
        self.targets[target].progress = Progress::default();
        self.targets[target].run.insert(Box::new(Run::new(self.last_run, target, source)))
    }

    /// The ids of the region copies that are in progress for `target`.
    fn copies_to(&self, target: usize) -> Vec<u64> {
        let copies = self.region_copies.iter().filter(|(_, copy)| copy.region().target == target);
        copies.map(|(id, _)| *id).collect()
    }

    fn run(&mut self, target: usize) -> Option<&mut Run> {
        self.targets[target].run.as_deref_mut()
    }
}

/// Whether the member is outside the ISR, connected, and still wanted.
fn needs_resync(member: &Member) -> bool {
    member.state == MemberState::OutOfSync && member.is_up() && !member.broken && !member.removed
}

/// Chooses the source for a target after this many failures: first one with trusted checksums, and among
/// those the local member, and then the others in turn.
fn source_after(core: &Core, failures: u32) -> Option<usize> {
    let mut sources: Vec<usize> = core.which(Member::is_source).iter().collect();
    sources.sort_by_key(|index| {
        let member = core.member(*index);
        let has_unverified_blocks = !member.unverified.is_empty();
        let is_remote = !member.is_local();
        (has_unverified_blocks, is_remote)
    });
    sources.get(failures as usize % sources.len().max(1)).copied()
}

/// Starts a resync during the attach. It skips the snapshots: an ISR member already has all of
/// them, and its head must not go back in time, because it may still become the source.
pub fn reconcile(cx: &mut impl Context<Resyncs>, target: usize, source: usize) {
    let (own, core) = cx.split();
    own.new_run(target, source).turn_to_head(core);
    poll(cx);
}

/// Advances the targets that were waiting for writes to drain.
pub fn poll(cx: &mut impl Context<Resyncs>) {
    for target in 0..cx.members().len() {
        let (own, core) = cx.split();
        if let Some(run) = own.run(target) {
            run.list_if_drained(core);
        } else if core.member(target).state == MemberState::Joining(Join::Draining)
            && !core.in_flight().any(|(_, req)| req.extra().has(target))
        {
            core.set_joining(target, Join::Flushing);
            if planted(Bug::JoinWithoutFlush) {
                flushed(cx, target);
                continue;
            }
            core.send_to(
                target,
                Purpose::Resync { target, step: ResyncStep::Flush },
                Request::Flush,
            );
        }
    }
}

pub fn answered(cx: &mut impl Context<Resyncs>, target: usize, step: ResyncStep, answer: Answer) {
    if let ResyncStep::Flush = step {
        // A failed flush closes the link, which aborts the resync.
        if answer.succeeded() {
            flushed(cx, target);
        }
        return;
    }
    let (own, core) = cx.split();
    let Some(run) = &mut own.targets[target].run else { return };
    let next = run.answered(core, step, answer);
    proceed(cx, target, next);
}

fn proceed(cx: &mut impl Context<Resyncs>, target: usize, next: Next) {
    match next {
        Next::Wait => {}
        Next::Drain => poll(cx),
        Next::Copy(bytes) => {
            cx.own().targets[target].progress.total += bytes;
            fill_window(cx, target);
        }
        Next::Abandon(reason) => abandon(cx, target, &reason),
    }
}

/// Starts as many steps as the window allows, or lets the target join if all regions are done.
fn fill_window(cx: &mut impl Context<Resyncs>, target: usize) {
    loop {
        let (own, core) = cx.split();
        let Some(run) = &mut own.targets[target].run else { return };
        match run.next_work(core, own.window) {
            Work::Nothing => return,
            Work::Skip(len) => own.targets[target].progress.compared += len,
            Work::Copy(region, known) => begin_copy(cx, region, known),
            Work::Join => {
                own.targets[target].run = None;
                core.set_joining(target, Join::Draining);
                return poll(cx);
            }
            Work::Withheld(offset) => return withhold(cx, target, offset),
        }
    }
}

/// Leaves the target outside the ISR, because it could join only by overwriting the block at `offset` (R37).
fn withhold(cx: &mut impl Context<Resyncs>, target: usize, offset: u64) {
    let reason = format!(
        "no in-sync replica can read the block at byte {offset}; this replica's copy is kept, but is not \
         served, because it may be an older version. Restore the file that contains the block, or run \
         `holdfast volume accept-loss --force`"
    );
    abandon(cx, target, &reason);
    let (own, core) = cx.split();
    // A member that an attach has left out is tried again at once, in the background.
    if core.is_active() {
        own.targets[target].retry = core.now().after(WITHHELD_BACKOFF);
    }
}

fn begin_copy(cx: &mut impl Context<Resyncs>, region: Region, known: Option<Vec<Span>>) {
    let (own, core) = cx.split();
    own.last_copy += 1;
    let id = own.last_copy;
    own.region_copies.insert(id, RegionCopy::new(id, region, known));
    if region.snapshot.is_some() {
        // No lock is needed: a snapshot never changes, and the target receives no writes yet.
        own.range_granted(core, id);
    } else {
        cx.lock(region.offset, region.offset + region.len, LockOwner::Job(Job::Copy(id)));
    }
}

pub fn copy_answered(cx: &mut impl Context<Resyncs>, id: u64, answer: Answer) {
    let (own, core) = cx.split();
    let Some(copy) = own.region_copies.get_mut(&id) else { return };
    let Region { target, offset, len, .. } = copy.region();
    let copied = copy.answered(core, answer, &mut own.targets[target].progress.copied);
    let is_damage_settled = copy.is_source_damaged() && !matches!(copied, Copied::NotYet);
    let withheld = copy.withheld();
    if is_damage_settled {
        core.set_met_damage(target);
    }
    match copied {
        Copied::NotYet => {}
        Copied::All => {
            own.region_copies.remove(&id);
            cx.unlock(offset, LockOwner::Job(Job::Copy(id)));
            cx.own().targets[target].progress.compared += len;
            if let Some(run) = cx.own().run(target) {
                run.region_copied(withheld);
            }
            fill_window(cx, target);
        }
        Copied::SnapshotGone => {
            own.region_copies.remove(&id);
            if let Some(run) = own.run(target) {
                run.snapshot_gone(offset);
                fill_window(cx, target);
            }
        }
        Copied::Failed(reason) => abandon(cx, target, &reason),
    }
    if is_damage_settled {
        cx.emit(Output::SourceDamaged { region: (offset / REGION) as u32 });
        cx.raise(Event::Damaged(offset..offset + len));
    }
}

/// Marks a target whose flush has succeeded as ready to be proposed for the ISR.
fn flushed(cx: &mut impl Context<Resyncs>, target: usize) {
    let (own, core) = cx.split();
    if core.member(target).state == MemberState::Joining(Join::Flushing) {
        core.set_joining(target, Join::Ready);
        own.targets[target].failures = 0;
        own.targets[target].last_error.clear();
        let replica = core.member(target).spec.replica;
        let progress = own.progress(target);
        core.emit(Output::Resynced { replica, progress });
        cx.raise(Event::TargetReady);
    }
}

/// Aborts the resync that copy `id` belongs to. Nothing else is affected (R21).
pub fn copy_failed(cx: &mut impl Context<Resyncs>, id: u64) {
    if let Some(region) = cx.own().region_copies.get(&id).map(RegionCopy::region) {
        abandon(cx, region.target, "a disk has stalled, or is too slow for the writes that wait");
    }
}

/// Aborts a failed resync and backs off exponentially. Does nothing if the member is not a target,
/// or if its `Grow` may have been committed.
pub fn abandon(cx: &mut impl Context<Resyncs>, index: usize, reason: &str) {
    let (own, core) = cx.split();
    let member = core.member(index);
    let target = &mut own.targets[index];
    if member.is_target() && !core.grow_pending(member) {
        target.retry = core.now().after(RETRY_BACKOFF * (1 << target.failures.min(3)));
        target.failures += 1;
        reason.clone_into(&mut target.last_error);
        end(cx, index);
    }
}

/// Aborts all resyncs that read from `source`.
pub fn abandon_from(cx: &mut impl Context<Resyncs>, source: usize) {
    for target in 0..cx.members().len() {
        if cx.own().run(target).is_some_and(|run| run.source() == source) {
            abandon(cx, target, "its source was disconnected");
        }
    }
}

/// Turns back the resyncs that would miss a snapshot taken now; see [`Run::rewind`].
pub fn rewind_for_snapshot(cx: &mut impl Context<Resyncs>, before: EraStamp) {
    let (own, core) = cx.split();
    for (index, target) in own.targets.iter_mut().enumerate() {
        let Some(run) = target.run.as_mut().filter(|run| !run.is_behind()) else { continue };
        let steps =
            own.region_copies.values().map(RegionCopy::region).filter(|step| step.target == index);
        own.last_run += 1;
        run.rewind(
            core,
            own.last_run,
            before,
            steps.map(|step| (step.offset / REGION) as u32).collect(),
        );
    }
    poll(cx);
}

/// Restarts the resyncs that would miss a revert.
pub fn restart_for_revert(cx: &mut impl Context<Resyncs>) {
    for target in 0..cx.members().len() {
        if cx.own().run(target).is_some_and(|run| !run.is_behind()) {
            end(cx, target);
        }
    }
}

fn end(cx: &mut impl Context<Resyncs>, target: usize) {
    cx.dismiss_target(target);
    cancel(cx, target);
    cx.forget(target);
    cx.raise(Event::ResyncEnded);
}

/// Drops all work for a member that is no longer a target.
pub fn cancel(cx: &mut impl Context<Resyncs>, target: usize) {
    cx.own().targets[target].run = None;
    for id in cx.own().copies_to(target) {
        if let Some(copy) = cx.own().region_copies.remove(&id) {
            let source = copy.region().source;
            // The seal on a new link waits for that write, so that no later one can overtake it (R3).
            if copy.writes_to_source() && cx.member(source).is_up() {
                cx.fail_link(source, "a resync was aborted while it wrote to its source");
            }
            cx.withdraw(copy.region().offset, LockOwner::Job(Job::Copy(id)));
        }
    }
}

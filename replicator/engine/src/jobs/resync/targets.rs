//! All resyncs: who gets one and from whom, how many regions are in work, how a target joins (R5) or is given up.

use super::copy::{Copied, Region, RegionCopy};
use super::pace::Pace;
use super::run::{Next, Run, Taken, Work};
use crate::api::{Output, Progress};
use crate::core::{
    Answer, Awaited, Context, Core, Event, Holder, Job, Join, MAX_MEMBERS, Member, Purpose,
    ResyncStep, Standing,
};
use core::time::Duration;
use std::collections::BTreeMap;
use types::plant::{Bug, planted};
use types::{Instant, SnapshotId, Tag};
use wire::Request;

/// Pause after the first resync that failed; doubled after each further one, up to eight times it.
const RETRY: Duration = Duration::from_secs(1);

/// Snapshots of which it is known when they were taken: those that may come while one copy is resynced.
const REMEMBERED: usize = 256;

#[derive(Default)]
pub struct Resyncs {
    /// By the index of the member.
    targets: [Target; MAX_MEMBERS],
    last_run: u64,
    copies: BTreeMap<u64, RegionCopy>,
    last_copy: u64,
    taken: Taken,
    pub pace: Pace,
    paused: bool,
}

#[derive(Default)]
struct Target {
    /// There is one exactly while the member is [`Standing::Syncing`].
    run: Option<Box<Run>>,
    progress: Progress,
    /// Resyncs given up since the last one that succeeded.
    failures: u32,
    /// Not before this time a new resync is tried.
    retry: Instant,
}

impl Resyncs {
    /// Of the member's last or running resync.
    pub fn progress(&self, member: usize) -> Progress {
        self.targets[member].progress
    }

    #[cfg(test)]
    pub fn is_listing(&self, member: usize) -> bool {
        self.targets[member].run.as_ref().is_some_and(|run| run.is_listing())
    }

    /// Whether steps wait for the next [`tick`].
    pub fn is_paused(&self) -> bool {
        self.paused
    }

    /// Begins to resync every member that is away and can be. Not while a snapshot is being made: it would not be seen.
    pub fn start(&mut self, core: &mut Core) {
        if !core.is_active() || core.holds_writes() {
            return;
        }
        for index in 0..core.members().len() {
            let (member, target) = (core.member(index), &mut self.targets[index]);
            let away = member.standing == Standing::Away && member.is_up();
            if away && target.retry <= core.now() && !member.broken && !member.removed {
                let Some(source) = source_after(core, target.failures) else { return };
                self.new_run(index, source).ask_for_snapshots(core);
            } else if let Some(run) = target.run.as_mut().filter(|run| run.is_waiting()) {
                run.ask_for_snapshots(core);
            }
        }
    }

    pub fn range_granted(&mut self, core: &mut Core, id: u64) {
        if let Some(copy) = self.copies.get_mut(&id) {
            copy.begin(core);
        }
    }

    /// A new member inherits nothing of the one that had its place.
    pub fn member_added(&mut self, member: usize) {
        self.targets[member] = Target::default();
    }

    pub fn snapshot_taken(&mut self, snapshot: SnapshotId, before: Tag) {
        self.taken.push_back((snapshot, before));
        if self.taken.len() > REMEMBERED {
            self.taken.pop_front();
        }
    }

    pub fn engine_ended(&mut self) {
        self.copies.clear();
    }

    fn new_run(&mut self, target: usize, source: usize) -> &mut Run {
        self.last_run += 1;
        self.targets[target].progress = Progress::default();
        self.targets[target].run.insert(Box::new(Run::new(self.last_run, target, source)))
    }

    fn run(&mut self, target: usize) -> Option<&mut Run> {
        self.targets[target].run.as_deref_mut()
    }
}

/// Goes on with resyncs that have paused, and begins new ones.
pub fn tick(cx: &mut impl Context<Resyncs>) {
    if core::mem::take(&mut cx.own().paused) {
        (0..cx.members().len()).for_each(|target| fill_window(cx, target));
    }
    let (own, core) = cx.split();
    // What the foreground's latency is without resync, is learned while there is none (R21).
    if !core.members().iter().any(Member::is_syncing) {
        own.pace.window(core.now(), false);
    }
    own.start(core);
}

/// The source for a target whose resync has failed so often: the one on this host, then the others in turn,
/// since one of them may have a snapshot that another cannot read any more.
fn source_after(core: &Core, failures: u32) -> Option<usize> {
    let mut sources: Vec<usize> = core.which(Member::is_source).iter().collect();
    sources.sort_by_key(|index| !core.member(*index).is_local());
    sources.get(failures as usize % sources.len().max(1)).copied()
}

/// A resync during the attach. A member of the ISR has all snapshots that count, and may yet have to be the source
/// itself: its contents must not go back.
pub fn reconcile(cx: &mut impl Context<Resyncs>, target: usize, source: usize) {
    let (own, core) = cx.split();
    own.new_run(target, source).turn_to_head(core);
    poll(cx);
}

/// Goes on with targets that waited for writes to finish.
pub fn poll(cx: &mut impl Context<Resyncs>) {
    for target in 0..cx.members().len() {
        let (own, core) = cx.split();
        if let Some(run) = own.run(target) {
            let next = run.list_if_drained(core);
            go_on(cx, target, next);
        } else if core.member(target).standing == Standing::Joining(Join::Draining)
            && !core.flights().any(|(_, flight)| flight.extra().has(target))
        {
            core.set_joining(target, Join::Flushing);
            if planted(Bug::JoinWithoutFlush) {
                flushed(cx, target);
                continue;
            }
            core.ask(target, Purpose::Resync { target, step: ResyncStep::Flush }, Request::Flush);
        }
    }
}

pub fn answered(cx: &mut impl Context<Resyncs>, target: usize, step: ResyncStep, answer: Answer) {
    if let ResyncStep::Flush = step {
        // One that fails at it loses its link, and the resync with that.
        if answer.succeeded() {
            flushed(cx, target);
        }
        return;
    }
    let (own, core) = cx.split();
    let Some(run) = &mut own.targets[target].run else { return };
    let next = run.answered(core, step, answer, &own.taken);
    go_on(cx, target, next);
}

fn go_on(cx: &mut impl Context<Resyncs>, target: usize, next: Next) {
    match next {
        Next::Wait => {}
        Next::Drain => poll(cx),
        Next::Copy(bytes) => {
            cx.own().targets[target].progress.total += bytes;
            fill_window(cx, target);
        }
        Next::Abandon => abandon(cx, target),
    }
}

/// Takes up more regions as far as the foreground allows, or ends the copying.
fn fill_window(cx: &mut impl Context<Resyncs>, target: usize) {
    let (now, own) = (cx.now(), cx.own());
    let window = own.pace.window(now, true);
    own.paused |= own.pace.pauses(now);
    let window = if own.paused { 0 } else { window };
    loop {
        let (own, core) = cx.split();
        let Some(run) = &mut own.targets[target].run else { return };
        match run.take_up(core, window, &own.taken) {
            Work::Nothing => return,
            Work::Copy(region, known) => begin_copy(cx, region, known),
            Work::Join => {
                own.targets[target].run = None;
                core.set_joining(target, Join::Draining);
                return poll(cx);
            }
        }
    }
}

fn begin_copy(cx: &mut impl Context<Resyncs>, region: Region, known: Option<Vec<(u64, u64)>>) {
    let (own, core) = cx.split();
    own.last_copy += 1;
    let id = own.last_copy;
    own.copies.insert(id, RegionCopy::new(id, region, known));
    if region.snapshot.is_some() {
        // A snapshot does not change, and its target gets no writes yet: nothing has to be kept out.
        own.range_granted(core, id);
    } else {
        cx.lock(region.offset, region.offset + region.len, Holder::Job(Job::Copy(id)));
    }
}

pub fn copy_answered(cx: &mut impl Context<Resyncs>, id: u64, answer: Answer) {
    let (own, core) = cx.split();
    let Some(copy) = own.copies.get_mut(&id) else { return };
    let Region { target, source, offset, len, .. } = copy.region();
    let mut written = 0;
    let copied = copy.answered(core, answer, &mut written);
    own.targets[target].progress.copied += written;
    own.pace.copied(core.now(), written);
    match copied {
        Copied::NotYet => {}
        Copied::All => {
            own.copies.remove(&id);
            cx.unlock(offset, Holder::Job(Job::Copy(id)));
            cx.own().targets[target].progress.compared += len;
            cx.own().pace.advanced(len);
            if let Some(run) = cx.own().run(target) {
                run.region_copied();
            }
            fill_window(cx, target);
        }
        Copied::SnapshotGone => {
            own.copies.remove(&id);
            if let Some(run) = own.run(target) {
                run.snapshot_gone(offset);
                fill_window(cx, target);
            }
        }
        Copied::SourceUnreadable => {
            // The next attempt finds it repaired, if anybody has it.
            cx.raise(Event::Unreadable { member: source, offset, len, awaited: Awaited::Nobody });
            copy_failed(cx, id);
        }
        Copied::Failed => abandon(cx, target),
    }
}

/// The target's disk has everything: it may be proposed for the ISR.
fn flushed(cx: &mut impl Context<Resyncs>, target: usize) {
    let (own, core) = cx.split();
    if core.member(target).standing == Standing::Joining(Join::Flushing) {
        core.set_joining(target, Join::Ready);
        own.targets[target].failures = 0;
        let (replica, progress) = (core.member(target).spec.replica, own.progress(target));
        core.emit(Output::Resynced { replica, progress });
        cx.raise(Event::TargetReady);
    }
}

/// Copy `id` cannot be done; that fails only its resync (R21).
pub fn copy_failed(cx: &mut impl Context<Resyncs>, id: u64) {
    if let Some(region) = cx.own().copies.get(&id).map(RegionCopy::region) {
        abandon(cx, region.target);
    }
}

/// Ends a resync that failed: the next one waits, the longer the more of them fail. Does nothing to a
/// member that is not being resynced, nor to one whose `Grow` may have been committed.
pub fn abandon(cx: &mut impl Context<Resyncs>, index: usize) {
    let (own, core) = cx.split();
    let (member, target) = (core.member(index), &mut own.targets[index]);
    if member.is_target() && !core.grow_pending(member) {
        target.retry = core.now().after(RETRY * (1 << target.failures.min(3)));
        target.failures += 1;
        end(cx, index);
    }
}

/// `source` is no source any more.
pub fn abandon_from(cx: &mut impl Context<Resyncs>, source: usize) {
    for target in 0..cx.members().len() {
        if cx.own().run(target).is_some_and(|run| run.source() == source) {
            abandon(cx, target);
        }
    }
}

/// Targets that would not notice a snapshot that is taken now start over.
pub fn make_way_for_snapshot(cx: &mut impl Context<Resyncs>) {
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

/// Drops all work for a member that is no target any more.
pub fn cancel(cx: &mut impl Context<Resyncs>, target: usize) {
    cx.own().targets[target].run = None;
    let copies = cx.own().copies.iter().filter(|(_, copy)| copy.region().target == target);
    for id in copies.map(|(id, _)| *id).collect::<Vec<_>>() {
        if let Some(copy) = cx.own().copies.remove(&id) {
            cx.withdraw(copy.region().offset, Holder::Job(Job::Copy(id)));
        }
    }
}

//! Decides which regions are checked when, and reports the results.

use super::region::{Next, RegionCheck, Tally, participants};
use super::scrub::{Scrub, is_background};
use super::verification::Verification;
use crate::api::{CompareResult, Output};
use crate::core::{Answer, Context, Core, Event, HUNG_DISK, Job, LockOwner, Mask};
use core::ops::Range;
use std::collections::{BTreeMap, BTreeSet};
use types::{LostBlocks, REGION};

/// The number of regions that are checked concurrently for each [`Cause`] but reads.
const WINDOW: usize = 4;
/// The most regions that wait for a check because of damage. Further ones are found again by the next read,
/// or by the scrub.
const MAX_SUSPECTS: usize = 1024;
/// A pass fails once it has postponed this many checks without completing one.
const MAX_POSTPONED: u32 = 16;

/// Why a region is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cause {
    /// It belongs to the running [`Pass`].
    Pass,
    /// A member could not read part of it, now or earlier.
    Suspect,
    /// The read with this sequence number has failed on all members, and waits for a repair.
    Read(u64),
    Unverified,
}

/// A check in progress.
struct Running {
    cause: Cause,
    check: RegionCheck,
}

#[derive(Default)]
pub struct Checks {
    running: BTreeMap<u64, Running>,
    last_id: u64,
    pass: Option<Pass>,
    suspects: BTreeSet<u32>,
    verification: Verification,
    /// The regions with lost blocks in any version, each with the number of those in the head.
    lost: BTreeMap<u32, u64>,
    repaired: u64,
    pub scrub: Scrub,
}

/// A comparison on demand, or one batch of the scrub.
struct Pass {
    ticket: u64,
    members: Mask,
    /// The regions that have not been started yet.
    rest: Range<u32>,
    /// The regions whose checks have yielded to a write, and have to be repeated.
    postponed: BTreeSet<u32>,
    /// How often that has happened since a check was completed.
    setbacks: u32,
    result: CompareResult,
}

impl Pass {
    /// A member that cannot take part any more.
    fn dropped_member(&self, core: &Core) -> Option<usize> {
        self.members.iter().find(|index| {
            let member = core.member(*index);
            let is_hung = member.stalled_since.is_some_and(|since| core.waited(since) >= HUNG_DISK);
            is_hung || !member.may_be_in_sync() || !member.is_healthy()
        })
    }
}

impl Checks {
    /// The bytes compared so far, if a comparison on demand is running.
    pub fn progress(&self) -> Option<u64> {
        let pass = self.pass.as_ref().filter(|pass| !is_background(pass.ticket))?;
        Some(pass.result.bytes)
    }

    /// The total number of 4 KiB blocks that were repaired.
    pub fn repaired(&self) -> u64 {
        self.repaired
    }

    /// The number of 4 KiB blocks of the head that were lost when their region was last checked.
    pub fn lost(&self) -> u64 {
        self.lost.values().sum()
    }

    pub fn engine_ended(&mut self, core: &mut Core) {
        self.running.clear();
        self.end_pass(core, false);
    }

    fn count(&self, cause: Cause) -> usize {
        self.running.values().filter(|running| running.cause == cause).count()
    }

    fn is_checking(&self, cause: Cause, region: u32) -> bool {
        self.running
            .values()
            .any(|running| running.cause == cause && running.check.region() == region)
    }

    fn begin(&mut self, core: &mut Core, cause: Cause, region: u32, members: Mask) {
        self.last_id += 1;
        let job = match cause {
            Cause::Pass | Cause::Unverified => Job::Scan(self.last_id),
            Cause::Suspect | Cause::Read(_) => Job::Repair(self.last_id),
        };
        let check = RegionCheck::begin(core, job, region, members);
        self.running.insert(self.last_id, Running { cause, check });
    }

    fn begin_pass(&mut self, core: &Core, ticket: u64, bytes: &Range<u64>, members: Mask) {
        let result = CompareResult { replicas: members.len(), ..CompareResult::default() };
        let rest = regions(core, bytes);
        self.pass =
            Some(Pass { ticket, members, rest, postponed: BTreeSet::new(), setbacks: 0, result });
    }

    /// Starts as many checks as the windows allow, and ends the pass if it is complete.
    fn fill_windows(&mut self, core: &mut Core) {
        let members = participants(core);
        // A check that has just yielded to a write would block the next one.
        let is_stalled =
            !core.which(|member| member.may_be_in_sync() && member.is_stalled()).is_empty();
        self.advance_pass(core, members, is_stalled);
        let Some(members) = members else { return };
        if !is_stalled {
            self.check_suspects(core, members);
        }
        self.check_unverified(core, members);
    }

    /// Fills the window of the pass, or ends the pass. `members` are the current [`participants`].
    fn advance_pass(&mut self, core: &mut Core, members: Option<Mask>, is_stalled: bool) {
        while self.count(Cause::Pass) < WINDOW
            && let Some(pass) = &mut self.pass
        {
            let Some(members) = members.filter(|_| pass.dropped_member(core).is_none()) else {
                // The running checks of the pass end by themselves, or with their next answer.
                if self.count(Cause::Pass) == 0 {
                    self.end_pass(core, false);
                }
                break;
            };
            if is_stalled && !pass.postponed.is_empty() {
                break;
            }
            match pass.postponed.pop_first().or_else(|| pass.rest.next()) {
                Some(region) => self.begin(core, Cause::Pass, region, members),
                None if self.count(Cause::Pass) == 0 => self.end_pass(core, true),
                None => break,
            }
        }
    }

    fn check_suspects(&mut self, core: &mut Core, members: Mask) {
        while self.count(Cause::Suspect) < WINDOW {
            let mut waiting = self.suspects.iter().copied();
            let Some(region) = waiting.find(|region| !self.is_checking(Cause::Suspect, *region))
            else {
                break;
            };
            self.suspects.remove(&region);
            self.begin(core, Cause::Suspect, region, members);
        }
    }

    fn check_unverified(&mut self, core: &mut Core, members: Mask) {
        self.verification.list(core, members);
        while self.count(Cause::Unverified) < WINDOW
            && let Some(region) = self.verification.next_region(core)
            && !self.is_checking(Cause::Unverified, region)
        {
            self.begin(core, Cause::Unverified, region, members);
        }
    }

    /// Ends the pass and reports its result.
    fn end_pass(&mut self, core: &mut Core, complete: bool) {
        let Some(pass) = self.pass.take() else { return };
        let dropped_member = pass.dropped_member(core).filter(|_| !complete && core.is_active());
        let Pass { ticket, result, .. } = pass;
        let result = complete.then_some(result);
        self.scrub.compared(core, ticket, result.as_ref());
        if is_background(ticket) {
            return;
        }
        core.emit(match dropped_member {
            Some(index) => Output::ComparisonFailed { ticket, node: core.member(index).spec.node },
            None => Output::Compared { ticket, result },
        });
    }

    /// Records and reports a check that has covered all versions of its region.
    fn completed(&mut self, core: &mut Core, cause: Cause, check: &RegionCheck) {
        let Tally { repaired, different, doubted, lost } = &check.tally;
        let region = check.region();
        for member in check.members() {
            core.set_verified(member, region);
        }
        let was_lost = self.lost.remove(&region).is_some();
        if !lost.is_empty() {
            let in_head = lost.iter().filter(|run| run.snapshot.is_none());
            self.lost.insert(region, in_head.map(|run| u64::from(run.blocks)).sum());
        }
        let different = different.len() as u64;
        self.scrub.count_different(different);

        if cause == Cause::Pass
            && let Some(Pass { ticket, result, setbacks, .. }) = &mut self.pass
        {
            *setbacks = 0;
            result.bytes += check.bytes().end - check.bytes().start;
            result.repaired += repaired.values().sum::<u64>();
            result.different += different;
            result.doubted.extend(doubted.iter().map(|member| core.member(member).spec.replica));
            result.add_lost(lost);
            // A comparison on demand reports its findings once, in its result.
            if !is_background(*ticket) {
                return;
            }
        }
        if different > 0 {
            core.emit(Output::ReplicasDiffer { blocks: different });
        }
        if was_lost || !lost.is_empty() || cause == Cause::Suspect {
            core.emit(Output::Checked { region, lost: lost.clone() });
        }
    }
}

/// The regions of the volume that `bytes` touch.
fn regions(core: &Core, bytes: &Range<u64>) -> Range<u32> {
    let size = core.config().size;
    if bytes.start >= size {
        return 0..0;
    }
    (bytes.start / REGION) as u32..bytes.end.min(size).div_ceil(REGION) as u32
}

impl CompareResult {
    fn add_lost(&mut self, lost: &[LostBlocks]) {
        // A block that several versions share counts once.
        let offsets: BTreeSet<u64> = lost.iter().flat_map(|run| run.offsets()).collect();
        self.unrepairable += offsets.len() as u64;
        let space = Self::MAX_LISTED.saturating_sub(self.lost.len());
        // The head comes last, and matters most.
        self.lost.extend(lost.iter().rev().take(space));
    }
}

/// Starts a comparison of these bytes of the volume, which preempts the scrub.
pub fn on_demand(cx: &mut impl Context<Checks>, ticket: u64, bytes: &Range<u64>) {
    if cx.own().pass.as_ref().is_some_and(|pass| is_background(pass.ticket)) {
        abort_pass(cx);
    }
    let (own, core) = cx.split();
    let members = match participants(core) {
        Some(members) if own.pass.is_none() => members,
        _ => return core.emit(Output::Compared { ticket, result: None }),
    };
    own.begin_pass(core, ticket, bytes, members);
    own.fill_windows(core);
}

/// Starts what is due.
pub fn tick(cx: &mut impl Context<Checks>) {
    let (own, core) = cx.split();
    if own.pass.is_none()
        && let Some(members) = participants(core)
        && let Some((ticket, bytes)) = own.scrub.next_batch(core)
    {
        own.begin_pass(core, ticket, &bytes, members);
    }
    own.fill_windows(core);
}

/// Checks these bytes soon.
pub fn suspect(cx: &mut impl Context<Checks>, bytes: &Range<u64>) {
    let (own, core) = cx.split();
    for region in regions(core, bytes) {
        if own.suspects.len() < MAX_SUSPECTS && !own.is_checking(Cause::Suspect, region) {
            own.suspects.insert(region);
        }
    }
    own.fill_windows(core);
}

/// Checks these bytes at once, and then raises [`Event::RepairEnded`] for the read `seq`.
pub fn unreadable(cx: &mut impl Context<Checks>, bytes: &Range<u64>, seq: u64) {
    let (own, core) = cx.split();
    let Some(members) = participants(core) else { return cx.raise(Event::RepairEnded(seq)) };
    for region in regions(core, bytes) {
        own.begin(core, Cause::Read(seq), region, members);
    }
}

/// A member that has joined may have blocks that the others have lost.
pub fn isr_changed(cx: &mut impl Context<Checks>) {
    let own = cx.own();
    let running = own.running.values().filter(|running| running.cause == Cause::Suspect);
    let regions = own.lost.keys().copied().chain(running.map(|running| running.check.region()));
    own.suspects.extend(regions.take(MAX_SUSPECTS));
}

/// Handles a page of a member's unverified regions.
pub fn listed(cx: &mut impl Context<Checks>, answer: Answer) {
    let (own, core) = cx.split();
    let succeeded = answer.succeeded();
    own.verification.listed(core, answer);
    if succeeded {
        own.fill_windows(core);
    }
}

pub fn range_granted(cx: &mut impl Context<Checks>, id: u64) {
    let (own, core) = cx.split();
    let Some(Running { check, .. }) = own.running.get_mut(&id) else { return };
    let next = check.check(core);
    proceed(cx, id, next);
}

pub fn answered(cx: &mut impl Context<Checks>, id: u64, answer: Answer) {
    let (own, core) = cx.split();
    let Some(Running { check, .. }) = own.running.get_mut(&id) else { return };
    let next = check.answered(core, answer);
    proceed(cx, id, next);
}

fn proceed(cx: &mut impl Context<Checks>, id: u64, next: Next) {
    match next {
        Next::Wait => {}
        Next::Lock => {
            let Some(Running { check, .. }) = cx.own().running.get(&id) else { return };
            let bytes = check.bytes();
            let owner = LockOwner::Job(check.job());
            cx.lock(bytes.start, bytes.end, owner);
        }
        Next::Done => {
            end(cx, id, true);
            let (own, core) = cx.split();
            own.fill_windows(core);
        }
        Next::Abort => abort(cx, id),
    }
}

/// Ends a check that has taken too long, and repeats it when the disks work again. A slow disk may be about
/// to report a bad sector.
pub fn postpone(cx: &mut impl Context<Checks>, id: u64) {
    let own = cx.own();
    let Some(Running { cause, check }) = own.running.get(&id) else { return };
    match (cause, &mut own.pass) {
        (Cause::Pass, Some(pass)) if pass.setbacks < MAX_POSTPONED => {
            pass.setbacks += 1;
            pass.postponed.insert(check.region());
            return end(cx, id, false);
        }
        _ if own.suspects.len() < MAX_SUSPECTS => {
            own.suspects.insert(check.region());
        }
        _ => {}
    }
    abort(cx, id);
}

/// Aborts a check, and with it its pass. Nothing is started before the next tick, so a check that cannot
/// succeed does not spin.
fn abort(cx: &mut impl Context<Checks>, id: u64) {
    match cx.own().running.get(&id) {
        Some(Running { cause: Cause::Pass, .. }) => abort_pass(cx),
        _ => end(cx, id, false),
    }
}

pub fn abort_all(cx: &mut impl Context<Checks>) {
    abort_pass(cx);
    while let Some(id) = cx.own().running.keys().next().copied() {
        end(cx, id, false);
    }
}

fn abort_pass(cx: &mut impl Context<Checks>) {
    let (own, core) = cx.split();
    own.end_pass(core, false);
    let of_pass = own.running.iter().filter(|(_, running)| running.cause == Cause::Pass);
    for id in of_pass.map(|(id, _)| *id).collect::<Vec<_>>() {
        end(cx, id, false);
    }
}

fn end(cx: &mut impl Context<Checks>, id: u64, complete: bool) {
    let (own, core) = cx.split();
    let Some(Running { cause, check }) = own.running.remove(&id) else { return };
    for (&member, &blocks) in &check.tally.repaired {
        own.repaired += blocks;
        core.emit(Output::Repaired { replica: core.member(member).spec.replica, blocks });
    }
    if complete {
        own.completed(core, cause, &check);
    }
    // A read that spans several regions has one check for each, and waits for all of them.
    let is_last = own.count(cause) == 0;
    if check.has_requested_lock(core) {
        cx.withdraw(check.bytes().start, LockOwner::Job(check.job()));
    }
    if is_last && let Cause::Read(seq) = cause {
        cx.raise(Event::RepairEnded(seq));
    }
}
